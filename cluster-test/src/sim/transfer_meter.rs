//! Counts the bytes that occupy a simulated device.
//!
//! When a replica is opened or installs a snapshot, the probe reads its whole log for the invariants. A real broker does
//! not, so those bytes are left out. On a small device, they would delay the WAL until the disk counts as hung.

use std::sync::{Arc, Mutex};

use disk::faulty::FaultyDisk;
use disk::locked;
use engine::runtime::InternalBrokerEvent;

/// The meter of one boot of a broker. Cheap to clone.
#[derive(Clone)]
pub(super) struct TransferMeter {
    disk: FaultyDisk,
    probe_reads: Arc<Mutex<ProbeReads>>,
}

#[derive(Default)]
struct ProbeReads {
    bytes: u64,
    /// The disk's count when the probe began to read a log.
    started_at_bytes: Option<u64>,
}

impl TransferMeter {
    pub(super) fn new(disk: FaultyDisk) -> Self {
        Self { disk, probe_reads: Arc::default() }
    }

    pub(super) fn disk(&self) -> &FaultyDisk {
        &self.disk
    }

    pub(super) fn transferred_bytes(&self) -> u64 {
        self.disk.stats().transferred_bytes.saturating_sub(locked(&self.probe_reads).bytes)
    }

    /// The probe reads a log directly after it reports the replica, and before it reports the first batch.
    pub(super) fn observe(&self, event: &InternalBrokerEvent) {
        let mut reads = locked(&self.probe_reads);
        match event {
            InternalBrokerEvent::Opened { .. } | InternalBrokerEvent::Installed { .. } => {
                reads.started_at_bytes = Some(self.disk.stats().transferred_bytes);
            }
            InternalBrokerEvent::Stored { read_back: true, .. } => {
                if let Some(start) = reads.started_at_bytes.take() {
                    reads.bytes += self.disk.stats().transferred_bytes.saturating_sub(start);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use disk::{Disk, OpenOptions};
    use raft_store::GroupReplicaId;

    use super::*;

    #[test]
    fn only_the_reads_of_the_probe_are_left_out() {
        let meter = TransferMeter::new(FaultyDisk::without_crashes());
        let options = OpenOptions { write: true, create: true, ..OpenOptions::default() };
        let file = meter.disk().open(Path::new("/log"), options).unwrap();
        file.write_at(&[0; 1_000], 0).unwrap();
        let read = |bytes| file.read_exact_at(&mut vec![0; bytes], 0).unwrap();
        let replica = GroupReplicaId { group: 1, replica: 1 };
        let stored = InternalBrokerEvent::Stored { replica, base: 0, next: 1, digest: 0, read_back: true };
        read(1);
        meter.observe(&InternalBrokerEvent::Opened { replica, applied: None, end: 2 });
        read(1_000);
        meter.observe(&stored);
        read(10);
        meter.observe(&stored);
        assert_eq!(meter.transferred_bytes(), 11);
    }
}
