//! The framed file `scrub-progress`, with which a restarted broker resumes its scrub and remembers known damage.
//! If the file is lost, the broker verifies everything again.

use disk::framed_file::{read_framed, write_framed};
use disk::locked;
use prost::Message as _;
use raft_store::data_dir_layout::scrub_progress_file;
use wire::ids::Offset;

use super::broker_state::StoredScrubProgress;
use super::pass::ScrubError;
use crate::partition::manager_context::PartitionManagerContext;

const MAGIC: [u8; 8] = *b"ALTRSCRB";
const VERSION: u16 = 1;

/// Loads the file. The replicas must be open.
pub(super) async fn load(shared: &PartitionManagerContext) {
    let (disk, path) = (shared.env.disk.clone(), scrub_progress_file(&shared.root));
    let stored = match shared.env.io.run(move || read_framed(&*disk, &path, MAGIC)).await {
        Ok((VERSION, payload)) => StoredScrubProgress::decode(&payload[..]).unwrap_or_default(),
        _ => StoredScrubProgress::default(),
    };
    locked(&shared.scrub.stored).clone_from(&stored);
    for log in shared.logs() {
        let progress = shared.scrub.progress_of(&log);
        log.damage.set_remote_suspects(progress.remote_suspects);
        for (base, segment) in progress.damaged_segments {
            if log.damage.get(Offset(base)).is_none() {
                log.damage.confirm(Offset(base), segment);
            }
        }
    }
    *shared.scrub.saved.lock().await = Some(stored);
}

/// Writes the file if its content has changed.
pub(super) async fn save(shared: &PartitionManagerContext) -> Result<(), ScrubError> {
    let mut saved = shared.scrub.saved.lock().await;
    for log in shared.logs() {
        let damaged = (log.damage.damaged_segments(), log.damage.remote_suspects());
        shared.scrub.update_progress(&log, |progress| {
            (progress.damaged_segments, progress.remote_suspects) = damaged
        });
    }
    let assigned = shared.metadata.image().local_replicas(shared.broker);
    let current = {
        let mut stored = locked(&shared.scrub.stored);
        stored.replicas =
            assigned.iter().filter_map(|local| stored.replicas.remove_entry(&local.replica.id.0)).collect();
        stored.clone()
    };
    if saved.as_ref().is_some_and(|saved| *saved != current) {
        let (disk, path, payload) =
            (shared.env.disk.clone(), scrub_progress_file(&shared.root), current.encode_to_vec());
        match shared.env.io.run(move || write_framed(&*disk, &path, MAGIC, VERSION, &payload)).await {
            Ok(()) => *saved = Some(current),
            // The next call tries again, and health reports the full disk.
            Err(error) if error.is_resource_exhausted() => {}
            Err(error) => return Err(ScrubError::from_storage(&shared.env.fatal, &error)),
        }
    }
    Ok(())
}
