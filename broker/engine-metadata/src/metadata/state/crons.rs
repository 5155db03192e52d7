//! Applies the commands that create, update, delete and advance cron schedules.

use std::sync::Arc;

use super::MetadataState;
use super::queues::out_of_bounds;
use crate::metadata::claim::ClaimKind;
use crate::metadata::command::CommandReply;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::cron::{CRON_BYTES_MAX, CRONS_MAX, Cron, CronAdvance, CronCommand};

impl MetadataState {
    pub(super) fn apply_cron_command(
        &mut self,
        command: &CronCommand,
    ) -> Result<CommandReply, MetadataCommandError> {
        match command {
            CronCommand::Put { cron, expected_next_ms } => self.put_cron(cron, *expected_next_ms, None)?,
            CronCommand::PutWithUser { cron, expected_next_ms, set_by } => {
                self.put_cron(cron, *expected_next_ms, Some(set_by.clone()))?;
            }
            CronCommand::Update { cron, next_ms_max, set_by } => {
                let stored = self.image.crons.get(&cron.name).filter(|stored| stored.next_ms <= *next_ms_max);
                let &Cron { next_ms, evaluated_ms, last_ms, skipped, .. } =
                    stored.ok_or_else(|| MetadataCommandError::CronChanged { name: cron.name.clone() })?;
                let merged = Cron { next_ms, evaluated_ms, last_ms, skipped, ..Cron::clone(cron) };
                self.put_cron(&merged, next_ms, set_by.clone())?;
            }
            CronCommand::Delete { name, id } => {
                if self.image.crons.get(name).is_some_and(|cron| cron.id == *id) {
                    Arc::make_mut(&mut self.image.crons).remove(name);
                    self.remove_claim_if_deleted(&ClaimKind::Cron.named(name));
                }
            }
            CronCommand::Advance { advances, time_ms } => {
                advances.iter().for_each(|advance| self.advance_cron(advance, *time_ms));
            }
        }
        Ok(CommandReply::Done)
    }

    fn put_cron(
        &mut self,
        cron: &Cron,
        expected_next_ms: i64,
        set_by: Option<String>,
    ) -> Result<(), MetadataCommandError> {
        let name = cron.name.clone();
        match self.image.crons.get(&name) {
            // This is a retry of a creation that was already applied.
            Some(existing) if cron.version == 1 && existing.id == cron.id => return Ok(()),
            Some(_) if cron.version == 1 => return Err(MetadataCommandError::CronExists { name }),
            Some(existing)
                if (existing.id, existing.version + 1, existing.next_ms)
                    == (cron.id, cron.version, expected_next_ms) => {}
            None if cron.version == 1 && self.image.crons.len() >= CRONS_MAX => {
                return Err(out_of_bounds("the number of cron schedules", CRONS_MAX + 1, CRONS_MAX));
            }
            None if cron.version == 1 => {}
            _ => return Err(MetadataCommandError::CronChanged { name }),
        }
        if cron.settings.bytes() > CRON_BYTES_MAX {
            return Err(out_of_bounds("the size of a cron schedule", cron.settings.bytes(), CRON_BYTES_MAX));
        }
        Arc::make_mut(&mut self.image.crons).insert(name, Cron { set_by, ..cron.clone() });
        Ok(())
    }

    fn advance_cron(&mut self, advance: &CronAdvance, time_ms: i64) {
        let Some(cron) = Arc::make_mut(&mut self.image.crons).get_mut(&advance.name) else { return };
        if (cron.id, cron.version, cron.next_ms) != (advance.id, advance.version, advance.from_ms) {
            return;
        }
        (cron.next_ms, cron.evaluated_ms) = (advance.to_ms, time_ms);
        cron.last_ms = advance.is_written.then_some(advance.from_ms).or(cron.last_ms);
        cron.skipped = cron.skipped.saturating_add(advance.skipped);
        cron.skip_reason.clone_from(&advance.skip_reason);
    }
}
