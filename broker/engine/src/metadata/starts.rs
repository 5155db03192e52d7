//! Keeps the proof that this broker's data directory is the one that it ran on last; see [`raft_store::Starts`].
//!
//! Each start is registered with the metadata group, and a new one begins from time to time, so that a machine that is set
//! back to a snapshot of itself shows as well. What is registered is told to the peer links, which refuse an old copy. A
//! broker that turns out to run on one marks its directory and starts again: with an empty one, the old one set aside.
//!
//! What cannot be known: a start that ended before it was registered, and a copy that is younger than the last start.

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

/// A new start begins this often. A machine is set back by days or hours, hardly ever by less; each costs one small file and
/// one entry of the metadata group.
const RENEW_EVERY: Duration = Duration::from_secs(3_600);
/// What is not registered yet is tried again this often.
const LOOK: Duration = Duration::from_secs(1);
/// The peers hear of a new start by themselves before the metadata group tells them: else their links would take the
/// broker for an old copy, and connect anew.
const TOLD_WITHIN: Duration = Duration::from_millis(500);
/// One attempt to register.
const REGISTER: Duration = Duration::from_secs(5);

/// What an image says of starts.
pub(crate) fn registered(image: &MetadataImage) -> RegisteredStarts {
    image.starts.values().map(|entry| ((entry.broker, entry.incarnation), entry.start())).collect()
}

/// Starts that the metadata log speaks of, whether it is known to be committed or not: whoever proposed one had begun it.
pub(crate) async fn in_log(wal: &Wal, replica: ReplicaId) -> RegisteredStarts {
    let mut starts = RegisteredStarts::new();
    if let Err(error) = read_log(wal, replica, &mut starts).await {
        tracing::warn!(%error, "failed to read the metadata log; an old copy of a data directory may go undetected");
    }
    starts
}

async fn read_log(wal: &Wal, replica: ReplicaId, starts: &mut RegisteredStarts) -> io::Result<()> {
    let mut log = match wal.log::<Types>(RaftGroupId::METADATA.0, replica.0) {
        // A new broker.
        Err(WalError::UnknownGroup { .. }) => return Ok(()),
        log => log?,
    };
    let state = log.get_log_state().await?;
    let first = state.last_purged_log_id.map_or(0, |purged| purged.index + 1);
    let end = state.last_log_id.map_or(0, |last| last.index + 1);
    let mut entries = log.entries_stream(first..end).await;
    while let Some(entry) = entries.next().await {
        let Payload::Normal(data) = entry?.payload else { continue };
        // What this build does not know is no start.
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

/// When what comes next may happen.
pub(crate) struct Due {
    /// The present start is registered.
    pub(crate) register: Instant,
    /// Another one begins.
    pub(crate) renew: Instant,
}

/// Runs until the token ends it.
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

/// This broker's entry, if it is of the data directory that it runs on.
fn own_entry(core: &Core, image: &MetadataImage) -> Option<StartEntry> {
    let incarnation = core.identity.borrow().incarnation;
    image.starts.get(&core.me()).filter(|entry| entry.incarnation == incarnation).copied()
}

/// The registered start that this broker's own directory lacks.
fn lacks(core: &Core, image: &MetadataImage) -> Option<Start> {
    let last = own_entry(core, image)?.start();
    core.identity.borrow().starts.lack(last).then_some(last)
}

/// Registers the present start, and begins a new one when it is time.
pub(crate) async fn keep(core: &Core, image: &MetadataImage, due: &mut Due) -> Result<(), String> {
    if image.feature_level < level::SECOND || !*core.arrived.borrow() {
        return Ok(());
    }
    let identity = core.identity.borrow().clone();
    if identity.starts.newest().is_none() {
        // There was no room to count this one.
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
        // As at a start: a broker must live to make room. The next one is due in an hour.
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

/// This broker runs on an old copy of its directory, which must not be used any more.
async fn give_up(core: &Core, image: &MetadataImage, lacking: Start) {
    // Before anything is written: what this broker says from now on must not count.
    core.groups.peers().proofs().note_outdated(lacking);
    let newest = core.identity.borrow().starts.newest();
    let was_registered = own_entry(core, image).is_some_and(|entry| Some(entry.start()) == newest);
    if was_registered {
        // It was the true one until now: somebody began a later start on a copy, or a machine was set back while it ran.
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
