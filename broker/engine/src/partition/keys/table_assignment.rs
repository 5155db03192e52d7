//! Gives each indexed replica its table, once that table is known to match the replica's log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use key_index::{KeyIndex, KeyIndexError, Table, TableId};
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::Instant;
use wire::collect_map::CollectMap;
use wire::ids::Offset;

use super::index_state::IndexedPrefix;
use super::indexed_replicas::{indexed_replicas, replica_key};
use super::log_anchor::{AnchorCheck, check_anchor};
use super::record_cache::RecordCache;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;

/// A table is rebuilt if its replica has had a leader for this long, and has still not reached the table's anchor.
const ANCHOR_TIMEOUT: Duration = Duration::from_secs(10);

/// The replicas of an open index.
pub(super) struct TableAssignment {
    index: Arc<KeyIndex>,
    records: Arc<RecordCache>,
    /// The replicas whose table serves lookups.
    pub replicas: Vec<Arc<Replica>>,
    unconfirmed: BTreeMap<TableId, UnconfirmedTable>,
}

struct UnconfirmedTable {
    replica: Arc<Replica>,
    table: Table,
    deadline: Instant,
}

impl TableAssignment {
    pub(super) fn new(index: Arc<KeyIndex>, records: Arc<RecordCache>) -> Self {
        Self { index, records, replicas: Vec::new(), unconfirmed: BTreeMap::new() }
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    pub(super) fn table_count(&self) -> usize {
        self.replicas.len() + self.unconfirmed.len()
    }

    /// Creates and drops tables to match the indexed replicas.
    pub(super) async fn update(&mut self, shared: &PartitionManagerContext) -> Result<(), KeyIndexError> {
        let replicas = indexed_replicas(shared);
        shared.key_index.replicas.send_replace(replicas.values().cloned().collect());
        self.records.retain_groups(&replicas.values().map(|replica| replica.group().0).collect());
        let ends = replicas.iter().map(|(key, replica)| (*key, replica.last_stable_offset().0)).collect_map();
        // The index's lock waits for lookups that are reading from the disk.
        let index = self.index.clone();
        let tables = shared.env.io.run(move || index.assign_tables(&ends)).await?;
        let (mut prefixes, previous) = (BTreeMap::new(), std::mem::take(&mut self.unconfirmed));
        self.replicas.clear();
        for (id, table) in tables {
            let Some(replica) = replicas.get(&table.replica).cloned() else { continue };
            if table.unconfirmed_anchor.is_some() {
                let deadline =
                    previous.get(&id).map_or(Instant::now() + ANCHOR_TIMEOUT, |known| known.deadline);
                self.unconfirmed.insert(id, UnconfirmedTable { replica, table, deadline });
                continue;
            }
            let prefix = IndexedPrefix {
                index: self.index.clone(),
                records: self.records.clone(),
                table: id,
                end: Offset(table.next_offset),
                partition_count: table.replica.partition_count,
                misplaced: table.misplaced,
            };
            prefixes.insert(table.replica, prefix);
            self.replicas.push(replica);
        }
        for replica in shared.replicas.all_by_group() {
            replica.core().indexed.send_replace(prefixes.remove(&replica_key(&replica)));
        }
        Ok(())
    }

    /// Confirms or replaces the tables from an earlier start whose logs allow a decision.
    pub(super) async fn confirm(&mut self, shared: &PartitionManagerContext) -> Result<(), KeyIndexError> {
        let mut has_changed = false;
        for (id, UnconfirmedTable { replica, table, deadline }) in &mut self.unconfirmed {
            if !has_running_leader(replica) {
                *deadline = Instant::now() + ANCHOR_TIMEOUT;
            }
            let (id, table, log, index) = (*id, *table, replica.core().log.clone(), self.index.clone());
            let check = shared.env.io.run(move || check_anchor(&log, &table)).await;
            if check == AnchorCheck::NotReached && Instant::now() < *deadline {
                continue;
            } else if check != AnchorCheck::Found {
                tracing::info!(partition = %replica.name(), "rebuilding a key index that does not match its log");
            }
            shared.env.io.run(move || index.resolve_anchor(id, check == AnchorCheck::Found)).await?;
            has_changed = true;
        }
        if has_changed { self.update(shared).await } else { Ok(()) }
    }
}

/// `current_leader` can come from the stored vote and name a stopped broker. Only a running leader sets `cluster_committed`.
fn has_running_leader(replica: &Replica) -> bool {
    let metrics = replica.core().group.metrics();
    let current = metrics.borrow_watched();
    current.current_leader.is_some() && current.cluster_committed.is_some()
}
