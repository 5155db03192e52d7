//! Verifies that this broker runs on its latest data directory and not on an old copy. See
//! [`raft_store::Starts`].
//!
//! Each broker start is recorded in the data directory and registered with the metadata group. A running
//! broker also records a new start periodically, so that a machine that is rolled back to a snapshot is
//! detected too. Registered starts are passed to the peer links, which reject a broker on an old copy. A
//! broker that finds itself on an old copy marks the directory and restarts. The old directory is then
//! quarantined and replaced by an empty one.
//!
//! Two cases cannot be detected: a start that ended before it was registered, and a copy that was made after
//! the last start.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use raft_store::{IdentityError, Payload, Start, Starts, Wal, WalError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{RaftGroupId, ReplicaId};

use super::command::{Command, decode_commands};
use super::core::{Core, unwritten};
use super::image::{MetadataImage, StartEntry};
use super::level;
use super::pending::Pending;
use crate::raft::{LocalIdentity, RegisteredStarts, Types};

/// Interval at which a running broker records a new start. Machines are typically rolled back by hours or
/// days, rarely by less. Each new start costs one small file write and one metadata log entry.
const RENEW_EVERY: Duration = Duration::from_secs(3_600);
/// Interval between attempts to register a start that is not registered yet.
const LOOK: Duration = Duration::from_secs(1);
/// Delay before a new start is registered, so that peers learn about it directly from this broker first.
/// Otherwise their links would mistake the broker for an old copy and reconnect.
const TOLD_WITHIN: Duration = Duration::from_millis(500);
/// Timeout of one registration attempt.
const REGISTER: Duration = Duration::from_secs(5);

/// Returns the starts that are registered in a metadata image.
pub(crate) fn registered(image: &MetadataImage) -> RegisteredStarts {
    image.starts.values().map(|entry| ((entry.broker, entry.incarnation), entry.start())).collect()
}

/// Returns the starts found in the metadata log, whether or not they are known to be committed. A broker only
/// proposes a start that it has already recorded.
pub(crate) async fn in_log(wal: &Wal, replica: ReplicaId) -> RegisteredStarts {
    let mut starts = RegisteredStarts::new();
    if let Err(error) = read_log(wal, replica, &mut starts).await {
        tracing::warn!(%error, "failed to read the metadata log; an old copy of a data directory may go undetected");
    }
    starts
}

async fn read_log(wal: &Wal, replica: ReplicaId, starts: &mut RegisteredStarts) -> io::Result<()> {
    let mut log = match wal.log::<Types>(RaftGroupId::METADATA.0, replica.0) {
        // A new broker has no metadata log yet.
        Err(WalError::UnknownGroup { .. }) => return Ok(()),
        log => log?,
    };
    let state = log.get_log_state().await?;
    let first = state.last_purged_log_id.map_or(0, |purged| purged.index + 1);
    let end = state.last_log_id.map_or(0, |last| last.index + 1);
    let mut entries = log.entries_stream(first..end).await;
    while let Some(entry) = entries.next().await {
        let Payload::Normal(data) = entry?.payload else { continue };
        // An entry that this build cannot decode is treated as containing no start.
        for command in decode_commands(&data.body).unwrap_or_default() {
            if let Command::RegisterStart { broker, incarnation, first, tokens } = command
                && let Some(start) = Starts::new(first, tokens).and_then(|starts| starts.newest())
            {
                starts.insert((broker, incarnation), start);
            }
        }
    }
    Ok(())
}

/// The earliest times for the next registration and renewal.
pub(crate) struct Due {
    /// When the current start may be registered.
    pub(crate) register: Instant,
    /// When the next start is recorded.
    pub(crate) renew: Instant,
}

/// Registers and renews this broker's starts, and checks for an old copy of the data directory. Runs until
/// `token` is cancelled.
pub(crate) async fn run(core: Arc<Core>, token: CancellationToken) {
    let mut images = core.shared.topology.subscribe();
    let mut outdated = core.groups.peers().proofs().outdated();
    let began = Instant::now();
    let mut due = Due { register: began, renew: began + RENEW_EVERY };
    loop {
        let image = images.borrow_and_update().clone();
        core.groups.peers().proofs().know(registered(&image));
        let lacking = *outdated.borrow_and_update();
        if let Some(start) = lacking.or_else(|| lacks(&core, &image)) {
            return give_up(&core, &image, start).await;
        }
        if let Err(reason) = keep(&core, &image, &mut due).await {
            return core.seams.fatal.stop(reason);
        }
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            changed = images.changed() => if changed.is_err() { return },
            changed = outdated.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}

/// Returns this broker's registered start, if it belongs to the current data directory.
fn own_entry(core: &Core, image: &MetadataImage) -> Option<StartEntry> {
    let incarnation = core.identity.borrow().incarnation;
    image.starts.get(&core.me()).filter(|entry| entry.incarnation == incarnation).copied()
}

/// Returns the registered start if this broker's data directory does not contain it.
fn lacks(core: &Core, image: &MetadataImage) -> Option<Start> {
    let last = own_entry(core, image)?.start();
    core.identity.borrow().starts.lack(last).then_some(last)
}

/// Registers the current start, and records a new one when the renewal is due.
pub(crate) async fn keep(core: &Core, image: &MetadataImage, due: &mut Due) -> Result<(), String> {
    if image.feature_level < level::SECOND || !*core.arrived.borrow() {
        return Ok(());
    }
    let identity = core.identity.borrow().clone();
    if identity.starts.newest().is_none() {
        // The current start could not be recorded because the disk was full.
        return Ok(());
    }
    let last = own_entry(core, image).map(|entry| entry.start());
    if last.is_none() || last != identity.starts.newest() {
        if Instant::now() >= due.register {
            register(core, &identity).await;
        }
        return Ok(());
    }
    let now = Instant::now();
    if now < due.renew {
        return Ok(());
    }
    *due = Due { register: now + TOLD_WITHIN, renew: now + RENEW_EVERY };
    let token = core.seams.random.u64();
    let changed = core.change_node(|node| {
        last.into_iter().for_each(|last| node.starts.forget_before(last));
        node.starts.begin(token);
    });
    let starts = match changed.await {
        Ok(node) => node.starts,
        // As at startup, keep running, because only a running broker can free disk space. The next renewal is
        // due in an hour.
        Err(IdentityError::Disk(error)) if error.is_shortage() => {
            tracing::warn!(%error, "failed to record a new broker start");
            return Ok(());
        }
        Err(error) => return Err(unwritten(&error)),
    };
    core.identity.send_modify(|identity| {
        *identity = Arc::new(LocalIdentity { starts, ..LocalIdentity::clone(identity) });
    });
    Ok(())
}

async fn register(core: &Core, identity: &LocalIdentity) {
    let command = Command::RegisterStart {
        broker: identity.broker_id,
        incarnation: identity.incarnation,
        first: identity.starts.first(),
        tokens: identity.starts.tokens().collect(),
    };
    let (pending, reply) = Pending::new(command, Instant::now() + REGISTER);
    if core.queue.send(pending).await.is_ok()
        && let Ok(Err(error)) = reply.await
    {
        tracing::debug!(error = %error, "failed to register the broker start");
    }
}

/// Stops or restarts the broker because it runs on an old copy of its data directory, which must no longer be
/// used.
async fn give_up(core: &Core, image: &MetadataImage, lacking: Start) {
    // Do this before writing anything: from now on, this broker's votes and acknowledgements must not count.
    core.groups.peers().proofs().note_outdated(lacking);
    let newest = core.identity.borrow().starts.newest();
    let was_registered = own_entry(core, image).is_some_and(|entry| Some(entry.start()) == newest);
    if was_registered {
        // This directory was the current one until now. Either a later start happened on a copy, or the
        // machine was rolled back while it was running.
        return core.seams.fatal.stop(format!(
            "broker {} was also started on a copy of this data directory (start {}): stop one of the \
                 two instances and delete its data directory",
            core.me(),
            lacking.number
        ));
    }
    match core.change_node(|node| node.outdated = true).await {
        Ok(_) => core.seams.fatal.start_again(
            "the data directory is an old copy: the broker has voted and acknowledged records since \
                 the copy was made; quarantining it and restarting with an empty directory",
        ),
        Err(error) => core.seams.fatal.stop(unwritten(&error)),
    }
}
