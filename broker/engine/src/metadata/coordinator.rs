//! The consumer group coordinator loop, which runs on the metadata leader. It evicts members whose sessions
//! have expired and deletes groups whose offsets have expired.

use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use openraft::LinearizerOption;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{GroupId, MemberId, RaftGroupId};

use super::command::Command;
use super::core::Core;
use super::leases::begin;
use super::proposer::{Attempt, propose_here};
use crate::group::{GroupCommand, Groups};

/// Interval between two checks for expired sessions.
const LOOK: Duration = Duration::from_millis(100);
/// Check interval while there are no sessions or another broker is the leader.
const LOOK_IDLE: Duration = Duration::from_millis(500);
/// Interval between two checks for expired offsets.
const LOOK_OFFSETS: Duration = Duration::from_secs(10);
/// Maximum number of groups to delete in one check.
const FORGET_AT_ONCE: usize = 256;
/// Timeout for one proposal.
const LIMIT: Duration = Duration::from_secs(5);

/// Runs the coordinator until `token` is cancelled. It does nothing while another broker is the metadata
/// leader.
pub(crate) async fn run(core: Arc<Core>, token: CancellationToken) {
    let mut offsets_looked: Option<Instant> = None;
    loop {
        let idle = locked(&core.sessions).is_empty();
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = tokio::time::sleep(if idle { LOOK_IDLE } else { LOOK }) => {}
        }
        if begin(&core).is_none() {
            continue;
        }
        let expired = locked(&core.sessions).expired();
        expel(&core, expired).await;
        if offsets_looked.is_none_or(|looked| looked.elapsed() >= LOOK_OFFSETS) {
            offsets_looked = Some(Instant::now());
            forget_idle(&core).await;
        }
    }
}

/// Returns the read index for a linearizable read: an image version that includes everything acknowledged
/// before the call. Returns `None` if this broker is not the leader or cannot confirm that in time.
pub(crate) async fn read_index(core: &Core, limit: Duration) -> Option<u64> {
    // First get the index up to which the log must be applied, then confirm that this broker is still the
    // leader.
    let position = LinearizerOption::new(None, true);
    let asked = tokio::time::timeout(limit, core.group.get_read_linearizer(position)).await;
    let linearizer = asked.ok()?.ok()?;
    core.groups.prove_leading(RaftGroupId::METADATA, limit).await.ok()?;
    linearizer.try_await_ready(&core.group, Some(limit)).await.ok()?.ok()?;
    Some(core.image.borrow().version)
}

async fn expel(core: &Core, expired: Vec<(GroupId, MemberId)>) {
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
async fn forget_idle(core: &Core) {
    let retention = i64::try_from(core.config.offset_retention.as_millis()).unwrap_or(i64::MAX);
    let Some(now_ms) = core.removal_ms() else { return };
    let before_ms = now_ms.saturating_sub(retention);
    let commands = idle_groups(&core.image().consumer_groups, before_ms);
    if !commands.is_empty() {
        tracing::info!(count = commands.len(), "deleting idle consumer groups whose offsets have expired");
        propose(core, commands).await;
    }
}

fn idle_groups(groups: &Groups, before_ms: i64) -> Vec<Command> {
    let idle = groups.all().iter().filter_map(|(id, entry)| {
        let since = entry.idle_since_ms().filter(|since| *since <= before_ms)?;
        Some(Command::Group { id: id.clone(), command: GroupCommand::Forget { idle_since_ms: since } })
    });
    idle.take(FORGET_AT_ONCE).collect()
}

async fn propose(core: &Core, commands: Vec<Command>) {
    let count = commands.len();
    match propose_here(core, commands, LIMIT).await {
        Attempt::Applied(_) => {}
        other => tracing::debug!(count, attempt = ?other, "failed to apply group commands, will retry"),
    }
}
