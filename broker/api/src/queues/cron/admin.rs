//! Creates, updates, pauses, triggers, deletes and describes cron schedules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::command::Command;
use engine::metadata::cron::{CRON_BYTES_MAX, CRONS_MAX, Cron, CronCommand, CronSettings};
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::security::{QuotaMetric, ResourceKind};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};
use wire::murmur2::partition_for_key;

use super::monitoring::is_ahead;
use super::record::delivered_record;
use super::tick_calendar::{TickCalendar, invalid_cron};
use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::queues::QueueLayer;
use crate::topics::read_only_checks::reject_if_read_only;
use crate::topics::reject_internal_topic;
use crate::{ClaimKind, Operation, RequestContext, invalid};

const NAME_BYTES_MAX: usize = wire::limits::TOPIC_NAME_LEN_MAX;
const DESCRIBED_TICKS: usize = 5;
/// A page of the largest schedules has less than 2 MiB.
const CRONS_PER_PAGE: usize = 100;
/// Without a metadata quorum, reads use the local image after this time.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// Brokers interpret headers with this prefix.
const RESERVED_HEADER_PREFIX: &str = "altair-";

/// A schedule as clients see it.
#[derive(Debug, Clone)]
pub struct CronDescription {
    /// The schedule, without the contents of its record if the caller may not read the topic.
    pub cron: Cron,
    /// `active`, `paused` or `read-only`.
    pub state: &'static str,
    /// The next ticks, as Unix time in milliseconds. Empty while the schedule is paused.
    pub next_ticks_ms: Vec<i64>,
}

/// One page of schedules.
#[derive(Debug)]
pub struct CronPage {
    /// The schedules, sorted by name.
    pub crons: Vec<CronDescription>,
    /// The name after which the next page starts, if there is one.
    pub next: Option<String>,
}

/// The position of the record that a trigger wrote.
#[derive(Debug)]
pub struct TriggeredRecord {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset.
    pub offset: Offset,
}

impl QueueLayer {
    /// Creates a schedule, which starts at its next tick.
    ///
    /// # Errors
    /// `InvalidCron`, `CronExists`, `NotSupported`, or the error with which the topic rejects the record.
    pub fn create_cron(
        &self,
        context: &RequestContext,
        name: String,
        settings: CronSettings,
        paused: bool,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<CronDescription, ApiError>> {
        let admitted =
            self.audit_cron(self.access.admit(context, Operation::CreateCron, &[&settings.topic]), &name);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            self.access.require_cron_support(context.deadline).await?;
            let (image, now_ms) = (self.access.deps().metadata.image(), self.tick_time_ms());
            let next_ms = validate(&name, &settings, now_ms)?;
            if image.crons.contains_key(&name) {
                return Err(ApiError::new(
                    ErrorCode::CronExists,
                    format!("cron schedule {name:?} already exists"),
                ));
            }
            if image.crons.len() >= CRONS_MAX {
                let message = format!("a cluster can have at most {CRONS_MAX} cron schedules");
                return Err(
                    ApiError::new(ErrorCode::InvalidRequest, message).hint("delete unused cron schedules")
                );
            }
            self.check_cluster_time(&image)?;
            let (id, settings) = (self.access.deps().env.random.uuid(), Arc::new(settings));
            let cron = Cron {
                name,
                id,
                version: 1,
                settings,
                paused,
                next_ms,
                evaluated_ms: now_ms,
                set_by: self.access.storable_user_name(context.principal.name()),
                ..Cron::default()
            };
            self.validate_cron_record(&image, &cron)?;
            if !dry_run {
                self.ensure_schedule_topic(context.deadline).await?;
                let command = Command::Cron(CronCommand::put(cron.clone(), 0));
                self.access.propose_metadata(command, context.deadline).await?;
            }
            Ok(self.cron_description(&context, cron))
        })
    }

    /// Takes the named `fields` of a schedule from `settings`, or all if there are none. A due tick is still written.
    ///
    /// # Errors
    /// `UnknownCron`, `InvalidCron`, or the error with which the topic rejects the record.
    pub fn update_cron(
        &self,
        context: &RequestContext,
        name: String,
        settings: CronSettings,
        fields: Vec<String>,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<CronDescription, ApiError>> {
        let operation = Operation::UpdateCron;
        let admitted = self.audit_cron(self.access.admit(context, Operation::UpdateCron, &[]), &name);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            let update = |cron: &mut Cron, now_ms: i64| {
                let new = merge(&cron.settings, settings.clone(), &fields)?;
                if new == *cron.settings {
                    return Ok(());
                }
                self.access.authorize(&context, operation, &new.topic)?;
                if new.topic != cron.settings.topic {
                    // The readers of the new topic will see the schedule's record.
                    self.access.authorize(&context, Operation::DescribeCron, &cron.settings.topic)?;
                    cron.set_by = self.access.storable_user_name(context.principal.name());
                }
                let next_ms = validate(&cron.name, &new, now_ms.max(cron.last_ms.unwrap_or(0)))?;
                if !new.has_same_ticks(&cron.settings) && cron.next_ms > now_ms {
                    (cron.next_ms, cron.evaluated_ms) = (next_ms, cron.evaluated_ms.max(now_ms));
                }
                (cron.settings, cron.skip_reason) = (Arc::new(new), None);
                self.validate_cron_record(&self.access.deps().metadata.image(), cron).map(drop)
            };
            self.modify_cron(&context, operation, &name, dry_run, update).await
        })
    }

    /// Pauses or resumes a schedule. Resuming also resets a schedule that is ahead of the clocks.
    ///
    /// # Errors
    /// `UnknownCron`.
    pub fn pause_cron(
        &self,
        context: &RequestContext,
        name: String,
        paused: bool,
    ) -> BoxFuture<'_, Result<CronDescription, ApiError>> {
        let admitted = self.audit_cron(self.access.admit(context, Operation::PauseCron, &[]), &name);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            let update = |cron: &mut Cron, now_ms: i64| {
                let is_ahead = is_ahead(cron, now_ms);
                if !paused && (cron.paused || is_ahead) {
                    self.check_cluster_time(&self.access.deps().metadata.image())?;
                    cron.last_ms = cron.last_ms.filter(|last_ms| !is_ahead || *last_ms <= now_ms);
                    cron.next_ms = first_tick(&cron.settings, now_ms.max(cron.last_ms.unwrap_or(0)))?;
                    cron.evaluated_ms = now_ms;
                }
                cron.skip_reason.take_if(|_| !paused);
                cron.paused = paused;
                Ok(())
            };
            self.modify_cron(&context, Operation::PauseCron, &name, false, update).await
        })
    }

    /// Deletes a schedule, and returns its last state.
    ///
    /// # Errors
    /// `UnknownCron`; `ResourceOwned` if the request names another owner.
    pub fn delete_cron(
        &self,
        context: &RequestContext,
        name: String,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<CronDescription, ApiError>> {
        let admitted = self.audit_cron(self.access.admit(context, Operation::DeleteCron, &[]), &name);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            let cron = self.find_cron(&context, Operation::DeleteCron, &name)?;
            self.access.check_owner(context.required_owner.as_deref(), &ClaimKind::Cron.named(&name))?;
            if !dry_run {
                let command = Command::Cron(CronCommand::Delete { name, id: cron.id });
                self.access.propose_metadata(command, context.deadline).await?;
            }
            Ok(CronDescription { next_ticks_ms: Vec::new(), ..self.cron_description(&context, cron) })
        })
    }

    /// Writes one extra record of a schedule now. The schedule does not change.
    ///
    /// # Errors
    /// `UnknownCron`, or any error of a produce request.
    pub fn trigger_cron(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<TriggeredRecord, ApiError>> {
        let admitted = self.audit_cron(self.access.admit(context, Operation::TriggerCron, &[]), &name);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            let cron = self.find_cron(&context, Operation::TriggerCron, &name)?;
            let image = self.access.deps().metadata.image();
            let topic = self.validate_cron_record(&image, &cron)?;
            reject_if_read_only(&image, topic)?;
            let record = delivered_record(&cron, self.access.now_ms());
            self.access.charge_quota(&context, QuotaMetric::Produced, Some(&topic.name), record.bytes())?;
            let key = format!("cron:{}", self.access.deps().env.random.uuid());
            let partition_key = record.key.as_deref().unwrap_or(key.as_bytes());
            let partition = partition_for_key(partition_key, crate::count(topic.partitions.len()));
            let receipt = self
                .records
                .write_internal_record(&topic.name, Some(partition), record, (&key, None))
                .await?;
            Ok(TriggeredRecord {
                topic: topic.name.clone(),
                partition,
                offset: receipt.base_offset.unwrap_or_default(),
            })
        })
    }

    /// Describes a schedule.
    ///
    /// # Errors
    /// `UnknownCron`.
    pub fn describe_cron(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<CronDescription, ApiError>> {
        let (admitted, context) = (self.access.admit(context, Operation::DescribeCron, &[]), context.clone());
        self.access.run_admitted(admitted, async move {
            self.try_refresh(context.deadline).await;
            let cron = self.find_cron(&context, Operation::DescribeCron, &name);
            Ok(self.cron_description(&context, cron.map_err(|error| self.access.not_ready_if_stale(error))?))
        })
    }

    /// Lists the schedules whose names follow `after`, and whose topics the caller may read.
    ///
    /// # Errors
    /// The errors common to all requests.
    pub fn list_crons(
        &self,
        context: &RequestContext,
        after: String,
    ) -> BoxFuture<'_, Result<CronPage, ApiError>> {
        let (admitted, context) = (self.access.admit(context, Operation::ListCrons, &[]), context.clone());
        self.access.run_admitted(admitted, async move {
            self.try_refresh(context.deadline).await;
            let image = self.access.deps().metadata.image();
            let mut visible = (image.crons.values())
                .filter(|cron| cron.name > after && self.access.may_read(&context, &cron.settings.topic));
            let page = visible.by_ref().take(CRONS_PER_PAGE);
            let crons: Vec<_> = page.map(|cron| self.cron_description(&context, cron.clone())).collect();
            let next = visible.next().and(crons.last()).map(|last| last.cron.name.clone());
            Ok(CronPage { crons, next })
        })
    }

    /// Validates a definition, whether or not its topic exists.
    ///
    /// # Errors
    /// `InvalidCron`, `InvalidTopicName`, `NotSupported`.
    pub fn validate_cron(
        &self,
        context: &RequestContext,
        name: String,
        settings: CronSettings,
    ) -> BoxFuture<'_, Result<CronSettings, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::ValidateCron, &[&settings.topic]),
            async move {
                self.access.require_cron_support(deadline).await?;
                validate(&name, &settings, self.tick_time_ms()).map(|_| settings)
            },
        )
    }

    fn audit_cron(
        &self,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        name: &str,
    ) -> Result<AdmittedRequestAudit, ApiError> {
        Ok(admitted?.with_resources(&self.access, [format!("cron/{name}")]))
    }

    async fn try_refresh(&self, deadline: Instant) {
        let _ = self.access.deps().metadata.refresh(deadline.min(Instant::now() + REFRESH_TIMEOUT)).await;
    }

    /// Looks up a schedule, and authorizes `operation` on its topic. A denial would reveal the topic, so a caller
    /// who may not describe the topic gets `UnknownCron`.
    fn find_cron(
        &self,
        context: &RequestContext,
        operation: Operation,
        name: &str,
    ) -> Result<Cron, ApiError> {
        let unknown = || {
            let shown: String = name.chars().take(NAME_BYTES_MAX).collect();
            ApiError::new(ErrorCode::UnknownCron, format!("cron schedule {shown:?} does not exist"))
        };
        let cron = self.access.deps().metadata.image().crons.get(name).cloned().ok_or_else(unknown)?;
        match self.access.authorize(context, operation, &cron.settings.topic) {
            Err(_) if !self.access.may_describe(context, ResourceKind::Topic, &cron.settings.topic) => {
                Err(unknown())
            }
            authorized => authorized.map(|()| cron),
        }
    }

    /// Applies `update` to the current state at the current time, and repeats that after a conflict.
    async fn modify_cron(
        &self,
        context: &RequestContext,
        operation: Operation,
        name: &str,
        dry_run: bool,
        update: impl Fn(&mut Cron, i64) -> Result<(), ApiError>,
    ) -> Result<CronDescription, ApiError> {
        let metadata = &self.access.deps().metadata;
        loop {
            let current = self.find_cron(context, operation, name)?;
            let (mut cron, now_ms) = (current.clone(), self.tick_time_ms());
            update(&mut cron, now_ms)?;
            if cron == current || dry_run {
                return Ok(self.cron_description(context, cron));
            }
            cron.version += 1;
            let command = modify_command(&metadata.image(), &current, cron.clone(), now_ms);
            match self.access.propose_metadata(Command::Cron(command), context.deadline).await {
                Err(error) if error.code == ErrorCode::Conflict && Instant::now() < context.deadline => {
                    self.try_refresh(context.deadline).await;
                }
                Err(error) => return Err(error),
                Ok(_) => {
                    // The stored schedule includes the ticks that preceded the command.
                    let stored = metadata.image().crons.get(name).cloned();
                    let stored =
                        stored.filter(|stored| (stored.id, stored.version) == (cron.id, cron.version));
                    return Ok(self.cron_description(context, stored.unwrap_or(cron)));
                }
            }
        }
    }

    fn cron_description(&self, context: &RequestContext, mut cron: Cron) -> CronDescription {
        let image = self.access.deps().metadata.image();
        let state = match image.topic(&cron.settings.topic) {
            _ if cron.paused => "paused",
            Some(topic) if reject_if_read_only(&image, topic).is_err() => "read-only",
            _ => "active",
        };
        let next_ticks_ms = match TickCalendar::parse(&cron.settings.schedule, &cron.settings.time_zone) {
            Ok(calendar) if !cron.paused => calendar.ticks_from(cron.next_ms).take(DESCRIBED_TICKS).collect(),
            _ => Vec::new(),
        };
        if !self.access.may_read(context, &cron.settings.topic) {
            let settings = Arc::make_mut(&mut cron.settings);
            (settings.key, settings.value, settings.headers) = Default::default();
        }
        CronDescription { cron, state, next_ticks_ms }
    }
}

/// Returns the command that replaces `current` with `new`. A schedule that catches up advances all the time, so the
/// command conflicts with a tick only where the change depends on it.
fn modify_command(image: &MetadataImage, current: &Cron, new: Cron, now_ms: i64) -> CronCommand {
    let times = |cron: &Cron| (cron.next_ms, cron.evaluated_ms, cron.last_ms);
    if image.feature_level < feature_level::CRON_UPDATES || times(&new) != times(current) {
        CronCommand::put(new, current.next_ms)
    } else if new.settings.has_same_ticks(&current.settings) {
        CronCommand::update(new, i64::MAX)
    } else {
        // Only a due tick of the old expression is kept. A later one could be a year away.
        CronCommand::update(new, now_ms.max(current.next_ms))
    }
}

/// Validates everything that does not depend on the topic's state. Returns the first tick after `after_ms`.
fn validate(name: &str, settings: &CronSettings, after_ms: i64) -> Result<i64, ApiError> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    if name.len() > NAME_BYTES_MAX
        || !name.starts_with(|first: char| first.is_ascii_alphanumeric())
        || !name.chars().all(is_allowed)
    {
        return Err(invalid_cron("invalid name for a cron schedule")
            .hint("use 1 to 249 characters from a-z A-Z 0-9 . _ -, and start with a letter or a digit"));
    }
    if settings.bytes() > CRON_BYTES_MAX {
        let message =
            format!("the schedule has {} bytes, and the limit is {CRON_BYTES_MAX}", settings.bytes());
        return Err(invalid_cron(message).hint("use a smaller value, such as a reference to the data"));
    }
    reject_internal_topic(&settings.topic)?;
    let is_reserved = |name: &&String| name.is_empty() || name.starts_with(RESERVED_HEADER_PREFIX);
    if let Some(header) = settings.headers.keys().find(is_reserved) {
        return Err(invalid_cron(format!("invalid header name {header:?}"))
            .hint(format!("use a name that does not start with {RESERVED_HEADER_PREFIX:?}")));
    }
    first_tick(settings, after_ms)
}

fn first_tick(
    CronSettings { schedule, time_zone, .. }: &CronSettings,
    after_ms: i64,
) -> Result<i64, ApiError> {
    TickCalendar::parse(schedule, time_zone)?.next_after(after_ms).ok_or_else(|| {
        invalid_cron(format!("schedule {schedule:?} has no next tick"))
            .hint("choose a day that exists in that month")
    })
}

fn merge(current: &CronSettings, new: CronSettings, fields: &[String]) -> Result<CronSettings, ApiError> {
    if fields.is_empty() {
        return Ok(new);
    }
    let mut merged = current.clone();
    for field in BTreeSet::from_iter(fields) {
        match field.as_str() {
            "topic" => merged.topic.clone_from(&new.topic),
            "schedule" => merged.schedule.clone_from(&new.schedule),
            "time_zone" => merged.time_zone.clone_from(&new.time_zone),
            "key" => merged.key.clone_from(&new.key),
            "value" => merged.value.clone_from(&new.value),
            "headers" => merged.headers.clone_from(&new.headers),
            "ttl_ms" => merged.ttl_ms = new.ttl_ms,
            "catch_up_ms" => merged.catch_up_ms = new.catch_up_ms,
            _ => return Err(invalid("unknown field of a cron schedule", "name only fields of its settings")),
        }
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_conflicts_only_with_the_ticks_on_which_it_depends() {
        let current = Cron { next_ms: 10, ..Cron::default() };
        let command = |feature_level, new: &Cron| {
            modify_command(
                &MetadataImage { feature_level, ..MetadataImage::default() },
                &current,
                new.clone(),
                50,
            )
        };
        let paused = Cron { paused: true, ..current.clone() };
        assert_eq!(command(16, &paused), CronCommand::update(paused.clone(), i64::MAX));
        assert_eq!(command(15, &paused), CronCommand::put(paused.clone(), 10));
        let settings = Arc::new(CronSettings { schedule: "@daily".to_owned(), ..CronSettings::default() });
        let rescheduled = Cron { settings, ..current.clone() };
        assert_eq!(command(16, &rescheduled), CronCommand::update(rescheduled.clone(), 50));
        let resumed = Cron { next_ms: 60, ..current.clone() };
        assert_eq!(command(16, &resumed), CronCommand::put(resumed.clone(), 10));
    }
}
