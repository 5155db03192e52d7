//! Delivers leased records to their destination and converts the results into settlements.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::{Api, Deed, LeasedRecord, Outcome, Queue, Settlement, SpanFacts, trace_of};
use engine::runtime::{Random, Tasks, memory_limit};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::endpoint::{Endpoint, Sent};
use super::gate::Gate;
use super::metrics::PushMetrics;
use super::rate::Rate;
use super::verdict::Verdict;
use super::way::Way;

/// Maximum bytes of records in flight to all endpoints. Capped at one sixteenth of the memory limit.
const BYTES_MAX: usize = 256 << 20;
/// One endpoint may use at most this fraction (1/16) of the in-flight byte limit.
const GREEDY: usize = 16;

/// State shared by all push workers of a broker.
pub(crate) struct PushContext {
    pub(crate) api: Api,
    pub(crate) me: BrokerId,
    pub(crate) gate: Arc<Gate>,
    pub(crate) tasks: Tasks,
    pub(crate) random: Random,
    pub(crate) metrics: PushMetrics,
    pub(crate) load: Load,
    /// Limits the number of concurrent requests from this broker.
    pub(crate) places: Arc<Semaphore>,
    /// Limits the rate of probes across all endpoints.
    pub(crate) probes: Mutex<Rate>,
}

impl PushContext {
    /// Takes a token from the probe rate limiter. Returns `false` if none is available.
    pub(crate) fn may_probe(&self, now: Instant) -> bool {
        let mut probes = self.probes.lock().unwrap_or_else(PoisonError::into_inner);
        let may = probes.ready(now).is_ok();
        if may {
            probes.take(1, now);
        }
        may
    }
}

/// The total size of the records in flight to all endpoints.
#[derive(Debug)]
pub(crate) struct Load {
    bytes: AtomicUsize,
    most: usize,
}

impl Default for Load {
    fn default() -> Self {
        Self { bytes: AtomicUsize::new(0), most: memory_limit().part(16, BYTES_MAX) }
    }
}

impl Load {
    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn remove(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns `true` if an endpoint with `endpoint_bytes` in flight must not lease more records yet. An
    /// endpoint with nothing in flight is always allowed to.
    pub(crate) fn is_too_much(&self, own: usize) -> bool {
        own > 0 && (own > self.most / GREEDY || self.bytes.load(Ordering::Relaxed) > self.most)
    }
}

/// Delivers records to one destination, using one version of the queue's settings.
pub(crate) struct Delivery {
    pub(crate) post: Arc<PushContext>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) way: Way,
}

impl Delivery {
    /// Sends the records in one request and returns a settlement for each. The caller must have called
    /// [`Endpoint::begin`].
    pub(crate) async fn deliver(self: Arc<Self>, records: Vec<LeasedRecord>) -> Vec<Settlement> {
        let (post, at) = (&self.post, Instant::now());
        let spans = post.api.spans();
        let traced = |leased: &LeasedRecord| {
            let begun = spans.begin(|| trace_of(&leased.record.headers))?;
            Some((begun, SpanFacts { deed: Deed::Push, ..SpanFacts::of(leased, &self.queue.name.0) }))
        };
        let traced: Vec<_> = records.iter().filter_map(traced).collect();
        let place = traced.first().map(|(begun, _)| begun.place());
        let (attempt, verdict, each) = self.way.send((&post.api, &self.queue), &records, place).await;
        for (begun, facts) in traced {
            spans.end(begun, SpanFacts { status: attempt.status, fault: attempt.fault.clone(), ..facts });
        }
        post.metrics.attempted(verdict.name());
        let sent = Sent { attempt, verdict: verdict.clone(), at, chance: post.random.u64() };
        let now = Instant::now();
        match self.endpoint.end(sent, now) {
            (false, true) => {
                post.metrics.circuits_open.inc();
                tracing::info!(queue = %self.queue.name, "endpoint is failing, opened circuit breaker");
            }
            (true, false) => {
                post.metrics.circuits_open.dec();
                tracing::info!(queue = %self.queue.name, "endpoint recovered, closed circuit breaker");
            }
            _ => {}
        }
        let pause = self.endpoint.closed_until(now).map_or(Duration::ZERO, |until| until - now);
        if verdict == Verdict::Gone {
            self.pause().await;
        }
        let each = each.unwrap_or_else(|| vec![verdict; records.len()]);
        let settlement = |(record, verdict): (LeasedRecord, Verdict)| Settlement {
            lease: record.lease,
            outcome: outcome(&verdict, pause),
        };
        records.into_iter().zip(each).map(settlement).collect()
    }

    /// Checks whether the endpoint accepts connections, and records the result.
    pub(crate) async fn probe(self: Arc<Self>) {
        if let Some(fault) = self.way.probe().await {
            self.endpoint.probed(fault, Instant::now(), self.post.api.now_ms());
        }
    }

    async fn pause(&self) {
        let reason = "the endpoint answered 410 Gone: it wants no more records".to_owned();
        match self.post.api.pause_pushed(&self.queue, reason).await {
            Ok(()) => {
                tracing::info!(queue = %self.queue.name, "paused queue because its endpoint returned 410 Gone")
            }
            // The next request gets another 410 response and retries the pause.
            Err(error) => tracing::debug!(queue = %self.queue.name, %error, "failed to pause queue"),
        }
    }
}

/// Maps a delivery result to a settlement outcome. `delay` is how long the endpoint will not be sent any
/// requests.
fn outcome(verdict: &Verdict, pause: Duration) -> Outcome {
    match verdict {
        Verdict::Done => Outcome::Done,
        // Wait at least as long as the endpoint requested, even if it has accepted other requests in the
        // meantime.
        Verdict::Later(wait) => Outcome::Release(pause.max(wait.unwrap_or_default())),
        Verdict::Gone => Outcome::Release(pause),
        Verdict::Refused(error) | Verdict::Invalid(error) | Verdict::Down(error) => {
            Outcome::Failed(error.clone())
        }
    }
}

/// Estimates the memory that a record uses while it is in flight, in bytes.
pub(crate) fn bytes_of(leased: &LeasedRecord) -> usize {
    const AROUND: usize = 500;
    let record = &leased.record;
    let headers: usize = record.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let bytes = [&record.key, &record.value].into_iter().flatten().map(bytes::Bytes::len).sum::<usize>();
    AROUND + headers + bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_house_leaves_each_endpoint_one_request() {
        let load = Load { bytes: AtomicUsize::new(0), most: 1_600 };
        load.add(100);
        assert!(!load.is_too_much(100));
        load.add(1);
        assert!(load.is_too_much(101), "one endpoint may use a sixteenth of the limit");
        load.add(1_500);
        assert!(load.is_too_much(1) && !load.is_too_much(0));
        load.remove(1_601);
        assert!(!load.is_too_much(1));
    }
}
