//! Merges of adjacent runs: when one is due, and its execution in steps.

use std::ops::Range;

use crate::block::{BLOCK_LEN, DELETED, Entry};
use crate::error::KeyIndexError;
use crate::run::{FilteredRun, Run};
use crate::run_reader::RunCursor;
use crate::run_store::RunStore;
use crate::run_writer::RunWriter;
use crate::table::{OpenTable, TableId};

/// A run is merged with all newer ones once they are this many times as large. An entry is thus rewritten once each
/// time that its table grows eightfold.
const TIER_RATIO: u64 = 7;
/// The ratio for a table's oldest run, which limits a table to about three entries per key.
const OLDEST_RUN_RATIO: u64 = 2;
/// In that ratio, a tombstone counts as this many more entries, so that deleting half of the keys frees their space.
const TOMBSTONE_WEIGHT: u64 = 3;
/// Smaller runs count as this large, so that a slowly written table has few runs.
const MIN_RUN_ENTRIES: u64 = 256;
/// With this many runs, the newest ones are merged whatever their sizes are. Steadily shrinking runs are never due.
const MANY_RUNS: usize = 48;
const FORCED_MERGE_RUNS: usize = 8;
/// The size of the output is estimated from the hash of this many entries, to within a few percent.
const SAMPLE_ENTRIES: usize = 4096;

/// Returns the position of the oldest run that is due to be merged with all newer ones, is not before `first`, and with
/// them takes at most `max_bytes`.
pub(crate) fn plan_merge(runs: &[FilteredRun], first: usize, max_bytes: u64) -> Option<usize> {
    let (mut start, mut newer, mut tombstones, mut bytes) = (None, 0, 0, 0);
    for (index, FilteredRun { run, .. }) in runs.iter().enumerate().skip(first).rev() {
        bytes += run.blocks * BLOCK_LEN as u64;
        if bytes > max_bytes {
            break;
        }
        let entries = run.entries.max(MIN_RUN_ENTRIES);
        let is_due = match index {
            0 => newer + tombstones * TOMBSTONE_WEIGHT >= entries * OLDEST_RUN_RATIO,
            _ if runs.len() >= MANY_RUNS && runs.len() - index == FORCED_MERGE_RUNS => true,
            _ => newer >= entries * TIER_RATIO,
        };
        start = is_due.then_some(index).or(start);
        (newer, tombstones) = (newer + entries, tombstones + run.tombstones);
    }
    start
}

/// A merge in progress. It cannot continue after an error.
pub(crate) struct RunMerge {
    pub(crate) table: TableId,
    pub(crate) input_entries: u64,
    /// Oldest first.
    inputs: Vec<RunCursor>,
    /// Entries below this offset are obsolete, and so are the older entries of their keys.
    start_offset: u64,
    keeps_tombstones: bool,
    /// True if all inputs have a filter, whose memory the output then takes over.
    has_filter: bool,
    min_file_entries: u64,
    /// The first entries of the output, until its size is estimated.
    sample: Vec<Entry>,
    is_sampling: bool,
    output: RunWriter,
}

impl RunMerge {
    /// Starts to merge the runs of `table` from position `start` on into a run with the ID of `output`.
    pub(crate) fn new(
        id: TableId,
        table: &OpenTable,
        start: usize,
        output: Run,
        min_file_entries: u64,
    ) -> Self {
        let inputs = &table.runs[start..];
        let position = inputs.last().map(|newest| newest.run.position).unwrap_or_default();
        Self {
            table: id,
            input_entries: inputs.iter().map(|input| input.run.entries).sum(),
            inputs: inputs.iter().map(|input| RunCursor::new(input.run)).collect(),
            start_offset: table.start_offset,
            keeps_tombstones: start > 0,
            has_filter: start > 0 && inputs.iter().all(|input| input.filter.is_some()),
            min_file_entries,
            sample: Vec::new(),
            is_sampling: true,
            output: RunWriter::new(Run { position, ..output }, 0, false),
        }
    }

    /// Returns the positions of the inputs among `runs`, or `None` if one was removed.
    pub(crate) fn find_inputs(&self, runs: &[FilteredRun]) -> Option<Range<usize>> {
        // Runs are removed only from the front, so the others exist if the oldest does.
        let start = runs.iter().position(|stored| stored.run.id == self.inputs[0].run.id)?;
        Some(start..start + self.inputs.len())
    }

    /// Consumes input entries, and subtracts their number from `budget`. Returns true once all are consumed.
    pub(crate) fn advance(&mut self, store: &RunStore, budget: &mut u64) -> Result<bool, KeyIndexError> {
        while *budget > 0 {
            let Some(entry) = self.next_entry(store, budget)? else { return Ok(true) };
            if entry.offset < self.start_offset || entry.offset == DELETED && !self.keeps_tombstones {
                continue;
            } else if !self.is_sampling {
                self.output.push(store, entry)?;
                continue;
            }
            self.sample.push(entry);
            if self.sample.len() == SAMPLE_ENTRIES {
                let estimate = ((SAMPLE_ENTRIES as u128) << 64) / ((entry.hash >> 64) + 1);
                self.start_output(
                    store,
                    u64::try_from(estimate).unwrap_or(u64::MAX).min(self.input_entries),
                )?;
            }
        }
        Ok(false)
    }

    /// Completes the output, which is `None` if no entry remains.
    pub(crate) fn finish(&mut self, store: &RunStore) -> Result<Option<FilteredRun>, KeyIndexError> {
        if self.is_sampling {
            self.start_output(store, self.sample.len() as u64)?;
        }
        self.output.finish(store)
    }

    /// Returns the part of the output that may have been stored.
    pub(crate) fn partial_output(&self) -> Run {
        self.output.run
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.output.memory_bytes() + self.inputs.iter().map(RunCursor::memory_bytes).sum::<u64>()
    }

    /// Returns the newest entry of the lowest remaining hash.
    fn next_entry(&mut self, store: &RunStore, budget: &mut u64) -> Result<Option<Entry>, KeyIndexError> {
        let mut lowest: Option<(usize, Entry)> = None;
        for index in 0..self.inputs.len() {
            let Some(entry) = self.inputs[index].peek(store)? else { continue };
            match lowest {
                Some((_, other)) if other.hash < entry.hash => continue,
                Some((older, other)) if other.hash == entry.hash => {
                    self.inputs[older].advance();
                    *budget = budget.saturating_sub(1);
                }
                _ => {}
            }
            lowest = Some((index, entry));
        }
        Ok(lowest.map(|(index, entry)| {
            self.inputs[index].advance();
            *budget = budget.saturating_sub(1);
            entry
        }))
    }

    fn start_output(&mut self, store: &RunStore, expected_entries: u64) -> Result<(), KeyIndexError> {
        let is_file = expected_entries >= self.min_file_entries || !store.has_database();
        self.output = RunWriter::new(Run { is_file, ..self.output.run }, expected_entries, self.has_filter);
        self.is_sampling = false;
        std::mem::take(&mut self.sample).into_iter().try_for_each(|entry| self.output.push(store, entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(sizes: impl IntoIterator<Item = u64>) -> Vec<FilteredRun> {
        let run = |entries| Run { entries, blocks: entries, ..Run::default() };
        sizes.into_iter().map(|entries| FilteredRun { run: run(entries), filter: None }).collect()
    }

    #[test]
    fn merge_that_does_not_fit_gives_way_to_a_smaller_one() {
        let runs = runs([10_000, 10_000, 10_000].into_iter().chain([300; 8]));
        assert_eq!(plan_merge(&runs, 0, u64::MAX), Some(0));
        assert_eq!(plan_merge(&runs, 0, 20_000 * BLOCK_LEN as u64), Some(3));
    }

    #[test]
    fn steadily_shrinking_runs_are_merged_before_they_stop_the_checkpoints() {
        let sizes = |count| {
            Vec::from_iter(std::iter::successors(Some(1_u64 << 40), |size| Some(size / 3 * 2)).take(count))
        };
        assert_eq!(plan_merge(&runs(sizes(MANY_RUNS - 1)), 1, u64::MAX), None);
        assert_eq!(plan_merge(&runs(sizes(MANY_RUNS)), 1, u64::MAX), Some(MANY_RUNS - FORCED_MERGE_RUNS));
    }
}
