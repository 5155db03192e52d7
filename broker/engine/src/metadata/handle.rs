//! The handle to the cluster's metadata that the rest of the broker holds.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use raft_store::{LogPosition, NodeIdentity, Wal, layout};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::classic::{self, table::ClassicGroups};
use super::command::{Command, CommandReply};
use super::core::{Core, MetadataConfig, SERVICE};
use super::era::EraError;
use super::founding::{FoundingError, Promises};
use super::group_changes::{self, WatchedGroups};
use super::heartbeats;
use super::image::MetadataImage;
use super::loads::Loads;
use super::machine::{MetadataMachine, MetadataSnapshots};
use super::pending::{Done, Heartbeat, Pending, no_quorum};
use super::proposer::{self, Lane};
use super::quorum::Quorum;
use super::recovery::{self, ClusterRecovery};
use super::service::Service;
use super::snapshot::{SnapshotError, SnapshotFiles};
use super::{bootstrap, controller, coordinator, era, flush, starts};
use crate::raft::{Barred, GroupError, GroupStatus, Groups, LocalIdentity, Machine, OpenGroup, Profile};
use crate::runtime::Seams;

mod classic_calls;
mod groups;

/// After this long without a majority of the metadata group there is no new leader to be expected at once. With
/// [`LOST_LOOK`] it is less than a producer waits for one broker.
const LOST_AFTER: Duration = Duration::from_millis(1_500);
/// Pause between two looks whether there is a majority.
const LOST_LOOK: Duration = Duration::from_millis(100);
/// Bytes of commits that may wait: half of what one call to the metadata leader may carry.
const COMMIT_ROOM: usize = 8 << 20;

/// Everything that metadata is built from.
pub struct MetadataParts {
    /// Doors to the world.
    pub seams: Seams,
    /// The broker's WAL, for checkpoints.
    pub wal: Wal,
    /// Raft groups and peers.
    pub groups: Groups,
    /// Settings.
    pub config: MetadataConfig,
    /// The data directory.
    pub root: PathBuf,
    /// Whose data directory it is.
    pub node: NodeIdentity,
    /// Who this broker is, as the peer links say it; the cluster id is filled in when there is one.
    pub identity: watch::Sender<Arc<LocalIdentity>>,
}

/// Why metadata could not be started.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// The snapshots on disk cannot be used.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The state in the data directory is of another cluster than the directory.
    #[error(
        "the data directory belongs to cluster {directory}, but the metadata in it belongs to cluster \
             {state}; it contains files from different clusters"
    )]
    WrongCluster {
        /// Of `meta.properties`.
        directory: Uuid,
        /// Of the state.
        state: Uuid,
    },
    /// The metadata group could not be opened.
    #[error("failed to open the metadata group")]
    Group(#[from] GroupError),
    /// What the broker promised to founders of a cluster cannot be read.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// The broker cannot begin in its cluster's era.
    #[error(transparent)]
    Era(#[from] EraError),
}

/// The cluster's metadata; cheap to clone.
#[derive(Clone)]
pub struct Metadata {
    pub(super) core: Arc<Core>,
}

impl Metadata {
    /// Restores the state, opens the metadata group, and begins to found, join or come back to a cluster. Returns at
    /// once; [`Metadata::joined`] tells when the broker is part of its cluster.
    ///
    /// # Errors
    /// [`MetadataError`] if the data directory cannot be used. What shows only later (another cluster, a broker id in
    /// use) stops the broker through its [`crate::runtime::Fatal`].
    pub fn start(parts: MetadataParts) -> BoxFuture<'static, Result<Self, MetadataError>> {
        // Boxed, as all that the program calls of the engine: it is compiled here, and not again with each of its edits.
        Self::open(parts).boxed()
    }

    async fn open(parts: MetadataParts) -> Result<Self, MetadataError> {
        let MetadataParts { seams, wal, groups, config, root, mut node, identity } = parts;
        era::forget_earlier(&seams, &wal, (&root, &node)).await?;
        let files = SnapshotFiles::new(seams.disk.clone(), seams.io.clone(), &root);
        remove_keyed(&seams, &root).await;
        let probe = seams.probe.of_replica(RaftGroupId::METADATA.0, node.metadata_replica);
        let (machine, shared) = MetadataMachine::open(files, seams.fatal.clone(), probe)?;
        let image = shared.image.subscribe();
        let state = image.borrow().cluster_id;
        if let Some(directory) = node.cluster_id.filter(|id| !state.is_nil() && *id != state) {
            return Err(MetadataError::WrongCluster { directory, state });
        }
        let known = LogPosition { term: shared.applied_term(), index: image.borrow().version };
        era::settle(&seams, &wal, (&root, &mut node), known).await?;
        let promises = open_promises(&seams, &root, node.cluster_id.is_some()).await?;
        let open = OpenGroup {
            group: RaftGroupId::METADATA,
            replica: ReplicaId(node.metadata_replica),
            profile: Profile::Metadata,
            topic: Uuid::nil(),
            partition: 0,
            barred: Barred::default(),
        };
        // Before the group votes: a peer may come back on an old copy of its directory.
        groups.peers().proofs().know(starts::registered(&image.borrow()));
        groups.peers().proofs().know(starts::in_log(&wal, open.replica).await);
        let group =
            groups.open(open, Machine::new(machine), Arc::new(MetadataSnapshots(shared.clone()))).await?;
        let (queue, commands) = mpsc::channel(proposer::QUEUE);
        let (commits, committed) = mpsc::channel(proposer::QUEUE);
        let (heartbeats, heard) = mpsc::channel(heartbeats::QUEUE);
        let core = Arc::new(Core {
            seams,
            wal,
            groups,
            group,
            shared,
            image,
            config,
            queue,
            commits,
            commit_room: Arc::new(Semaphore::new(COMMIT_ROOM)),
            heartbeats,
            watched_groups: Arc::new(WatchedGroups::default()),
            sessions: std::sync::Mutex::default(),
            classic: ClassicGroups::default(),
            root,
            identity,
            node: tokio::sync::Mutex::new(node),
            promises: tokio::sync::Mutex::new(promises),
            met: std::sync::Mutex::default(),
            arrived: watch::Sender::new(false),
            waits_for: std::sync::Mutex::default(),
            loads: watch::Sender::default(),
        });
        core.publish_directory();
        core.groups.peers().serve(SERVICE, Arc::new(Service(core.clone())));
        spawn(&core, Queues { commands, commits: committed, heartbeats: heard });
        Ok(Self { core })
    }

    /// The present image.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.core.image()
    }

    /// Every new image that differs in more than consumer groups; images may be skipped, never reordered.
    pub fn watch_topology(&self) -> watch::Receiver<Arc<MetadataImage>> {
        self.core.shared.topology.subscribe()
    }

    /// Every new image that differs in consumer groups, but not only in their offsets, or in topics.
    pub fn watch_groups(&self) -> watch::Receiver<Arc<MetadataImage>> {
        self.core.shared.groups.subscribe()
    }

    /// Every new image, commits included; images may be skipped, never reordered.
    pub fn watch(&self) -> watch::Receiver<Arc<MetadataImage>> {
        let mut images = self.core.image.clone();
        // A clone has seen as little as what it was cloned from: whoever waited with it would not wait.
        images.mark_unchanged();
        images
    }

    /// Makes a change of the cluster's state, here or through the metadata leader, and waits until this broker's image
    /// shows it.
    ///
    /// # Errors
    /// The refusal of the state machine (definite), `NoQuorum` if no leader was found in time (definite), or
    /// `OutcomeUnknown` if the change may have been made.
    ///
    /// # Cancel safety
    /// Dropping the future does not take the command back.
    pub async fn propose(&self, command: Command, deadline: Duration) -> Result<CommandReply, ApiError> {
        let until = Instant::now() + deadline;
        Ok(self.send(&self.core.queue, command, until, None).await?.reply)
    }

    /// Sends a command on its way and waits until this broker's image shows what it did.
    async fn send(
        &self,
        queue: &mpsc::Sender<Pending>,
        command: Command,
        until: Instant,
        room: Option<OwnedSemaphorePermit>,
    ) -> Result<Done, ApiError> {
        let (mut pending, reply) = Pending::new(command, until);
        if let Some(room) = room {
            pending = pending.holding(room);
        }
        match tokio::time::timeout_at(until, queue.send(pending)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(stopping(ErrorCode::ShuttingDown)),
            Err(_) => return Err(no_quorum()),
        }
        // The proposer answers at the deadline by itself, with what it knows about the outcome.
        let done = reply.await.map_err(|_| stopping(ErrorCode::OutcomeUnknown))??;
        // Late is not wrong: the change is made, this broker only does not show it yet.
        let _ = self.shows(done.index, until).await;
        Ok(done)
    }

    /// State of the metadata group on this broker.
    pub fn status(&self) -> Option<GroupStatus> {
        self.core.status()
    }

    /// The metadata leader's broker, as far as this one knows.
    pub fn controller(&self) -> Option<BrokerId> {
        self.core.leader()
    }

    /// Tells what the brokers carry: it counts for where replicas go while this one leads the metadata group.
    pub fn set_loads(&self, loads: Loads) {
        self.core.loads.send_replace(Arc::new(loads));
    }

    /// True if this broker leads the metadata group.
    pub fn leads(&self) -> bool {
        self.core.leads()
    }

    /// The brokers that lack room on their disks, by their own word.
    pub fn short_of_room(&self) -> BTreeSet<BrokerId> {
        self.core.saying(|broker| broker.short_of_room)
    }

    /// The maximum number of replicas on this broker, as determined at startup.
    pub fn replica_limit(&self) -> u32 {
        self.core.config.replica_limit
    }

    /// The brokers that get no replicas: they lack room, or refuse records for another reason.
    pub fn full(&self) -> BTreeSet<BrokerId> {
        self.core.full()
    }

    /// Tells the other brokers whether this one lacks room on its disk. Deleted topics that it holds go at once then.
    pub fn say_short_of_room(&self, short: bool) {
        self.core.say(|identity| identity.short_of_room = short);
    }

    /// Tells the other brokers whether this one refuses records, because it lacks disk space or descriptors: then they hand it no
    /// leaderships.
    pub fn say_refuses_records(&self, refuses: bool) {
        self.core.say(|identity| identity.refuses_records = refuses);
    }

    /// What this broker hears of those that vote on metadata. Without a majority of them its image is old.
    pub fn quorum(&self) -> Quorum {
        self.core.quorum()
    }

    /// Ends once a majority of those that vote on metadata has been silent for a while, with the error for whoever waits for a
    /// change and has less time than such a silence may last.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn lost_quorum(&self) -> ApiError {
        while self.quorum().lost_for.is_none_or(|silence| silence < LOST_AFTER) {
            tokio::time::sleep(LOST_LOOK).await;
        }
        no_quorum()
    }

    /// Brokers that are here and not registered yet: founders of the cluster, and others that greeted this one lately.
    pub fn joining(&self) -> BTreeSet<BrokerId> {
        let (image, greeted) = (self.image(), self.core.fresh_seen());
        let founders = image.metadata_voters.iter().map(|member| member.broker);
        let here = greeted.into_iter().map(|broker| broker.id).chain(founders);
        here.filter(|broker| image.broker(*broker).is_none()).collect()
    }

    /// What this broker waits for on its way into the cluster; empty if nothing is known.
    pub fn waits_for(&self) -> String {
        locked(&self.core.waits_for).clone()
    }

    /// This broker.
    pub fn me(&self) -> BrokerId {
        self.core.me()
    }

    /// The feature level that each living broker knows, by its own word.
    pub fn levels(&self) -> std::collections::BTreeMap<BrokerId, u32> {
        self.core.levels()
    }

    /// True if an image knows the disk that this broker runs on. An older image may place replicas here that an earlier
    /// disk had: a broker that starts on an empty one applies the whole history again, and passes through such images.
    pub fn knows_own_disk(&self, image: &MetadataImage) -> bool {
        let identity = self.core.identity.borrow();
        image.broker(identity.broker_id).is_some_and(|known| known.incarnation == identity.incarnation)
    }

    /// True once this start of the broker is part of its cluster: the metadata leader has registered it, and the image
    /// is at least as new as that. An image from the disk alone does not count.
    pub fn is_joined(&self) -> bool {
        *self.core.arrived.borrow()
    }

    /// Waits until [`Metadata::is_joined`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn joined(&self) {
        let mut arrived = self.core.arrived.subscribe();
        if arrived.wait_for(|arrived| *arrived).await.is_err() {
            // Unreachable while this handle holds the sender.
            std::future::pending::<()>().await;
        }
    }

    /// With whom the cluster would go on without its majority.
    ///
    /// # Errors
    /// `Conflict` with the reason for which it must not, or cannot yet.
    pub async fn plan_recovery(&self) -> Result<ClusterRecovery, ApiError> {
        recovery::plan_recovery(&self.core).await
    }

    /// Lets the cluster go on. `gone`: the brokers that are gone for good, by the operator's word.
    ///
    /// # Errors
    /// As [`Metadata::plan_recovery`]; also if other brokers are missing than those.
    pub async fn recover(&self, gone: &BTreeSet<BrokerId>) -> Result<ClusterRecovery, ApiError> {
        recovery::recover(&self.core, gone).await
    }

    /// Hands the leadership of the metadata group to another voter that is alive and caught up, if this broker has it.
    pub fn hand_over(&self, deadline: Duration) -> BoxFuture<'_, ()> {
        controller::hand_over(&self.core, deadline).boxed()
    }
}

impl std::fmt::Debug for Metadata {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Metadata(image {})", self.core.image.borrow().version)
    }
}

fn stopping(code: ErrorCode) -> ApiError {
    ApiError::new(code, "the broker is shutting down").reason("it no longer accepts metadata changes")
}

/// Promises to founders; a broker that has its cluster needs none, and a crash may have left the file.
async fn open_promises(seams: &Seams, root: &Path, has_cluster: bool) -> Result<Promises, FoundingError> {
    let (disk, root) = (seams.disk.clone(), root.to_path_buf());
    let opened = seams.io.run(move || {
        if has_cluster {
            Promises::remove(disk.as_ref(), &root)?;
            return Ok(Promises::default());
        }
        Promises::load(disk.as_ref(), &root)
    });
    opened.await
}

/// Earlier versions kept the state a second time, for faster starts; they do without it when it is gone.
async fn remove_keyed(seams: &Seams, root: &Path) {
    let (disk, dir) = (seams.disk.clone(), layout::keyed_dir(root));
    if let Err(error) = seams.io.run(move || disk.remove_dir_all(&dir)).await {
        tracing::debug!(%error, "failed to delete legacy metadata files, will retry at the next start");
    }
}

/// What the tasks behind the handle take from.
struct Queues {
    commands: mpsc::Receiver<Pending>,
    commits: mpsc::Receiver<Pending>,
    heartbeats: mpsc::Receiver<Heartbeat>,
}

/// The tasks behind the handle.
fn spawn(core: &Arc<Core>, queues: Queues) {
    let tasks = core.seams.tasks.child("metadata");
    let token = tasks.token();
    let Queues { commands, commits, heartbeats } = queues;
    tasks.spawn("metadata-proposer", 0, proposer::run(core.clone(), Lane::CHANGES, commands, token.clone()));
    tasks.spawn("metadata-commits", 0, proposer::run(core.clone(), Lane::COMMITS, commits, token.clone()));
    tasks.spawn("metadata-heartbeats", 0, heartbeats::run(core.clone(), heartbeats, token.clone()));
    tasks.spawn("metadata-coordinator", 0, coordinator::run(core.clone(), token.clone()));
    tasks.spawn("metadata-classic-groups", 0, classic::run(core.clone(), token.clone()));
    let (watched, images) = (core.watched_groups.clone(), core.shared.groups.subscribe());
    tasks.spawn("metadata-group-changes", 0, group_changes::run(watched, images, token.clone()));
    tasks.spawn("metadata-bootstrap", 0, bootstrap::run(core.clone(), token.clone()));
    tasks.spawn("metadata-controller", 0, controller::run(core.clone(), token.clone()));
    tasks.spawn("metadata-flush", 0, flush::run(core.clone(), token.clone()));
    tasks.spawn("metadata-starts", 0, starts::run(core.clone(), token.clone()));
    tasks.spawn("metadata-later-era", 0, era::fall_in(core.clone(), token.clone()));
    let core = core.clone();
    tasks.spawn("metadata-directory", 0, async move {
        let mut image = core.shared.topology.subscribe();
        loop {
            tokio::select! {
                biased;
                () = token.cancelled() => return,
                changed = image.changed() => if changed.is_err() { return },
            }
            core.publish_directory();
        }
    });
}
