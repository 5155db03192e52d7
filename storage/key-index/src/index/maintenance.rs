//! The background work of an index: it removes the runs that no manifest lists, and merges the others.

use std::sync::atomic::Ordering;

use disk::locked;

use super::KeyIndex;
use crate::error::KeyIndexError;
use crate::merge::{RunMerge, plan_merge};
use crate::run::Run;
use crate::run_store::RunStore;
use crate::table::TableId;

/// The number of entries that one step merges or removes from the database.
const STEP_ENTRIES: u64 = 1 << 16;
/// The fixed cost of a merge or a removal, in entries.
const RUN_OVERHEAD_ENTRIES: u64 = 256;
/// A merge interrupts another one that is this many times as large, so that a long merge lets no runs pile up.
const INTERRUPTION_RATIO: u64 = 4;
/// A merged run gets its own file if it would fill a quarter of the write buffer, and has at least this many entries.
const MIN_FILE_ENTRIES: u64 = 16;

impl KeyIndex {
    /// Runs one short step of the background work, and returns true if more remains. Otherwise only a checkpoint can
    /// create more. Lookups and changes continue meanwhile. A merge starts only if its output fits into
    /// `free_bytes`. If that is 0, the step only frees space, including that of unfinished merges.
    ///
    /// # Errors
    /// Any [`KeyIndexError`].
    pub fn maintain(&self, free_bytes: u64) -> Result<bool, KeyIndexError> {
        let mut merges = locked(&self.merges);
        let result = self.run_step(&mut merges, free_bytes);
        self.merge_memory_bytes.store(merges.iter().map(RunMerge::memory_bytes).sum(), Ordering::Relaxed);
        self.fail_on_error(result)
    }

    fn run_step(&self, merges: &mut Vec<RunMerge>, free_bytes: u64) -> Result<bool, KeyIndexError> {
        let (store, mut budget) = (self.read(|open| Ok(open.store.clone()))?, STEP_ENTRIES);
        while budget > 0
            && let Some(run) = self.next_removable_run(merges, free_bytes > 0)?
        {
            // If this fails, the next start removes the run.
            store.remove(&run)?;
            budget = budget.saturating_sub(RUN_OVERHEAD_ENTRIES + if run.is_file { 0 } else { run.entries });
        }
        if free_bytes == 0 {
            return Ok(budget == 0);
        }
        let mut has_progress = budget == 0;
        for table in self.read(|open| Ok(open.merge_candidates.clone()))? {
            if budget > 0 && self.start_merge(merges, table, free_bytes)? {
                has_progress |= self.advance_merge(merges, &store, &mut budget)?;
            }
        }
        Ok(self.advance_merge(merges, &store, &mut budget)? || has_progress)
    }

    /// Also abandons the merges that would read removed runs, and all merges unless `may_write` is set.
    fn next_removable_run(
        &self,
        merges: &mut Vec<RunMerge>,
        may_write: bool,
    ) -> Result<Option<Run>, KeyIndexError> {
        let _writer = locked(&self.writer);
        self.write(|open| {
            merges.retain(|merge| {
                let table = open.manifest.tables.get(&merge.table);
                let can_continue =
                    may_write && table.is_some_and(|table| merge.find_inputs(&table.runs).is_some());
                if !can_continue {
                    open.removable.push(merge.partial_output());
                    open.merge_candidates.insert(merge.table);
                }
                can_continue
            });
            Ok(open.removable.pop())
        })
    }

    /// Returns true if it has added a merge to `merges`.
    fn start_merge(
        &self,
        merges: &mut Vec<RunMerge>,
        id: TableId,
        free_bytes: u64,
    ) -> Result<bool, KeyIndexError> {
        let _writer = locked(&self.writer);
        self.write(|open| {
            let runs = open.manifest.tables.get(&id).map_or(&[][..], |table| &table.runs);
            let merged_end =
                merges.iter().filter_map(|merge| merge.find_inputs(runs)).map(|inputs| inputs.end);
            let Some(start) = plan_merge(runs, merged_end.max().unwrap_or(0), free_bytes) else {
                open.merge_candidates.remove(&id);
                return Ok(false);
            };
            let entries: u64 = runs[start..].iter().map(|stored| stored.run.entries).sum();
            if merges.last().is_some_and(|current| current.input_entries < entries * INTERRUPTION_RATIO) {
                return Ok(false);
            }
            let (output, min_file_entries) =
                (open.allocate_run(), MIN_FILE_ENTRIES.max(self.buffer_capacity() / 4));
            merges.push(RunMerge::new(id, &open.manifest.tables[&id], start, output, min_file_entries));
            Ok(true)
        })
    }

    /// Advances the last merge, and installs its output if it completes. Returns false if there is no merge.
    fn advance_merge(
        &self,
        merges: &mut Vec<RunMerge>,
        store: &RunStore,
        budget: &mut u64,
    ) -> Result<bool, KeyIndexError> {
        let Some(mut merge) = merges.pop() else { return Ok(false) };
        let output = match merge.advance(store, budget) {
            Ok(false) => {
                merges.push(merge);
                return Ok(true);
            }
            Ok(true) => merge.finish(store),
            Err(error) => Err(error),
        };
        *budget = budget.saturating_sub(RUN_OVERHEAD_ENTRIES);
        let _writer = locked(&self.writer);
        self.write(|open| {
            open.merge_candidates.insert(merge.table);
            let output = output.inspect_err(|_| open.removable.push(merge.partial_output()))?;
            let runs = open.manifest.tables.get_mut(&merge.table).map(|table| &mut table.runs);
            match runs.and_then(|runs| Some((merge.find_inputs(runs)?, runs))) {
                Some((inputs, runs)) => {
                    open.replaced.extend(runs.splice(inputs, output).map(|input| input.run))
                }
                None => open.removable.push(merge.partial_output()),
            }
            open.is_manifest_outdated = true;
            Ok(true)
        })
    }
}
