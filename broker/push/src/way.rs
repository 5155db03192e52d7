//! Where the records of a queue go: to an HTTP endpoint, or to another topic.

use std::sync::Arc;
use std::time::Duration;

use api::{Api, Attempt, LeasedRecord, Queue, TraceParent};
use engine::runtime::Tasks;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::gate::Gate;
use super::sender::Sender;
use super::verdict::Verdict;

/// Pause before a topic is asked again that could not take a record for the moment.
const PASSING: Duration = Duration::from_secs(1);

/// The way of records, as one version of their queue has it.
pub(crate) enum Way {
    Endpoint(Box<Sender>),
    /// To the topic of this name.
    Topic(String),
}

impl Way {
    /// # Errors
    /// Why nothing can be sent, whatever the endpoint does.
    pub(crate) fn of(queue: &Queue, gate: &Arc<Gate>, tasks: &Tasks) -> Result<Self, String> {
        match queue.settings.to_topic() {
            Some(topic) => Ok(Self::Topic(topic.to_owned())),
            None => Sender::new(queue, gate, tasks).map(|sender| Self::Endpoint(Box::new(sender))),
        }
    }

    /// Sends these records together. A topic says of each what came of it. `place` is that of the request in a trace.
    ///
    /// # Cancel safety
    /// They may arrive all the same.
    pub(crate) async fn send(
        &self,
        (api, queue): (&Api, &Queue),
        records: &[LeasedRecord],
        place: Option<TraceParent>,
    ) -> (Attempt, Verdict, Option<Vec<Verdict>>) {
        let (now_ms, began) = (api.now_ms(), Instant::now());
        let topic = match self {
            Self::Endpoint(sender) => {
                let (attempt, verdict) = sender.send(records, place, now_ms).await;
                return (attempt, verdict, None);
            }
            Self::Topic(topic) => topic,
        };
        let timeout = queue.settings.push.as_ref().map_or(0, |push| push.timeout_ms);
        let deadline = began + Duration::from_millis(u64::from(timeout));
        let results = api.copy_to(queue, topic, records, deadline).await;
        let failed =
            results.iter().zip(records).find_map(|(result, record)| Some((result.as_ref().err()?, record)));
        let about = failed.map(|(_, record)| record).or(records.first());
        let attempt = Attempt {
            time_ms: now_ms,
            id: about
                .map(|one| format!("{}/{}@{}", one.topic, one.partition, one.record.offset))
                .unwrap_or_default(),
            took_ms: u32::try_from(began.elapsed().as_millis()).unwrap_or(u32::MAX),
            error: failed.map(|(error, _)| error.to_string()).unwrap_or_default(),
            ..Attempt::default()
        };
        let verdicts: Vec<Verdict> = results.iter().map(verdict).collect();
        // It is well if it takes one of them.
        let whole = verdicts.iter().find(|one| **one == Verdict::Done).or(verdicts.first());
        (attempt, whole.cloned().unwrap_or(Verdict::Done), Some(verdicts))
    }

    /// Connects without a request, where that is what could fail. Returns the code of what went wrong; empty = nothing.
    pub(crate) async fn probe(&self) -> Option<&'static str> {
        match self {
            Self::Endpoint(sender) => Some(sender.probe().await),
            Self::Topic(_) => None,
        }
    }

    /// Closes connections that were not used for a while.
    pub(crate) fn close_idle(&self) {
        if let Self::Endpoint(sender) = self {
            sender.close_idle();
        }
    }
}

/// What an answer of the topic means for a record.
fn verdict(written: &Result<(), ApiError>) -> Verdict {
    use ErrorCode::{InvalidRecord, RecordTooLarge, RequestTooLarge};
    let Err(error) = written else { return Verdict::Done };
    match error.code {
        InvalidRecord | RecordTooLarge | RequestTooLarge => Verdict::Invalid(error.to_string()),
        // A leader that is away is no fault of the record.
        _ if error.retriable() || !error.definite() => Verdict::Later(Some(PASSING)),
        _ => Verdict::Down(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_will_not_pass_counts_as_failed() {
        let of = |code| verdict(&Err(ApiError::new(code, "no")));
        assert!(matches!(of(ErrorCode::RecordTooLarge), Verdict::Invalid(_)));
        assert!(matches!(of(ErrorCode::UnknownTopic), Verdict::Down(_)));
        for passing in [ErrorCode::NoLeader, ErrorCode::Unavailable, ErrorCode::OutcomeUnknown] {
            assert_eq!(of(passing), Verdict::Later(Some(PASSING)), "{passing:?}");
        }
    }
}
