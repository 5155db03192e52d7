//! Applies changes to the security entries (users, ACLs and API tokens), which the metadata group stores as
//! opaque strings.

use std::sync::Arc;

use super::MetadataState;
use crate::metadata::command::{CommandReply, SecurityEntryPrecondition, SecurityEntryWrite};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::limits::{SECURITY_ENTRIES, security_entry_bytes};

/// Maximum size of one entry.
const MAX_ENTRY_BYTES: usize = 64 << 10;

impl MetadataState {
    /// Applies all changes atomically, or none if a precondition fails or a limit is exceeded.
    pub(super) fn update_security_entries(
        &mut self,
        changes: &[SecurityEntryWrite],
    ) -> Result<CommandReply, MetadataCommandError> {
        for change in changes {
            let current = self.image.security_entries.get(&change.key);
            let precondition_holds = match (&change.expected, current) {
                (SecurityEntryPrecondition::Any, _)
                | (SecurityEntryPrecondition::Absent, None)
                | (SecurityEntryPrecondition::Present, Some(_)) => true,
                // Accept a retry of a command that was already applied.
                (SecurityEntryPrecondition::Absent, current) => current == change.text.as_ref(),
                // The entry has the expected value, or this is a retry of a command that was already applied.
                (SecurityEntryPrecondition::Equals(text), current) => {
                    current == Some(text) || current.is_some() && current == change.text.as_ref()
                }
                (SecurityEntryPrecondition::Present, None) => false,
            };
            if !precondition_holds {
                return Err(MetadataCommandError::SecurityPrecondition {
                    key: change.key.clone(),
                    exists: current.is_some(),
                });
            }
            let bytes = change.key.len() + change.text.as_ref().map_or(0, |text| text.0.len());
            if bytes > MAX_ENTRY_BYTES {
                return Err(out_of_bounds("the size of a user, ACL or API token", bytes, MAX_ENTRY_BYTES));
            }
        }
        let counts_as_new = |key: &String| {
            self.image.feature_level < feature_level::STATE_LIMITS
                || !self.image.security_entries.contains_key(key)
        };
        let writes =
            changes.iter().filter(|change| change.text.is_some() && counts_as_new(&change.key)).count();
        if writes > 0 && self.image.security_entries.len() + writes > SECURITY_ENTRIES.max {
            return Err(out_of_bounds(
                "the number of users, ACLs and API tokens",
                SECURITY_ENTRIES.max + 1,
                SECURITY_ENTRIES.max,
            ));
        }
        for SecurityEntryWrite { key, text, .. } in changes {
            if self.image.security_entries.get(key) == text.as_ref() {
                continue;
            }
            let entries = Arc::make_mut(&mut self.image.security_entries);
            self.image.security_bytes += text.as_ref().map_or(0, |text| security_entry_bytes(key, text));
            self.image.security_bytes -= entries.get(key).map_or(0, |text| security_entry_bytes(key, text));
            match text {
                Some(text) => _ = entries.insert(key.clone(), text.clone()),
                None => {
                    entries.remove(key);
                    self.remove_security_claim(key);
                }
            }
        }
        Ok(CommandReply::Done)
    }
}

fn out_of_bounds(what: &str, given: usize, max: usize) -> MetadataCommandError {
    MetadataCommandError::OutOfBounds {
        what: what.to_owned(),
        given: u32::try_from(given).unwrap_or(u32::MAX),
        max: u32::try_from(max).unwrap_or(u32::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::command::Command;
    use crate::metadata::secret_text::SecretText;
    use crate::metadata::state::tests::MetadataFixture;

    fn change(key: &str, text: Option<&str>, expected: SecurityEntryPrecondition) -> SecurityEntryWrite {
        SecurityEntryWrite { key: key.into(), text: text.map(|text| SecretText(text.into())), expected }
    }

    #[test]
    fn security_entries_change_atomically_if_preconditions_hold() {
        let mut cluster = MetadataFixture::with_brokers(1);
        let first =
            Command::UpdateSecurity(vec![change("user/a", Some("1"), SecurityEntryPrecondition::Absent)]);
        cluster.apply_ok(first.clone());
        cluster.apply_ok(first);
        let other = vec![
            change("user/b", Some("2"), SecurityEntryPrecondition::Absent),
            change("user/a", Some("3"), SecurityEntryPrecondition::Absent),
        ];
        let error = cluster.apply(Command::UpdateSecurity(other)).unwrap_err();
        assert!(matches!(error, MetadataCommandError::SecurityPrecondition { exists: true, .. }), "{error}");
        assert_eq!(cluster.state.image().security_entries.len(), 1, "the changes must be atomic");
        cluster.apply_ok(Command::UpdateSecurity(vec![change(
            "user/a",
            Some("3"),
            SecurityEntryPrecondition::Present,
        )]));
        cluster.apply_ok(Command::UpdateSecurity(vec![change(
            "user/a",
            None,
            SecurityEntryPrecondition::Any,
        )]));
        cluster.apply_ok(Command::UpdateSecurity(vec![change(
            "user/b",
            Some("1"),
            SecurityEntryPrecondition::Absent,
        )]));
        let expect_value = |text: &str| SecurityEntryPrecondition::Equals(SecretText(text.to_owned()));
        for _ in 0..2 {
            cluster.apply_ok(Command::UpdateSecurity(vec![change("user/b", Some("2"), expect_value("1"))]));
        }
        assert!(
            cluster
                .apply(Command::UpdateSecurity(vec![change("user/b", Some("3"), expect_value("1"))]))
                .is_err()
        );
        assert!(
            cluster
                .apply(Command::UpdateSecurity(vec![change("user/c", Some("3"), expect_value("1"))]))
                .is_err()
        );
        cluster.apply_ok(Command::UpdateSecurity(vec![change(
            "user/b",
            None,
            SecurityEntryPrecondition::Present,
        )]));
        let missing = cluster.apply(Command::UpdateSecurity(vec![change(
            "user/a",
            Some("4"),
            SecurityEntryPrecondition::Present,
        )]));
        assert!(matches!(
            missing.unwrap_err(),
            MetadataCommandError::SecurityPrecondition { exists: false, .. }
        ));
        assert!(cluster.state.image().security_entries.is_empty());
    }
}
