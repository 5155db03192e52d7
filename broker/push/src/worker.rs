//! The worker of one queue with an endpoint: leases records while the endpoint takes them, and settles them by its answers.
//!
//! ```text
//! receive ─► ready ─► sending ─► noted ─► settling
//! ```
//!
//! Nothing is leased that could not be sent at once. So a slow endpoint has no records that another broker or a later moment could
//! have, and while its circuit is open it costs a timer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api::{
    Attempt, LeasedRecord, Mode, Outcome, Queue, ReceiveRequest, RequestContext, SettleRequest, Settlement,
};
use futures::FutureExt as _;
use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep_until};
use wire::api_error::ApiError;

use super::delivery::{Delivery, PushContext, bytes_of};
use super::endpoint::{Endpoint, Turn};
use super::share::Share;
use super::way::Way;

/// How long a request for records waits. With nothing to send, this is all that a worker does.
const RECEIVE_WAIT: Duration = Duration::from_secs(50);
/// Pause after a request for records that ended early without any.
const REST: Duration = Duration::from_millis(500);
/// What a lease lasts beyond the time for an answer, half of it for the way to the endpoint and half for the way to the ledger.
const LEASE_SPARE: Duration = Duration::from_secs(20);
/// Most records of one request for records, and their bytes.
const RECORDS_MAX: usize = 10_000;
const BYTES_MAX: usize = 4 << 20;
/// Records whose end is not in the ledger yet. Where so many wait, it is the broker that is slow.
const UNSETTLED_MAX: usize = 10_000;
/// Settlements that are worth another write while two are under way.
const WORTH_A_WRITE: usize = 64;
/// Time to settle; a failover takes less than a second.
const SETTLE_WITHIN: Duration = Duration::from_secs(10);
/// A broker's share of a rate is looked at this often.
const SHARE_EVERY: Duration = Duration::from_secs(10);

/// Serves one queue.
pub(crate) struct Worker {
    post: Arc<PushContext>,
    queue: Arc<Queue>,
    changes: watch::Receiver<Arc<Queue>>,
    endpoint: Arc<Endpoint>,
    /// `None` if the settings are such that nothing can be sent.
    delivery: Option<Arc<Delivery>>,
    /// False once this broker has nothing of the queue any more.
    is_open: bool,
    receiving: Option<BoxFuture<'static, Result<Vec<LeasedRecord>, ApiError>>>,
    /// When records were asked for, and how many of them go in a request; the settings may have changed since.
    asked: Instant,
    asked_batch: usize,
    /// When the last ones came.
    leased: Instant,
    rests_until: Option<Instant>,
    share_until: Option<Instant>,
    /// When the endpoint is connected to if it gets nothing until then.
    probe_at: Instant,
    probing: Option<BoxFuture<'static, ()>>,
    /// A place among the requests of this broker, where it had to be waited for.
    place: Option<OwnedSemaphorePermit>,
    entering: Option<BoxFuture<'static, Option<OwnedSemaphorePermit>>>,
    /// Records that go in one request each time, as soon as the endpoint may have it.
    ready: VecDeque<Vec<LeasedRecord>>,
    sending: FuturesUnordered<BoxFuture<'static, (usize, Vec<Settlement>)>>,
    /// Size of the records that are ready or on their way.
    held_bytes: usize,
    noted: Vec<Settlement>,
    settling: FuturesUnordered<BoxFuture<'static, usize>>,
    settling_records: usize,
}

impl Worker {
    /// A worker for a queue, which hears of its changes until the other end of `changes` is dropped.
    pub(crate) fn new(
        post: Arc<PushContext>,
        endpoint: Arc<Endpoint>,
        mut changes: watch::Receiver<Arc<Queue>>,
    ) -> Self {
        let queue = changes.borrow_and_update().clone();
        let mut worker = Self {
            post,
            queue,
            changes,
            endpoint,
            delivery: None,
            is_open: true,
            receiving: None,
            asked: Instant::now(),
            asked_batch: 1,
            leased: Instant::now(),
            rests_until: None,
            share_until: None,
            probe_at: Instant::now(),
            probing: None,
            place: None,
            entering: None,
            ready: VecDeque::new(),
            sending: FuturesUnordered::new(),
            held_bytes: 0,
            noted: Vec::new(),
            settling: FuturesUnordered::new(),
            settling_records: 0,
        };
        worker.delivery = worker.new_delivery();
        worker.put_off_probe(Instant::now());
        worker
    }

    /// Works until `changes` ends and everything that was sent is settled.
    pub(crate) async fn run(mut self) {
        loop {
            let wake = [self.send_and_receive(), self.probe()].into_iter().flatten().min();
            self.settle();
            tokio::select! {
                biased;
                changed = self.changes.changed(), if self.is_open => match changed {
                    Ok(()) => self.change(),
                    Err(_) => self.close(),
                },
                Some((bytes, settlements)) = self.sending.next() => self.sent(bytes, settlements),
                Some(records) = self.settling.next() => self.settling_records -= records,
                Some(received) = OptionFuture::from(self.receiving.as_mut()) => self.received(received),
                Some(place) = OptionFuture::from(self.entering.as_mut()) => (self.entering, self.place) = (None, place),
                Some(()) = OptionFuture::from(self.probing.as_mut()) => self.probing = None,
                () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
                else => break,
            }
        }
    }

    /// Sends what is ready, and asks for more if the endpoint could have it. Returns when to look again if nothing happens before.
    fn send_and_receive(&mut self) -> Option<Instant> {
        let now = Instant::now();
        while !self.ready.is_empty() {
            match (self.delivery.clone(), self.endpoint.closed_until(now)) {
                (Some(delivery), None) => match self.endpoint.turn(now) {
                    Turn::Now(_) => match self.take_place() {
                        Some(place) => self.send(&delivery, now, place),
                        None => return None,
                    },
                    Turn::At(at) => return Some(at),
                    Turn::Answered => return None,
                },
                (_, until) => self.give_back(until.map_or(REST, |until| until - now)),
            }
        }
        (self.place, self.entering) = (None, None);
        self.receive(now)
    }

    /// A place among the requests of this broker; `None` if it has to be waited for. Whoever waits longest is next, so that each endpoint
    /// has its turn.
    fn take_place(&mut self) -> Option<OwnedSemaphorePermit> {
        if self.place.is_none() && self.entering.is_none() {
            let places = self.post.places.clone();
            match places.clone().try_acquire_owned() {
                Ok(place) => return Some(place),
                Err(_) => self.entering = Some(async move { places.acquire_owned().await.ok() }.boxed()),
            }
        }
        self.place.take()
    }

    /// Connects to an endpoint that gets nothing, to know whether it is there. Returns when to do that.
    fn probe(&mut self) -> Option<Instant> {
        let is_idle = self.ready.is_empty() && self.sending.is_empty() && self.probing.is_none();
        let is_off = !self.is_open || self.queue.settings.paused.is_some() || self.probe_every().is_zero();
        let delivery = self.delivery.clone().filter(|_| is_idle && !is_off)?;
        let now = Instant::now();
        if self.probe_at <= now {
            self.put_off_probe(now);
            if self.post.api.leads_first(&self.queue) && self.post.may_probe(now) {
                self.probing = Some(delivery.probe().boxed());
                return None;
            }
        }
        Some(self.probe_at)
    }

    fn probe_every(&self) -> Duration {
        let ms = self.queue.settings.push.as_ref().map_or(0, |push| push.terms.probe_every_ms);
        Duration::from_millis(u64::from(ms))
    }

    /// The next probe comes after half to one and a half of its time, by chance, so that those of many endpoints do not come together.
    fn put_off_probe(&mut self, now: Instant) {
        let every = self.probe_every();
        let chance = u32::try_from(self.post.random.u64() % 1_024).unwrap_or_default();
        self.probe_at = now + every / 2 + every / 1_024 * chance;
    }

    fn receive(&mut self, now: Instant) -> Option<Instant> {
        let is_off = !self.is_open || self.delivery.is_none() || self.queue.settings.paused.is_some();
        let is_full = self.noted.len() + self.settling_records >= UNSETTLED_MAX;
        if is_off || is_full || self.receiving.is_some() || self.post.load.is_too_much(self.held_bytes) {
            return None;
        }
        if let Some(at) = self.rests_until.filter(|at| *at > now) {
            return Some(at);
        }
        self.look_at_share(now);
        let requests = match self.endpoint.turn(now) {
            Turn::Now(requests) => requests,
            Turn::At(at) => return Some(at),
            Turn::Answered => return None,
        };
        let (batch, timeout) = self.terms();
        // Records of a key go in one request. So there are no more than that has room for: two requests could overtake each other.
        let in_order = batch > 1 && self.queue.settings.mode == Mode::KeyedQueue;
        let requests = if in_order { 1 } else { requests };
        let request = ReceiveRequest {
            queue: self.queue.name.0.clone(),
            // What would wait for a place is better off with another broker.
            max_records: requests
                .min(self.post.places.available_permits().max(1))
                .saturating_mul(batch)
                .min(RECORDS_MAX),
            max_bytes: BYTES_MAX,
            lease: Some(timeout + LEASE_SPARE),
            wait: RECEIVE_WAIT,
            in_order,
        };
        let (api, queue) = (self.post.api.clone(), self.queue.id);
        self.receiving = Some(async move { api.receive_here(queue, &request).await }.boxed());
        (self.asked, self.asked_batch) = (now, batch);
        None
    }

    /// Records in a request, and the time for its answer.
    fn terms(&self) -> (usize, Duration) {
        self.queue.settings.push.as_ref().map_or((1, Duration::ZERO), |push| {
            let batch = usize::try_from(push.batch).unwrap_or(usize::MAX).max(1);
            (batch, Duration::from_millis(u64::from(push.timeout_ms)))
        })
    }

    fn look_at_share(&mut self, now: Instant) {
        if self.share_until.is_none_or(|until| until <= now) {
            self.share_until = Some(now + SHARE_EVERY);
            self.endpoint.set_share(Share::of(&self.post.api, self.post.me, &self.queue));
        }
    }

    fn received(&mut self, result: Result<Vec<LeasedRecord>, ApiError>) {
        self.receiving = None;
        let records = result.unwrap_or_else(|error| {
            // Another broker leads the partitions by now, or this one does not serve them yet.
            tracing::debug!(queue = %self.queue.name, %error, "failed to receive records for webhook delivery");
            Vec::new()
        });
        let now = Instant::now();
        self.leased = now;
        if records.is_empty() {
            if now.saturating_duration_since(self.asked) < RECEIVE_WAIT / 2 {
                self.rests_until = Some(now + REST);
            }
            self.delivery.iter().for_each(|delivery| delivery.way.close_idle());
        }
        let bytes = records.iter().map(bytes_of).sum();
        self.held_bytes += bytes;
        self.post.load.add(bytes);
        self.ready.extend(requests_of(records, self.asked_batch));
    }

    fn send(&mut self, delivery: &Arc<Delivery>, now: Instant, place: OwnedSemaphorePermit) {
        let Some(records) = self.ready.pop_front() else { return };
        if now.saturating_duration_since(self.leased) > LEASE_SPARE / 2 {
            // It waited for so long that its lease could end before the answer comes.
            self.note(records, &Outcome::Release(Duration::ZERO));
            return;
        }
        let bytes = records.iter().map(bytes_of).sum();
        self.post.metrics.in_flight.inc();
        self.endpoint.begin(now);
        let delivering = delivery.clone().deliver(records);
        let sending = async move {
            let settlements = delivering.await;
            drop(place);
            (bytes, settlements)
        };
        self.sending.push(sending.boxed());
    }

    fn sent(&mut self, bytes: usize, settlements: Vec<Settlement>) {
        self.put_off_probe(Instant::now());
        self.let_go(bytes);
        self.post.metrics.in_flight.dec();
        self.noted.extend(settlements);
    }

    fn let_go(&mut self, bytes: usize) {
        self.held_bytes -= bytes;
        self.post.load.remove(bytes);
    }

    /// Gives back what was leased and not sent.
    fn give_back(&mut self, after: Duration) {
        for records in std::mem::take(&mut self.ready) {
            self.note(records, &Outcome::Release(after));
        }
    }

    /// Notes what became of records that are not sent.
    fn note(&mut self, records: Vec<LeasedRecord>, outcome: &Outcome) {
        self.let_go(records.iter().map(bytes_of).sum());
        let settlement = |record: LeasedRecord| Settlement { lease: record.lease, outcome: outcome.clone() };
        self.noted.extend(records.into_iter().map(settlement));
    }

    /// Tells the queue what became of records. What comes while two writes are under way travels together.
    fn settle(&mut self) {
        let writes = self.settling.len();
        if self.noted.is_empty() || (writes >= 2 && self.noted.len() < writes * WORTH_A_WRITE) {
            return;
        }
        let rest = self.noted.split_off(self.noted.len().min(RECORDS_MAX));
        let settlements = std::mem::replace(&mut self.noted, rest);
        let (api, queue, records) = (self.post.api.clone(), self.queue.name.clone(), settlements.len());
        self.settling_records += records;
        let settling = async move {
            let asker = RequestContext::of_broker("push", Instant::now() + SETTLE_WITHIN);
            let request = SettleRequest { queue: queue.0.clone(), settlements };
            let failed = match api.settle(&asker, request).await {
                Ok(answers) => answers.into_iter().find_map(Result::err),
                Err(error) => Some(error),
            };
            if let Some(error) = failed {
                // The records come again when their leases end, under the same ids.
                tracing::debug!(%queue, %error, "failed to settle some webhook deliveries");
            }
            records
        };
        self.settling.push(settling.boxed());
    }

    fn change(&mut self) {
        let queue = self.changes.borrow_and_update().clone();
        if queue.version == self.queue.version {
            return;
        }
        self.queue = queue;
        self.share_until = None;
        self.rests_until = None;
        if self.endpoint.begin_anew() {
            self.post.metrics.circuits_open.dec();
        }
        self.delivery = self.new_delivery();
        self.put_off_probe(Instant::now());
        if self.queue.settings.paused.is_some() {
            self.give_back(Duration::ZERO);
        }
    }

    fn new_delivery(&self) -> Option<Arc<Delivery>> {
        let (post, queue, endpoint) = (self.post.clone(), self.queue.clone(), self.endpoint.clone());
        match Way::of(&queue, &post.gate, &post.tasks) {
            Ok(way) => Some(Arc::new(Delivery { post, queue, endpoint, way })),
            Err(error) => {
                let time_ms = post.api.now_ms();
                endpoint.note(Attempt { time_ms, error, ..Attempt::default() });
                None
            }
        }
    }

    /// Takes nothing more. What is on its way is still settled.
    fn close(&mut self) {
        self.is_open = false;
        self.receiving = None;
        self.probing = None;
        self.give_back(Duration::ZERO);
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.post.load.remove(self.held_bytes);
        self.post.metrics.in_flight.dec_by(i64::try_from(self.sending.len()).unwrap_or(i64::MAX));
        if self.endpoint.begin_anew() {
            self.post.metrics.circuits_open.dec();
        }
    }
}

/// Shares records out to requests. Those that failed before go with fewer others each time, and never with new ones: in the end, one that
/// the endpoint cannot digest fails alone.
fn requests_of(mut records: Vec<LeasedRecord>, batch: usize) -> Vec<Vec<LeasedRecord>> {
    if batch > 1 {
        records.sort_by_key(|record| record.failures);
    }
    let mut requests: Vec<Vec<LeasedRecord>> = Vec::new();
    for record in records {
        let most = batch.checked_shr(record.failures).unwrap_or_default();
        match requests.last_mut() {
            Some(last)
                if last.len() < most
                    && last.first().is_some_and(|first| first.failures == record.failures) =>
            {
                last.push(record);
            }
            _ => requests.push(vec![record]),
        }
    }
    requests
}

#[cfg(test)]
mod tests {
    use wire::ids::{Offset, PartitionIndex};
    use wire::record::OwnedRecord;

    use super::*;

    #[test]
    fn a_record_that_fails_again_and_again_ends_up_alone() {
        let record = |failures| LeasedRecord {
            topic: "orders".into(),
            partition: PartitionIndex(0),
            record: Arc::new(OwnedRecord {
                offset: Offset(0),
                timestamp_ms: 0,
                key: None,
                value: None,
                headers: Vec::new(),
            }),
            lease: String::new(),
            attempt: failures + 1,
            failures,
            lease_until_ms: 0,
        };
        let sizes = |failures: &[u32], batch| {
            let requests = requests_of(failures.iter().copied().map(record).collect(), batch);
            requests.iter().map(|request| (request[0].failures, request.len())).collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[1, 1, 1], 1), [(1, 1); 3]);
        assert_eq!(
            sizes(&[0, 2, 0, 0, 0, 0, 2, 1, 1, 1], 4),
            [(0, 4), (0, 1), (1, 2), (1, 1), (2, 1), (2, 1)]
        );
        assert_eq!(sizes(&[1_000, 1_000, 0], 100), [(0, 1), (1_000, 1), (1_000, 1)]);
    }
}
