//! Reads the index that an earlier start has left, whether it ended cleanly or not.

use std::collections::BTreeSet;

use crate::error::KeyIndexError;
use crate::manifest::IndexManifest;
use crate::run::FilteredRun;
use crate::run_filter::RunFilter;
use crate::run_store::{KeyIndexLocation, RunStore};

/// The intact part of a stored index.
pub(crate) struct RecoveredIndex {
    pub(crate) manifest: IndexManifest,
    pub(crate) store: RunStore,
    /// True if a stored manifest or run could not be used.
    pub(crate) has_lost_runs: bool,
}

/// Opens the stored index, or else an empty one. A table loses its first unreadable run and all newer ones.
///
/// Runs in the database and runs that get a filter are read completely. Of the others, only the last block is, unless
/// `reads_all` is set: each later read validates its own blocks.
pub(crate) fn recover(
    location: &KeyIndexLocation,
    cache_bytes: u64,
    new_secret: [u8; 32],
    reads_all: bool,
) -> Result<RecoveredIndex, KeyIndexError> {
    let (mut manifest, mut has_lost_runs) = match IndexManifest::read(location) {
        Ok(manifest) => (manifest, false),
        Err(error) if error.is_corruption() => {
            if location.disk.exists(&location.dir) {
                tracing::info!(%error, "rebuilding the key index");
                location.disk.remove_dir_all(&location.dir)?;
            }
            (IndexManifest::new(new_secret), true)
        }
        Err(error) => return Err(error),
    };
    let live = manifest.runs().map(|stored| stored.run.id.number).collect();
    let store = RunStore::open(location.clone(), cache_bytes, &live)?;
    let filtered = select_filtered_runs(&manifest, cache_bytes);
    for table in manifest.tables.values_mut() {
        for index in 0..table.runs.len() {
            let stored = &mut table.runs[index];
            match load_run(&store, stored, filtered.contains(&stored.run.id.number), reads_all) {
                Ok(()) => {}
                Err(error) if error.is_corruption() => {
                    tracing::warn!(%error, "indexing a part of a partition's keys again");
                    table.runs.drain(index..).try_for_each(|lost| store.remove(&lost.run))?;
                    table.stored = table.runs.last().map(|last| last.run.position).unwrap_or_default();
                    (table.position, has_lost_runs) = (table.stored, true);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(RecoveredIndex { manifest, store, has_lost_runs })
}

/// Returns the numbers of the smallest runs whose filters fit into `max_bytes`. Those save the most reads per byte.
pub(crate) fn select_filtered_runs(manifest: &IndexManifest, max_bytes: u64) -> BTreeSet<u64> {
    let candidates = manifest.tables.values().flat_map(|table| table.runs.iter().skip(1));
    let mut sizes = Vec::from_iter(candidates.map(|FilteredRun { run, filter }| {
        (filter.as_ref().map_or(RunFilter::bytes_for(run.entries), RunFilter::memory_bytes), run.id.number)
    }));
    sizes.sort_unstable();
    let mut total = 0;
    let fitting = sizes.into_iter().take_while(|(bytes, _)| {
        total += bytes;
        total <= max_bytes
    });
    fitting.map(|(_, number)| number).collect()
}

fn load_run(
    store: &RunStore,
    FilteredRun { run, filter }: &mut FilteredRun,
    has_filter: bool,
    reads_all: bool,
) -> Result<(), KeyIndexError> {
    if has_filter {
        let filter = filter.insert(RunFilter::new(run.entries));
        run.scan(store, |entry| filter.insert(entry.hash))
    } else if reads_all || !run.is_file {
        run.scan(store, drop)
    } else {
        store.reader(run)?.read(run.blocks.saturating_sub(1)..run.blocks, &mut Vec::new())
    }
}
