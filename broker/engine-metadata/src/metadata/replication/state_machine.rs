//! The openraft state machine of the metadata group. It decodes and applies commands, publishes the new
//! image, and responds to proposers.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use disk::locked;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use raft_store::{CommittedLeaderId, Entry, LogId, LogPosition, Membership, Payload, StoredMembership};
use tokio::sync::watch;

use crate::group::GroupCommand;
use crate::metadata::command::{Command, CommandReplies, decode_commands};
use crate::metadata::feature_level;
use crate::metadata::image::MetadataImage;
use crate::metadata::storage::snapshot_format::AppliedMetadataState;
use crate::metadata::storage::snapshot_store::{
    EncodedMetadataSnapshot, NewestValidSnapshot, SnapshotLoadError, SnapshotStore,
};
use crate::raft::{SnapshotMeta, TypeConfig, TypeErasedValue};
use crate::runtime::{FatalShutdown, InternalBrokerEvent, ReplicaEventReporter};

type Snapshot = openraft::storage::Snapshot<CommittedLeaderId, Membership, EncodedMetadataSnapshot>;
type Responder = openraft::storage::ApplyResponder<TypeConfig>;

/// Maximum number of entries to apply before publishing the image and responding to their proposers.
const MAX_UNPUBLISHED_ENTRIES: usize = 64;

/// State that the state machine shares with its snapshot builders and with readers of the image.
pub(crate) struct StateMachineShared {
    files: SnapshotStore,
    current: Mutex<Option<LatestSnapshot>>,
    pub(crate) image: watch::Sender<Arc<MetadataImage>>,
    /// The image as of the last change to anything other than consumer groups. Offset commits do not wake its
    /// subscribers.
    pub(crate) topology: watch::Sender<Arc<MetadataImage>>,
    /// The image as of the last change to consumer groups or the topics that they read, ignoring offset
    /// commits.
    pub(crate) groups: watch::Sender<Arc<MetadataImage>>,
    /// The term of the last entry that the published images include.
    applied_term: AtomicU64,
    /// Total size of the commands that were applied since the broker started, in bytes.
    applied_bytes: AtomicU64,
    fatal: FatalShutdown,
}

/// Which watch channels must receive the next image.
#[derive(Debug, Clone, Copy, Default)]
struct ChangedImageSections {
    topology: bool,
    groups: bool,
}

impl ChangedImageSections {
    const ALL: Self = Self { topology: true, groups: true };

    fn record(&mut self, command: &Command) {
        match command.without_fence() {
            Command::Group { command, .. } if command.is_commit() => {}
            Command::Transaction { .. }
            | Command::RecordMarkers(_)
            | Command::EvictTransactionalIds(_)
            | Command::ReportLogStart(..)
            | Command::Schema(_) => {}
            Command::Group { .. } => self.groups = true,
            _ => *self = Self::ALL,
        }
    }
}

/// The latest snapshot and its Raft metadata.
#[derive(Clone)]
struct LatestSnapshot {
    meta: SnapshotMeta,
    snapshot: EncodedMetadataSnapshot,
}

impl StateMachineShared {
    fn update_snapshot(&self, current: LatestSnapshot) {
        let mut slot = locked(&self.current);
        if slot.as_ref().is_none_or(|old| old.meta.last_log_id < current.meta.last_log_id) {
            *slot = Some(current);
        }
    }

    /// Returns the term of the last entry that the published images include. On the leader of that term, the
    /// images include everything that earlier leaders committed.
    pub(crate) fn applied_term(&self) -> u64 {
        self.applied_term.load(Ordering::Acquire)
    }

    /// Returns the image as of the last change to consumer groups, ignoring offset commits.
    pub(crate) fn groups_image(&self) -> Arc<MetadataImage> {
        self.groups.borrow().clone()
    }

    /// Returns the total size of the commands that were applied since the broker started, in bytes.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the newest snapshot, in bytes.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        locked(&self.current).as_ref().map_or(0, |current| current.snapshot.bytes.len() as u64)
    }

    /// Repairs the snapshot files from memory, and returns those that were damaged. Blocks on disk I/O.
    pub(crate) fn repair_snapshot_files(&self) -> Result<Vec<std::path::PathBuf>, disk::DiskError> {
        let current = locked(&self.current).clone();
        current.map_or(Ok(Vec::new()), |current| self.files.repair(&current.snapshot))
    }

    /// Position of the newest snapshot.
    pub(crate) fn snapshot_position(&self) -> Option<LogPosition> {
        locked(&self.current)
            .as_ref()
            .and_then(|current| current.meta.last_log_id.as_ref().map(LogPosition::from_log_id))
    }

    /// Returns the index up to which the log can be purged, because neither retained snapshot needs those
    /// entries.
    pub(crate) fn fallback_index(&self) -> Result<Option<u64>, SnapshotLoadError> {
        self.files.fallback_index()
    }
}

/// Applies committed entries of the metadata log and publishes the resulting images.
pub(crate) struct MetadataRaftStateMachine {
    applied: AppliedMetadataState,
    shared: Arc<StateMachineShared>,
    changed: ChangedImageSections,
    probe: ReplicaEventReporter,
}

impl MetadataRaftStateMachine {
    /// Restores the state from the latest snapshot. Later entries are replayed from the log.
    ///
    /// # Errors
    /// [`SnapshotLoadError`] if snapshots exist but none of them is valid.
    pub(crate) fn open(
        files: SnapshotStore,
        fatal: FatalShutdown,
        probe: ReplicaEventReporter,
    ) -> Result<(Self, Arc<StateMachineShared>), SnapshotLoadError> {
        let loaded = files.load()?.map(|NewestValidSnapshot { applied, snapshot }| {
            let current = LatestSnapshot { meta: snapshot_meta(&applied), snapshot };
            (applied, current)
        });
        let (applied, current) = loaded.unzip();
        let applied = applied.unwrap_or_default();
        if let Some(upto) = applied.last {
            probe.emit(|of| InternalBrokerEvent::SnapshotFound { replica: of, last_included: upto });
        }
        let initial_image = Arc::new(applied.state.image().clone());
        let shared = Arc::new(StateMachineShared {
            files,
            current: Mutex::new(current),
            image: watch::Sender::new(initial_image.clone()),
            topology: watch::Sender::new(initial_image.clone()),
            groups: watch::Sender::new(initial_image),
            applied_term: AtomicU64::new(applied.last.map_or(0, |last| last.term)),
            applied_bytes: AtomicU64::new(0),
            fatal,
        });
        Ok((
            Self { applied, shared: shared.clone(), changed: ChangedImageSections::default(), probe },
            shared,
        ))
    }

    fn apply_entry(&mut self, entry: Entry) -> io::Result<CommandReplies> {
        let position = LogPosition::from_log_id(&entry.log_id);
        let index = position.index;
        let next = self.applied.last.map_or(0, |last| last.index + 1);
        assert_eq!(index, next, "entries must be applied in order without gaps");
        self.applied.state.advance_version(index);
        self.applied.last = Some(position);
        if self.applied.state.image().feature_level >= feature_level::LOST_DATA_DETECTION {
            self.applied.terms.record(position);
        }
        self.probe.emit(|of| InternalBrokerEvent::Applied { replica: of, position, end: 0 });
        let mut replies = CommandReplies { index, results: Vec::new() };
        match entry.payload {
            Payload::Blank => self.changed.topology = true,
            Payload::Normal(data) => {
                self.shared.applied_bytes.fetch_add(data.body.len() as u64, Ordering::Relaxed);
                let commands = decode_commands(&data.body).map_err(|error| {
                    // Skipping the entry would make this replica diverge from the others.
                    let reason = format!("failed to decode entry {index} of the metadata log: {error}");
                    self.shared.fatal.stop(reason.clone());
                    io::Error::new(io::ErrorKind::InvalidData, reason)
                })?;
                for command in &commands {
                    self.changed.record(command);
                    if let Command::Group { command: GroupCommand::Expire { member, .. }, .. } = command {
                        self.probe.emit(|_| InternalBrokerEvent::MemberEvicted { member: *member, index });
                    }
                }
                replies.results = self.applied.state.apply_all(index, &commands);
                assert_eq!(replies.results.len(), commands.len(), "each command must have exactly one reply");
            }
            Payload::Membership(membership) => {
                self.changed.topology = true;
                self.applied.set_membership(StoredMembership::new(Some(entry.log_id), membership));
            }
        }
        Ok(replies)
    }

    /// Publishes the image and then responds, so that a proposer that has its reply can see the effect in the
    /// image.
    fn publish(&mut self, responses: &mut Vec<(Responder, CommandReplies)>) {
        let changed = std::mem::take(&mut self.changed);
        let image = Arc::new(self.applied.state.image().clone());
        // Update the main image first, so that it is current when the subscribers of the other channels wake
        // up.
        self.shared.image.send_replace(image.clone());
        if changed.topology {
            self.shared.topology.send_replace(image.clone());
        }
        if changed.groups {
            self.shared.groups.send_replace(image);
        }
        self.shared.applied_term.store(self.applied.last.map_or(0, |last| last.term), Ordering::Release);
        for (responder, replies) in responses.drain(..) {
            responder.send(TypeErasedValue::new(replies));
        }
    }
}

impl std::fmt::Debug for MetadataRaftStateMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MetadataMachine(applied {:?})", self.applied.last)
    }
}

fn snapshot_meta(applied: &AppliedMetadataState) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: applied.last.map(LogPosition::log_id),
        last_membership: applied.membership.clone(),
    }
}

impl RaftStateMachine<TypeConfig> for MetadataRaftStateMachine {
    type SnapshotData = EncodedMetadataSnapshot;
    type SnapshotBuilder = MetadataSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied.last.map(LogPosition::log_id), self.applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut responses = Vec::new();
        let mut unpublished = 0;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let replies = self.apply_entry(entry)?;
            responses.extend(responder.map(|responder| (responder, replies)));
            unpublished += 1;
            if unpublished == MAX_UNPUBLISHED_ENTRIES {
                self.publish(&mut responses);
                unpublished = 0;
            }
        }
        self.publish(&mut responses);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        MetadataSnapshotBuilder { applied: self.applied.clone(), shared: self.shared.clone() }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: EncodedMetadataSnapshot,
    ) -> Result<(), io::Error> {
        let bytes = snapshot.bytes.clone();
        let decoded = self.shared.files.run_blocking(move || AppliedMetadataState::decode_snapshot(&bytes));
        let applied = decoded.await.map_err(io::Error::other)?;
        if applied.last.map(|last| last.index) != Some(snapshot.index) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the snapshot's contents do not match its index",
            ));
        }
        let upto = applied.last;
        self.probe.emit(|of| InternalBrokerEvent::Installing { replica: of, last_included: upto });
        self.shared.files.save(snapshot.clone()).await.map_err(io::Error::other)?;
        self.shared.update_snapshot(LatestSnapshot { meta: snapshot_meta(&applied), snapshot });
        self.applied = applied;
        self.changed = ChangedImageSections::ALL;
        self.publish(&mut Vec::new());
        self.probe.emit(|of| InternalBrokerEvent::Installed { replica: of, last_included: upto, end: 0 });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let current = locked(&self.shared.current).clone();
        Ok(current.map(|current| Snapshot { meta: current.meta, snapshot: current.snapshot }))
    }
}

/// Writes a copy of the state as a snapshot while the state machine continues to apply entries.
pub(crate) struct MetadataSnapshotBuilder {
    applied: AppliedMetadataState,
    shared: Arc<StateMachineShared>,
}

impl RaftSnapshotBuilder<TypeConfig> for MetadataSnapshotBuilder {
    type SnapshotData = EncodedMetadataSnapshot;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let Some(last) = self.applied.last else {
            return Err(io::Error::other("no entry has been applied yet"));
        };
        let meta = snapshot_meta(&self.applied);
        let existing = locked(&self.shared.current).clone().filter(|current| current.meta == meta);
        if let Some(current) = existing {
            return Ok(Snapshot { meta, snapshot: current.snapshot });
        }
        // With many groups a snapshot has tens of megabytes, so encode it off the threads that serve
        // requests.
        let applied = self.applied.clone();
        let bytes = self
            .shared
            .files
            .run_blocking(move || applied.encode_snapshot())
            .await
            .map_err(io::Error::other)?;
        let snapshot = EncodedMetadataSnapshot { index: last.index, bytes: bytes.into() };
        self.shared.files.save(snapshot.clone()).await.map_err(io::Error::other)?;
        self.shared.update_snapshot(LatestSnapshot { meta: meta.clone(), snapshot: snapshot.clone() });
        Ok(Snapshot { meta, snapshot })
    }
}
