//! Acknowledgements collected by the demo's writers, and the latency and availability statistics derived from
//! them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::verify::{RecordPosition, WriterSequenceId};

/// An acknowledged record, with the times at which it was sent and acknowledged.
#[derive(Debug, Clone, Copy)]
pub(super) struct AckedRecordTiming {
    pub(super) id: WriterSequenceId,
    pub(super) position: RecordPosition,
    pub(super) sent: Instant,
    pub(super) acked: Instant,
}

/// Returns the longest interval between two consecutive acks on one partition that ends after `from`.
/// Partitions without any ack are ignored, because they have no interval to measure.
pub(super) fn longest_gap(acks: &[AckedRecordTiming], from: Instant) -> Duration {
    let mut times: BTreeMap<u32, Vec<Instant>> = BTreeMap::new();
    for ack in acks {
        times.entry(ack.position.partition).or_default().push(ack.acked);
    }
    let mut longest = Duration::ZERO;
    for instants in times.values_mut() {
        instants.sort_unstable();
        for pair in instants.windows(2) {
            if let [earlier, later] = pair
                && *later > from
            {
                longest = longest.max(later.saturating_duration_since(*earlier));
            }
        }
    }
    longest
}

/// Returns the median and 99th percentile ack latency, in milliseconds, of the records sent in
/// `[from, until)`.
pub(super) fn percentiles(acks: &[AckedRecordTiming], from: Instant, until: Instant) -> (f64, f64) {
    let sent = acks.iter().filter(|ack| ack.sent >= from && ack.sent < until);
    let mut latencies: Vec<Duration> =
        sent.map(|ack| ack.acked.saturating_duration_since(ack.sent)).collect();
    latencies.sort_unstable();
    let latency_at =
        |percent: usize| latencies.get(latencies.len() * percent / 100).copied().unwrap_or_default();
    let ms = |percent| round(latency_at(percent).as_secs_f64() * 1e3);
    (ms(50), ms(99))
}

/// Rounds to two decimal places. More precision would only be noise.
pub(super) fn round(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(partition: u32, number: u64, start: Instant, sent_ms: u64, acked_ms: u64) -> AckedRecordTiming {
        AckedRecordTiming {
            id: WriterSequenceId { writer: 0, sequence: number },
            position: RecordPosition { partition, offset: number },
            sent: start + Duration::from_millis(sent_ms),
            acked: start + Duration::from_millis(acked_ms),
        }
    }

    #[test]
    fn longest_gap_is_measured_per_partition() {
        let start = Instant::now();
        let acks = [
            ack(0, 0, start, 0, 10),
            ack(0, 1, start, 10, 20),
            ack(1, 0, start, 0, 12),
            ack(1, 1, start, 10, 930),
            ack(0, 2, start, 20, 30),
        ];
        assert_eq!(longest_gap(&acks, start), Duration::from_millis(918));
        assert_eq!(
            longest_gap(&acks, start + Duration::from_secs(1)),
            Duration::ZERO,
            "gaps that end before `from` are ignored"
        );
    }

    #[test]
    fn percentiles_ignore_records_sent_outside_the_window() {
        let start = Instant::now();
        let mut acks: Vec<AckedRecordTiming> = (0..100).map(|n| ack(0, n, start, n, n + 2)).collect();
        acks.push(ack(0, 100, start, 200, 5_000));
        let (p50, p99) = percentiles(&acks, start, start + Duration::from_millis(150));
        assert!((1.9..2.1).contains(&p50) && (1.9..2.1).contains(&p99), "{p50} {p99}");
    }
}
