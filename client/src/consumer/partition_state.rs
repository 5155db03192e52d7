//! The fetch state of one assigned partition: its position and the ID of the topic that the position belongs
//! to.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::TopicPartition;

use super::consumer_types::Position;
use crate::metadata::MISSING_TOPIC_GRACE;
use crate::retry::Backoff;

/// Initial and maximum backoff after an error that is reported to the application. The backoff doubles with
/// each error.
const ERROR_BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// The fetcher's next action for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextFetchAction {
    /// Resolve this position to an offset.
    Resolve(Position),
    /// Fetch from this offset.
    Fetch(u64),
    /// Do nothing until a seek. An error has been or will be reported.
    Halted,
}

/// How a partition was assigned. This determines what happens when its topic is deleted or recreated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AssignmentSource {
    /// The application assigned this partition explicitly.
    Manual,
    /// The application assigned the whole topic.
    Topic,
    /// A consumer group assigned the partition, and reassigns it when the topic changes.
    Group,
}

/// The in-flight request that includes a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InFlightFetchRef {
    pub(super) id: u64,
    pub(super) broker: u32,
    pub(super) leader_epoch: u32,
}

/// The cause of a position reset. It is reported once the new offset is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PositionResetCause {
    /// The record at this offset no longer exists.
    Missed(u64),
    /// The topic was recreated. The old topic was read up to this offset.
    Recreated(u64),
}

/// The fetch state of one assigned partition.
#[derive(Debug)]
pub(super) struct PartitionFetchState {
    pub(super) topic: Arc<str>,
    pub(super) source: AssignmentSource,
    /// Increases with every seek. Records fetched under an older generation are discarded.
    pub(super) generation: u64,
    pub(super) next: NextFetchAction,
    /// Offset of the next record to return.
    pub(super) position: Option<u64>,
    /// The offset at which reading started after the last seek or position reset; `None` while a seek target
    /// is being resolved.
    pub(super) start: Option<u64>,
    pub(super) identity: TopicIdTracker,
    pub(super) reset_cause: Option<PositionResetCause>,
    /// True until `poll` reaches a pending position reset. Records fetched before the reset cannot be fetched
    /// again.
    pub(super) is_reset_pending: bool,
    pub(super) paused: bool,
    pub(super) high_watermark: Option<u64>,
    /// The in-flight request for this partition, if any.
    pub(super) call: Option<InFlightFetchRef>,
    /// True if the topic must be looked up before reading continues, because a broker did not know the topic
    /// or partition, or may have responded for a different topic with the same name.
    pub(super) needs_topic_lookup: bool,
    /// An `OffsetOutOfRange` error from a response without a topic ID. It is applied once a lookup confirms
    /// that the topic was not recreated.
    pub(super) out_of_range: Option<ApiError>,
    /// True if the topic or partition no longer exists and this has been reported.
    pub(super) is_deleted: bool,
    /// True if unavailable remote storage has been reported since the last seek or fetched batch.
    pub(super) awaits_remote_storage: bool,
    pub(super) backoff: Backoff,
    /// Number of consecutive errors reported to the application.
    pub(super) consecutive_errors: u32,
    pub(super) not_before: Option<Instant>,
}

impl PartitionFetchState {
    pub(super) fn new(
        tp: &TopicPartition,
        source: AssignmentSource,
        generation: u64,
        from: Position,
    ) -> Self {
        let mut state = Self {
            topic: tp.topic.as_str().into(),
            source,
            generation,
            next: NextFetchAction::Halted,
            position: None,
            start: None,
            identity: TopicIdTracker::default(),
            reset_cause: None,
            is_reset_pending: false,
            paused: false,
            high_watermark: None,
            call: None,
            needs_topic_lookup: false,
            out_of_range: None,
            is_deleted: false,
            awaits_remote_storage: false,
            backoff: Backoff::default(),
            consecutive_errors: 0,
            not_before: None,
        };
        state.seek(generation, from);
        state
    }

    /// Moves to a new position and clears all error and retry state.
    pub(super) fn seek(&mut self, generation: u64, to: Position) {
        self.generation = generation;
        (self.next, self.position) = match to {
            Position::Offset(offset) => {
                self.identity.forget_deleted_topic();
                (NextFetchAction::Fetch(offset), Some(offset))
            }
            lookup => {
                // Forget the topic ID. The next response determines it.
                self.identity = TopicIdTracker::default();
                (NextFetchAction::Resolve(lookup), None)
            }
        };
        self.start = self.position;
        (self.call, self.not_before, self.reset_cause, self.out_of_range) = (None, None, None, None);
        (self.is_reset_pending, self.needs_topic_lookup, self.is_deleted) = (false, false, false);
        self.awaits_remote_storage = false;
        self.backoff.reset();
        self.consecutive_errors = 0;
    }

    /// Schedules a retry with exponential backoff. Even a non-retriable error, such as a denial, may be fixed
    /// later.
    pub(super) fn schedule_retry(&mut self) {
        let delay = ERROR_BACKOFF_RANGE
            .0
            .saturating_mul(1 << self.consecutive_errors.min(16))
            .min(ERROR_BACKOFF_RANGE.1);
        self.consecutive_errors += 1;
        (self.call, self.not_before) = (None, Some(Instant::now() + delay));
    }

    /// Starts a position reset by requesting an offset lookup. Records that were already fetched are still
    /// returned.
    pub(super) fn begin_reset(&mut self, position: Position, reset_cause: PositionResetCause) {
        self.next = NextFetchAction::Resolve(position);
        self.reset_cause.get_or_insert(reset_cause);
        self.is_reset_pending = true;
        self.call = None;
    }

    /// Requests a topic lookup after a failure if brokers do not send topic IDs, because the topic may have
    /// been recreated.
    pub(super) fn require_lookup_if_id_unknown(&mut self) {
        self.needs_topic_lookup |= !self.identity.broker_sends_id;
    }

    /// The next offset to fetch.
    pub(super) fn fetch_offset(&self) -> u64 {
        match self.next {
            NextFetchAction::Fetch(offset) => offset,
            NextFetchAction::Resolve(_) | NextFetchAction::Halted => self.position.unwrap_or(0),
        }
    }

    /// Returns true if the partition has no request in flight and is neither halted nor paused. A paused
    /// partition can still resolve its offset.
    pub(super) fn is_fetchable(&self) -> bool {
        let is_fetch_paused = self.paused && matches!(self.next, NextFetchAction::Fetch(_));
        self.call.is_none() && self.next != NextFetchAction::Halted && !is_fetch_paused
    }
}

/// Tracks the ID of the topic that a position belongs to. Topic names can be reused, but IDs cannot.
#[derive(Debug, Default)]
pub(super) struct TopicIdTracker {
    current_id: Option<Arc<str>>,
    previous: Option<PreviousTopicIncarnation>,
    /// True if brokers include the topic ID in their responses. Otherwise the topic could have been recreated
    /// unnoticed after any failure.
    pub(super) broker_sends_id: bool,
}

/// The topic that had this name before the current one.
#[derive(Debug)]
struct PreviousTopicIncarnation {
    id: Arc<str>,
    /// The next offset to read in that topic.
    next_offset: u64,
    /// The time since which every response has carried this topic's ID.
    seen_since: Option<Instant>,
}

/// Which topic a response refers to, based on its topic ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicIncarnationMatch {
    /// The topic being read.
    Current,
    /// A different topic with the same name. This includes the previous topic if it was restored.
    Different,
    /// The previous topic. The responding broker probably has stale metadata.
    Previous,
}

impl TopicIdTracker {
    /// Classifies the topic ID of a response. The first ID seen is adopted, and an empty ID (not sent by the
    /// broker) matches. The previous topic counts as restored once all responses have carried its ID for
    /// [`MISSING_TOPIC_GRACE`].
    pub(super) fn classify(&mut self, id: &str, now: Instant) -> TopicIncarnationMatch {
        if id.is_empty() {
            return TopicIncarnationMatch::Current;
        }
        if let Some(previous) = &mut self.previous {
            if *previous.id == *id && self.current_id.is_none() {
                return TopicIncarnationMatch::Different;
            }
            if *previous.id == *id {
                let since = *previous.seen_since.get_or_insert(now);
                return if now - since >= MISSING_TOPIC_GRACE {
                    TopicIncarnationMatch::Different
                } else {
                    TopicIncarnationMatch::Previous
                };
            }
            previous.seen_since = None;
        }
        match self.current_id.as_deref() {
            Some(current_id) if current_id != id => TopicIncarnationMatch::Different,
            Some(_) => TopicIncarnationMatch::Current,
            None => {
                self.current_id = Some(id.into());
                TopicIncarnationMatch::Current
            }
        }
    }

    /// Records that the topic was deleted. If the same topic is restored, reading resumes at `next_offset`.
    pub(super) fn into_deleted(self, next_offset: u64) -> Self {
        let previous =
            self.current_id.map(|id| PreviousTopicIncarnation { id, next_offset, seen_since: None });
        Self { current_id: None, previous, broker_sends_id: self.broker_sends_id }
    }

    /// Forgets the position in a deleted topic, because the application has chosen an explicit offset.
    fn forget_deleted_topic(&mut self) {
        if self.current_id.is_none() {
            self.previous = None;
        }
    }

    /// Switches to the topic `id`, remembering `next_offset` as the position in the outgoing topic. Returns
    /// the saved position in `id` if that topic was read before.
    pub(super) fn replace(&mut self, id: &str, next_offset: u64) -> Option<u64> {
        let saved_offset =
            self.previous.take().filter(|previous| *previous.id == *id).map(|previous| previous.next_offset);
        let outgoing_id = self.current_id.replace(id.into());
        self.previous = outgoing_id.map(|id| PreviousTopicIncarnation { id, next_offset, seen_since: None });
        saved_offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_topic_id_is_accepted_only_after_grace_period() {
        let mut identity = TopicIdTracker::default();
        let now = Instant::now();
        assert_eq!(identity.classify("", now), TopicIncarnationMatch::Current);
        assert_eq!(identity.classify("a", now), TopicIncarnationMatch::Current);
        assert_eq!(identity.classify("b", now), TopicIncarnationMatch::Different);
        assert_eq!(identity.replace("b", 7), None);
        assert_eq!(
            [identity.classify("b", now), identity.classify("", now)],
            [TopicIncarnationMatch::Current; 2]
        );
        assert_eq!(identity.classify("a", now), TopicIncarnationMatch::Previous);
        assert_eq!(identity.classify("c", now), TopicIncarnationMatch::Different);

        // A response for the current topic restarts the grace period: the other responses came from a stale
        // broker.
        assert_eq!(identity.classify("a", now), TopicIncarnationMatch::Previous);
        assert_eq!(identity.classify("b", now), TopicIncarnationMatch::Current);
        let later = now + MISSING_TOPIC_GRACE;
        assert_eq!(identity.classify("a", later), TopicIncarnationMatch::Previous);
        assert_eq!(identity.classify("a", later + MISSING_TOPIC_GRACE), TopicIncarnationMatch::Different);
        assert_eq!(identity.replace("a", 3), Some(7), "reading resumes at the saved position");
        assert_eq!(identity.classify("b", later), TopicIncarnationMatch::Previous);

        // The topic is deleted, and then either restored or replaced by a new topic.
        let mut deleted = identity.into_deleted(9);
        assert_eq!(deleted.classify("a", later), TopicIncarnationMatch::Different);
        assert_eq!(deleted.replace("a", 0), Some(9));
        assert_eq!(deleted.into_deleted(9).classify("c", later), TopicIncarnationMatch::Current);
    }
}
