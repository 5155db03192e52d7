//! Evicts the transactional IDs that exceed `limits.transactional_ids`. Choosing them sorts the whole table, so the
//! metadata leader does that on a blocking thread and proposes the result.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::metadata::command::Command;
use crate::metadata::replication::pending_leader_requests::ProposeOutcome;
use crate::metadata::replication::proposer::propose_local;
use crate::metadata::shared_context::SharedMetadataContext;
use crate::runtime::{TaskInterval, TaskScope};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of IDs in one command. Other commands are applied in between.
const MAX_IDS_PER_COMMAND: usize = 1_000;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn spawn(core: Arc<SharedMetadataContext>, tasks: &TaskScope) {
    let interval = TaskInterval::new(CHECK_INTERVAL).cancel_safe();
    tasks.every("evicting transactional IDs", interval, core, |core| Box::pin(evict(core)));
}

async fn evict(core: &SharedMetadataContext) -> Result<(), String> {
    if !core.image().transactions.needs_eviction() || !core.is_leader() {
        return Ok(());
    }
    let (registry, now_ms, started) = (core.image().transactions.clone(), core.now_ms(), Instant::now());
    let victims = core.env.io.run(move || registry.select_excess_ids(now_ms)).await;
    let selection_time = started.elapsed();
    let unexpired = victims.iter().filter(|victim| !victim.has_expired(now_ms)).count();
    if unexpired > 0 {
        tracing::warn!(
            count = unexpired,
            "evicting transactional IDs that were used in the last seven days; raise limits.transactional_ids"
        );
    }
    let mut result = Ok(());
    for victims in victims.chunks(MAX_IDS_PER_COMMAND) {
        let command = Command::EvictTransactionalIds(victims.to_vec());
        let error = match propose_local(core, vec![command], PROPOSE_TIMEOUT).await {
            ProposeOutcome::Applied(_) => continue,
            ProposeOutcome::NotLeader => break,
            ProposeOutcome::Rejected(error) => error.to_string(),
            ProposeOutcome::Unknown(reason) => reason,
        };
        tracing::debug!(error, "failed to evict transactional IDs, will retry");
        result = Err(error);
        break;
    }
    // Open transactions can keep the table above its limit, and the selection must not occupy a core meanwhile.
    sleep(selection_time * 4).await;
    result
}
