//! Finds the records that a lost broker had, and those that it has quarantined since its return.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Error, Result};
use disk::{Disk, OpenOptions};
use encryption::{RootKeys, read_data_dir};
use raft_store::data_dir_layout::{groups_dir, parse_group_name, parse_retired_name, quarantine_dir};
use wire::pb;

use super::ledger::Records;
use super::workload::RECORD_ID_TAG;
use crate::sim::broker_machine::{DATA_DIR, SimBrokerMachine};
use crate::sim::encrypted_brokers::key_source;

/// Returns those of `records` that a crashed broker has, according to a recent description of all replicas.
pub(super) fn select_stored(
    machine: &SimBrokerMachine,
    replicas: &[pb::ReplicaStatus],
    mut records: Records,
) -> Result<Records> {
    let files = list_files(&machine.disk, &groups_dir(Path::new(DATA_DIR)))?;
    let names = || files.iter().flatten().filter_map(|name| name.to_str());
    let mut stored: BTreeSet<u64> =
        names().filter_map(parse_group_name).map(|(_, replica)| replica).collect();
    // A replica may have moved away since the description.
    names().filter_map(parse_retired_name).for_each(|(_, replica, _)| _ = stored.remove(&replica));
    records.retain(|location, _| {
        replicas.iter().any(|replica| {
            replica.broker_id == machine.id
                && stored.contains(&replica.replica_id)
                && (&replica.topic, replica.partition) == (&location.topic, location.partition)
                && location.offset < replica.high_watermark
        })
    });
    Ok(records)
}

/// Removes the records whose IDs occur in a file of the broker's quarantine.
pub(super) fn remove_quarantined(machine: &SimBrokerMachine, records: &mut Records) -> Result<()> {
    let root = Path::new(DATA_DIR);
    let keys = machine.is_encrypted().then(|| RootKeys::parse(key_source(0).as_bytes())).transpose();
    let disk = read_data_dir(Arc::new(machine.disk.clone()), root, keys.map_err(Error::msg)?.as_ref())?;
    for path in list_files(&machine.disk, &quarantine_dir(root))? {
        if records.is_empty() {
            break;
        }
        // A power failure can tear the header of an encrypted file.
        let bytes = read_file(&*disk, &path).unwrap_or_default();
        let ids: BTreeSet<&[u8]> = bytes.windows(8).filter(|id| id[0] == RECORD_ID_TAG).collect();
        records.retain(|_, id| !ids.contains(&id.to_be_bytes()[..]));
    }
    Ok(())
}

fn read_file(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>> {
    let file = disk.open(path, OpenOptions::default())?;
    let mut bytes = vec![0; usize::try_from(file.len()?)?];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn list_files(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in if disk.exists(dir) { disk.list(dir)? } else { Vec::new() } {
        let path = dir.join(entry.name);
        files.extend(if entry.is_dir { list_files(disk, &path)? } else { vec![path] });
    }
    Ok(files)
}
