//! Verifies that this broker runs on its latest data directory and not on an old copy. See
//! [`raft_store::StartHistory`].
//!
//! Each broker start is recorded in the data directory and registered with the metadata group. A running
//! broker also records a new start periodically, so that a machine that is rolled back to a snapshot is
//! detected too. Registered starts are passed to the peer links, which reject a broker on an old copy. A
//! broker that finds itself on an old copy marks the directory and restarts. The old directory is then
//! quarantined and replaced by an empty one.
//!
//! Starts cannot reveal a copy that was made after the last registered start. Peers detect such a copy by the
//! end of its WAL, provided that they have kept running, and the broker then reacts in the same way.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use raft_store::{BrokerStart, IdentityFileError, Payload, StartHistory, Wal, WalError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::collect_map::CollectMap;
use wire::ids::{RaftGroupId, ReplicaId};

use crate::metadata::command::{Command, decode_commands};
use crate::metadata::feature_level;
use crate::metadata::image::{MetadataImage, RegisteredBrokerStart};
use crate::metadata::replication::pending_leader_requests::PendingCommand;
use crate::metadata::shared_context::{SharedMetadataContext, identity_write_error};
use crate::raft::{LocalIdentity, OldCopyEvidence, RegisteredIncarnations, TypeConfig};

/// Interval at which a running broker records a new start. Machines are typically rolled back by hours or
/// days, rarely by less. Each new start costs one small file write and one metadata log entry.
const RENEW_INTERVAL: Duration = Duration::from_secs(3_600);
/// Interval between attempts to register a start that is not registered yet.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a new start is registered, so that peers learn about it directly from this broker first.
/// Otherwise their links would mistake the broker for an old copy and reconnect.
const REGISTER_DELAY: Duration = Duration::from_millis(500);
/// Timeout of one registration attempt.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the starts that are registered in a metadata image.
pub(crate) fn registered_starts(image: &MetadataImage) -> RegisteredIncarnations {
    image.starts.values().map(|entry| ((entry.broker, entry.incarnation), entry.start())).collect_map()
}

/// Returns the starts found in the metadata log, whether or not they are known to be committed. A broker only
/// proposes a start that it has already recorded.
pub(crate) async fn starts_in_log(wal: &Wal, replica: ReplicaId) -> RegisteredIncarnations {
    let mut starts = RegisteredIncarnations::new();
    if let Err(error) = read_log(wal, replica, &mut starts).await {
        tracing::warn!(%error, "failed to read the metadata log, so the broker may not detect that its data directory is an \
             old copy");
    }
    starts
}

async fn read_log(wal: &Wal, replica: ReplicaId, starts: &mut RegisteredIncarnations) -> io::Result<()> {
    let mut log = match wal.log::<TypeConfig>(RaftGroupId::METADATA.0, replica.0) {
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
                && let Some(start) = StartHistory::new(first, tokens).and_then(|starts| starts.newest())
            {
                starts.insert((broker, incarnation), start);
            }
        }
    }
    Ok(())
}

/// The earliest times for the next registration and renewal.
pub(crate) struct IncarnationRenewalSchedule {
    /// When the current start may be registered.
    pub(crate) register_at: Instant,
    /// When the next start is recorded.
    pub(crate) renew_at: Instant,
}

/// Registers and renews this broker's starts, and checks for an old copy of the data directory. Runs until
/// `token` is cancelled.
pub(crate) async fn run(core: Arc<SharedMetadataContext>, token: CancellationToken) {
    let mut images = core.shared.topology.subscribe();
    let mut outdated = core.groups.peers().incarnations().subscribe_old_copy();
    let started_at = Instant::now();
    let mut schedule =
        IncarnationRenewalSchedule { register_at: started_at, renew_at: started_at + RENEW_INTERVAL };
    loop {
        let image = images.borrow_and_update().clone();
        core.groups.peers().incarnations().add_registered(registered_starts(&image));
        let reported = *outdated.borrow_and_update();
        if let Some(evidence) =
            reported.or_else(|| missing_start(&core, &image).map(OldCopyEvidence::MissingStart))
        {
            return handle_old_copy(&core, &image, evidence).await;
        }
        if let Err(reason) = register_or_renew(&core, &image, &mut schedule).await {
            return core.env.fatal.stop(reason);
        }
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            changed = images.changed() => if changed.is_err() { return },
            changed = outdated.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Returns this broker's registered start, if it belongs to the current data directory.
fn own_start_entry(core: &SharedMetadataContext, image: &MetadataImage) -> Option<RegisteredBrokerStart> {
    let incarnation = core.identity.borrow().directory_id;
    image.starts.get(&core.broker_id()).filter(|entry| entry.incarnation == incarnation).copied()
}

/// Returns the registered start if this broker's data directory does not contain it.
fn missing_start(core: &SharedMetadataContext, image: &MetadataImage) -> Option<BrokerStart> {
    let last = own_start_entry(core, image)?.start();
    core.identity.borrow().incarnations.is_missing(last).then_some(last)
}

/// Registers the current start, and records a new one when the renewal is due.
pub(crate) async fn register_or_renew(
    core: &SharedMetadataContext,
    image: &MetadataImage,
    schedule: &mut IncarnationRenewalSchedule,
) -> Result<(), String> {
    if image.feature_level < feature_level::SECOND_RELEASE || !*core.joined.borrow() {
        return Ok(());
    }
    let identity = core.identity.borrow().clone();
    if identity.incarnations.newest().is_none() {
        // The current start could not be recorded because the disk was full.
        return Ok(());
    }
    let last = own_start_entry(core, image).map(|entry| entry.start());
    if last.is_none() || last != identity.incarnations.newest() {
        if Instant::now() >= schedule.register_at {
            register(core, &identity).await;
        }
        return Ok(());
    }
    let now = Instant::now();
    if now < schedule.renew_at {
        return Ok(());
    }
    *schedule =
        IncarnationRenewalSchedule { register_at: now + REGISTER_DELAY, renew_at: now + RENEW_INTERVAL };
    let token = core.env.random.u64();
    let changed = core.update_node_identity(|node| {
        last.into_iter().for_each(|last| node.starts.discard_before(last));
        node.starts.record(token);
    });
    let starts = match changed.await {
        Ok(node) => node.starts,
        // As at startup, keep running, because only a running broker can free disk space. The next renewal is
        // due in an hour.
        Err(IdentityFileError::Disk(error)) if error.is_resource_exhausted() => {
            tracing::warn!(%error, "failed to record in the data directory that the broker has started");
            return Ok(());
        }
        Err(error) => return Err(identity_write_error(&error)),
    };
    core.identity.send_modify(|identity| {
        *identity = Arc::new(LocalIdentity { incarnations: starts, ..LocalIdentity::clone(identity) });
    });
    Ok(())
}

async fn register(core: &SharedMetadataContext, identity: &LocalIdentity) {
    let command = Command::RegisterStart {
        broker: identity.broker_id,
        incarnation: identity.directory_id,
        first: identity.incarnations.first(),
        tokens: identity.incarnations.tokens().collect(),
    };
    let (pending, reply) = PendingCommand::new(command, Instant::now() + REGISTER_TIMEOUT);
    if core.queue.send(pending).await.is_ok()
        && let Ok(Err(error)) = reply.await
    {
        tracing::debug!(error = %error, "failed to report to the cluster that the broker has started");
    }
}

/// Stops or restarts the broker because it runs on an old copy of its data directory, which must no longer be
/// used.
async fn handle_old_copy(core: &SharedMetadataContext, image: &MetadataImage, evidence: OldCopyEvidence) {
    // Do this before writing anything: from now on, this broker's votes and acknowledgements must not count.
    core.groups.peers().incarnations().mark_old_copy(evidence);
    let newest = core.identity.borrow().incarnations.newest();
    let was_registered = own_start_entry(core, image).is_some_and(|entry| Some(entry.start()) == newest);
    if was_registered && let OldCopyEvidence::MissingStart(missing) = evidence {
        // This directory was the current one until now. Either a later start happened on a copy, or the
        // machine was rolled back while it was running.
        return core.env.fatal.stop(format!(
            "broker {} was also started on a copy of this data directory (startup number {}). If both \
             instances are running, stop one. This directory may have the only copy of acknowledged writes, so do \
             not erase it. See \"Rolled-back disks\" in docs/delivery-guarantees.md",
            core.broker_id(),
            missing.number
        ));
    }
    match core.update_node_identity(|node| node.outdated = true).await {
        Ok(_) => core.env.fatal.restart(
            "the data directory is an old copy: this broker has voted and acknowledged records since \
             the copy was made; quarantining the directory's contents and restarting with an empty \
             directory",
        ),
        Err(error) => core.env.fatal.stop(identity_write_error(&error)),
    }
}
