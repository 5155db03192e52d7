//! The worker of one push queue. It leases records while the endpoint has capacity and settles them according
//! to the responses.
//!
//! ```text
//! receive ─► ready ─► sending ─► pending_settlements ─► settling
//! ```
//!
//! The worker only leases records that it can send immediately. A slow endpoint therefore does not hold
//! records that could be delivered later or by another broker, and an open circuit costs only a timer.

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

/// Long-poll time of a receive request. An idle worker does nothing but wait for it.
const RECEIVE_WAIT: Duration = Duration::from_secs(50);
/// Backoff after a receive request that returned early without records.
const REST: Duration = Duration::from_millis(500);
/// Lease time in addition to the request timeout: half for the wait before sending, and half for settling.
const LEASE_SPARE: Duration = Duration::from_secs(20);
/// Maximum number of records, and of bytes, per receive request.
const RECORDS_MAX: usize = 10_000;
const BYTES_MAX: usize = 4 << 20;
/// Maximum number of settlements that are not persisted yet. Reaching it means that the broker is the
/// bottleneck, so the worker stops receiving.
const UNSETTLED_MAX: usize = 10_000;
/// With two or more settle requests in flight, another one is only sent once this many settlements per
/// in-flight request are waiting.
const WORTH_A_WRITE: usize = 64;
/// Timeout of a settle request. A leader failover takes less than a second.
const SETTLE_WITHIN: Duration = Duration::from_secs(10);
/// Interval at which this broker's share of the queue's limits is recomputed.
const SHARE_EVERY: Duration = Duration::from_secs(10);

/// Delivers the records of one push queue.
pub(crate) struct Worker {
    post: Arc<PushContext>,
    queue: Arc<Queue>,
    changes: watch::Receiver<Arc<Queue>>,
    endpoint: Arc<Endpoint>,
    /// `None` if the queue's settings are invalid, so that nothing can be sent.
    delivery: Option<Arc<Delivery>>,
    /// `false` once this broker no longer serves the queue.
    is_open: bool,
    receiving: Option<BoxFuture<'static, Result<Vec<LeasedRecord>, ApiError>>>,
    /// When the last receive request started, and the batch size at that time. The settings may have changed
    /// since.
    asked: Instant,
    asked_batch: usize,
    /// When records were last received.
    leased: Instant,
    rests_until: Option<Instant>,
    share_until: Option<Instant>,
    /// When to probe the endpoint, unless a request completes before then.
    probe_at: Instant,
    probing: Option<BoxFuture<'static, ()>>,
    /// A broker-wide request permit that was acquired after waiting.
    place: Option<OwnedSemaphorePermit>,
    entering: Option<BoxFuture<'static, Option<OwnedSemaphorePermit>>>,
    /// Leased records, grouped into requests, that are sent as soon as the endpoint has capacity.
    ready: VecDeque<Vec<LeasedRecord>>,
    sending: FuturesUnordered<BoxFuture<'static, (usize, Vec<Settlement>)>>,
    /// Total size of the records that are ready or in flight.
    held_bytes: usize,
    noted: Vec<Settlement>,
    settling: FuturesUnordered<BoxFuture<'static, usize>>,
    settling_records: usize,
}

impl Worker {
    /// Creates a worker for a queue. It receives updates to the queue through `changes` until the sender is
    /// dropped.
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

    /// Runs until `changes` is closed and all in-flight requests are settled.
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

    /// Sends the ready requests and leases more records if the endpoint has capacity. Returns when to call
    /// this again if no event occurs first.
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

    /// Takes a broker-wide request permit, or starts waiting for one and returns `None`. Permits are granted
    /// in FIFO order, which is fair across endpoints.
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

    /// Probes an idle endpoint when a probe is due, to check that it is reachable. Returns the time of the
    /// next probe.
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

    /// Schedules the next probe after a random 0.5 to 1.5 times the probe interval, so that the probes of
    /// many endpoints do not coincide.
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
        // Records with the same key must go in one request, because two requests could overtake each other.
        // So lease only one request's worth.
        let in_order = batch > 1 && self.queue.settings.mode == Mode::KeyedQueue;
        let requests = if in_order { 1 } else { requests };
        let request = ReceiveRequest {
            queue: self.queue.name.0.clone(),
            // Records that would have to wait for a permit are better left to another broker.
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

    /// Returns the batch size and the request timeout.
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
            // Another broker has become the leader of the partitions, or this broker is not serving them yet.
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
            // The records have waited so long that their leases could expire before the response arrives.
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

    /// Releases the records that were leased but not sent.
    fn give_back(&mut self, after: Duration) {
        for records in std::mem::take(&mut self.ready) {
            self.note(records, &Outcome::Release(after));
        }
    }

    /// Queues settlements for records that will not be sent.
    fn note(&mut self, records: Vec<LeasedRecord>, outcome: &Outcome) {
        self.let_go(records.iter().map(bytes_of).sum());
        let settlement = |record: LeasedRecord| Settlement { lease: record.lease, outcome: outcome.clone() };
        self.noted.extend(records.into_iter().map(settlement));
    }

    /// Submits the pending settlements. While two or more settle requests are in flight, settlements are
    /// batched.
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
                // The records are redelivered with the same IDs when their leases expire.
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

    /// Stops leasing records. In-flight requests are still settled.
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

/// Splits records into requests. The batch size halves with each previous failure, and records are only
/// batched with others that failed equally often, so a poison record eventually fails alone.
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
