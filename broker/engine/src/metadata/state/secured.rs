//! Applies changes to the security entries (users, ACLs and API tokens), which the metadata group stores as
//! opaque strings.

use std::sync::Arc;

use super::MetadataState;
use crate::metadata::command::{CommandReply, Expected, SecuredText};
use crate::metadata::error::MetaError;

/// Maximum number of security entries, and the maximum size of one entry in bytes.
const TEXTS_MAX: usize = 100_000;
const TEXT_BYTES_MAX: usize = 64 << 10;

impl MetadataState {
    /// Applies all changes atomically, or none if a precondition fails or a limit is exceeded.
    pub(super) fn secure(&mut self, changes: &[SecuredText]) -> Result<CommandReply, MetaError> {
        for change in changes {
            let known = self.image.secured.get(&change.at);
            let is_fine = match (&change.expected, known) {
                (Expected::Anything, _) | (Expected::Nothing, None) | (Expected::Something, Some(_)) => true,
                // Accept a retry of a command that was already applied.
                (Expected::Nothing, known) => known == change.text.as_ref(),
                // The entry has the expected value, or this is a retry of a command that was already applied.
                (Expected::Is(text), known) => {
                    known == Some(text) || known.is_some() && known == change.text.as_ref()
                }
                (Expected::Something, None) => false,
            };
            if !is_fine {
                return Err(MetaError::Secured { at: change.at.clone(), exists: known.is_some() });
            }
            let bytes = change.at.len() + change.text.as_ref().map_or(0, |text| text.0.len());
            if bytes > TEXT_BYTES_MAX {
                return Err(too_much("the size of a user, ACL or API token", bytes, TEXT_BYTES_MAX));
            }
        }
        let grows = changes.iter().filter(|change| change.text.is_some()).count();
        if grows > 0 && self.image.secured.len() + grows > TEXTS_MAX {
            return Err(too_much("the number of users, ACLs and API tokens", TEXTS_MAX + 1, TEXTS_MAX));
        }
        for SecuredText { at, text, .. } in changes {
            if self.image.secured.get(at) == text.as_ref() {
                continue;
            }
            let secured = Arc::make_mut(&mut self.image.secured);
            match text {
                Some(text) => _ = secured.insert(at.clone(), text.clone()),
                None => _ = secured.remove(at),
            }
        }
        Ok(CommandReply::Done)
    }
}

fn too_much(what: &str, given: usize, most: usize) -> MetaError {
    MetaError::OutOfBounds {
        what: what.to_owned(),
        given: u32::try_from(given).unwrap_or(u32::MAX),
        most: u32::try_from(most).unwrap_or(u32::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::command::Command;
    use crate::metadata::secret_text::SecretText;
    use crate::metadata::state::tests::Cluster;

    fn change(at: &str, text: Option<&str>, expected: Expected) -> SecuredText {
        SecuredText { at: at.into(), text: text.map(|text| SecretText(text.into())), expected }
    }

    #[test]
    fn texts_change_together_and_only_if_nobody_was_faster() {
        let mut cluster = Cluster::of(1);
        let first = Command::Secure(vec![change("user/a", Some("1"), Expected::Nothing)]);
        cluster.fine(first.clone());
        cluster.fine(first);
        let other = vec![
            change("user/b", Some("2"), Expected::Nothing),
            change("user/a", Some("3"), Expected::Nothing),
        ];
        let refused = cluster.apply(Command::Secure(other)).unwrap_err();
        assert!(matches!(refused, MetaError::Secured { exists: true, .. }), "{refused}");
        assert_eq!(cluster.state.image().secured.len(), 1, "the changes must be atomic");
        cluster.fine(Command::Secure(vec![change("user/a", Some("3"), Expected::Something)]));
        cluster.fine(Command::Secure(vec![change("user/a", None, Expected::Anything)]));
        cluster.fine(Command::Secure(vec![change("user/b", Some("1"), Expected::Nothing)]));
        let is = |text: &str| Expected::Is(SecretText(text.to_owned()));
        for _ in 0..2 {
            cluster.fine(Command::Secure(vec![change("user/b", Some("2"), is("1"))]));
        }
        assert!(cluster.apply(Command::Secure(vec![change("user/b", Some("3"), is("1"))])).is_err());
        assert!(cluster.apply(Command::Secure(vec![change("user/c", Some("3"), is("1"))])).is_err());
        cluster.fine(Command::Secure(vec![change("user/b", None, Expected::Something)]));
        let gone = cluster.apply(Command::Secure(vec![change("user/a", Some("4"), Expected::Something)]));
        assert!(matches!(gone.unwrap_err(), MetaError::Secured { exists: false, .. }));
        assert!(cluster.state.image().secured.is_empty());
    }
}
