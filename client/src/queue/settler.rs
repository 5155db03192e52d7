//! Tells a queue what became of its records: one call at a time, with everything that gathered since the last one.
//!
//! A word is repeated until it is heard, which does no harm: brokers know a lease that they were told of.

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

/// Most words in one call.
const WORDS_MAX: usize = 10_000;
/// Most bytes of reasons and leases in one call, far below the limit of a message.
const BYTES_MAX: usize = 1 << 20;
/// A word is repeated for as long as the lease lasts, and at least for this long: after a failover, brokers take the
/// word of an old lease if nobody else got the record meanwhile.
const REPEATED_FOR: Duration = Duration::from_secs(60);
/// Pause before a word that one partition could not take is repeated. The others go on.
const PAUSE: Duration = Duration::from_millis(100);

/// The queues that a client has workers of. All workers of one queue share its settler.
#[derive(Debug, Default)]
pub(crate) struct Settlers(Mutex<BTreeMap<String, Weak<Settler>>>);

/// Says to one queue what became of its records.
#[derive(Debug)]
pub(crate) struct Settler {
    pub(super) link: Link,
    /// Bounded by the records that workers have.
    waiting: Mutex<Waiting>,
    news: Notify,
}

/// Words that wait.
#[derive(Debug, Default)]
struct Waiting {
    words: Vec<Word>,
    /// True while a task sends them.
    is_sending: bool,
}

/// Something to be said about a record.
#[derive(Debug)]
struct Word {
    lease: Arc<Lease>,
    said: SettleAction,
    told: oneshot::Sender<Result<(), ClientError>>,
    /// It is not sent before.
    from: Instant,
    /// It is given up then.
    until: Instant,
    /// True if it was refused as part of a range, of which any record may have been the cause.
    is_single: bool,
    /// True once an answer got lost.
    in_doubt: bool,
}

enum Next {
    Words(Vec<Word>),
    At(Instant),
    Nothing,
}

impl Settlers {
    /// The settler of a queue.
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

    /// True if records that follow each other can be named together.
    fn may_join(&self) -> bool {
        !self.is_single && matches!(self.said, SettleAction::Done(_) | SettleAction::ExtendMs(_))
    }

    /// It need not be said any more: the record is settled.
    fn is_moot(&self) -> bool {
        matches!(self.said, SettleAction::ExtendMs(_)) && self.lease.is_settled()
    }

    fn end(self, result: Result<(), ClientError>) {
        // Nobody may wait for it.
        drop(self.told.send(result));
    }
}

impl Settler {
    /// Tells the queue something about a record. It is on its way when this returns.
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

    /// Adds a word. True if a task has to be started that sends it.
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

    /// Keeps words to be said again. The task that sends them is running.
    fn keep(&self, words: Vec<Word>, from: Instant) {
        self.waiting.lock().words.extend(words.into_iter().map(|word| Word { from, ..word }));
    }

    /// Sends words until there are none.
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

/// Names records that follow each other by one range. Returns the settlements, and for each the words that it stands for.
fn pack(mut words: Vec<Word>) -> (Vec<pb::Settlement>, Vec<Vec<Word>>) {
    // Stable: what was said of one record stays in its order.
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

/// Tells everybody what the broker answered; returns the words that are to be said again.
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

/// The call failed for all of them.
fn unheard(groups: Vec<Vec<Word>>, failure: &CallFailure) -> Vec<Word> {
    let words = groups.into_iter().flatten();
    words.filter_map(|word| disappointed(word, &failure.error, failure.definite)).collect()
}

/// A word that was refused or got lost: tells its caller, or returns it to be said again.
fn disappointed(word: Word, error: &ApiError, definite: bool) -> Option<Word> {
    let in_doubt = word.in_doubt || !definite;
    if error.code == ErrorCode::LeaseLost {
        word.lease.lose();
        // A word that lets the record go was heard the first time, perhaps. One that ends it would be known to be heard.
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
        // The first attempt took the record away, and its answer got lost.
        let lost = ApiError::new(ErrorCode::LeaseLost, "it ran out");
        assert!(disappointed(again.remove(0), &lost, true).is_none());
        assert!(matches!(told.try_recv(), Ok(Ok(()))));

        // A record that is done cannot be lost: another worker has it, and does it again.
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
