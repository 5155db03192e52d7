//! The destination of a push queue's records: an HTTP endpoint or another topic.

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

/// Backoff after a transient failure to write to the destination topic.
const PASSING: Duration = Duration::from_secs(1);

/// The destination of a queue's records, according to one version of its settings.
pub(crate) enum Way {
    Endpoint(Box<Sender>),
    /// The topic with this name.
    Topic(String),
}

impl Way {
    /// Creates the destination that the queue's settings specify.
    ///
    /// # Errors
    /// Returns a message if the queue has no endpoint, or if its URL or custom headers are invalid.
    pub(crate) fn of(queue: &Queue, gate: &Arc<Gate>, tasks: &Tasks) -> Result<Self, String> {
        match queue.settings.to_topic() {
            Some(topic) => Ok(Self::Topic(topic.to_owned())),
            None => Sender::new(queue, gate, tasks).map(|sender| Self::Endpoint(Box::new(sender))),
        }
    }

    /// Sends the records together. Returns the attempt, the overall result and, for a topic, the result of
    /// each record. `trace_parent` identifies the request's span.
    ///
    /// # Cancel safety
    /// If cancelled, the records may still be delivered.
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
        // The destination is healthy if it accepted at least one record.
        let whole = verdicts.iter().find(|one| **one == Verdict::Done).or(verdicts.first());
        (attempt, whole.cloned().unwrap_or(Verdict::Done), Some(verdicts))
    }

    /// Probes an HTTP endpoint by connecting to it. Returns the error code (empty on success), or `None` for
    /// a topic.
    pub(crate) async fn probe(&self) -> Option<&'static str> {
        match self {
            Self::Endpoint(sender) => Some(sender.probe().await),
            Self::Topic(_) => None,
        }
    }

    /// Closes connections that have exceeded the idle timeout.
    pub(crate) fn close_idle(&self) {
        if let Self::Endpoint(sender) = self {
            sender.close_idle();
        }
    }
}

/// Classifies the result of writing one record to the destination topic.
fn verdict(written: &Result<(), ApiError>) -> Verdict {
    use ErrorCode::{InvalidRecord, RecordTooLarge, RequestTooLarge};
    let Err(error) = written else { return Verdict::Done };
    match error.code {
        InvalidRecord | RecordTooLarge | RequestTooLarge => Verdict::Invalid(error.to_string()),
        // A transient error, such as an unavailable leader, does not count against the record.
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
