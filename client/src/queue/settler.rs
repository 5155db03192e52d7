//! Sends settlements (acknowledge, release, fail, reject) and lease extensions to a queue. One RPC is in
//! flight at a time, and it carries the settlements queued since the previous one.
//!
//! A settlement is retried until it is confirmed. Retrying is safe because brokers recognize a lease that was
//! already settled.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::settlement::Outcome as SettleAction;

use super::lease::Lease;
use super::link::Link;
use crate::core::ClientCore;
use crate::error::{CallFailure, ClientError};
use crate::retry::Backoff;
use crate::sync::Mutex;
use crate::time::ms;

/// Maximum number of settlements in one RPC.
const WORDS_MAX: usize = 10_000;
/// Approximate maximum size of the failure reasons and lease tokens in one RPC, far below the message size
/// limit.
const BYTES_MAX: usize = 1 << 20;
/// A settlement is retried until its lease expires, but for at least this long. After a failover, brokers
/// accept a settlement for an old lease if the record has not been redelivered.
const REPEATED_FOR: Duration = Duration::from_secs(60);
/// Backoff before retrying a settlement that failed on one partition. Other partitions are not blocked.
const PAUSE: Duration = Duration::from_millis(100);

/// A client's settlers, keyed by queue name. All workers of a queue share one settler.
#[derive(Debug, Default)]
pub(crate) struct Settlers(Mutex<BTreeMap<String, Weak<Settler>>>);

/// Batches, sends and retries the settlements of one queue.
#[derive(Debug)]
pub(crate) struct Settler {
    pub(super) link: Link,
    /// Settlements not yet sent. Bounded by the number of records leased to the workers.
    waiting: Mutex<Waiting>,
    news: Notify,
}

/// The settlements waiting to be sent.
#[derive(Debug, Default)]
struct Waiting {
    words: Vec<Word>,
    /// True while the sender task is running.
    is_sending: bool,
}

/// A settlement or lease extension that the broker has not confirmed yet.
#[derive(Debug)]
struct Word {
    lease: Arc<Lease>,
    said: SettleAction,
    told: oneshot::Sender<Result<(), ClientError>>,
    /// The earliest time to send it (retry backoff).
    from: Instant,
    /// The time after which it is no longer retried.
    until: Instant,
    /// True if it was rejected as part of a range. It is then retried alone, because any record in the range
    /// may have caused the rejection.
    is_single: bool,
    /// True if an earlier attempt had an unknown outcome.
    in_doubt: bool,
}

enum Next {
    Words(Vec<Word>),
    At(Instant),
    Nothing,
}

impl Settlers {
    /// Returns the settler of a queue, creating it if necessary.
    pub(crate) fn of(&self, core: &Arc<ClientCore>, queue: String) -> Arc<Settler> {
        let mut known = self.0.lock();
        if let Some(settler) = known.get(&queue).and_then(Weak::upgrade) {
            return settler;
        }
        known.retain(|_, settler| settler.strong_count() > 0);
        let link = Link::new(Arc::clone(core), queue.clone());
        let settler = Arc::new(Settler { link, waiting: Mutex::default(), news: Notify::new() });
        known.insert(queue, Arc::downgrade(&settler));
        settler
    }
}

impl Word {
    fn new(lease: Arc<Lease>, said: SettleAction, told: oneshot::Sender<Result<(), ClientError>>) -> Self {
        let now = Instant::now();
        let until = lease.ends().max(now + REPEATED_FOR);
        Self { lease, said, told, from: now, until, is_single: false, in_doubt: false }
    }

    fn bytes(&self) -> usize {
        let reason = match &self.said {
            SettleAction::Failed(reason) | SettleAction::Rejected(reason) => reason.len(),
            SettleAction::Done(_) | SettleAction::ReleaseAfterMs(_) | SettleAction::ExtendMs(_) => 0,
        };
        self.lease.text().len() + reason
    }

    /// Returns true if this settlement can be merged with those of adjacent records into a range.
    fn may_join(&self) -> bool {
        !self.is_single && matches!(self.said, SettleAction::Done(_) | SettleAction::ExtendMs(_))
    }

    /// Returns true for a lease extension of a record that has since been settled.
    fn is_moot(&self) -> bool {
        matches!(self.said, SettleAction::ExtendMs(_)) && self.lease.is_settled()
    }

    fn end(self, result: Result<(), ClientError>) {
        // The caller may have dropped the receiver.
        drop(self.told.send(result));
    }
}

impl Settler {
    /// Queues a settlement or lease extension, and returns a receiver for its result.
    pub(super) fn say(
        self: &Arc<Self>,
        lease: Arc<Lease>,
        said: SettleAction,
    ) -> oneshot::Receiver<Result<(), ClientError>> {
        let (told, answer) = oneshot::channel();
        if self.add(Word::new(lease, said, told)) {
            self.link.core.tasks.spawn(Arc::clone(self).settle());
        }
        answer
    }

    /// Adds a settlement to the queue. Returns true if the caller must start the sender task.
    fn add(&self, word: Word) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.words.push(word);
        let is_sending = std::mem::replace(&mut waiting.is_sending, true);
        drop(waiting);
        if is_sending {
            self.news.notify_one();
        }
        !is_sending
    }

    fn next(&self) -> Next {
        let now = Instant::now();
        let mut waiting = self.waiting.lock();
        let (mut count, mut bytes) = (0, 0);
        let fits = |word: &mut Word| {
            let fits = word.from <= now && count < WORDS_MAX && bytes < BYTES_MAX;
            if fits {
                (count, bytes) = (count + 1, bytes + word.bytes());
            }
            fits
        };
        let taken: Vec<Word> = waiting.words.extract_if(.., fits).collect();
        if !taken.is_empty() {
            return Next::Words(taken);
        }
        match waiting.words.iter().map(|word| word.from).min() {
            Some(at) => Next::At(at),
            None => {
                waiting.is_sending = false;
                Next::Nothing
            }
        }
    }

    /// Requeues settlements for a retry at `not_before`. Called only by the running sender task.
    fn keep(&self, words: Vec<Word>, from: Instant) {
        self.waiting.lock().words.extend(words.into_iter().map(|word| Word { from, ..word }));
    }

    /// The sender task: sends settlements until the queue is empty.
    async fn settle(self: Arc<Self>) {
        let mut backoff = Backoff::default();
        loop {
            let words = match self.next() {
                Next::Words(words) => words,
                Next::At(at) => {
                    tokio::select! {
                        () = self.news.notified() => {}
                        () = tokio::time::sleep_until(at) => {}
                    }
                    continue;
                }
                Next::Nothing => return,
            };
            let (moot, words): (Vec<Word>, Vec<Word>) = words.into_iter().partition(Word::is_moot);
            moot.into_iter().for_each(|word| word.end(Ok(())));
            if words.is_empty() {
                continue;
            }
            let sent = Instant::now();
            let (settlements, groups) = pack(words);
            match self.link.send(settlements).await {
                Ok(answer) => {
                    backoff.reset();
                    let again = heard(groups, answer, sent);
                    self.keep(again, Instant::now() + PAUSE);
                }
                Err(failure) => {
                    let again = unheard(groups, &failure);
                    let pause = backoff.next(
                        &self.link.core.config.retry,
                        &self.link.core.random,
                        failure.error.retry_after_ms,
                    );
                    self.keep(again, Instant::now() + pause);
                }
            }
        }
    }
}

/// Merges settlements of consecutive records into ranges. Returns the protocol settlements and, for each, the
/// pending settlements that it covers.
fn pack(mut words: Vec<Word>) -> (Vec<pb::Settlement>, Vec<Vec<Word>>) {
    // The sort is stable, so settlements of the same record keep their order.
    words.sort_by(|a, b| a.lease.place().cmp(&b.lease.place()));
    let mut groups: Vec<Vec<Word>> = Vec::new();
    for word in words {
        match groups.last_mut() {
            Some(group) if group.last().is_some_and(|last| follows(last, &word)) => group.push(word),
            _ => groups.push(vec![word]),
        }
    }
    let settlement = |group: &Vec<Word>| {
        let (first, last) = (group.first()?, group.last()?);
        let lease = match last.lease.place() {
            Some((_, offset)) => first.lease.upto(offset),
            None => first.lease.text().to_owned(),
        };
        Some(pb::Settlement { lease, outcome: Some(first.said.clone()) })
    };
    (groups.iter().filter_map(settlement).collect(), groups)
}

fn follows(last: &Word, next: &Word) -> bool {
    let (Some((batch, offset)), Some((next_batch, next_offset))) = (last.lease.place(), next.lease.place())
    else {
        return false;
    };
    let is_next = batch == next_batch && next_offset == offset + 1;
    is_next && last.may_join() && next.may_join() && last.said == next.said
}

/// Completes the settlements according to the broker's response. Returns those that must be retried.
fn heard(groups: Vec<Vec<Word>>, answer: pb::SettleResponse, sent: Instant) -> Vec<Word> {
    let mut refused: Vec<Option<ApiError>> = Vec::new();
    refused.resize_with(groups.len(), || None);
    for one in answer.refused {
        if let Some(place) = refused.get_mut(one.at as usize) {
            *place = Some(one.error.unwrap_or_default().into());
        }
    }
    let mut again = Vec::new();
    for (group, refused) in groups.into_iter().zip(refused) {
        let is_range = group.len() > 1;
        for word in group {
            match &refused {
                None => {
                    if let SettleAction::ExtendMs(time) = word.said {
                        word.lease.set_end(sent + ms(time));
                    }
                    word.end(Ok(()));
                }
                Some(error) if is_range && error.definite() => again.push(Word { is_single: true, ..word }),
                Some(error) => again.extend(disappointed(word, error, error.definite())),
            }
        }
    }
    again
}

/// Handles the failure of a whole RPC. Returns the settlements that must be retried.
fn unheard(groups: Vec<Vec<Word>>, failure: &CallFailure) -> Vec<Word> {
    let words = groups.into_iter().flatten();
    words.filter_map(|word| disappointed(word, &failure.error, failure.definite)).collect()
}

/// Handles a settlement that was rejected or whose outcome is unknown. Either reports the result to the
/// caller or returns the settlement for a retry.
fn disappointed(word: Word, error: &ApiError, definite: bool) -> Option<Word> {
    let in_doubt = word.in_doubt || !definite;
    if error.code == ErrorCode::LeaseLost {
        word.lease.lose();
        // After an attempt with an unknown outcome, `LeaseLost` may mean that this attempt already gave up
        // the lease. That does not apply to an acknowledgement: the broker would have confirmed a repeated
        // one.
        let is_heard = word.in_doubt && !matches!(word.said, SettleAction::Done(_));
        let result = if is_heard { Ok(()) } else { Err(ClientError::Failed(error.clone())) };
        word.end(result);
        return None;
    }
    if (error.retriable() || !definite) && Instant::now() < word.until {
        return Some(Word { in_doubt, ..word });
    }
    let error = error.clone();
    word.end(Err(if in_doubt { ClientError::Unknown(error) } else { ClientError::Failed(error) }));
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    type Told = oneshot::Receiver<Result<(), ClientError>>;

    fn word(lease: &str, said: SettleAction) -> (Word, Told) {
        let (told, answer) = oneshot::channel();
        (Word::new(Arc::new(Lease::new(lease.to_owned(), Instant::now())), said, told), answer)
    }

    fn refuse(at: u32, code: ErrorCode) -> pb::SettleError {
        pb::SettleError { at, error: Some(ApiError::new(code, "no").into()) }
    }

    #[tokio::test]
    async fn records_that_follow_each_other_travel_as_a_range() {
        let done = |lease: &str| word(lease, SettleAction::Done(true)).0;
        let words = vec![
            done("orders/3@12:a"),
            done("orders/3@10:a"),
            word("orders/3@13:a", SettleAction::Failed("why".into())).0,
            done("orders/3@11:a"),
            done("orders/3@14:b"),
            done("a lease of another kind"),
        ];
        let (settlements, groups) = pack(words);
        let leases: Vec<_> = settlements.iter().map(|settlement| settlement.lease.as_str()).collect();
        assert_eq!(leases, ["a lease of another kind", "orders/3@10-12:a", "orders/3@13:a", "orders/3@14:b"]);
        assert_eq!(groups.iter().map(Vec::len).collect::<Vec<_>>(), [1, 3, 1, 1]);
    }

    #[tokio::test]
    async fn one_lost_lease_does_not_take_its_neighbours_along() {
        let (first, mut told_first) = word("orders/3@10:a", SettleAction::Done(true));
        let (second, mut told_second) = word("orders/3@11:a", SettleAction::Done(true));
        let (settlements, groups) = pack(vec![first, second]);
        assert_eq!(settlements.len(), 1);
        let lost = pb::SettleResponse { refused: vec![refuse(0, ErrorCode::LeaseLost)] };
        let again = heard(groups, lost, Instant::now());
        assert!(
            told_first.try_recv().is_err() && told_second.try_recv().is_err(),
            "no result is reported before the individual retries"
        );

        let (settlements, groups) = pack(again);
        assert_eq!(settlements.len(), 2);
        let lost = pb::SettleResponse { refused: vec![refuse(1, ErrorCode::LeaseLost)] };
        assert!(heard(groups, lost, Instant::now()).is_empty());
        assert!(matches!(told_first.try_recv(), Ok(Ok(()))));
        assert!(matches!(told_second.try_recv(), Ok(Err(ClientError::Failed(_)))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_word_is_repeated_until_it_is_heard_or_too_late() {
        let (said, mut told) = word("orders/3@10:a", SettleAction::Failed("why".into()));
        let silent = CallFailure::unknown(ApiError::new(ErrorCode::OutcomeUnknown, "no answer"));
        let mut again = unheard(vec![vec![said]], &silent);
        assert_eq!(again.len(), 1);
        // The first attempt ended the lease, but its response was lost.
        let lost = ApiError::new(ErrorCode::LeaseLost, "it ran out");
        assert!(disappointed(again.remove(0), &lost, true).is_none());
        assert!(matches!(told.try_recv(), Ok(Ok(()))));

        // For an acknowledgement, `LeaseLost` is a real failure: another worker processes the record again.
        let (said, mut told) = word("orders/3@10:a", SettleAction::Done(true));
        let mut again = unheard(vec![vec![said]], &silent);
        assert!(disappointed(again.remove(0), &lost, true).is_none());
        assert!(matches!(told.try_recv(), Ok(Err(ClientError::Failed(_)))));

        let (said, mut told) = word("orders/3@10:a", SettleAction::Done(true));
        tokio::time::advance(REPEATED_FOR).await;
        assert!(unheard(vec![vec![said]], &silent).is_empty());
        assert!(matches!(told.try_recv(), Ok(Err(ClientError::Unknown(_)))));
    }
}
