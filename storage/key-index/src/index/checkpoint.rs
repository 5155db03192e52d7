//! Checkpoints: each stores the write buffers as runs, and then the manifest.

use std::collections::BTreeMap;

use disk::locked;
use mutant::Mutant;

use super::{INSERTIONS_PER_LOCK, KeyIndex, OpenIndex};
use crate::block::{DELETED, Entry};
use crate::error::KeyIndexError;
use crate::manifest::write_manifest;
use crate::recovery::select_filtered_runs;
use crate::run::FilteredRun;
use crate::run_writer::RunWriter;
use crate::table::{LogAnchor, ReplicaKey, TableId};

/// With this many runs, the merges of a table have fallen behind.
const MAX_TABLE_RUNS: usize = 64;

impl KeyIndex {
    /// True if the write buffers are full. The caller must then make a checkpoint before it makes more changes.
    #[must_use]
    pub fn is_buffer_full(&self) -> bool {
        self.read(|open| Ok(open.buffered)).unwrap_or(0) >= self.buffer_capacity()
    }

    /// True if a checkpoint should wait for [`KeyIndex::maintain`], because a table has too many runs.
    #[must_use]
    pub fn has_merge_backlog(&self) -> bool {
        self.read(|open| Ok(open.manifest.tables.values().any(|table| table.runs.len() >= MAX_TABLE_RUNS)))
            .unwrap_or(false)
    }

    /// Returns the replicas for which the next checkpoint needs an anchor.
    #[must_use]
    pub fn changed_replicas(&self) -> Vec<ReplicaKey> {
        let replicas = self.read(|open| {
            let changed = open.manifest.tables.values().filter(|table| table.has_unsaved_changes());
            Ok(changed.map(|table| table.replica).collect())
        });
        replicas.unwrap_or_default()
    }

    /// Makes all changes survive a restart, and does nothing if there are none. A changed table that has no anchor in
    /// `anchors` is rebuilt after a restart.
    ///
    /// # Errors
    /// Any [`KeyIndexError`].
    pub fn checkpoint(&self, anchors: &BTreeMap<ReplicaKey, LogAnchor>) -> Result<(), KeyIndexError> {
        let _writer = locked(&self.writer);
        let changed = self.read(|open| {
            let changed = open.manifest.tables.iter().filter(|(_, table)| table.has_unsaved_changes());
            Ok(Vec::from_iter(changed.map(|(id, table)| (*id, anchors.get(&table.replica).copied()))))
        })?;
        changed.into_iter().try_for_each(|(id, anchor)| self.store_buffer(id, anchor))?;
        if !self.read(|open| Ok(open.is_manifest_outdated))? {
            return Ok(());
        }
        let database_bytes = self.read(|open| {
            let database_bytes = open.store.flush_database()?;
            let location = &self.config.location;
            if open.manifest.runs().any(|stored| stored.run.is_file) {
                location.disk.sync_dir(&location.dir)?;
            }
            write_manifest(location, &open.manifest.encode())?;
            Ok(database_bytes)
        })?;
        let filtered = self.read(|open| Ok(select_filtered_runs(&open.manifest, self.config.cache_bytes)))?;
        self.write(|open| {
            (open.database_bytes, open.is_manifest_outdated) = (database_bytes, false);
            open.removable.append(&mut open.replaced);
            let runs = open.manifest.tables.values_mut().flat_map(|table| &mut table.runs);
            runs.filter(|stored| !filtered.contains(&stored.run.id.number))
                .for_each(|stored| stored.filter = None);
            Ok(())
        })
    }

    /// Turns the write buffer of a table into its newest run.
    fn store_buffer(&self, id: TableId, anchor: Option<LogAnchor>) -> Result<(), KeyIndexError> {
        let mut writer = self.write(|open| {
            let mut run = open.allocate_run();
            let table = open.confirmed_table(id)?;
            (run.is_file, run.position) = (!open.store.has_database(), table.position);
            Ok(RunWriter::new(run, table.buffer.len() as u64, !table.runs.is_empty()))
        })?;
        let written = self.read(|open| self.write_buffer(open, id, &mut writer));
        let buffer = self.write(|open| {
            let run = written.inspect_err(|_| open.removable.push(writer.run))?;
            let table = open.confirmed_table_mut(id)?;
            (table.stored, table.anchor) = (table.position, anchor);
            table.runs.extend(run);
            let is_obsolete = |stored: &&FilteredRun| stored.run.position.next_offset <= table.start_offset;
            let obsolete_count = table.runs.iter().take_while(is_obsolete).count();
            let obsolete = Vec::from_iter(table.runs.drain(..obsolete_count).map(|stored| stored.run));
            let buffer = std::mem::take(&mut table.buffer);
            open.replaced.extend(obsolete);
            open.buffered -= buffer.len() as u64;
            open.is_manifest_outdated = true;
            open.merge_candidates.insert(id);
            Ok(buffer)
        });
        // The buffer is freed here, after the lock has been released.
        buffer.map(drop)
    }

    fn write_buffer(
        &self,
        open: &OpenIndex,
        id: TableId,
        writer: &mut RunWriter,
    ) -> Result<Option<FilteredRun>, KeyIndexError> {
        let table = open.confirmed_table(id)?;
        let is_omitted = mutant::is_active(Mutant::IndexChangesNotSaved) && !table.runs.is_empty();
        for (&hash, &offset) in &table.buffer {
            if !is_omitted && (offset != DELETED || !table.runs.is_empty()) {
                writer.push(&open.store, Entry { hash, offset })?;
            }
        }
        // This also replaces the cached offsets that the buffer has overridden so far.
        let mut changes = table.buffer.iter().map(|(hash, offset)| (*hash, *offset));
        while changes.len() > 0 {
            self.cache_offsets(open, changes.by_ref().take(INSERTIONS_PER_LOCK));
        }
        writer.finish(&open.store)
    }
}
