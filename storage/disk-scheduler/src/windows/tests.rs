//! Runs the windows against a model of a device, in simulated time.

use std::collections::BTreeMap;

use tokio::time::{Instant, advance};

use super::*;

const MIB: f64 = 1_048_576.0;
const RUN_TIME: Duration = Duration::from_secs(30);
const GP3: Device = Device { mib_per_second: 125.0, requests_per_second: 3_000.0, latency_ms: 1.0 };

/// Serves requests in order at its limits, and adds its latency to each.
#[derive(Debug, Clone, Copy)]
struct Device {
    mib_per_second: f64,
    requests_per_second: f64,
    latency_ms: f64,
}

impl Device {
    /// The WAL waits for at most 10 ms, another round trip, or a few of the smallest requests on a slow device.
    fn max_wal_latency_ms(self) -> f64 {
        self.latency_ms + (3.5 * 125.0 / self.mib_per_second).max(10.0).max(self.latency_ms)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum WalLoad {
    Light,
    Backlog,
}

#[derive(Debug, Default)]
struct Outcome {
    mib_per_second: PerWork<f64>,
    wal_p99_ms: f64,
}

impl Outcome {
    fn of(&self, work: DiskWork) -> f64 {
        self.mib_per_second[work as usize]
    }

    fn total(&self) -> f64 {
        self.mib_per_second.iter().sum()
    }
}

/// Runs `users`, which always have jobs of `job_bytes` waiting, beside the WAL. Measures the last two thirds of the run.
async fn run(
    windows: &mut DiskWindows,
    device: Device,
    wal: WalLoad,
    users: &[DiskWork],
    job_bytes: u64,
) -> Outcome {
    let (start, mut outcome, mut wal_latencies) = (Instant::now(), Outcome::default(), Vec::new());
    let (mut in_flight, mut free_at, mut has_wal_write) = (BTreeMap::new(), start, false);
    while start.elapsed() < RUN_TIME || !in_flight.is_empty() {
        let mut send = |work: DiskWork, bytes: u64| {
            let requests = bytes.div_ceil(256 << 10) as f64;
            let cost =
                (bytes as f64 / MIB / device.mib_per_second).max(requests / device.requests_per_second);
            free_at = free_at.max(Instant::now()) + Duration::from_secs_f64(cost);
            in_flight.insert(
                free_at + Duration::from_secs_f64(device.latency_ms / 1e3),
                (work, bytes, Instant::now()),
            );
        };
        if start.elapsed() < RUN_TIME && !std::mem::replace(&mut has_wal_write, true) {
            send(DiskWork::Wal, if wal == WalLoad::Light { 4096 } else { windows.max_wal_write_bytes() });
        }
        let mut started = Vec::new();
        while let Some(work) =
            (users.iter().filter(|work| start.elapsed() < RUN_TIME && windows.can_start(**work)))
                .min_by_key(|work| windows.running[**work as usize])
        {
            windows.running[*work as usize] += 1;
            started.push(*work);
        }
        started
            .into_iter()
            .for_each(|work| send(work, windows.max_request_bytes(work.class()).min(job_bytes)));
        let (end, (work, bytes, sent)) = in_flight.pop_first().unwrap();
        advance(end - Instant::now()).await;
        if work == DiskWork::Wal {
            (has_wal_write, windows.has_wal_backlog) = (false, wal == WalLoad::Backlog);
        } else {
            windows.running[work as usize] -= 1;
        }
        windows.record(work, DeviceRequest { bytes, latency: end - sent });
        if start.elapsed() > RUN_TIME / 3 {
            outcome.mib_per_second[work as usize] += bytes as f64 / MIB / (RUN_TIME * 2 / 3).as_secs_f64();
            wal_latencies.extend((work == DiskWork::Wal).then_some(end - sent));
        }
    }
    wal_latencies.sort();
    Outcome { wal_p99_ms: wal_latencies[wal_latencies.len() * 99 / 100].as_secs_f64() * 1e3, ..outcome }
}

async fn run_new(device: Device, wal: WalLoad, users: &[DiskWork]) -> (DiskWindows, Outcome) {
    let mut windows = DiskWindows::new();
    run(&mut windows, device, WalLoad::Light, &[], 0).await;
    let outcome = run(&mut windows, device, wal, users, 1 << 20).await;
    (windows, outcome)
}

#[tokio::test(start_paused = true)]
async fn background_work_fills_any_device_and_hardly_delays_the_wal() {
    for device in [
        GP3,
        Device { mib_per_second: 30.0, ..GP3 },
        Device { mib_per_second: 1_000.0, requests_per_second: 16_000.0, ..GP3 },
        Device { mib_per_second: 3_000.0, requests_per_second: 200_000.0, latency_ms: 0.1 },
        Device { latency_ms: 15.0, ..GP3 },
    ] {
        for user in [DiskWork::Scrub, DiskWork::ReadAhead] {
            let (windows, outcome) = run_new(device, WalLoad::Light, &[user]).await;
            let estimate = windows.estimator.capacity().bytes_per_second / MIB / device.mib_per_second;
            assert!(outcome.of(user) > 0.9 * device.mib_per_second, "{device:?}: {outcome:?}");
            assert!(outcome.wal_p99_ms < device.max_wal_latency_ms(), "{device:?}: {outcome:?}");
            assert!((0.8..1.3).contains(&estimate), "{device:?}: {estimate}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn small_requests_find_the_limit_of_operations() {
    let (device, mut windows) = (Device { requests_per_second: 500.0, ..GP3 }, DiskWindows::new());
    let outcome = run(&mut windows, device, WalLoad::Light, &[DiskWork::ColdRead], 4096).await;
    let estimate = windows.estimator.capacity().requests_per_second;
    // The estimate stops falling once the windows have their smallest size.
    assert!((400.0..800.0).contains(&estimate), "{estimate}");
    assert!(outcome.total() * 256.0 > 450.0 && outcome.wal_p99_ms < 12.0, "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn saturated_disk_is_shared_by_class_and_starves_nobody() {
    let (windows, outcome) = run_new(GP3, WalLoad::Backlog, &DiskWork::ALL[1..]).await;
    let class = |class| -> f64 {
        DiskWork::ALL.into_iter().filter(|work| work.class() == class).map(|work| outcome.of(work)).sum()
    };
    assert!(class(DiskClass::Flush) > class(DiskClass::Wal), "flushes must keep up: {outcome:?}");
    assert!(class(DiskClass::Wal) > 2.0 * class(DiskClass::Read), "{outcome:?}");
    assert!(class(DiskClass::Read) > class(DiskClass::Background), "{outcome:?}");
    assert!(outcome.mib_per_second.iter().all(|rate| *rate > 2.0), "{outcome:?}");
    assert!(outcome.total() > 120.0 && outcome.wal_p99_ms < 80.0, "{outcome:?}");
    assert!(windows.ledger.saturation().is_some());
}

#[tokio::test(start_paused = true)]
async fn background_work_yields_to_a_backlog_of_the_wal() {
    let (windows, outcome) = run_new(GP3, WalLoad::Backlog, &[DiskWork::Scrub]).await;
    assert!(outcome.of(DiskWork::Wal) > 105.0 && outcome.of(DiskWork::Scrub) > 5.0, "{outcome:?}");
    let saturation = windows.ledger.saturation().unwrap();
    assert_eq!((saturation.largest_user, saturation.bytes_per_second >> 24), (DiskWork::Wal, 7));
    assert!(saturation.largest_user_percent > 80, "{saturation:?}");
    advance(Duration::from_secs(25)).await;
    assert_eq!(windows.ledger.saturation(), None);
}

#[tokio::test(start_paused = true)]
async fn slow_writes_without_a_backlog_are_no_saturation() {
    let (windows, _) = run_new(Device { latency_ms: 100.0, ..GP3 }, WalLoad::Light, &[]).await;
    assert_eq!(windows.ledger.saturated_time(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn estimate_holds_while_long_writes_complete_in_bursts() {
    let (mut windows, mut lowest) = (DiskWindows::new(), f64::MAX);
    // Each 600 ms, five small requests and a write of the WAL add up to 4.2 MiB/s.
    for step in 1..=600 {
        advance(Duration::from_millis(100)).await;
        let (work, bytes) =
            if step % 6 == 0 { (DiskWork::Wal, 2 << 20) } else { (DiskWork::Flush, 100 << 10) };
        windows.has_wal_backlog = true;
        windows.record(work, DeviceRequest { bytes, latency: Duration::from_millis(600) });
        lowest = lowest.min(windows.estimator.capacity().bytes_per_second / MIB);
    }
    assert!((3.0..5.0).contains(&lowest), "{lowest}");
}

#[tokio::test(start_paused = true)]
async fn estimate_follows_a_device_that_changes() {
    let (mut windows, _) = run_new(GP3, WalLoad::Light, &[DiskWork::Scrub]).await;
    for device in [Device { mib_per_second: 25.0, ..GP3 }, Device { latency_ms: 30.0, ..GP3 }, GP3] {
        let outcome = run(&mut windows, device, WalLoad::Light, &[DiskWork::Scrub], 1 << 20).await;
        assert!(outcome.of(DiskWork::Scrub) > 0.6 * device.mib_per_second, "{device:?}: {outcome:?}");
        assert!(outcome.wal_p99_ms < device.max_wal_latency_ms(), "{device:?}: {outcome:?}");
    }
}
