//! The latest link reports of the peers, and the conclusions of this broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use disk::locked;
use tokio::sync::watch;
use wire::ids::BrokerId;

use super::report::LinkReport;
use super::state::ServiceState;

/// One direction of a link between two running brokers that does not work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BrokenLink {
    /// The broker whose connections fail.
    pub from: BrokerId,
    /// The broker that it cannot connect to.
    pub to: BrokerId,
}

/// The state that the links and the monitor share.
#[derive(Debug, Default)]
pub(crate) struct ServiceTable {
    pub(crate) local_state: watch::Sender<ServiceState>,
    /// The encoded [`LinkReport`] of this broker. Empty below the feature level of link reports.
    pub(crate) local_report: Mutex<Bytes>,
    /// The lasting faults that this broker knows of, also between two peers.
    pub(crate) broken_links: Mutex<BTreeSet<BrokenLink>>,
    /// The peers whose links this broker has not confirmed since its start. `None` until it knows which peers serve.
    pub(crate) unconfirmed_peers: Mutex<Option<BTreeSet<BrokerId>>>,
    reports: Mutex<BTreeMap<BrokerId, Arc<LinkReport>>>,
    /// The peers that have been silent since their last report.
    outdated: Mutex<BTreeSet<BrokerId>>,
}

impl ServiceTable {
    pub(crate) fn report(&self, broker: BrokerId) -> Option<Arc<LinkReport>> {
        locked(&self.reports).get(&broker).cloned()
    }

    /// Like [`ServiceTable::report`], but ignores a report from before a silence. A peer that reconnects is responsive before
    /// its first heartbeat arrives, and may have withdrawn in the meantime.
    pub(super) fn current_report(&self, broker: BrokerId) -> Option<Arc<LinkReport>> {
        self.report(broker).filter(|_| !locked(&self.outdated).contains(&broker))
    }

    pub(super) fn record_silence(&self, broker: BrokerId) {
        locked(&self.outdated).insert(broker);
    }

    /// Stores the report in a peer's heartbeat, if it has one. Returns true if the peer has withdrawn or returned.
    pub(crate) fn record_report(&self, broker: BrokerId, report: Option<LinkReport>) -> bool {
        let mut reports = locked(&self.reports);
        locked(&self.outdated).remove(&broker);
        let Some(report) = report else {
            return reports.remove(&broker).is_some_and(|previous| previous.withdrawal.is_some());
        };
        let stored = reports.entry(broker).or_default();
        let has_changed = stored.withdrawal != report.withdrawal;
        if **stored != report {
            *stored = Arc::new(report);
        }
        has_changed
    }

    pub(crate) fn remove_peer(&self, broker: BrokerId) {
        self.record_report(broker, None);
    }
}
