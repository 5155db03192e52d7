//! Stops a broker whose committed entries conflict with a leader's log, and tracks the peers that did so.
//!
//! **Invariant (I17):** after the first conflict, no group on this broker accepts an append or a snapshot, or
//! takes part in an election. The other groups may hold last copies too, without being able to prove it.
//!
//! After a rollback that no peer has witnessed, the intact broker stops only if one of its groups contradicts
//! the leader's log. A partition shows no contradiction in these cases:
//!
//! - The broker never learned that any of the lost writes was committed. A follower learns that within one
//!   heartbeat. After a power failure, an idle broker can also have forgotten its last commit.
//! - The other brokers repeated an election with the same term and the same winner, and the entries of that
//!   term have left the Raft log.
//! - The replica receives a snapshot, and the lost writes were only queue acknowledgements, records that
//!   retention has removed, or records that a full disk kept the replica from applying.
//! - The cluster has moved the replica to another broker.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use raft_store::Wal;
use tokio::sync::watch;
use wire::ids::BrokerId;

use crate::runtime::FatalShutdown;

/// How long the broker announces a conflict in its heartbeats before it stops. This covers a reconnection and a
/// slow heartbeat.
const ANNOUNCEMENT_PERIOD: Duration = Duration::from_millis(2_500);
const MARKER_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The conflicts that this broker knows about.
#[derive(Default)]
pub struct LogConflicts {
    /// The description of this broker's first conflict.
    local: watch::Sender<Option<String>>,
    /// The peers whose last heartbeat announced a conflict.
    peers: Mutex<BTreeSet<BrokerId>>,
}

impl LogConflicts {
    /// Reports that the leader of `group` contradicts this broker's committed entries.
    pub fn report_local(&self, group: u64, reason: &str) {
        let message = format!(
            "raft group {group} conflicts with entries committed on this broker: {reason}. A majority of the \
             group's brokers has lost acknowledged writes, possibly because an old copy of a data directory \
             was restored. This broker may have the only copy of those writes, so do not erase its data \
             directory. See \"Resolve a conflict\" in docs/recovery.md"
        );
        self.local.send_if_modified(|local| local.is_none() && local.replace(message).is_none());
    }

    pub(crate) fn has_local(&self) -> bool {
        self.local.borrow().is_some()
    }

    /// Fails with the reason for rejecting a Raft request, if this broker has a conflict.
    pub(crate) fn ensure_none_local(&self) -> Result<(), String> {
        if self.has_local() {
            return Err("the broker is stopping because of a conflict with its committed entries".to_owned());
        }
        Ok(())
    }

    /// Records whether a peer's heartbeat announced a conflict.
    pub(crate) fn record_peer(&self, broker: BrokerId, has_conflict: bool) {
        if !has_conflict {
            locked(&self.peers).remove(&broker);
        } else if locked(&self.peers).insert(broker) {
            tracing::error!(%broker, "a broker has acknowledged writes that its leader lacks, and stops to keep them; see its log");
        }
    }

    pub(crate) fn peers(&self) -> BTreeSet<BrokerId> {
        locked(&self.peers).clone()
    }

    /// Waits for a local conflict, records it in the data directory, and stops the broker.
    pub(crate) async fn stop_on_conflict(&self, wal: &Wal, fatal: &FatalShutdown) {
        let message =
            self.local.subscribe().wait_for(Option::is_some).await.ok().and_then(|local| local.clone());
        let Some(message) = message else { return };
        tracing::error!("{message}");
        // A supervisor would restart a broker that exits without the marker, and it would accept appends again.
        while let Err(error) = wal.record_conflict(message.clone()).await {
            tracing::error!(%error, "failed to record the conflict in the data directory; do not restart this broker");
            fatal.stop_on_failed_sync(&error);
            tokio::time::sleep(MARKER_RETRY_INTERVAL).await;
        }
        tokio::time::sleep(ANNOUNCEMENT_PERIOD).await;
        fatal.stop(message);
    }
}
