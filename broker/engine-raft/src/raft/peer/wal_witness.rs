//! Detects a broker whose disk was rolled back to a snapshot from before its last heartbeat.
//!
//! Every heartbeat says how far the sender's WAL is durable, and the receiver remembers that as a witness. The
//! handshake of a restarted broker says where its recovered WAL ended. A broker that recovered less than a peer
//! has witnessed has lost votes or entries that it acknowledged (I15).
//!
//! A witness keeps the positions only in memory, so that all brokers together can be restored from copies.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};

use disk::locked;
use mutant::Mutant;
use raft_store::Wal;
use uuid::Uuid;
use wire::ids::BrokerId;

use super::handshake::{Hello, WitnessedWalEnd};

/// The durable WAL positions of this broker and its peers.
#[derive(Default)]
pub(crate) struct WalWitness {
    local: OnceLock<Wal>,
    peers: Mutex<BTreeMap<BrokerId, WitnessedWalEnd>>,
}

impl WalWitness {
    /// Sets the WAL whose position this broker announces. Must be called before the first handshake.
    pub(crate) fn set_local_wal(&self, wal: Wal) {
        self.local.get_or_init(|| wal);
    }

    pub(super) fn local_wal(&self) -> Option<&Wal> {
        self.local.get()
    }

    /// Records a position from a heartbeat of the accepted peer `sender`.
    pub(super) fn record(&self, sender: &Hello, lsn: u64) {
        let end = WitnessedWalEnd { directory_id: sender.directory_id, process_id: sender.process_id, lsn };
        let mut peers = locked(&self.peers);
        let known = peers.entry(sender.broker_id).or_insert(end);
        // Heartbeats arrive on several connections, so they can overtake each other.
        if known.process_id != end.process_id || known.lsn < lsn {
            *known = end;
        }
    }

    /// Returns the last position that a broker has announced.
    pub(super) fn witnessed_end(&self, broker: BrokerId) -> Option<WitnessedWalEnd> {
        locked(&self.peers).get(&broker).copied()
    }
}

impl WitnessedWalEnd {
    /// Returns true if another process has recovered less than this position from the same data directory.
    pub(super) fn proves_rollback(
        self,
        directory_id: Uuid,
        process_id: u64,
        recovered_lsn: Option<u64>,
    ) -> bool {
        self.directory_id == directory_id
            && self.process_id != process_id
            && recovered_lsn.is_some_and(|recovered_lsn| recovered_lsn < self.lsn)
            && !mutant::is_active(Mutant::RollbackNotWitnessed)
    }
}
