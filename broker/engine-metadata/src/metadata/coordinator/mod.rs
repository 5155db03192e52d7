//! The consumer group coordinator loop, which runs on the metadata leader. It evicts members whose sessions
//! have expired and deletes groups whose offsets have expired.

pub(crate) mod classic;
pub(crate) mod group_change_watchers;
pub(crate) mod heartbeat_forwarding;
pub(crate) mod session_leases;
pub(crate) mod session_table;
pub(crate) mod transactional_id_evictor;

use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use openraft::LinearizerOption;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{GroupId, MemberId, RaftGroupId};

use super::command::Command;
use super::replication::pending_leader_requests::ProposeOutcome;
use super::replication::proposer::propose_local;
use super::shared_context::SharedMetadataContext;
use crate::group::{ConsumerGroupRegistry, GroupCommand};
use session_leases::refresh_sessions;

/// Interval between two checks for expired sessions.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Check interval while there are no sessions or another broker is the leader.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between two checks for expired offsets.
const OFFSET_EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of groups to delete in one check.
const MAX_EXPIRED_GROUPS_PER_CHECK: usize = 1_024;
/// Timeout for one proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the coordinator until `token` is cancelled. It does nothing while another broker is the metadata
/// leader.
pub(crate) async fn run(core: Arc<SharedMetadataContext>, token: CancellationToken) {
    let mut last_offset_check: Option<Instant> = None;
    loop {
        locked(&core.sessions).last_check = Some(Instant::now());
        let idle = locked(&core.sessions).is_empty();
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = tokio::time::sleep(if idle { IDLE_CHECK_INTERVAL } else { SESSION_CHECK_INTERVAL }) => {}
        }
        if refresh_sessions(&core).is_none() {
            continue;
        }
        let expired = locked(&core.sessions).expire_sessions();
        evict_members(&core, expired).await;
        if last_offset_check.is_none_or(|last| last.elapsed() >= OFFSET_EXPIRY_INTERVAL) {
            let has_more = delete_idle_groups(&core).await == MAX_EXPIRED_GROUPS_PER_CHECK;
            last_offset_check = (!has_more).then(Instant::now);
        }
    }
}

/// Returns the read index for a linearizable read: an image version that includes everything acknowledged
/// before the call. Returns `None` if this broker is not the leader or cannot confirm that in time.
pub(crate) async fn read_index(core: &SharedMetadataContext, timeout: Duration) -> Option<u64> {
    // First get the index up to which the log must be applied, then confirm that this broker is still the
    // leader.
    let options = LinearizerOption::new(None, true);
    let result = tokio::time::timeout(timeout, core.group.get_read_linearizer(options)).await;
    let linearizer = result.ok()?.ok()?;
    core.groups.confirm_leadership(RaftGroupId::METADATA, timeout).await.ok()?;
    linearizer.try_await_ready(&core.group, Some(timeout)).await.ok()?.ok()?;
    Some(core.image.borrow().version)
}

async fn evict_members(core: &SharedMetadataContext, expired: Vec<(GroupId, MemberId)>) {
    if expired.is_empty() {
        return;
    }
    let time_ms = core.now_ms();
    let commands = expired.into_iter().map(|(id, member)| {
        tracing::info!(group = %id, member = %member, "evicting group member after session timeout");
        Command::Group { id, command: GroupCommand::Expire { member, time_ms } }
    });
    propose(core, commands.collect()).await;
}

/// Proposes the deletion of groups that have had no members and no commits for `groups.offset_retention_ms`.
/// Returns their number.
async fn delete_idle_groups(core: &SharedMetadataContext) -> usize {
    let retention = i64::try_from(core.config.offset_retention.as_millis()).unwrap_or(i64::MAX);
    let Some(now_ms) = core.retention_time_ms() else { return 0 };
    let cutoff_ms = now_ms.saturating_sub(retention);
    let commands = idle_group_commands(&core.image().consumer_groups, cutoff_ms);
    let count = commands.len();
    if count > 0 {
        tracing::info!(count, "deleting idle consumer groups whose offsets have expired");
        propose(core, commands).await;
    }
    count
}

fn idle_group_commands(groups: &ConsumerGroupRegistry, cutoff_ms: i64) -> Vec<Command> {
    let idle = groups.idle_since(cutoff_ms).map(|(id, idle_since_ms)| Command::Group {
        id: id.clone(),
        command: GroupCommand::DeleteIfIdle { idle_since_ms },
    });
    idle.take(MAX_EXPIRED_GROUPS_PER_CHECK).collect()
}

async fn propose(core: &SharedMetadataContext, commands: Vec<Command>) {
    let count = commands.len();
    match propose_local(core, commands, PROPOSE_TIMEOUT).await {
        ProposeOutcome::Applied(_) => {}
        other => tracing::debug!(count, attempt = ?other, "failed to apply group commands, will retry"),
    }
}
