//! The latest measurements of this broker and its peers.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use disk::locked;
use disk_scheduler::DiskCapacity;
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::report::{PerformanceReport, SlownessEvidence};

/// The highest supported round trip between brokers.
pub const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);

/// Only every third heartbeat gets a reply. Replying to all of them would make up a third of an idle broker's messages.
/// The replies are the only proof that an idle outbound connection works, so several must fit into the time after which
/// a link counts as one-way.
pub(crate) const HEARTBEATS_PER_REPLY: u32 = 3;

/// The findings of the local broker about itself.
#[derive(Debug, Clone, Copy, Default)]
pub struct LocalPerformance {
    pub(crate) report: PerformanceReport,
    /// The median round trip to the peers.
    pub(crate) round_trip: Duration,
    /// Why the broker is demoted, if it is.
    pub demotion: Option<SlownessEvidence>,
    /// The time for which a demotion lasts if the broker is fast from now on.
    pub remaining_demotion: Duration,
    /// The median round trip to the peers, if it has exceeded [`MAX_ROUND_TRIP`] for several seconds.
    pub excessive_round_trip: Option<Duration>,
}

/// The measurements that concern one peer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PeerPerformance {
    pub(super) report: Option<PerformanceReport>,
    latest_round_trips: [Duration; 2],
    pub(super) lowest_round_trip: Option<Duration>,
    heartbeats_since_reply: u32,
    /// When a heartbeat was sent whose reply is still missing.
    reply_due_since: Option<Instant>,
    reported_at: Option<Instant>,
}

impl PeerPerformance {
    /// Returns the higher of the last two round trips, because a lossy link delays only some messages.
    pub(crate) fn round_trip(&self) -> Duration {
        self.latest_round_trips[0].max(self.latest_round_trips[1])
    }

    /// Returns how long a reply had been missing at the peer's latest report. A link that drops heartbeats yields no round
    /// trip. The time since does not count: the peer may have stalled, and its report would still say that it is fast.
    pub(super) fn reply_delay(&self) -> Duration {
        let times = self.reported_at.zip(self.reply_due_since);
        times.map_or(Duration::ZERO, |(reported_at, due_since)| {
            reported_at.saturating_duration_since(due_since)
        })
    }

    /// Returns how long the peer takes to store a message and respond. Outliers are capped.
    pub(crate) fn response_time(&self) -> Duration {
        self.round_trip().min(2 * MAX_ROUND_TRIP) + self.report.unwrap_or_default().capped_disk_latency()
    }

    /// Returns true if the peer's disk moves at least a third of this capacity. Half would be too close to equal volumes,
    /// because bursts raise the estimate, and the bytes exclude the file system's journal.
    pub(crate) fn is_comparable_to(&self, capacity: DiskCapacity) -> bool {
        self.report.is_some_and(|report| {
            f64::from(report.disk_kib_per_second) * 1_024.0 >= capacity.bytes_per_second / 3.0
        })
    }

    pub(crate) fn leadership_percent(&self) -> u32 {
        self.report.unwrap_or_default().leadership_percent
    }
}

/// The state that the links and the monitor share.
#[derive(Debug, Default)]
pub(crate) struct PerformanceTable {
    local: Mutex<LocalPerformance>,
    is_stopping: AtomicBool,
    peers: Mutex<BTreeMap<BrokerId, PeerPerformance>>,
}

impl PerformanceTable {
    pub(crate) fn local(&self) -> LocalPerformance {
        *locked(&self.local)
    }

    pub(crate) fn mark_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns the report for this broker's heartbeats.
    pub(crate) fn outgoing_report(&self) -> PerformanceReport {
        let mut report = self.local().report;
        if self.is_stopping() {
            report.leadership_percent = 0;
        }
        report
    }

    pub(super) fn set_local(&self, local: LocalPerformance) {
        *locked(&self.local) = local;
    }

    pub(crate) fn peer(&self, broker: BrokerId) -> PeerPerformance {
        locked(&self.peers).get(&broker).copied().unwrap_or_default()
    }

    /// Stores the report in a peer's heartbeat. Returns true if the peer accepts another share of its leaderships.
    pub(crate) fn record_report(&self, broker: BrokerId, report: Option<PerformanceReport>) -> bool {
        let mut peers = locked(&self.peers);
        let peer = peers.entry(broker).or_default();
        peer.reported_at = Some(Instant::now());
        let previous = std::mem::replace(&mut peer.report, report);
        previous.unwrap_or_default().leadership_percent != report.unwrap_or_default().leadership_percent
    }

    pub(crate) fn record_sent_heartbeat(&self, broker: BrokerId) {
        let mut peers = locked(&self.peers);
        let peer = peers.entry(broker).or_default();
        peer.heartbeats_since_reply = peer.heartbeats_since_reply.saturating_add(1);
        if peer.heartbeats_since_reply == HEARTBEATS_PER_REPLY {
            peer.reply_due_since = Some(Instant::now());
        }
    }

    pub(crate) fn record_reply(&self, broker: BrokerId, round_trip: Option<Duration>) {
        let mut peers = locked(&self.peers);
        let peer = peers.entry(broker).or_default();
        (peer.heartbeats_since_reply, peer.reply_due_since) = (0, None);
        let Some(round_trip) = round_trip else { return };
        peer.latest_round_trips = [round_trip, peer.latest_round_trips[0]];
        peer.lowest_round_trip =
            Some(peer.lowest_round_trip.map_or(round_trip, |lowest| lowest.min(round_trip)));
    }

    pub(crate) fn remove_peer(&self, broker: BrokerId) {
        locked(&self.peers).remove(&broker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn missing_reply_counts_only_while_the_peer_keeps_reporting() {
        let (table, peer, pause) = (PerformanceTable::default(), BrokerId(2), Duration::from_secs(5));
        table.record_report(peer, Some(PerformanceReport::default()));
        (0..HEARTBEATS_PER_REPLY).for_each(|_| table.record_sent_heartbeat(peer));
        tokio::time::advance(pause).await;
        assert_eq!(table.peer(peer).reply_delay(), Duration::ZERO);
        table.record_report(peer, Some(PerformanceReport::default()));
        assert_eq!(table.peer(peer).reply_delay(), pause);
    }
}
