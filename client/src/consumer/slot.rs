//! One assigned partition: its position, and the topic that the position belongs to.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::TopicPartition;

use super::record::Position;
use crate::metadata::TOPIC_GRACE;
use crate::retry::Backoff;

/// Pause after an error that the application hears of: the first one, and the longest. It doubles from one to the next.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// What the fetcher does next with a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Look up the offset.
    Resolve(Position),
    /// Fetch from here.
    Fetch(u64),
    /// Nothing: an error was or will be reported that only a seek can end.
    Halted,
}

/// Who requested the partition, which decides what happens when its topic changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The application named it.
    Chosen,
    /// The application reads the whole topic.
    Topic,
    /// A consumer group assigned it, and assigns it again when the topic changes.
    Group,
}

/// A call in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) number: u64,
    pub(super) broker: u32,
    pub(super) epoch: u32,
}

/// Why the position changes; reported when the new one is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Jump {
    /// The record at this offset does not exist any more.
    Missed(u64),
    /// The topic was created again; the old one was read up to here.
    Recreated(u64),
}

/// One assigned partition.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) topic: Arc<str>,
    pub(super) origin: Origin,
    /// Increases with every seek; records fetched for an older one are dropped.
    pub(super) generation: u64,
    pub(super) next: Next,
    /// Offset of the next record to return.
    pub(super) position: Option<u64>,
    /// Where reading began after the last seek; `None` while that is looked up.
    pub(super) start: Option<u64>,
    pub(super) identity: Identity,
    pub(super) jump: Option<Jump>,
    /// True until `poll` reaches the jump: records fetched before it cannot be fetched again.
    pub(super) is_jumping: bool,
    pub(super) paused: bool,
    pub(super) high_watermark: Option<u64>,
    /// The call in progress for this partition.
    pub(super) call: Option<Call>,
    /// A broker does not know the topic or the partition, or may have answered for another topic: the topic
    /// is looked up before reading continues.
    pub(super) in_doubt: bool,
    /// An error from a broker that did not name its topic's id; it is used once the topic is known to be the
    /// same.
    pub(super) out_of_range: Option<ApiError>,
    /// The topic or the partition does not exist any more, and the application was told.
    pub(super) is_gone: bool,
    pub(super) backoff: Backoff,
    /// Errors in a row that the application heard of.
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

    /// Continues at another position.
    pub(super) fn seek(&mut self, generation: u64, to: Position) {
        self.generation = generation;
        (self.next, self.position) = match to {
            Position::Offset(offset) => {
                self.identity.stay();
                (Next::Fetch(offset), Some(offset))
            }
            lookup => {
                // The next answer determines the topic.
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

    /// Tries again after a pause, longer each time: what was refused may be allowed later.
    pub(super) fn try_again(&mut self) {
        let pause = PAUSES.0.saturating_mul(1 << self.troubles.min(16)).min(PAUSES.1);
        self.troubles += 1;
        (self.call, self.not_before) = (None, Some(Instant::now() + pause));
    }

    /// Looks up the offset where reading continues; records fetched before are still returned.
    pub(super) fn look_up(&mut self, position: Position, jump: Jump) {
        self.next = Next::Resolve(position);
        self.jump.get_or_insert(jump);
        self.is_jumping = true;
        self.call = None;
    }

    /// After a failure, the name may belong to another topic.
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

    /// True if it may be fetched now.
    pub(super) fn is_free(&self) -> bool {
        let waits = self.paused && matches!(self.next, Next::Fetch(_));
        self.call.is_none() && self.next != Next::Halted && !waits
    }
}

/// The topic that a position belongs to. Names can be reused, ids cannot.
#[derive(Debug, Default)]
pub(super) struct Identity {
    now: Option<Arc<str>>,
    former: Option<Former>,
    /// True if brokers send the topic's id in their answers. Otherwise another topic may take the name
    /// unnoticed after any failure.
    pub(super) is_told: bool,
}

/// The topic that was read before the present one.
#[derive(Debug)]
struct Former {
    id: Arc<str>,
    /// The next offset that was to be read of it.
    reached: u64,
    /// Since when every answer has been about it.
    named_since: Option<Instant>,
}

/// The topic that an answer is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum About {
    /// The topic that is read.
    This,
    /// Another one with the same name. It may be the one that was read before, if that was brought back.
    Another,
    /// The one that was read before: probably the answering broker is behind.
    Former,
}

impl Identity {
    /// Compares the topic's id. The first id is accepted, and an empty one means that the broker did not send
    /// it. A former topic that has been named for [`TOPIC_GRACE`], and no other one, is back.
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

    /// The topic is gone. If it comes back, and no other one in its place, reading goes on at this position.
    pub(super) fn left(self, reached: u64) -> Self {
        let former = self.now.map(|id| Former { id, reached, named_since: None });
        Self { now: None, former, is_told: self.is_told }
    }

    /// A position was chosen: one in a topic that is gone does not count any more.
    fn stay(&mut self) {
        if self.now.is_none() {
            self.former = None;
        }
    }

    /// The position belongs to this topic from now on; `reached` is the one in the topic before. Returns the
    /// position in this topic if it was read before.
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

        // An answer about the present topic in between: the others came from a broker that is behind.
        assert_eq!(identity.judge("a", now), About::Former);
        assert_eq!(identity.judge("b", now), About::This);
        let later = now + TOPIC_GRACE;
        assert_eq!(identity.judge("a", later), About::Former);
        assert_eq!(identity.judge("a", later + TOPIC_GRACE), About::Another);
        assert_eq!(identity.replace("a", 3), Some(7), "reading resumes at the saved position");
        assert_eq!(identity.judge("b", later), About::Former);

        // It is gone, and the same one or another one comes.
        let mut gone = identity.left(9);
        assert_eq!(gone.judge("a", later), About::Another);
        assert_eq!(gone.replace("a", 0), Some(9));
        assert_eq!(gone.left(9).judge("c", later), About::This);
    }
}
