//! Replicates entries with openraft alone: groups of three replicas in one process, with logs in memory and no
//! sockets. `just perf --suite counts` compares the cost of a record with it. It uses openraft's default runtime,
//! whose channels cost more than the broker's.
//!
//! Usage: `raft-floor GROUPS IN_FLIGHT ENTRIES`

mod direct_network;
mod memory_storage;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt};
use openraft::{Config, ServerState, SnapshotPolicy};
use raft_store::{EntryData, ReplicaHostBroker};

use direct_network::{DirectNetwork, RaftHandle};
use memory_storage::{DiscardingStateMachine, MemoryLog};

#[global_allocator]
static GLOBAL: mimalloc::MiMalloc = mimalloc::MiMalloc;

const REPLICAS: u64 = 3;
/// Long enough that the leader lease does not expire under a profiler.
const ELECTION_TIMEOUT_MS: u64 = 600_000;

fn main() -> Result<()> {
    let numbers: Vec<usize> = std::env::args().skip(1).map(|arg| arg.parse()).collect::<Result<_, _>>()?;
    let [groups, in_flight, entries] =
        numbers.try_into().ok().context("usage: raft-floor GROUPS IN_FLIGHT ENTRIES")?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build()?;
    // On a worker thread, as in a broker.
    runtime.block_on(runtime.spawn(replicate(groups, in_flight, entries)))?
}

async fn replicate(groups: usize, in_flight: usize, entries: usize) -> Result<()> {
    let mut leaders = Vec::new();
    for _ in 0..groups {
        leaders.push(Box::pin(start_group()).await?);
    }
    let write = async |leader: RaftHandle| leader.client_write(EntryData::new(vec![0; 100].into())).await;
    let writes = futures::stream::iter(leaders.into_iter().cycle().take(entries)).map(write);
    Ok(writes.buffer_unordered(in_flight).map_ok(drop).try_collect().await?)
}

/// Starts a group without timers, like a partition's, and returns its leader.
async fn start_group() -> Result<RaftHandle> {
    let config = Config {
        enable_tick: false,
        enable_elect: false,
        election_timeout_max: ELECTION_TIMEOUT_MS,
        heartbeat_interval: ELECTION_TIMEOUT_MS / 4,
        election_timeout_min: ELECTION_TIMEOUT_MS / 2,
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    };
    let (config, network, mut replicas) =
        (Arc::new(config.validate()?), DirectNetwork::default(), Vec::new());
    for id in 0..REPLICAS {
        let log = MemoryLog::default();
        replicas
            .push(RaftHandle::new(id, config.clone(), network.clone(), log, DiscardingStateMachine).await?);
    }
    let leader = replicas[0].clone();
    network.connect(replicas);
    let members: BTreeMap<_, _> = (0..REPLICAS).map(|id| (id, ReplicaHostBroker::default())).collect();
    leader.initialize(members).await?;
    leader.wait(None).state(ServerState::Leader, "election").await?;
    leader.wait(None).applied_index_at_least(Some(1), "first commit").await?;
    Ok(leader)
}
