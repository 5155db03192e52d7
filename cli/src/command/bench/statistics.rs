//! Counters, latency histograms and the progress display for benchmarks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;

use crate::context::CommandContext;
use crate::value_syntax::{format_count, format_size};

/// Largest latency that the histogram records, in microseconds. Larger values are clamped.
const MAX_LATENCY_US: u64 = 600_000_000;
/// Number of significant digits that the histogram keeps.
const SIGNIFICANT_DIGITS: u8 = 3;
/// Interval between updates of the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The half-open time interval during which a benchmark is measured.
#[derive(Debug, Clone, Copy)]
pub(super) struct MeasurementWindow {
    pub(super) from: Instant,
    pub(super) to: Instant,
}

impl MeasurementWindow {
    /// Creates a window that starts after `warmup`.
    pub(super) fn after(warmup: Duration, length: Duration) -> Self {
        let from = Instant::now() + warmup;
        Self { from, to: from + length }
    }

    pub(super) fn contains(&self, at: Instant) -> bool {
        self.from <= at && at < self.to
    }

    pub(super) fn seconds(&self) -> f64 {
        (self.to - self.from).as_secs_f64()
    }
}

/// A histogram of latencies in microseconds.
#[derive(Debug)]
pub(super) struct LatencyHistogram(Histogram<u64>);

impl Default for LatencyHistogram {
    fn default() -> Self {
        let bounded = Histogram::new_with_bounds(1, MAX_LATENCY_US, SIGNIFICANT_DIGITS);
        // This fails only for inconsistent bounds, and the bounds are constants.
        Self(bounded.unwrap_or_else(|_| unreachable!("1 < {MAX_LATENCY_US}, {SIGNIFICANT_DIGITS} ≤ 5")))
    }
}

impl LatencyHistogram {
    pub(super) fn add(&mut self, latency: Duration) {
        self.add_many(latency, 1);
    }

    pub(super) fn add_many(&mut self, latency: Duration, count: u64) {
        self.0.saturating_record_n(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(1), count);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        // Adding fails only if the bounds differ, and all histograms use the same bounds.
        let _ = self.0.add(&other.0);
    }

    pub(super) fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns a latency quantile in milliseconds, or 0 if there are no samples.
    pub(super) fn quantile_ms(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e3
    }

    pub(super) fn max_ms(&self) -> f64 {
        self.0.max() as f64 / 1e3
    }

    pub(super) fn mean_ms(&self) -> f64 {
        self.0.mean() / 1e3
    }
}

/// Record counts and latencies of a benchmark run.
#[derive(Debug, Default)]
pub(super) struct BenchRecordStats {
    /// Number of records completed within the measurement window.
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// Number of records that were definitely not written, inside or outside the window.
    pub(super) failed: u64,
    /// Number of records with an unknown outcome, inside or outside the window.
    pub(super) unknown: u64,
    /// Latencies of the records that were sent within the window.
    pub(super) latencies: LatencyHistogram,
}

/// Statistics of the records that reached the consumer.
#[derive(Debug, Default)]
pub(super) struct ConsumedRecordStats {
    /// Value bytes that arrived within the window, regardless of when they were sent.
    pub(super) bytes: u64,
    /// End-to-end latencies of the records that were sent within the window.
    pub(super) latencies: LatencyHistogram,
}

impl BenchRecordStats {
    pub(super) fn merge(mut self, other: &Self) -> Self {
        self.records += other.records;
        self.bytes += other.bytes;
        self.failed += other.failed;
        self.unknown += other.unknown;
        self.latencies.merge(&other.latencies);
        self
    }
}

/// Shows the current throughput while a benchmark runs.
#[derive(Debug)]
pub(super) struct LiveThroughputDisplay {
    bar: ProgressBar,
    records: AtomicU64,
    bytes: AtomicU64,
}

impl LiveThroughputDisplay {
    /// Creates a meter that is drawn on the terminal, unless `hidden` or `-q` is set or the output format is
    /// not a table.
    pub(super) fn new(context: &CommandContext, hidden: bool) -> Self {
        let bar = if hidden || !context.out.is_human_readable() {
            ProgressBar::hidden()
        } else {
            // The spinner draws to standard error, and only if that is a terminal.
            let style = ProgressStyle::with_template("{spinner} {elapsed} {msg}");
            style.map_or_else(|_| ProgressBar::new_spinner(), |s| ProgressBar::new_spinner().with_style(s))
        };
        Self { bar, records: AtomicU64::new(0), bytes: AtomicU64::new(0) }
    }

    pub(super) fn count(&self, records: u64, bytes: u64) {
        self.records.fetch_add(records, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Runs `work` and shows the current throughput until it completes.
    pub(super) async fn show_during<T>(&self, label: &str, work: impl Future<Output = T>) -> T {
        let result = tokio::select! {
            biased;
            result = work => result,
            () = self.show(label) => unreachable!("the progress loop never returns"),
        };
        self.bar.finish_and_clear();
        result
    }

    async fn show(&self, label: &str) {
        let (mut records, mut bytes, mut sampled_at) = (0, 0, Instant::now());
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let (now_records, now_bytes) = (self.records.load(Ordering::Relaxed), self.bytes());
            let seconds = sampled_at.elapsed().as_secs_f64().max(f64::EPSILON);
            sampled_at = Instant::now();
            let rate = |now: u64, before: u64| (now.saturating_sub(before) as f64 / seconds).round();
            self.bar.set_message(format!(
                "{label}: {} records/s, {}/s",
                format_count(truncate_to_u64(rate(now_records, records))),
                format_size(truncate_to_u64(rate(now_bytes, bytes)))
            ));
            self.bar.tick();
            (records, bytes) = (now_records, now_bytes);
        }
    }
}

/// Truncates a non-negative rate to an integer for display.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a rate always fits in a u64")]
pub(super) fn truncate_to_u64(value: f64) -> u64 {
    value.max(0.0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_keeps_three_digits_and_clamps_large_values() {
        let mut latencies = LatencyHistogram::default();
        for ms in 1..=1_000 {
            latencies.add(Duration::from_millis(ms));
        }
        assert!((latencies.quantile_ms(0.5) - 500.0).abs() < 1.0);
        assert!((latencies.quantile_ms(0.99) - 990.0).abs() < 2.0);
        latencies.add(Duration::from_secs(86_400));
        assert!((latencies.max_ms() - 600_000.0).abs() < 1_000.0);
        assert_eq!(latencies.count(), 1_001);
    }

    #[test]
    fn window_includes_start_and_excludes_end() {
        let window = MeasurementWindow::after(Duration::from_secs(1), Duration::from_secs(2));
        assert!(window.contains(window.from) && !window.contains(window.to));
        assert!(!window.contains(window.from - Duration::from_millis(1)));
        assert!((window.seconds() - 2.0).abs() < 1e-9);
    }
}
