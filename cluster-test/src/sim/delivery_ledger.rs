//! Checks the deliveries of a queue or share group. Records are identified by their unique values.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};

use super::sim_cluster::SimCluster;

/// The deliveries and settlements that the workers of one queue have observed.
#[derive(Debug, Default)]
pub(super) struct DeliveryLedger {
    /// The records that the queue must deliver until a worker accepts or rejects them.
    expected: BTreeSet<u64>,
    /// The records that a worker has tried to accept or reject.
    possibly_finished: BTreeSet<u64>,
    /// The records that each cluster must not deliver again, with the time of their confirmation.
    finished: BTreeMap<SimCluster, BTreeMap<u64, u64>>,
    /// The logical clock, which counts confirmations.
    now: u64,
}

impl DeliveryLedger {
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    pub(super) fn expect_delivery(&mut self, value: u64) {
        self.expected.insert(value);
    }

    /// Fails if the record was finished before the worker sent its request at `requested_at`.
    pub(super) fn check_delivery(&self, cluster: SimCluster, value: u64, requested_at: u64) -> Result<()> {
        let confirmed_at = self.finished.get(&cluster).and_then(|finished| finished.get(&value));
        ensure!(
            confirmed_at.is_none_or(|at| *at > requested_at),
            "{cluster:?} redelivered value {value} after its acknowledgement was confirmed"
        );
        Ok(())
    }

    /// Must be called before the request that accepts or rejects the record is sent.
    pub(super) fn begin_finish(&mut self, value: u64) {
        self.possibly_finished.insert(value);
    }

    pub(super) fn confirm_finish(&mut self, cluster: SimCluster, value: u64) {
        self.now += 1;
        self.finished.entry(cluster).or_default().entry(value).or_insert(self.now);
    }

    pub(super) fn finished_count(&self, cluster: SimCluster) -> usize {
        self.finished.get(&cluster).map_or(0, BTreeMap::len)
    }

    /// Replaces the finished records of `target` with those of the other cluster, as a mirror does.
    pub(super) fn copy_finished_to(&mut self, target: SimCluster) {
        let finished = self.finished.get(&target.other()).cloned().unwrap_or_default();
        self.finished.insert(target, finished);
    }

    /// Fails if a record was never delivered, or did not return after a worker released or abandoned it.
    pub(super) fn check_drained(&self) -> Result<()> {
        match self.expected.difference(&self.possibly_finished).next() {
            Some(value) => bail!("value {value} is unfinished, but is not delivered"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SimCluster::{Original, Standby};
    use super::*;

    #[test]
    fn delivery_after_confirmation_is_reported() {
        let mut ledger = DeliveryLedger::default();
        let concurrent = ledger.now();
        ledger.confirm_finish(Original, 7);
        assert!(ledger.check_delivery(Original, 7, concurrent).is_ok());
        assert!(ledger.check_delivery(Original, 7, ledger.now()).is_err());
        assert!(ledger.check_delivery(Standby, 7, ledger.now()).is_ok());
        ledger.copy_finished_to(Standby);
        assert!(ledger.check_delivery(Standby, 7, ledger.now()).is_err());
    }

    #[test]
    fn undelivered_or_released_record_is_reported() {
        let mut ledger = DeliveryLedger::default();
        ledger.expect_delivery(7);
        assert!(ledger.check_drained().is_err());
        ledger.check_delivery(Original, 7, 0).unwrap();
        assert!(ledger.check_drained().is_err());
        ledger.begin_finish(7);
        assert!(ledger.check_drained().is_ok());
    }
}
