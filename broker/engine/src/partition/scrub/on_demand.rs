//! Starts, reports and cancels the scrubs that an operator requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use futures::StreamExt as _;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::RaftGroupId;

use super::broker_state::{MAX_FINDINGS, RequestedScrub};
use super::pass::{ScrubError, ScrubPass};
use super::replica_scrub::ReplicaScrubKind;
use super::report::{
    BrokerScrubReport, FindingState, ScrubFinding, ScrubOptions, ScrubProgress, ScrubTotals,
};
use super::scrubber::{ReplicaScrubber, locate};
use super::segment_check::DIFFERENT_RECORDS_REASON;
use super::{broker_files, progress_file};
use crate::metadata::image::DesiredLocalReplica;
use crate::partition::manager::PartitionManager;
use crate::partition::manager_context::PartitionManagerContext;

/// The number of requested scrubs that can run at the same time, and the number whose results a broker keeps.
const MAX_RUNNING_SCRUBS: usize = 4;
const MAX_KEPT_SCRUBS: usize = 32;
/// The number of replicas that a scrub reads at the same time, so that the disk works while checksums are computed.
const MAX_CONCURRENT_REPLICAS: usize = 3;
/// The maximum number of attempts to scrub a replica that is installing snapshots.
const MAX_ATTEMPTS: usize = 3;
/// A scrub ends if it verifies nothing for this long while the disk is full or hangs.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

impl PartitionManager {
    /// Starts a scrub without a rate limit.
    ///
    /// # Errors
    /// `NotReady` while the broker opens its replicas, or `Conflict` if too many scrubs are running.
    pub fn start_scrub(&self, id: u64, options: ScrubOptions) -> Result<(), ApiError> {
        let shared = &self.0;
        if !shared.is_ready() {
            return Err(ApiError::new(ErrorCode::NotReady, "the broker is still opening its replicas"));
        }
        let kind = |local: &DesiredLocalReplica| match local.partition.leader {
            Some(leader) if leader != local.replica.id => ReplicaScrubKind::Requested,
            _ => ReplicaScrubKind::RequestedWithRemoteSegments,
        };
        let groups: Vec<_> = selected_replicas(shared, &options)
            .iter()
            .map(|local| (local.partition.group, kind(local)))
            .collect();
        let total_bytes = groups
            .iter()
            .filter_map(|(group, _)| shared.log(*group))
            .map(|log| log.lock().log.size_bytes())
            .sum();
        let is_running = |scrub: &RequestedScrub| locked(&scrub.pass.progress).is_running;
        let mut requested = locked(&shared.scrub.requested);
        if requested.iter().filter(|scrub| is_running(scrub)).count() == MAX_RUNNING_SCRUBS {
            let message = format!("{MAX_RUNNING_SCRUBS} scrubs are already running");
            return Err(
                ApiError::new(ErrorCode::Conflict, message).hint("wait until one of them has finished")
            );
        }
        if requested.len() == MAX_KEPT_SCRUBS
            && let Some(oldest) = requested.iter().position(|scrub| !is_running(scrub))
        {
            requested.remove(oldest);
        }
        let pass = Arc::new(ScrubPass::new(options, None, total_bytes, shared.tasks.token().child_token()));
        requested.push_back(RequestedScrub {
            id,
            pass: pass.clone(),
            earlier_repairs: self.scrub_totals().repairs,
        });
        shared.tasks.spawn_until_stopped("scrub-watchdog", end_if_stalled(shared.clone(), pass.clone()));
        shared.tasks.spawn("requested-scrub", run(shared.clone(), pass, groups));
        Ok(())
    }

    /// Stops a scrub, if it is running.
    pub fn cancel_scrub(&self, id: u64) {
        self.requested_scrub(id).inspect(|scrub| scrub.pass.stop.cancel());
    }

    /// Returns the results of a requested scrub, or `None` if this broker does not know it.
    #[must_use]
    pub fn requested_scrub_report(&self, id: u64) -> Option<BrokerScrubReport> {
        let RequestedScrub { pass, earlier_repairs, .. } = self.requested_scrub(id)?;
        let progress = locked(&pass.progress).clone();
        Some(self.report(&pass.options, progress, earlier_repairs))
    }

    /// Returns the progress of the background scrub, the current damage and the recent repairs.
    #[must_use]
    pub fn background_scrub_report(&self, scope: &ScrubOptions) -> BrokerScrubReport {
        let pass = locked(&self.0.scrub.background).clone();
        self.report(scope, pass.map(|pass| locked(&pass.progress).clone()).unwrap_or_default(), 0)
    }

    /// Returns the counters of all scrubs and repairs.
    #[must_use]
    pub fn scrub_totals(&self) -> ScrubTotals {
        *locked(&self.0.scrub.totals)
    }

    /// Returns the oldest time at which a replica was last scrubbed, ignoring those that never were.
    #[must_use]
    pub fn oldest_scrub_ms(&self) -> Option<i64> {
        self.0
            .logs()
            .iter()
            .map(|log| self.0.scrub.progress_of(log).scrubbed_ms)
            .filter(|time_ms| *time_ms > 0)
            .min()
    }

    /// Returns the unrepaired damage on this broker's disk. Never waits for the disk.
    #[must_use]
    pub fn local_damage(&self) -> Vec<ScrubFinding> {
        let shared = &self.0;
        let mut findings: Vec<_> = locked(&shared.scrub.broker_damage)
            .iter()
            .map(|finding| locate(shared, None, finding.clone()))
            .collect();
        for log in shared.logs() {
            findings
                .extend(log.damage.findings().into_iter().map(|finding| locate(shared, Some(&log), finding)));
        }
        findings
    }

    /// Returns the unrepaired damage to the remote segments of the partitions that this broker leads.
    #[must_use]
    pub fn remote_damage(&self) -> Vec<ScrubFinding> {
        let mut findings = Vec::new();
        for leader in self.0.replicas.all_by_group().into_iter().filter(|replica| replica.is_leader()) {
            for damage in leader.remote_damage() {
                let state = if damage.is_lost { FindingState::Lost } else { FindingState::Waiting };
                let mut finding = ScrubFinding::new(state, damage.reason);
                if damage.is_lost && damage.offsets.end > leader.local_start() {
                    finding.reason +=
                        "; some of its records are still on disk, so read them before you skip it";
                }
                finding.offsets.push(damage.offsets.into());
                findings.push(locate(&self.0, Some(&leader.core().log), finding));
            }
        }
        findings
    }

    fn requested_scrub(&self, id: u64) -> Option<RequestedScrub> {
        locked(&self.0.scrub.requested).iter().find(|scrub| scrub.id == id).cloned()
    }

    fn report(
        &self,
        scope: &ScrubOptions,
        progress: ScrubProgress,
        earlier_repairs: u64,
    ) -> BrokerScrubReport {
        let (shared, mut findings, mut verified_ms) = (&self.0, self.local_damage(), BTreeMap::new());
        if scope.trusted_broker == Some(shared.broker.0) {
            // The repair queue can have compared this replica just before the others copied it. They report
            // whether they still differ.
            findings.retain(|finding| !finding.reason.starts_with(DIFFERENT_RECORDS_REASON));
        }
        findings.extend(self.remote_damage());
        for DesiredLocalReplica { topic, partition, .. } in
            selected_replicas(shared, &ScrubOptions { partition: None, ..scope.clone() })
        {
            let log = shared.log(partition.group);
            if let Some(reason) = self.failure(partition.group).filter(|_| log.is_none()) {
                let finding =
                    ScrubFinding::new(FindingState::Waiting, format!("the replica is not open: {reason}"));
                findings.push(ScrubFinding {
                    broker: shared.broker.0,
                    topic: topic.name.clone(),
                    partition: partition.index.0,
                    ..finding
                });
            }
            let oldest = verified_ms.entry(topic.name.clone()).or_insert(i64::MAX);
            *oldest = log.map_or(0, |log| shared.scrub.progress_of(&log).scrubbed_ms).min(*oldest);
        }
        for finding in &findings {
            verified_ms.entry(finding.topic.clone()).and_modify(|time_ms| *time_ms = 0);
        }
        let is_selected = |finding: &ScrubFinding| scope.includes(&finding.topic, finding.partition);
        findings.retain(is_selected);
        findings.truncate(MAX_FINDINGS);
        let repairs = locked(&shared.scrub.repairs);
        let repairs =
            repairs.iter().filter(|(number, finding)| *number >= earlier_repairs && is_selected(finding));
        findings.extend(repairs.map(|(_, finding)| finding.clone()));
        BrokerScrubReport { progress, findings, verified_ms }
    }
}

fn selected_replicas(shared: &PartitionManagerContext, scope: &ScrubOptions) -> Vec<DesiredLocalReplica> {
    let mut replicas = shared.metadata.image().local_replicas(shared.broker);
    replicas.retain(|local| {
        local.topic.deleted_ms.is_none() && scope.includes(&local.topic.name, local.partition.index.0)
    });
    replicas
}

async fn run(
    shared: Arc<PartitionManagerContext>,
    pass: Arc<ScrubPass>,
    groups: Vec<(RaftGroupId, ReplicaScrubKind)>,
) {
    let (shared, pass) = (&shared, &*pass);
    let missing_copies = check_replicas_complete(shared, &pass.options);
    if pass.options.topic.is_none() {
        pass.record(Box::pin(broker_files::scrub(shared, pass)).await);
        pass.record(broker_files::verify_key_index(shared, pass).await);
    }
    let scrub =
        |(group, kind)| async move { pass.record(Box::pin(scrub_replica(shared, pass, group, kind)).await) };
    futures::stream::iter(groups).for_each_concurrent(MAX_CONCURRENT_REPLICAS, scrub).await;
    pass.record(progress_file::save(shared).await);
    pass.record(missing_copies);
    let mut progress = locked(&pass.progress);
    if pass.stop.is_cancelled() && progress.is_running {
        progress.error = Some("the scrub was stopped before it had finished".to_owned());
    }
    progress.is_running = false;
}

/// Fails if this broker lacks selected records because its disk is new or full. A scrub cannot verify those.
fn check_replicas_complete(shared: &PartitionManagerContext, scope: &ScrubOptions) -> Result<(), ScrubError> {
    let image = shared.metadata.image();
    let partitions = image.live_topics().flat_map(|topic| {
        topic.partitions.iter().filter(|partition| scope.includes(&topic.name, partition.index.0))
    });
    let is_full = shared.disk_guard.rejects_produce();
    let incomplete = partitions.filter(|partition| {
        let mut local = partition.replicas.iter().filter(|replica| replica.broker == shared.broker);
        local.any(|replica| image.is_lost(*replica) || is_full && !partition.isr.contains(&replica.id))
    });
    Err(ScrubError::Failed(match incomplete.count() {
        0 => return Ok(()),
        count if is_full => format!("the disk is full, so {count} of the broker's replicas lack records"),
        count => format!("the broker has a new disk, and has not rebuilt {count} of its replicas yet"),
    }))
}

/// Reports a scrub as failed if it waits for a full or hung disk. Its task ends when that wait does.
async fn end_if_stalled(shared: Arc<PartitionManagerContext>, pass: Arc<ScrubPass>) {
    let mut bytes_before = 0;
    loop {
        tokio::time::sleep(STALL_TIMEOUT).await;
        let disk = &shared.disk_guard;
        let problem =
            disk.health().hung_for().map(|_| "hangs").or(disk.rejects_produce().then_some("is full"));
        let mut progress = locked(&pass.progress);
        let bytes = progress.verified_bytes + progress.remote_bytes;
        if let Some(problem) = problem.filter(|_| progress.is_running && bytes == bytes_before) {
            (progress.is_running, progress.error) =
                (false, Some(format!("the scrub cannot continue while the disk {problem}")));
            pass.stop.cancel();
        }
        if !progress.is_running {
            return;
        }
        bytes_before = bytes;
    }
}

async fn scrub_replica(
    shared: &Arc<PartitionManagerContext>,
    pass: &ScrubPass,
    group: RaftGroupId,
    kind: ReplicaScrubKind,
) -> Result<(), ScrubError> {
    for _ in 0..MAX_ATTEMPTS {
        let Some(log) = shared.log(group) else { return Ok(()) };
        match ReplicaScrubber::new(shared, pass, log).scrub(kind).await {
            Err(ScrubError::Interrupted) => {}
            result => return result,
        }
    }
    Err(ScrubError::Failed(format!("the files of Raft group {group} kept being replaced")))
}
