//! Tests which logs reference their batches in WAL files.

use disk::faulty::FaultyDisk;
use partition_log::LogConfig;

use crate::common::{BatchSpec, LogTestHarness};

/// The broker flushes less often as a partition's producer state grows.
#[test]
fn only_the_write_rate_makes_a_log_busy() {
    for (batch_interval_ms, batches_per_flush, is_busy) in
        [(1_000, 30, true), (1_000, 300, true), (3_000, 10, false), (3_000, 300, false)]
    {
        let config = LogConfig { segment_bytes: 20 << 20, ..LogConfig::default() };
        let host = LogTestHarness::with_wal(FaultyDisk::new(1), config);
        host.prepare().unwrap();
        let (mut log, _) = host.open().unwrap();
        for number in 1..=2 * batches_per_flush {
            let input =
                BatchSpec { epoch: 1, timestamps: vec![number * batch_interval_ms], value_len: 1_000 };
            host.append(&mut log, &input).unwrap();
            if number % batches_per_flush == 0 {
                host.flush(&mut log).unwrap();
                assert_eq!(log.prefers_wal_extent(1_000), is_busy, "{batch_interval_ms} ms, batch {number}");
            }
        }
    }
}
