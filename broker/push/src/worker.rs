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
    LeasedRecord, QueueDefinition, QueueMode, ReceiveRequest, RequestContext, RequestedSettlement,
    SettleRequest, Settlement, WebhookAttempt,
};
use engine::runtime::{MemoryReservation, MemoryUse};
use futures::FutureExt as _;
use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep_until};
use wire::api_error::ApiError;

use super::broker_limit_share::max_in_flight_share;
use super::delivery::{
    PushDeliverer, SharedPushWorkerState, estimated_size, is_over_limit, max_receive_bytes,
};
use super::destination::Destination;
use super::endpoint_health::{EndpointHealthAndLimits, SendDecision};

/// Long-poll time of a receive request. An idle worker does nothing but wait for it.
const RECEIVE_WAIT: Duration = Duration::from_secs(50);
/// Backoff after a receive request that returned early without records.
const RECEIVE_BACKOFF: Duration = Duration::from_millis(500);
/// Lease time in addition to the request timeout: half for the wait before sending, and half for settling.
const LEASE_MARGIN: Duration = Duration::from_secs(20);
/// Maximum number of records, and of bytes, per receive request.
const MAX_RECEIVE_RECORDS: usize = 10_000;
const MAX_RECEIVE_BYTES: usize = 4 << 20;
/// Maximum number of settlements that are not persisted yet. Reaching it means that the broker is the
/// bottleneck, so the worker stops receiving.
const MAX_PENDING_SETTLEMENTS: usize = 10_000;
/// With two or more settle requests in flight, another one is only sent once this many settlements per
/// in-flight request are waiting.
const SETTLE_BATCH_THRESHOLD: usize = 64;
/// Timeout of a settle request. A leader failover takes less than a second.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which this broker's share of the queue's concurrency limit is recomputed.
const QUOTA_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Delivers the records of one push queue.
pub(crate) struct PushWorker {
    context: Arc<SharedPushWorkerState>,
    queue: Arc<QueueDefinition>,
    changes: watch::Receiver<Arc<QueueDefinition>>,
    endpoint: Arc<EndpointHealthAndLimits>,
    /// `None` if the queue's settings are invalid, so that nothing can be sent.
    delivery: Option<Arc<PushDeliverer>>,
    /// `false` once this broker no longer serves the queue.
    is_open: bool,
    receiving: Option<BoxFuture<'static, Result<Vec<LeasedRecord>, ApiError>>>,
    /// When the last receive request started, and the batch size at that time. The settings may have changed
    /// since.
    receive_started_at: Instant,
    receive_batch_size: usize,
    /// When records were last received.
    leased_at: Instant,
    backoff_until: Option<Instant>,
    quota_valid_until: Option<Instant>,
    /// When to probe the endpoint, unless a request completes before then.
    probe_at: Instant,
    probing: Option<BoxFuture<'static, ()>>,
    /// A broker-wide request permit that was acquired after waiting.
    permit: Option<OwnedSemaphorePermit>,
    acquiring_permit: Option<BoxFuture<'static, Option<OwnedSemaphorePermit>>>,
    /// Leased records, grouped into requests, that are sent as soon as the endpoint has capacity.
    ready: VecDeque<Vec<LeasedRecord>>,
    sending: FuturesUnordered<BoxFuture<'static, (usize, Vec<Settlement>)>>,
    /// Total size of the records that are ready or in flight.
    held_memory: MemoryReservation,
    pending_settlements: Vec<Settlement>,
    settling: FuturesUnordered<BoxFuture<'static, usize>>,
    settling_records: usize,
}

impl PushWorker {
    /// Creates a worker for a queue. It receives updates to the queue through `changes` until the sender is
    /// dropped.
    pub(crate) fn new(
        context: Arc<SharedPushWorkerState>,
        endpoint: Arc<EndpointHealthAndLimits>,
        mut changes: watch::Receiver<Arc<QueueDefinition>>,
    ) -> Self {
        let queue = changes.borrow_and_update().clone();
        let held_memory = context.memory.reservation(MemoryUse::Webhooks);
        let mut worker = Self {
            context,
            queue,
            changes,
            endpoint,
            delivery: None,
            is_open: true,
            receiving: None,
            receive_started_at: Instant::now(),
            receive_batch_size: 1,
            leased_at: Instant::now(),
            backoff_until: None,
            quota_valid_until: None,
            probe_at: Instant::now(),
            probing: None,
            permit: None,
            acquiring_permit: None,
            ready: VecDeque::new(),
            sending: FuturesUnordered::new(),
            held_memory,
            pending_settlements: Vec::new(),
            settling: FuturesUnordered::new(),
            settling_records: 0,
        };
        worker.delivery = worker.new_delivery();
        worker.schedule_probe(Instant::now());
        worker
    }

    /// Runs until `changes` is closed and all in-flight requests are settled.
    pub(crate) async fn run(mut self) {
        loop {
            let wake_at = [self.send_and_receive(), self.probe()].into_iter().flatten().min();
            self.settle();
            tokio::select! {
                biased;
                changed = self.changes.changed(), if self.is_open => match changed {
                    Ok(()) => self.on_queue_changed(),
                    Err(_) => self.close(),
                },
                Some((bytes, settlements)) = self.sending.next() => self.on_request_complete(bytes, settlements),
                Some(records) = self.settling.next() => self.settling_records -= records,
                Some(result) = OptionFuture::from(self.receiving.as_mut()) => self.on_received(result),
                Some(permit) = OptionFuture::from(self.acquiring_permit.as_mut()) => (self.acquiring_permit, self.permit) = (None, permit),
                Some(()) = OptionFuture::from(self.probing.as_mut()) => self.probing = None,
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
                else => break,
            }
        }
    }

    /// Sends the ready requests and leases more records if the endpoint has capacity. Returns when to call
    /// this again if no event occurs first.
    fn send_and_receive(&mut self) -> Option<Instant> {
        let now = Instant::now();
        while !self.ready.is_empty() {
            match (self.delivery.clone(), self.endpoint.blocked_until(now)) {
                (Some(delivery), None) => match self.endpoint.send_decision(now) {
                    SendDecision::Now(_) => {
                        let permit = self.take_permit()?;
                        self.send(&delivery, now, permit);
                    }
                    SendDecision::WaitUntil(at) => return Some(at),
                    SendDecision::WaitForResponse => return None,
                },
                (_, until) => self.release_ready(until.map_or(RECEIVE_BACKOFF, |until| until - now)),
            }
        }
        (self.permit, self.acquiring_permit) = (None, None);
        self.receive(now)
    }

    /// Takes a broker-wide request permit, or starts waiting for one and returns `None`. Permits are granted
    /// in FIFO order, which is fair across endpoints.
    fn take_permit(&mut self) -> Option<OwnedSemaphorePermit> {
        if self.permit.is_none() && self.acquiring_permit.is_none() {
            let permits = self.context.request_permits.clone();
            match permits.clone().try_acquire_owned() {
                Ok(permit) => return Some(permit),
                Err(_) => {
                    self.acquiring_permit = Some(async move { permits.acquire_owned().await.ok() }.boxed())
                }
            }
        }
        self.permit.take()
    }

    /// Probes an idle endpoint when a probe is due, to check that it is reachable. Returns the time of the
    /// next probe.
    fn probe(&mut self) -> Option<Instant> {
        let is_idle = self.ready.is_empty() && self.sending.is_empty() && self.probing.is_none();
        let is_disabled =
            !self.is_open || self.queue.settings.paused.is_some() || self.probe_interval().is_zero();
        let delivery = self.delivery.clone().filter(|_| is_idle && !is_disabled)?;
        let now = Instant::now();
        if self.probe_at <= now {
            self.schedule_probe(now);
            if self.context.api.queues.leads_first_partition(&self.queue)
                && self.context.try_acquire_probe(now)
            {
                self.probing = Some(delivery.probe().boxed());
                return None;
            }
        }
        Some(self.probe_at)
    }

    fn probe_interval(&self) -> Duration {
        let ms = self.queue.settings.push.as_ref().map_or(0, |push| push.terms.probe_every_ms);
        Duration::from_millis(u64::from(ms))
    }

    /// Schedules the next probe after a random 0.5 to 1.5 times the probe interval, so that the probes of
    /// many endpoints do not coincide.
    fn schedule_probe(&mut self, now: Instant) {
        let interval = self.probe_interval();
        let jitter = u32::try_from(self.context.random.u64() % 1_024).unwrap_or_default();
        self.probe_at = now + interval / 2 + interval / 1_024 * jitter;
    }

    fn receive(&mut self, now: Instant) -> Option<Instant> {
        let is_disabled = !self.is_open || self.delivery.is_none() || self.queue.settings.paused.is_some();
        let is_full = self.pending_settlements.len() + self.settling_records >= MAX_PENDING_SETTLEMENTS;
        if is_disabled || is_full || self.receiving.is_some() || is_over_limit(&self.held_memory) {
            return None;
        }
        if let Some(at) = self.backoff_until.filter(|at| *at > now) {
            return Some(at);
        }
        self.refresh_quota(now);
        let requests = match self.endpoint.send_decision(now) {
            SendDecision::Now(requests) => requests,
            SendDecision::WaitUntil(at) => return Some(at),
            SendDecision::WaitForResponse => return None,
        };
        let (batch, timeout) = self.batch_size_and_timeout();
        // Records with the same key must go in one request, because two requests could overtake each other.
        // So lease only one request's worth.
        let in_order = batch > 1 && self.queue.settings.mode == QueueMode::KeyedQueue;
        let requests = if in_order { 1 } else { requests };
        let request = ReceiveRequest {
            queue: self.queue.name.0.clone(),
            // Records that would have to wait for a permit are better left to another broker.
            max_records: requests
                .min(self.context.request_permits.available_permits().max(1))
                .saturating_mul(batch)
                .min(MAX_RECEIVE_RECORDS),
            max_bytes: MAX_RECEIVE_BYTES.min(max_receive_bytes(&self.context.memory)),
            lease: Some(timeout + LEASE_MARGIN),
            wait: RECEIVE_WAIT,
            in_order,
        };
        let (api, queue) = (self.context.api.clone(), self.queue.id);
        self.receiving = Some(async move { api.queues.receive_local(queue, &request).await }.boxed());
        (self.receive_started_at, self.receive_batch_size) = (now, batch);
        None
    }

    /// Returns the batch size and the request timeout.
    fn batch_size_and_timeout(&self) -> (usize, Duration) {
        self.queue.settings.push.as_ref().map_or((1, Duration::ZERO), |push| {
            let batch = usize::try_from(push.batch).unwrap_or(usize::MAX).max(1);
            (batch, Duration::from_millis(u64::from(push.timeout_ms)))
        })
    }

    fn refresh_quota(&mut self, now: Instant) {
        if self.quota_valid_until.is_none_or(|until| until <= now) {
            self.quota_valid_until = Some(now + QUOTA_REFRESH_INTERVAL);
            self.endpoint.set_max_in_flight(max_in_flight_share(
                &self.context.api,
                self.context.broker_id,
                &self.queue,
            ));
        }
    }

    fn on_received(&mut self, result: Result<Vec<LeasedRecord>, ApiError>) {
        self.receiving = None;
        let records = result.unwrap_or_else(|error| {
            // Another broker has become the leader of the partitions, or this broker is not serving them yet.
            tracing::debug!(queue = %self.queue.name, %error, "failed to receive records for webhook delivery");
            Vec::new()
        });
        let now = Instant::now();
        self.leased_at = now;
        if records.is_empty() {
            if now.saturating_duration_since(self.receive_started_at) < RECEIVE_WAIT / 2 {
                self.backoff_until = Some(now + RECEIVE_BACKOFF);
            }
            self.delivery.iter().for_each(|delivery| delivery.destination.close_idle());
        }
        let bytes: usize = records.iter().map(estimated_size).sum();
        self.held_memory.resize(self.held_memory.bytes() + bytes);
        self.ready.extend(split_into_requests(records, self.receive_batch_size));
    }

    fn send(&mut self, delivery: &Arc<PushDeliverer>, now: Instant, permit: OwnedSemaphorePermit) {
        let Some(records) = self.ready.pop_front() else { return };
        if now.saturating_duration_since(self.leased_at) > LEASE_MARGIN / 2 {
            // The records have waited so long that their leases could expire before the response arrives.
            self.settle_unsent(records, &RequestedSettlement::Release(Duration::ZERO));
            return;
        }
        let bytes = records.iter().map(estimated_size).sum();
        self.context.metrics.in_flight.inc();
        self.endpoint.start_request();
        let delivering = delivery.clone().deliver(records);
        let sending = async move {
            let settlements = delivering.await;
            drop(permit);
            (bytes, settlements)
        };
        self.sending.push(sending.boxed());
    }

    fn on_request_complete(&mut self, bytes: usize, settlements: Vec<Settlement>) {
        self.schedule_probe(Instant::now());
        self.release_bytes(bytes);
        self.context.metrics.in_flight.dec();
        self.pending_settlements.extend(settlements);
    }

    fn release_bytes(&mut self, bytes: usize) {
        self.held_memory.resize(self.held_memory.bytes() - bytes);
    }

    /// Releases the records that were leased but not sent.
    fn release_ready(&mut self, delay: Duration) {
        for records in std::mem::take(&mut self.ready) {
            self.settle_unsent(records, &RequestedSettlement::Release(delay));
        }
    }

    /// Queues settlements for records that will not be sent.
    fn settle_unsent(&mut self, records: Vec<LeasedRecord>, outcome: &RequestedSettlement) {
        self.release_bytes(records.iter().map(estimated_size).sum());
        let settlement = |record: LeasedRecord| Settlement { lease: record.lease, outcome: outcome.clone() };
        self.pending_settlements.extend(records.into_iter().map(settlement));
    }

    /// Submits the pending settlements. While two or more settle requests are in flight, settlements are
    /// batched.
    fn settle(&mut self) {
        let writes = self.settling.len();
        if self.pending_settlements.is_empty()
            || (writes >= 2 && self.pending_settlements.len() < writes * SETTLE_BATCH_THRESHOLD)
        {
            return;
        }
        let rest =
            self.pending_settlements.split_off(self.pending_settlements.len().min(MAX_RECEIVE_RECORDS));
        let settlements = std::mem::replace(&mut self.pending_settlements, rest);
        let (api, queue, records) = (self.context.api.clone(), self.queue.name.clone(), settlements.len());
        self.settling_records += records;
        let settling = async move {
            let request_context = RequestContext::internal("push", Instant::now() + SETTLE_TIMEOUT);
            let request = SettleRequest { queue: queue.0.clone(), settlements };
            let first_error = match api.queues.settle(&request_context, request).await {
                Ok(results) => results.into_iter().find_map(Result::err),
                Err(error) => Some(error),
            };
            if let Some(error) = first_error {
                // The records are redelivered with the same IDs when their leases expire.
                tracing::debug!(%queue, %error, "failed to store the outcome of some webhook deliveries; the records may be delivered \
                     again");
            }
            records
        };
        self.settling.push(settling.boxed());
    }

    fn on_queue_changed(&mut self) {
        let queue = self.changes.borrow_and_update().clone();
        if queue.version == self.queue.version {
            return;
        }
        self.queue = queue;
        self.quota_valid_until = None;
        self.backoff_until = None;
        if self.endpoint.reset() {
            self.context.metrics.circuits_open.dec();
        }
        self.delivery = self.new_delivery();
        self.schedule_probe(Instant::now());
        if self.queue.settings.paused.is_some() {
            self.release_ready(Duration::ZERO);
        }
    }

    fn new_delivery(&self) -> Option<Arc<PushDeliverer>> {
        let (context, queue, endpoint) = (self.context.clone(), self.queue.clone(), self.endpoint.clone());
        match Destination::from_queue(&queue, &context.egress, &context.tasks) {
            Ok(destination) => Some(Arc::new(PushDeliverer {
                log: context.start_log(&queue),
                context,
                queue,
                endpoint,
                destination,
            })),
            Err(error) => {
                let time_ms = context.api.access.now_ms();
                endpoint.record_attempt(WebhookAttempt { time_ms, error, ..WebhookAttempt::default() });
                None
            }
        }
    }

    /// Stops leasing records. In-flight requests are still settled.
    fn close(&mut self) {
        self.is_open = false;
        self.receiving = None;
        self.probing = None;
        self.release_ready(Duration::ZERO);
    }
}

impl Drop for PushWorker {
    fn drop(&mut self) {
        self.context.metrics.in_flight.dec_by(i64::try_from(self.sending.len()).unwrap_or(i64::MAX));
        if self.endpoint.reset() {
            self.context.metrics.circuits_open.dec();
        }
    }
}

/// Splits records into requests. The batch size halves with each previous failure, and records are only
/// batched with others that failed equally often, so a poison record eventually fails alone.
fn split_into_requests(mut records: Vec<LeasedRecord>, batch: usize) -> Vec<Vec<LeasedRecord>> {
    if batch > 1 {
        records.sort_by_key(|record| record.failures);
    }
    let mut requests: Vec<Vec<LeasedRecord>> = Vec::new();
    for record in records {
        let max_batch = batch.checked_shr(record.failures).unwrap_or_default();
        match requests.last_mut() {
            Some(last)
                if last.len() < max_batch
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
    fn repeatedly_failing_record_is_eventually_sent_alone() {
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
            let requests = split_into_requests(failures.iter().copied().map(record).collect(), batch);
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
