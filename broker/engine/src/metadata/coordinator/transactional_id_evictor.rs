//! Evicts the transactional IDs that exceed `limits.transactional_ids`. Choosing them sorts the whole table, so the
//! metadata leader does that on a blocking thread and proposes the result.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::metadata::command::Command;
use crate::metadata::replication::pending_leader_requests::ProposeOutcome;
use crate::metadata::replication::proposer::propose_local;
use crate::metadata::shared_context::SharedMetadataContext;
use crate::runtime::TaskSubject;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of IDs in one command. Other commands are applied in between.
const MAX_IDS_PER_COMMAND: usize = 1_000;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until the future is dropped.
pub(crate) async fn run(core: Arc<SharedMetadataContext>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if core.image().transactions.needs_eviction() && core.is_leader() {
            evict(&core).await;
        }
    }
}

async fn evict(core: &SharedMetadataContext) {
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
    for victims in victims.chunks(MAX_IDS_PER_COMMAND) {
        let command = Command::EvictTransactionalIds(victims.to_vec());
        let result = match propose_local(core, vec![command], PROPOSE_TIMEOUT).await {
            ProposeOutcome::Applied(_) => Ok(()),
            ProposeOutcome::NotLeader => Err("this broker is not the metadata leader".to_owned()),
            ProposeOutcome::Rejected(error) => Err(error.to_string()),
            ProposeOutcome::Unknown(reason) => Err(reason),
        };
        core.env.tasks.failures().record("evicting transactional IDs", TaskSubject::Broker, &result);
        if let Err(error) = result {
            tracing::debug!(error, "failed to evict transactional IDs, will retry");
            break;
        }
    }
    // Open transactions can keep the table above its limit, and the selection must not occupy a core meanwhile.
    sleep(selection_time * 4).await;
}
