//! The background task that checks the segments whose reads have failed, and retries repairs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use wire::ids::{Offset, RaftGroupId};

use super::copies::{RangeLookup, RecordSource};
use super::pass::{ScrubError, ScrubPass};
use super::progress_file;
use super::report::{FindingState, ScrubOptions};
use super::scrubber::ReplicaScrubber;
use super::segment_repair::UNCONFIRMED_REASON;
use crate::partition::manager_context::PartitionManagerContext;

/// The number of replicas that are checked at the same time.
const MAX_CONCURRENT_CHECKS: usize = 4;
/// A check that leaves damage is repeated after this many times its duration, within the two limits.
const RETRY_DELAY_FACTOR: u32 = 10;
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

pub(super) async fn run(shared: &Arc<PartitionManagerContext>, stop: CancellationToken) {
    let pass = ScrubPass::new(ScrubOptions::default(), None, 0, stop);
    let (mut checks, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    while !pass.stop.is_cancelled() {
        let idle = shared.logs().into_iter().filter(|log| !busy.contains(&log.group()));
        let mut scheduled: Vec<_> = idle.filter_map(|log| Some((log.damage.next_check()?, log))).collect();
        scheduled.sort_by_key(|(check, _)| *check);
        let delay = if scheduled.is_empty() { MAX_RETRY_DELAY } else { MIN_RETRY_DELAY };
        for ((due, base), log) in scheduled {
            if due <= Instant::now() && busy.len() < MAX_CONCURRENT_CHECKS && busy.insert(log.group()) {
                checks.push(check(ReplicaScrubber::new(shared, &pass, log), base));
            }
        }
        tokio::select! {
            biased;
            () = pass.stop.cancelled() => {}
            Some(group) = checks.next() => {
                busy.remove(&group);
            }
            () = shared.scrub.repair_requested.notified() => {}
            () = sleep(delay) => {}
        }
    }
    while checks.next().await.is_some() {}
}

async fn check(scrubber: ReplicaScrubber<'_>, base: Offset) -> RaftGroupId {
    let (started, log) = (Instant::now(), &scrubber.log);
    if !scrubber.is_still_missing(base).await {
        let checked = scrubber.check_segment(base, &|_| ()).await;
        let result = match checked.and(progress_file::save(scrubber.shared).await) {
            Err(ScrubError::Failed(error)) => Err(error),
            _ => Ok(()),
        };
        scrubber.shared.tasks.failures().record_slow(
            "checking a segment",
            log.group(),
            MAX_RETRY_DELAY,
            &result,
        );
    }
    log.damage
        .postpone(base, (started.elapsed() * RETRY_DELAY_FACTOR).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY));
    log.group()
}

impl ReplicaScrubber<'_> {
    /// Returns true if another repair would stop at the same offset for the same kind of reason. This costs one read
    /// per copy, whereas a repair reads and writes the segment.
    async fn is_still_missing(&self, base: Offset) -> bool {
        let Some(known) = self.log.damage.get(base) else { return false };
        let Some(span) = known.finding.offsets.first() else { return false };
        let offsets = Offset(span.first)..Offset(span.last + 1);
        let (mut sources, is_unconfirmed) =
            (self.all_sources(), known.finding.reason.contains(UNCONFIRMED_REASON));
        if is_unconfirmed {
            sources.retain(|source| *source != RecordSource::Local);
        }
        match self.look_up(&sources, offsets, true, &|_| true).await {
            Ok(RangeLookup::Missing { unavailable: None, .. }) => known.finding.state() == FindingState::Lost,
            Ok(RangeLookup::Missing { .. }) => known.finding.state() == FindingState::Waiting,
            _ => false,
        }
    }
}
