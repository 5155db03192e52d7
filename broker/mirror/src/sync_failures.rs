//! Tracks what the controller of a mirror fails to copy, for the mirror's status and the broker's health.

use std::collections::BTreeMap;

use wire::api_error::ApiError;

// The steps of a pass. Each is the subject of the sentence "... has been failing".
pub(crate) const SOURCE: &str = "reading a mirror's source cluster";
pub(crate) const USERS: &str = "mirroring users";
pub(crate) const TOPICS: &str = "mirroring topics and their settings";
pub(crate) const OFFSETS: &str = "mirroring group offsets";
pub(crate) const QUEUES: &str = "mirroring queues";
pub(crate) const SCHEMAS: &str = "mirroring schemas";
pub(crate) const VISIBILITY: &str = "checking that a mirror is complete";

const FIRST_PASS_WARNING: &str =
    "groups and queues may not be copied yet: the current controller has not finished its first pass";

/// The result of each step that a pass has run.
pub(crate) type StepResults = Vec<(&'static str, Result<(), ApiError>)>;

/// The steps that have failed since their last success. They outlast a pause and the loss of the source,
/// because a failover must report them.
#[derive(Debug, Default)]
pub(crate) struct SyncFailures {
    has_finished_pass: bool,
    errors: BTreeMap<&'static str, ApiError>,
}

impl SyncFailures {
    pub(crate) fn update(&mut self, results: StepResults) {
        for (step, result) in results {
            self.has_finished_pass |= step != SOURCE;
            let has_cause = step != SOURCE && self.errors.get(step).is_some_and(|known| !known.retriable());
            match result {
                Ok(()) => drop(self.errors.remove(step)),
                // A source that fails during a pass must not hide why the step failed before.
                Err(error) if has_cause && error.retriable() => {}
                Err(error) => drop(self.errors.insert(step, error)),
            }
        }
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let pending = (!self.has_finished_pass).then(|| FIRST_PASS_WARNING.to_owned());
        self.errors.values().map(|error| format!("{error:#}")).chain(pending)
    }
}

#[cfg(test)]
mod tests {
    use wire::error_code::ErrorCode;

    use super::*;

    #[test]
    fn warnings_last_until_their_step_succeeds() {
        let mut failures = SyncFailures::default();
        let mut pass = |results| {
            failures.update(results);
            failures.warnings().collect::<String>()
        };
        let down = || Err(ApiError::new(ErrorCode::Unavailable, "down"));
        assert!(pass(vec![(SOURCE, down())]).contains(FIRST_PASS_WARNING));
        let denied = pass(vec![(SOURCE, Ok(())), (USERS, Err(ApiError::new(ErrorCode::Denied, "no ACL")))]);
        assert!(denied.contains("no ACL") && !denied.contains(FIRST_PASS_WARNING), "{denied}");
        assert_eq!(pass(vec![(SOURCE, Ok(())), (USERS, down())]), denied);
        assert!(pass(vec![(SOURCE, down())]).contains("no ACL"));
        assert_eq!(pass(vec![(SOURCE, Ok(())), (USERS, Ok(()))]), "");
    }
}
