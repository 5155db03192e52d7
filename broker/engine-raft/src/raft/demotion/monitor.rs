//! The task that measures the local broker, compares it with its peers and publishes the result.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use raft_store::Wal;
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::policy::DemotionPolicy;
use super::report::{MeasuredResource, PerformanceReport, SlownessEvidence, to_micros};
use super::table::{LocalPerformance, MAX_ROUND_TRIP};
use crate::raft::peer::state::SharedPeerContext;
use crate::runtime::DiskWork;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The timers whose delay shows how long tasks wait for the CPU. With equal lengths, they could all fall into the
/// part of a period in which a throttled container runs.
const TIMER_LENGTHS_MS: [u64; 4] = [80, 110, 140, 170];
/// The load is the mean of this many samples.
const LOAD_SAMPLES: usize = 10;
/// A broker reports the highest latencies of this many samples, but evaluates only its previous sample. A stall that
/// hits all brokers is therefore in their reports by the time that any of them evaluates it.
const REPORTED_SAMPLES: usize = 3;

/// The measurements at the end of one interval.
#[derive(Debug, Clone, Copy)]
struct PerformanceSample {
    at: Instant,
    latencies_us: [u32; 3],
    /// The median round trip, including the distance to other racks.
    round_trip: Duration,
    cpu_time: Duration,
    /// The bytes that all users have read from the disk or written to it.
    disk_bytes: u64,
    wal_bytes: u64,
    /// The fastest write of a WAL that had a backlog.
    fastest_write_with_backlog: Option<Duration>,
}

/// Measures and evaluates the local broker. It takes no lock that is held during I/O.
pub(crate) struct PerformanceMonitor {
    peers: Arc<SharedPeerContext>,
    wal: Wal,
    /// The recent samples, newest first.
    samples: VecDeque<PerformanceSample>,
    /// The latency of the disk when it last wrote. An idle disk must not look faster than an equal one in use.
    last_disk_latency_us: u32,
    policy: DemotionPolicy,
    evidence: Option<SlownessEvidence>,
}

impl PerformanceMonitor {
    pub(crate) fn new(peers: Arc<SharedPeerContext>, wal: Wal) -> Self {
        Self {
            peers,
            wal,
            samples: VecDeque::new(),
            last_disk_latency_us: 0,
            policy: DemotionPolicy::default(),
            evidence: None,
        }
    }

    /// Never returns.
    pub(crate) async fn run(mut self) {
        let (mut started, mut delay, mut timers) = (Instant::now(), Duration::ZERO, 0);
        for length_ms in TIMER_LENGTHS_MS.into_iter().cycle() {
            let due = Instant::now() + Duration::from_millis(length_ms);
            tokio::time::sleep_until(due).await;
            (delay, timers) = (delay + due.elapsed(), timers + 1);
            if started.elapsed() >= SAMPLE_INTERVAL {
                let members = self.peers.other_brokers();
                self.take_sample(delay / timers, &members);
                self.evaluate(&members);
                (started, delay, timers) = (Instant::now(), Duration::ZERO, 0);
            }
        }
    }

    fn take_sample(&mut self, timer_delay: Duration, members: &[BrokerId]) {
        let rack = self.peers.identity().borrow().rack.clone();
        let (mut round_trips, mut link_delays) = (Vec::new(), Vec::new());
        for broker in members.iter().copied().filter(|broker| !self.peers.is_dead(*broker)) {
            let peer = self.peers.performance.peer(broker);
            // The distance to another rack is not a fault.
            let is_remote = self.peers.failure_detector.hello(broker).is_some_and(|hello| hello.rack != rack);
            let distance = peer.lowest_round_trip.filter(|_| is_remote).unwrap_or_default();
            round_trips.push(peer.round_trip());
            link_delays.push(peer.round_trip().max(peer.reply_delay()).saturating_sub(distance));
        }
        let writes = self.wal.sample_write_latency();
        let (disk_latency, scheduler) = (writes.map(|writes| writes.latency), self.wal.disk_scheduler());
        self.last_disk_latency_us = disk_latency.map_or(self.last_disk_latency_us, to_micros);
        self.samples.push_front(PerformanceSample {
            at: Instant::now(),
            latencies_us: [timer_delay, disk_latency.unwrap_or_default(), lower_median(link_delays)]
                .map(to_micros),
            round_trip: lower_median(round_trips),
            cpu_time: self.peers.env.clock.cpu_time(),
            disk_bytes: DiskWork::ALL.into_iter().map(|work| scheduler.usage(work).bytes).sum(),
            wal_bytes: scheduler.usage(DiskWork::Wal).bytes,
            fastest_write_with_backlog: writes.and_then(|writes| writes.fastest_with_backlog),
        });
        self.samples.truncate(LOAD_SAMPLES);
    }

    fn evaluate(&mut self, members: &[BrokerId]) {
        if self.samples.len() < REPORTED_SAMPLES {
            return;
        }
        let (mut report, brokers) = (self.summarize(), members.len() + 1);
        let successors = members.iter().filter(|broker| !self.peers.is_demoted_or_worse(**broker));
        let reports: Vec<_> =
            successors.filter_map(|broker| self.peers.performance.peer(*broker).report).collect();
        let mut evaluated = PerformanceReport { latencies_us: self.samples[1].latencies_us, ..report };
        if let Some(fastest_write) = self.samples[1].fastest_write_with_backlog {
            evaluated.discount_saturation(fastest_write, self.wal_share(), &reports);
        }
        let evidence =
            evaluated.find_slowness(&reports, brokers).filter(|_| self.peers.config.demotes_when_slow);
        if evidence.is_some() {
            tracing::debug!(?evaluated, ?reports, "this broker was slower than its peers");
        }
        self.evidence = evidence.or(self.evidence);

        let previous_percent = self.policy.leadership_percent();
        // The loss of the fast majority is no recovery, as long as all remaining peers are faster.
        let remains_slow = previous_percent == 0
            && evaluated.find_slowness(&reports, (2 * reports.len()).saturating_sub(1)).is_some();
        self.policy.record(evidence.is_some() || remains_slow, self.samples[1].at - self.samples[2].at);
        report.leadership_percent = self.policy.leadership_percent();
        let demotion = self.evidence.filter(|_| report.leadership_percent == 0);
        // The measurement includes the time that both brokers need to handle a heartbeat.
        let excessive_round_trip = self
            .samples
            .iter()
            .map(|sample| sample.round_trip)
            .min()
            .filter(|lowest| *lowest > MAX_ROUND_TRIP * 11 / 10);
        self.peers.performance.set_local(LocalPerformance {
            report,
            round_trip: self.samples[0].round_trip,
            demotion,
            remaining_demotion: self.policy.remaining_demotion(),
            excessive_round_trip,
        });
        if report.leadership_percent != previous_percent {
            log_change(demotion, report.leadership_percent);
        }
    }

    /// Returns the WAL's part of the bytes in the evaluated sample and its neighbors, or 1 if the disk has moved none.
    fn wal_share(&self) -> f64 {
        let (newest, oldest) = (self.samples[0], self.samples[REPORTED_SAMPLES.min(self.samples.len() - 1)]);
        match newest.disk_bytes - oldest.disk_bytes {
            0 => 1.0,
            disk_bytes => (newest.wal_bytes - oldest.wal_bytes) as f64 / disk_bytes as f64,
        }
    }

    /// Builds the report from the samples, of which there must be at least two.
    fn summarize(&self) -> PerformanceReport {
        let (newest, oldest) = (self.samples[0], self.samples[self.samples.len() - 1]);
        let per_ms = |amount: u128| {
            u32::try_from(amount / (newest.at - oldest.at).as_millis().max(1)).unwrap_or(u32::MAX)
        };
        let highest = |resource| {
            let floor = if resource == MeasuredResource::Disk { self.last_disk_latency_us } else { 0 };
            self.samples
                .iter()
                .take(REPORTED_SAMPLES)
                .map(|sample| sample.latencies_us[resource as usize])
                .fold(floor, u32::max)
        };
        let disk_bytes = match self.peers.supports_saturation_reports() {
            true => newest.disk_bytes - oldest.disk_bytes,
            false => newest.wal_bytes - oldest.wal_bytes,
        };
        PerformanceReport {
            latencies_us: MeasuredResource::ALL.map(highest),
            cpu_permille: per_ms(newest.cpu_time.saturating_sub(oldest.cpu_time).as_micros()),
            disk_kib_per_second: per_ms(u128::from(disk_bytes) * 1_000 / 1_024),
            ..PerformanceReport::default()
        }
    }
}

/// With the lower median, the links to a slow minority do not make a healthy broker look slow.
fn lower_median(mut values: Vec<Duration>) -> Duration {
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

fn log_change(demotion: Option<SlownessEvidence>, percent: u32) {
    match demotion {
        Some(evidence) => tracing::warn!(%evidence, "this broker is slow and gives up its leaderships"),
        None => tracing::info!(percent, "this broker has recovered and takes back its leaderships"),
    }
}
