//! The fetch state of one assigned partition: its position and the ID of the topic that the position belongs
//! to.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::TopicPartition;

use super::record::Position;
use crate::metadata::TOPIC_GRACE;
use crate::retry::Backoff;

/// Initial and maximum backoff after an error that is reported to the application. The backoff doubles with
/// each error.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// The fetcher's next action for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Resolve this position to an offset.
    Resolve(Position),
    /// Fetch from this offset.
    Fetch(u64),
    /// Do nothing until a seek. An error has been or will be reported.
    Halted,
}

/// How a partition was assigned. This determines what happens when its topic is deleted or recreated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The application assigned this partition explicitly.
    Chosen,
    /// The application assigned the whole topic.
    Topic,
    /// A consumer group assigned the partition, and reassigns it when the topic changes.
    Group,
}

/// The in-flight request that includes a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) number: u64,
    pub(super) broker: u32,
    pub(super) epoch: u32,
}

/// The cause of a position reset. It is reported once the new offset is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Jump {
    /// The record at this offset no longer exists.
    Missed(u64),
    /// The topic was recreated. The old topic was read up to this offset.
    Recreated(u64),
}

/// The fetch state of one assigned partition.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) topic: Arc<str>,
    pub(super) origin: Origin,
    /// Increases with every seek. Records fetched under an older generation are discarded.
    pub(super) generation: u64,
    pub(super) next: Next,
    /// Offset of the next record to return.
    pub(super) position: Option<u64>,
    /// The offset at which reading started after the last seek; `None` while it is being resolved.
    pub(super) start: Option<u64>,
    pub(super) identity: Identity,
    pub(super) jump: Option<Jump>,
    /// True until `poll` reaches a pending position reset. Records fetched before the reset cannot be fetched
    /// again.
    pub(super) is_jumping: bool,
    pub(super) paused: bool,
    pub(super) high_watermark: Option<u64>,
    /// The in-flight request for this partition, if any.
    pub(super) call: Option<Call>,
    /// True if the topic must be looked up before reading continues, because a broker did not know the topic
    /// or partition, or may have responded for a different topic with the same name.
    pub(super) in_doubt: bool,
    /// An `OffsetOutOfRange` error from a response without a topic ID. It is applied once a lookup confirms
    /// that the topic was not recreated.
    pub(super) out_of_range: Option<ApiError>,
    /// True if the topic or partition no longer exists and this has been reported.
    pub(super) is_gone: bool,
    pub(super) backoff: Backoff,
    /// Number of consecutive errors reported to the application.
    pub(super) troubles: u32,
    pub(super) not_before: Option<Instant>,
}

impl Slot {
    pub(super) fn new(at: &TopicPartition, origin: Origin, generation: u64, from: Position) -> Self {
        let mut slot = Self {
            topic: at.topic.as_str().into(),
            origin,
            generation,
            next: Next::Halted,
            position: None,
            start: None,
            identity: Identity::default(),
            jump: None,
            is_jumping: false,
            paused: false,
            high_watermark: None,
            call: None,
            in_doubt: false,
            out_of_range: None,
            is_gone: false,
            backoff: Backoff::default(),
            troubles: 0,
            not_before: None,
        };
        slot.seek(generation, from);
        slot
    }

    /// Moves to a new position and clears all error and retry state.
    pub(super) fn seek(&mut self, generation: u64, to: Position) {
        self.generation = generation;
        (self.next, self.position) = match to {
            Position::Offset(offset) => {
                self.identity.stay();
                (Next::Fetch(offset), Some(offset))
            }
            lookup => {
                // Forget the topic ID. The next response determines it.
                self.identity = Identity::default();
                (Next::Resolve(lookup), None)
            }
        };
        self.start = self.position;
        (self.call, self.not_before, self.jump, self.out_of_range) = (None, None, None, None);
        (self.is_jumping, self.in_doubt, self.is_gone) = (false, false, false);
        self.backoff.reset();
        self.troubles = 0;
    }

    /// Schedules a retry with exponential backoff. Even a non-retriable error, such as a denial, may be fixed
    /// later.
    pub(super) fn try_again(&mut self) {
        let pause = PAUSES.0.saturating_mul(1 << self.troubles.min(16)).min(PAUSES.1);
        self.troubles += 1;
        (self.call, self.not_before) = (None, Some(Instant::now() + pause));
    }

    /// Starts a position reset by requesting an offset lookup. Records that were already fetched are still
    /// returned.
    pub(super) fn look_up(&mut self, position: Position, jump: Jump) {
        self.next = Next::Resolve(position);
        self.jump.get_or_insert(jump);
        self.is_jumping = true;
        self.call = None;
    }

    /// Requests a topic lookup after a failure if brokers do not send topic IDs, because the topic may have
    /// been recreated.
    pub(super) fn doubt(&mut self) {
        self.in_doubt |= !self.identity.is_told;
    }

    /// The next offset to fetch.
    pub(super) fn reached(&self) -> u64 {
        match self.next {
            Next::Fetch(offset) => offset,
            Next::Resolve(_) | Next::Halted => self.position.unwrap_or(0),
        }
    }

    /// Returns true if the partition has no request in flight and is neither halted nor paused. A paused
    /// partition can still resolve its offset.
    pub(super) fn is_free(&self) -> bool {
        let waits = self.paused && matches!(self.next, Next::Fetch(_));
        self.call.is_none() && self.next != Next::Halted && !waits
    }
}

/// Tracks the ID of the topic that a position belongs to. Topic names can be reused, but IDs cannot.
#[derive(Debug, Default)]
pub(super) struct Identity {
    now: Option<Arc<str>>,
    former: Option<Former>,
    /// True if brokers include the topic ID in their responses. Otherwise the topic could have been recreated
    /// unnoticed after any failure.
    pub(super) is_told: bool,
}

/// The topic that had this name before the current one.
#[derive(Debug)]
struct Former {
    id: Arc<str>,
    /// The next offset to read in that topic.
    reached: u64,
    /// The time since which every response has carried this topic's ID.
    named_since: Option<Instant>,
}

/// Which topic a response refers to, based on its topic ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum About {
    /// The topic being read.
    This,
    /// A different topic with the same name. This includes the previous topic if it was restored.
    Another,
    /// The previous topic. The responding broker probably has stale metadata.
    Former,
}

impl Identity {
    /// Classifies the topic ID of a response. The first ID seen is adopted, and an empty ID (not sent by the
    /// broker) matches. The previous topic counts as restored once all responses have carried its ID for
    /// [`TOPIC_GRACE`].
    pub(super) fn judge(&mut self, id: &str, now: Instant) -> About {
        if id.is_empty() {
            return About::This;
        }
        if let Some(former) = &mut self.former {
            if *former.id == *id && self.now.is_none() {
                return About::Another;
            }
            if *former.id == *id {
                let since = *former.named_since.get_or_insert(now);
                return if now - since >= TOPIC_GRACE { About::Another } else { About::Former };
            }
            former.named_since = None;
        }
        match self.now.as_deref() {
            Some(now) if now != id => About::Another,
            Some(_) => About::This,
            None => {
                self.now = Some(id.into());
                About::This
            }
        }
    }

    /// Records that the topic was deleted. If the same topic is restored, reading resumes at `next_offset`.
    pub(super) fn left(self, reached: u64) -> Self {
        let former = self.now.map(|id| Former { id, reached, named_since: None });
        Self { now: None, former, is_told: self.is_told }
    }

    /// Forgets the position in a deleted topic, because the application has chosen an explicit offset.
    fn stay(&mut self) {
        if self.now.is_none() {
            self.former = None;
        }
    }

    /// Switches to the topic `id`, remembering `next_offset` as the position in the outgoing topic. Returns
    /// the saved position in `id` if that topic was read before.
    pub(super) fn replace(&mut self, id: &str, reached: u64) -> Option<u64> {
        let back = self.former.take().filter(|former| *former.id == *id).map(|former| former.reached);
        let before = self.now.replace(id.into());
        self.former = before.map(|id| Former { id, reached, named_since: None });
        back
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_known_by_its_id_and_a_former_one_counts_only_once_it_is_back() {
        let mut identity = Identity::default();
        let now = Instant::now();
        assert_eq!(identity.judge("", now), About::This);
        assert_eq!(identity.judge("a", now), About::This);
        assert_eq!(identity.judge("b", now), About::Another);
        assert_eq!(identity.replace("b", 7), None);
        assert_eq!([identity.judge("b", now), identity.judge("", now)], [About::This; 2]);
        assert_eq!(identity.judge("a", now), About::Former);
        assert_eq!(identity.judge("c", now), About::Another);

        // A response for the current topic restarts the grace period: the other responses came from a stale
        // broker.
        assert_eq!(identity.judge("a", now), About::Former);
        assert_eq!(identity.judge("b", now), About::This);
        let later = now + TOPIC_GRACE;
        assert_eq!(identity.judge("a", later), About::Former);
        assert_eq!(identity.judge("a", later + TOPIC_GRACE), About::Another);
        assert_eq!(identity.replace("a", 3), Some(7), "reading resumes at the saved position");
        assert_eq!(identity.judge("b", later), About::Former);

        // The topic is deleted, and then either restored or replaced by a new topic.
        let mut gone = identity.left(9);
        assert_eq!(gone.judge("a", later), About::Another);
        assert_eq!(gone.replace("a", 0), Some(9));
        assert_eq!(gone.left(9).judge("c", later), About::This);
    }
}
