//! The latencies and the load that a broker reports to its peers, and their comparison.

use std::fmt;
use std::time::Duration;

use bytes::{Buf, Bytes};
use mutant::Mutant;

/// The feature level from which heartbeats carry a `PerformanceReport`.
pub const DEMOTION_LEVEL: u32 = 15;
/// A broker is slower than an equally loaded peer if it takes this many times as long, plus a margin.
const SLOWNESS_FACTOR: f64 = 3.0;
/// Differences of latency below these margins are not worth a leader change. Links also queue behind appends.
const LOCAL_MARGIN_US: f64 = 20_000.0;
const LINK_MARGIN_US: f64 = 50_000.0;
/// The time that a full write of the WAL may need on a saturated volume that has no other user.
const SATURATED_WRITE_TIME: Duration = Duration::from_millis(150);
/// The disk scheduler leaves a WAL with a backlog more than this part of the bytes. If it gets less, other users are
/// not the cause.
const MIN_WAL_SHARE: f64 = 0.125;
/// These loads slow down no machine. They are added to both sides of a ratio, so that idle brokers count as equal.
const IDLE_CPU_PERMILLE: f64 = 100.0;
const IDLE_DISK_KIB_PER_SECOND: f64 = 4_096.0;

/// A resource that can make a broker slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MeasuredResource {
    Cpu,
    Disk,
    Network,
}

impl MeasuredResource {
    /// The CPU comes first, because a starved process also measures a slow disk and slow links.
    pub(super) const ALL: [Self; 3] = [Self::Cpu, Self::Disk, Self::Network];
}

/// A broker's measurements of itself. The encoding has one little-endian `u32` for each value, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PerformanceReport {
    /// The percentage of its preferred leaderships that the broker accepts; 0 while it is demoted or stopping.
    pub(super) leadership_percent: u32,
    /// By [`MeasuredResource`]: the delay of timers, the duration of WAL writes, and the median round trip to peers.
    pub(super) latencies_us: [u32; 3],
    /// The CPU time that the process uses, in thousandths of a core.
    pub(super) cpu_permille: u32,
    /// The reads and writes of the disk. Below feature level 17, only those of the WAL.
    pub(super) disk_kib_per_second: u32,
}

impl Default for PerformanceReport {
    fn default() -> Self {
        Self { leadership_percent: 100, latencies_us: [0; 3], cpu_permille: 0, disk_kib_per_second: 0 }
    }
}

/// The measurement for which a broker was demoted. Its text is a clause for an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlownessEvidence {
    resource: MeasuredResource,
    latency_us: u32,
    /// The latency within which a majority of the brokers stays.
    majority_latency_us: u32,
}

impl PerformanceReport {
    pub(crate) fn encode(&self) -> Bytes {
        let [cpu, disk, network] = self.latencies_us;
        let values =
            [self.leadership_percent, cpu, disk, network, self.cpu_permille, self.disk_kib_per_second];
        values.into_iter().flat_map(u32::to_le_bytes).collect()
    }

    /// Reads a report from the start of `bytes`. Returns `None` if they are too short.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut next = || bytes.try_get_u32_le().ok();
        Some(Self {
            leadership_percent: next()?,
            latencies_us: [next()?, next()?, next()?],
            cpu_permille: next()?,
            disk_kib_per_second: next()?,
        })
    }

    /// Removes the queueing delay from the latency of a disk that has a backlog, but moves about as much data as half of
    /// its peers. It is at its limit, and not faulty. Of several equal volumes, one always gets there first.
    ///
    /// The WAL has had `wal_share` of the bytes, and has waited for other users during the rest of the time. The delay
    /// varies, so at most half of even the `fastest_write` is the disk's own latency.
    pub(super) fn discount_saturation(&mut self, fastest_write: Duration, wal_share: f64, peers: &[Self]) {
        let own = u64::from(self.disk_kib_per_second);
        let matched = peers.iter().filter(|peer| own >= u64::from(peer.disk_kib_per_second) * 3 / 4);
        if 2 * matched.count() >= peers.len() {
            let latency = &mut self.latencies_us[MeasuredResource::Disk as usize];
            let share = if (MIN_WAL_SHARE..1.0).contains(&wal_share) { wal_share } else { 1.0 };
            let own_part = Duration::from_micros((*latency).into()).mul_f64(share);
            let floor = fastest_write.mul_f64(share.min(0.5));
            *latency = to_micros(own_part.saturating_sub(SATURATED_WRITE_TIME).max(floor));
        }
    }

    /// Returns the evidence if a majority of all `brokers` is among `peers` and is much faster than this broker.
    pub(super) fn find_slowness(&self, peers: &[Self], brokers: usize) -> Option<SlownessEvidence> {
        MeasuredResource::ALL.into_iter().find_map(|resource| {
            let faster = peers.iter().filter(|peer| self.is_slower_than(peer, resource));
            let mut latencies: Vec<u32> = faster.map(|peer| peer.latency_us(resource)).collect();
            latencies.sort_unstable();
            Some(SlownessEvidence {
                resource,
                latency_us: self.latency_us(resource),
                majority_latency_us: *latencies.get(brokers / 2)?,
            })
        })
    }

    /// Returns the latency of the disk for scaling timeouts. The cap keeps a past stall from delaying elections for long.
    pub(crate) fn capped_disk_latency(&self) -> Duration {
        Duration::from_micros(self.latency_us(MeasuredResource::Disk).into()).min(Duration::from_secs(3))
    }

    pub(super) fn latency_us(&self, resource: MeasuredResource) -> u32 {
        self.latencies_us[resource as usize]
    }

    fn is_slower_than(&self, peer: &Self, resource: MeasuredResource) -> bool {
        let load = |report: &Self| match resource {
            MeasuredResource::Disk => f64::from(report.disk_kib_per_second) + IDLE_DISK_KIB_PER_SECOND,
            MeasuredResource::Cpu | MeasuredResource::Network => {
                f64::from(report.cpu_permille) + IDLE_CPU_PERMILLE
            }
        };
        // A demotion would only move the load of a busier broker. Near saturation, latency grows faster than load.
        let allowance = (load(self) / load(peer)).max(1.0).powi(2);
        let margin = if resource == MeasuredResource::Network { LINK_MARGIN_US } else { LOCAL_MARGIN_US };
        let factor = if mutant::is_active(Mutant::SlowByFixedThreshold) { 0.0 } else { SLOWNESS_FACTOR };
        f64::from(self.latency_us(resource))
            > (f64::from(peer.latency_us(resource)) * factor + margin) * allowance
    }
}

impl fmt::Display for SlownessEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = match self.resource {
            MeasuredResource::Cpu => "waiting for the CPU",
            MeasuredResource::Disk => "a write to the disk",
            MeasuredResource::Network => "a round trip to other brokers",
        };
        let (own, majority) = (self.latency_us / 1_000, self.majority_latency_us.div_ceil(1_000));
        write!(f, "{subject} took {own} ms, but at most {majority} ms on a majority of the brokers")
    }
}

pub(super) fn to_micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn disk(latency_ms: u32, mib_per_second: u32) -> PerformanceReport {
        PerformanceReport {
            latencies_us: [0, latency_ms * 1_000, 0],
            disk_kib_per_second: mib_per_second << 10,
            ..PerformanceReport::default()
        }
    }

    #[test]
    fn broker_is_slow_only_beside_a_much_faster_majority() {
        let (slow, fast) = (disk(100, 10), disk(2, 10));
        let evidence = slow.find_slowness(&[fast, disk(5, 10)], 3).unwrap();
        assert_eq!(
            evidence.to_string(),
            "a write to the disk took 100 ms, but at most 5 ms on a majority of the brokers"
        );
        assert!(slow.find_slowness(&[fast, fast, fast, slow], 5).is_some());
        for (peers, brokers) in [
            (&[slow, slow][..], 3),
            (&[fast, slow], 3),
            (&[fast], 3),
            (&[fast], 2),
            (&[], 1),
            (&[fast, fast], 4),
        ] {
            assert_eq!(slow.find_slowness(peers, brokers), None, "{peers:?}");
        }
        assert_eq!(disk(15, 10).find_slowness(&[disk(0, 10); 2], 3), None);
    }

    #[test]
    fn busiest_broker_is_not_slow() {
        assert_eq!(disk(100, 120).find_slowness(&[disk(5, 60); 2], 3), None);
        assert!(disk(1_000, 120).find_slowness(&[disk(5, 60); 2], 3).is_some());
        let cpu = |latency_us, cpu_permille| PerformanceReport {
            latencies_us: [latency_us, 0, latency_us],
            cpu_permille,
            ..PerformanceReport::default()
        };
        assert_eq!(cpu(200_000, 2_000).find_slowness(&[cpu(1_000, 500); 2], 3), None);
        assert!(cpu(200_000, 200).find_slowness(&[cpu(1_000, 500); 2], 3).is_some());
    }

    #[test]
    fn volume_with_a_backlog_is_slow_only_if_it_delivers_less_or_takes_very_long() {
        let peers = [disk(5, 120), disk(5, 120), disk(5, 120), disk(0, 0)];
        let is_slow = |(mut report, fastest_ms): (PerformanceReport, u64)| {
            report.discount_saturation(Duration::from_millis(fastest_ms), 1.0, &peers);
            report.find_slowness(&peers, 5).is_some()
        };
        assert!(!is_slow((disk(120, 118), 40)));
        assert_eq!(
            [(disk(120, 40), 40), (disk(300, 118), 40), (disk(120, 118), 100)].map(is_slow),
            [true; 3]
        );
    }

    #[test]
    fn wait_behind_other_users_of_a_small_volume_is_not_slowness() {
        let peers = [disk(30, 48); 2];
        let is_slow = |(latency_ms, fastest_ms, wal_share): (u32, u64, f64)| {
            let mut report = disk(latency_ms, 50);
            report.discount_saturation(Duration::from_millis(fastest_ms), wal_share, &peers);
            report.find_slowness(&peers, 3).is_some()
        };
        assert_eq!([(540, 100, 0.3), (350, 300, 0.3)].map(is_slow), [false; 2]);
        assert_eq!([(540, 100, 0.9), (350, 300, 0.9), (400, 400, 0.1)].map(is_slow), [true; 3]);
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let report = PerformanceReport {
            leadership_percent: 1,
            latencies_us: [2, 3, 4],
            cpu_permille: 5,
            disk_kib_per_second: 0x106,
        };
        assert_eq!(
            report.encode()[..],
            [1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0, 5, 0, 0, 0, 6, 1, 0, 0]
        );
    }

    proptest! {
        #[test]
        fn any_bytes_decode_to_their_prefix(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let encoded = PerformanceReport::decode(&mut &bytes[..]).map(|report| report.encode());
            prop_assert_eq!(encoded.as_deref(), bytes.get(..24));
        }
    }
}
