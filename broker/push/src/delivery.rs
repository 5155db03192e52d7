//! Takes records to an endpoint, and says what became of them.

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

/// Most bytes of records on their way to all endpoints; with little memory, a sixteenth of it.
const BYTES_MAX: usize = 256 << 20;
/// Endpoints that may have their full share of them at a time.
const GREEDY: usize = 16;

/// What all endpoints of a broker have in common.
pub(crate) struct PushContext {
    pub(crate) api: Api,
    pub(crate) me: BrokerId,
    pub(crate) gate: Arc<Gate>,
    pub(crate) tasks: Tasks,
    pub(crate) random: Random,
    pub(crate) metrics: PushMetrics,
    pub(crate) load: Load,
    /// Requests that may wait for an answer at a time.
    pub(crate) places: Arc<Semaphore>,
    /// Bounds the probes of all endpoints.
    pub(crate) probes: Mutex<Rate>,
}

impl PushContext {
    /// True if another endpoint may be probed now.
    pub(crate) fn may_probe(&self, now: Instant) -> bool {
        let mut probes = self.probes.lock().unwrap_or_else(PoisonError::into_inner);
        let may = probes.ready(now).is_ok();
        if may {
            probes.take(1, now);
        }
        may
    }
}

/// Bytes of records that are on their way, to all endpoints together.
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

    /// True if an endpoint with so many bytes on their way should get no more for now. One without any gets a record in any case.
    pub(crate) fn is_too_much(&self, own: usize) -> bool {
        own > 0 && (own > self.most / GREEDY || self.bytes.load(Ordering::Relaxed) > self.most)
    }
}

/// The way of records to one endpoint, as one version of its queue has it.
pub(crate) struct Delivery {
    pub(crate) post: Arc<PushContext>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) way: Way,
}

impl Delivery {
    /// Sends records in one request, for which [`Endpoint::begin`] was called. Returns what became of each.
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

    /// Finds out whether the endpoint is there.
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
            // The next request hears it again.
            Err(error) => tracing::debug!(queue = %self.queue.name, %error, "failed to pause queue"),
        }
    }
}

/// What becomes of the records, if the endpoint gets nothing for this long.
fn outcome(verdict: &Verdict, pause: Duration) -> Outcome {
    match verdict {
        Verdict::Done => Outcome::Done,
        // The endpoint may have taken others meanwhile.
        Verdict::Later(wait) => Outcome::Release(pause.max(wait.unwrap_or_default())),
        Verdict::Gone => Outcome::Release(pause),
        Verdict::Refused(error) | Verdict::Invalid(error) | Verdict::Down(error) => {
            Outcome::Failed(error.clone())
        }
    }
}

/// What a record takes while it is on its way.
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
