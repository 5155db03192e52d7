//! Periodically snapshots the counters and runs the health checks, so that `/health` can report recent rates
//! and status changes.

use engine::runtime::Tasks;

use crate::Api;
use crate::cluster::health::component::ComponentHealth;
use crate::cluster::health::recent::{CacheUse, Counts, EVERY, Lately};

impl Api {
    /// Spawns the task that snapshots the counters and runs the health checks every few seconds, until
    /// `tasks` shuts down.
    pub fn watch_health(&self, tasks: &Tasks) {
        let (api, stop) = (self.clone(), tasks.token());
        tasks.spawn("health", 0, async move {
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(EVERY) => {}
                }
                api.0.recent.note(api.counts());
                drop(api.examine().await);
            }
        });
    }

    pub(super) fn lately(&self) -> Lately {
        let (since, before) = self.0.recent.oldest().unwrap_or((self.started, Counts::default()));
        Lately { counts: self.counts().since(before), seconds: since.elapsed().as_secs_f64().max(1.0) }
    }

    pub(super) fn writes_health(&self, lately: Lately) -> ComponentHealth {
        lately.writes(self.metrics().messages_received.get())
    }

    pub(super) fn connections_health(&self, lately: Lately) -> ComponentHealth {
        let (open, max) = self.connections().taken();
        lately.connections(open, max)
    }

    pub(super) fn push_health(&self, lately: Lately) -> ComponentHealth {
        lately.push(self.push_standing())
    }

    pub(super) fn caches_health(&self, lately: Lately) -> ComponentHealth {
        let partitions = &self.parts().partitions;
        let (newest, count) =
            (partitions.newest_records(), |number| u64::try_from(number).unwrap_or(u64::MAX));
        lately.caches(CacheUse {
            newest_bytes: count(newest.bytes()),
            newest_bytes_max: count(newest.bytes_max()),
            log_bytes: self.parts().wal.metrics().cached_bytes.get(),
            open_segments: count(partitions.open_segments()),
        })
    }

    fn counts(&self) -> Counts {
        let (own, wal) = (self.metrics(), self.parts().wal.metrics());
        let (push, reads) = (self.push_standing(), self.parts().partitions.newest_records().reads());
        Counts {
            wal_writes: wal.writes.get(),
            wal_bytes: wal.written_bytes.get(),
            records: own.messages_received.get(),
            bytes: own.produced_bytes.get(),
            stored: own.messages_stored.get(),
            failed: own.messages_unserved.get(),
            connections: own.connections.get(),
            connection_errors: own.connection_errors.get(),
            push_requests: push.requests,
            push_done: push.done,
            cache_hits: reads.0,
            cache_misses: reads.1,
        }
    }
}
