//! Shows the progress of a `verify` run.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use verify::workload::{ProgressCountersHandle, WorkloadProgressSnapshot};

use crate::context::CommandContext;
use crate::stderr_messages;
use crate::value_syntax::{format_count, format_duration_ms, pluralize};

/// Interval between progress samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between progress lines when standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// A partition is reported as stalled if it has no new acknowledgement for this long.
const STALL_THRESHOLD: Duration = Duration::from_secs(3);

/// Shows the workload's progress until `stop` is cancelled: a bar on a terminal, periodic lines otherwise,
/// and nothing with `-q` or an output format other than a table.
pub(super) async fn show(
    context: &CommandContext,
    progress: &ProgressCountersHandle,
    total: Duration,
    stop: &CancellationToken,
) {
    if !context.out.is_human_readable() {
        return stop.cancelled().await;
    }
    let bar = progress_bar(total);
    let started_at = Instant::now();
    let mut stall_detector = PartitionAckStallTracker::default();
    let mut next_line_at = started_at + LINE_INTERVAL;
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = tokio::time::sleep(SAMPLE_INTERVAL) => {}
        }
        let snapshot = progress.snapshot();
        let text = format_progress(&snapshot, &stall_detector.update(&snapshot, Instant::now()));
        match &bar {
            Some(bar) => {
                bar.set_position(started_at.elapsed().as_secs().min(total.as_secs()));
                bar.set_message(text);
            }
            None if Instant::now() >= next_line_at => {
                next_line_at += LINE_INTERVAL;
                let (elapsed_secs, total_text) =
                    (started_at.elapsed().as_secs(), format_duration_ms(millis(total)));
                stderr_messages::note(&format!(
                    "{} of {total_text}: {text}",
                    format_duration_ms(elapsed_secs * 1_000)
                ));
            }
            None => {}
        }
    }
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
}

fn progress_bar(total: Duration) -> Option<ProgressBar> {
    if !std::io::stderr().is_terminal() {
        return None;
    }
    let style = ProgressStyle::with_template("{bar:20} {elapsed} of {len} s  {msg}").ok()?;
    Some(ProgressBar::new(total.as_secs()).with_style(style))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Tracks, per partition, the acknowledgement count and the time when it last increased.
#[derive(Default)]
struct PartitionAckStallTracker(BTreeMap<(String, u32), (u64, Option<Instant>)>);

impl PartitionAckStallTracker {
    /// Updates the counts and returns the partitions that have had no new acknowledgement for
    /// `STALL_THRESHOLD`.
    fn update(&mut self, snapshot: &WorkloadProgressSnapshot, sampled_at: Instant) -> Vec<String> {
        let mut stalled = Vec::new();
        for (key, partition) in &snapshot.partitions {
            let (acked, since) = self.0.entry(key.clone()).or_default();
            let since = since.get_or_insert(sampled_at);
            if partition.acked > *acked {
                (*acked, *since) = (partition.acked, sampled_at);
            } else if sampled_at.duration_since(*since) >= STALL_THRESHOLD {
                stalled.push(key.1.to_string());
            }
        }
        stalled
    }
}

fn format_progress(snapshot: &WorkloadProgressSnapshot, stalled: &[String]) -> String {
    let total = |counter: fn(&verify::workload::WorkerProgress) -> u64| format_count(snapshot.total(counter));
    let mut text = format!(
        "{} acked, {} failed, {} unknown, {} read",
        total(|worker| worker.acked),
        total(|worker| worker.failed),
        total(|worker| worker.unknown),
        total(|worker| worker.read)
    );
    match stalled.len() {
        0 => {}
        few @ 1..=5 => text.push_str(&format!(
            "; no acks from {}: {}",
            pluralize(few as u64, "partition"),
            stalled.join(", ")
        )),
        many => text.push_str(&format!("; no acks from {many} of {} partitions", snapshot.partitions.len())),
    }
    text
}

#[cfg(test)]
mod tests {
    use verify::workload::PartitionProgress;

    use super::*;

    #[test]
    fn partitions_without_new_acks_are_reported_as_stalled() {
        let mut snapshot = WorkloadProgressSnapshot::default();
        for part in [0, 1] {
            snapshot.partitions.insert(("t".into(), part), PartitionProgress::default());
        }
        let mut stall_detector = PartitionAckStallTracker::default();
        let started_at = Instant::now();
        assert!(stall_detector.update(&snapshot, started_at).is_empty());
        snapshot.partitions.get_mut(&("t".into(), 0)).unwrap().acked = 1;
        assert_eq!(stall_detector.update(&snapshot, started_at + STALL_THRESHOLD), ["1"]);
        let both = stall_detector.update(&snapshot, started_at + 2 * STALL_THRESHOLD);
        assert!(
            format_progress(&snapshot, &both).ends_with("0 read; no acks from 2 partitions: 0, 1"),
            "{both:?}"
        );
    }
}
