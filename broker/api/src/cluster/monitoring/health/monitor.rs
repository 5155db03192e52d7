//! Periodically snapshots the counters and runs the health checks, so that `/health` can report recent rates
//! and status changes.

use std::sync::Arc;
use std::time::Duration;

use engine::raft::{ServiceState, WithdrawalCause};
use engine::runtime::{TaskInterval, TaskScope};

use crate::Api;
use crate::cluster::monitoring::health::component_status::ComponentHealth;
use crate::cluster::monitoring::health::last_minute_checks::{
    CacheUsage, HealthCounters, LastMinuteCounterDeltas, SNAPSHOT_INTERVAL,
};
use crate::cluster::monitoring::health::storage_sample::StorageSample;

/// After a withdrawal, requests in flight get this long to finish.
const WITHDRAWAL_GRACE_PERIOD: Duration = Duration::from_secs(2);

impl Api {
    /// Like [`Self::readiness`], but also fails until the local replicas have caught up after the start.
    ///
    /// # Errors
    /// A human-readable reason why the broker is not ready.
    pub fn readiness_after_catch_up(&self) -> Result<(), String> {
        self.readiness()?;
        self.0.catch_up.check(self.access.deps(), self.access.broker_id)
    }

    /// Like [`Self::readiness_after_catch_up`], but ignores the timeout while a rolling update must not continue.
    ///
    /// # Errors
    /// A human-readable reason why the broker is not ready.
    pub fn readiness_for_rollout(&self) -> Result<(), String> {
        self.readiness_after_catch_up()?;
        self.0.catch_up.check_rollout(self.access.deps(), self.access.broker_id)
    }

    /// Spawns the task that snapshots the counters and runs the health checks every few seconds, until
    /// `tasks` shuts down.
    pub fn spawn_health_monitor(&self, tasks: &TaskScope) {
        tasks.spawn_until_stopped("withdrawal", self.clone().disconnect_clients_on_withdrawal());
        tasks.every("checking health", TaskInterval::new(SNAPSHOT_INTERVAL), self.clone(), |api| {
            Box::pin(async move {
                api.access.connections().close_excess();
                api.0.counter_history.record(api.health_counters());
                // The wait must start and end even if no client probes the broker.
                drop(api.readiness_after_catch_up());
                drop(api.health().await);
                Ok(())
            })
        });
    }

    /// Requests that were admitted before a withdrawal would wait for the hung disk or the broken link until their
    /// deadlines. A broker without a quorum keeps its connections, because it still serves operators.
    async fn disconnect_clients_on_withdrawal(self) {
        let must_disconnect =
            |state: ServiceState| state.withdrawal().is_some_and(|cause| cause != WithdrawalCause::NoQuorum);
        loop {
            self.access.wait_for_service_state(must_disconnect).await;
            self.access.connections().registry().close_current_after(WITHDRAWAL_GRACE_PERIOD).await;
            self.access.wait_for_service_state(|state| !must_disconnect(state)).await;
        }
    }

    /// Takes a new [`StorageSample`]. Returns false if the previous one is still the latest after `timeout`.
    pub(super) async fn sample_storage(&self, timeout: Duration) -> bool {
        if self.access.deps().partitions.disk_guard().health().hung_for().is_some() {
            return false;
        }
        let sample = async {
            let (guard, api) = (self.storage_sampler.in_flight.clone().lock_owned().await, self.clone());
            let job = move || {
                api.storage_sampler.latest.store(Arc::new(StorageSample::read(api.access.deps())));
                drop(guard);
            };
            self.access.deps().env.io.run(job).await;
        };
        tokio::time::timeout(timeout, sample).await.is_ok()
    }

    pub(super) fn recent_counts(&self) -> LastMinuteCounterDeltas {
        let (since, before) =
            self.0.counter_history.oldest().unwrap_or((self.access.started, HealthCounters::default()));
        let now = self.health_counters();
        LastMinuteCounterDeltas {
            counts: now.since(before),
            has_new_failures: now.failed > self.0.counter_history.previous().failed,
            seconds: since.elapsed().as_secs_f64().max(1.0),
        }
    }

    pub(super) fn writes_health(&self, recent: LastMinuteCounterDeltas) -> ComponentHealth {
        recent.evaluate_writes(self.access.metrics().messages_received.get())
    }

    pub(super) fn connections_health(&self, recent: LastMinuteCounterDeltas) -> ComponentHealth {
        let (open, max) = self.access.connections().usage();
        recent.evaluate_connections(open, max, self.access.connections.responses.longest_wait())
    }

    pub(super) fn push_health(&self, recent: LastMinuteCounterDeltas) -> ComponentHealth {
        recent.evaluate_webhooks(self.queues.push_stats())
    }

    pub(super) fn caches_health(&self, recent: LastMinuteCounterDeltas) -> ComponentHealth {
        let partitions = &self.access.deps().partitions;
        let (tail_cache, count) =
            (partitions.tail_cache_budget(), |number| u64::try_from(number).unwrap_or(u64::MAX));
        recent.evaluate_caches(CacheUsage {
            tail_cache_bytes: count(tail_cache.bytes()),
            tail_cache_limit: count(tail_cache.bytes_max()),
            wal_cache_bytes: self.access.deps().wal.metrics().cached_bytes.get(),
            open_segments: count(partitions.open_segments()),
        })
    }

    fn health_counters(&self) -> HealthCounters {
        let (metrics, wal) = (self.access.metrics(), self.access.deps().wal.metrics());
        let (push, reads) =
            (self.queues.push_stats(), self.access.deps().partitions.tail_cache_budget().hits_and_misses());
        HealthCounters {
            wal_writes: wal.writes.get(),
            wal_bytes: wal.written_bytes.get(),
            records: metrics.messages_received.get(),
            bytes: metrics.produced_bytes.get(),
            stored: metrics.messages_stored.get(),
            failed: metrics.messages_failed_by_broker.get(),
            connections: metrics.connections.get(),
            connection_errors: metrics.connection_errors.get(),
            slow_readers_closed: metrics.slow_readers_closed.get(),
            push_requests: push.requests,
            push_succeeded: push.succeeded,
            cache_hits: reads.0,
            cache_misses: reads.1,
        }
    }
}
