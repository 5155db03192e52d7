//! State shared by all metadata tasks: the Raft group, the image, this broker's identity and the addresses of
//! its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use raft_store::codec::CodecError;
use raft_store::{Era, IdentityError, NodeIdentity, Wal};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use uuid::Uuid;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::classic::table::ClassicGroups;
use super::command::{BrokerRegistration, Command};
use super::fields::Fields;
use super::founding::{Birth, Outbid, Promises};
use super::group_changes::WatchedGroups;
use super::image::MetadataImage;
use super::image::REPLICA_LIMIT;
use super::level;
use super::loads::Loads;
use super::machine::Shared;
use super::message::{Whereabouts, gained, registration, whereabouts};
use super::pending::{Heartbeat, Pending};
use super::quorum::Quorum;
use super::sessions::Sessions;
use crate::raft::{
    Group, GroupStatus, Groups, Hello, LocalIdentity, PeerAddress, PeerHealth, Role, Verdict, Witnesses,
};
use crate::runtime::Seams;

/// The id of the metadata RPC service on peer links.
pub(crate) const SERVICE: u8 = 1;
/// A fresh broker (one with no cluster and no log) is forgotten if it has not been seen for this long.
const FRESH_FOR: Duration = Duration::from_secs(3);

/// The broker settings that the metadata subsystem uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataConfig {
    /// `cluster.name`.
    pub cluster_name: String,
    /// `cluster.seeds`: the peer addresses to contact for discovery.
    pub seeds: Vec<String>,
    /// Number of brokers that bootstrap a cluster together.
    pub bootstrap_expect: u32,
    /// `cluster.metadata_voters`.
    pub metadata_voters: u32,
    /// How long the data of a deleted topic is kept.
    pub delete_retention: Duration,
    /// How long the offsets of an unused consumer group are retained.
    pub offset_retention: Duration,
    /// `cluster.replace_after`.
    pub replace_after: Duration,
    /// `cluster.rebalance`.
    pub rebalance: bool,
    /// `limits.replicas`, or its default.
    pub replica_limit: u32,
}

/// State shared by all metadata tasks. Each broker has one instance.
pub(crate) struct Core {
    pub(crate) seams: Seams,
    pub(crate) wal: Wal,
    pub(crate) groups: Groups,
    pub(crate) group: Group,
    pub(crate) shared: Arc<Shared>,
    pub(crate) image: watch::Receiver<Arc<MetadataImage>>,
    pub(crate) config: MetadataConfig,
    pub(crate) queue: mpsc::Sender<Pending>,
    pub(crate) commits: mpsc::Sender<Pending>,
    /// Limits the total size of pending offset commits. One permit is one byte.
    pub(crate) commit_room: Arc<Semaphore>,
    pub(crate) heartbeats: mpsc::Sender<Heartbeat>,
    pub(crate) watched_groups: Arc<WatchedGroups>,
    pub(crate) sessions: Mutex<Sessions>,
    /// The classic protocol groups, while this broker is their coordinator.
    pub(crate) classic: ClassicGroups,
    pub(crate) root: PathBuf,
    pub(crate) identity: watch::Sender<Arc<LocalIdentity>>,
    pub(crate) node: tokio::sync::Mutex<NodeIdentity>,
    /// This broker's Paxos acceptor state for cluster bootstrap.
    pub(crate) promises: tokio::sync::Mutex<Promises>,
    pub(crate) met: Mutex<Met>,
    /// True once the broker has registered since it started and the local image includes the registration.
    pub(crate) arrived: watch::Sender<bool>,
    /// What this broker is waiting for before it can join the cluster. Empty if unknown.
    pub(crate) waits_for: Mutex<String>,
    /// The latest broker and partition loads reported to this broker.
    pub(crate) loads: watch::Sender<Arc<Loads>>,
}

/// The brokers found through discovery.
#[derive(Default)]
pub(crate) struct Met {
    fresh: BTreeMap<BrokerId, (BrokerRegistration, Instant)>,
    addresses: BTreeMap<BrokerId, Located>,
}

/// The source of a broker address, ordered from least to most trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Word {
    /// Reported by another broker.
    Hearsay,
    /// Reported by the broker itself, in an accepted discovery message.
    Own,
}

/// A broker address learned through discovery.
#[derive(PartialEq)]
struct Located {
    address: PeerAddress,
    word: Word,
    /// The broker's address in the image at the time of discovery. Once the image has a different address,
    /// the image is more recent.
    image_said: Option<String>,
}

impl Core {
    /// Returns this broker's id.
    pub(crate) fn me(&self) -> BrokerId {
        self.identity.borrow().broker_id
    }

    /// Returns the cluster time for timestamps in commands, as Unix time in milliseconds.
    pub(crate) fn now_ms(&self) -> i64 {
        self.groups.peers().time().now_ms()
    }

    /// Returns the time to use for age-based deletion, as Unix time in milliseconds, or `None` while the
    /// cluster time is uncertain.
    pub(crate) fn removal_ms(&self) -> Option<i64> {
        self.groups.peers().time().for_removal().ok()
    }

    /// Returns this broker's registration.
    pub(crate) fn registration(&self) -> BrokerRegistration {
        registration(&self.identity.borrow())
    }

    /// Builds the command that registers this broker in a cluster at the given feature level.
    pub(crate) fn register(&self, level: u32) -> Result<Command, CodecError> {
        let (broker, time_ms) = (self.registration(), self.now_ms());
        if level < level::SECOND {
            return Ok(Command::RegisterBroker { broker, time_ms });
        }
        Ok(Command::Register { broker, gained: self.registration_fields(level)?, time_ms })
    }

    /// Returns the tagged fields of this broker's registration at the given feature level.
    pub(crate) fn registration_fields(&self, level: u32) -> Result<Fields, CodecError> {
        let fields = gained(&self.identity.borrow())?;
        if level < level::REPLICA_LIMITS {
            return Ok(fields);
        }
        fields.with(REPLICA_LIMIT, &self.config.replica_limit)
    }

    /// Returns the current metadata image.
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.image.borrow().clone()
    }

    /// Returns the local Raft status of the metadata group.
    pub(crate) fn status(&self) -> Option<GroupStatus> {
        self.groups.status(RaftGroupId::METADATA)
    }

    /// Returns the broker that leads the metadata group, if known.
    pub(crate) fn leader(&self) -> Option<BrokerId> {
        self.status()?.leader.map(|(_, broker)| broker)
    }

    /// True if this broker leads the metadata group.
    pub(crate) fn leads(&self) -> bool {
        self.status().is_some_and(|status| status.role == Role::Leader)
    }

    /// Records that a fresh broker was discovered.
    pub(crate) fn saw_fresh(&self, broker: BrokerRegistration) {
        locked(&self.met).fresh.insert(broker.id, (broker, Instant::now()));
    }

    /// Records that a broker is no longer fresh.
    pub(crate) fn saw_member(&self, broker: BrokerId) {
        locked(&self.met).fresh.remove(&broker);
    }

    /// Returns the recently seen fresh brokers, ordered by id.
    pub(crate) fn fresh_seen(&self) -> Vec<BrokerRegistration> {
        let mut met = locked(&self.met);
        met.fresh.retain(|_, (_, seen)| seen.elapsed() < FRESH_FOR);
        met.fresh.values().map(|(broker, _)| broker.clone()).collect()
    }

    /// Records broker addresses. A recorded address takes precedence over the image, and an indirect report
    /// never replaces a direct one.
    pub(crate) fn located(&self, word: Word, found: impl IntoIterator<Item = Whereabouts>) {
        let (me, image) = (self.me(), self.image());
        let mut changed = false;
        {
            let mut met = locked(&self.met);
            for place in found.into_iter().filter(|place| place.broker != me && !place.peer.is_empty()) {
                let image_said = image.broker(place.broker).map(|known| known.peer.clone());
                let address = PeerAddress { addr: place.peer, incarnation: place.incarnation };
                let located = Located { address, word, image_said };
                let known = met.addresses.get(&place.broker);
                if known.is_some_and(|known| known.word > word || *known == located) {
                    continue;
                }
                met.addresses.insert(place.broker, located);
                changed = true;
            }
        }
        if changed {
            self.publish_directory();
        }
    }

    /// Publishes the broker addresses to the peer links. Addresses discovered since the image was updated
    /// override those in the image.
    pub(crate) fn publish_directory(&self) {
        let image = self.image();
        let mut directory = BTreeMap::new();
        {
            let mut met = locked(&self.met);
            met.addresses.retain(|id, located| {
                image.broker(*id).map(|known| &known.peer) == located.image_said.as_ref()
            });
            directory.extend(met.addresses.iter().map(|(id, located)| (*id, located.address.clone())));
        }
        for broker in image.brokers.values() {
            let address = PeerAddress { addr: broker.peer.clone(), incarnation: broker.incarnation };
            directory.entry(broker.id).or_insert(address);
        }
        directory.remove(&self.me());
        self.groups.peers().proofs().trust(self.witnesses(&image));
        self.groups.peers().proofs().know_removed(image.removed.keys().copied());
        self.groups.peers().set_directory(directory);
        self.groups.peers().set_level(image.feature_level);
    }

    /// Returns the addresses of the peers that are trusted to judge whether this broker's data directory is
    /// current.
    fn witnesses(&self, image: &MetadataImage) -> Witnesses {
        let own = self.identity.borrow().peer.clone();
        let is_at_home = image.broker(self.me()).is_some_and(|known| known.peer == own);
        let members = image.brokers.values().filter(|_| is_at_home).map(|broker| broker.peer.clone());
        let mut witnesses =
            Witnesses { seeds: self.config.seeds.iter().cloned().collect(), members: members.collect() };
        witnesses.seeds.remove(&own);
        witnesses.members.remove(&own);
        witnesses
    }

    /// Returns the peer endpoints of all brokers in the image.
    pub(crate) fn whereabouts(&self) -> Vec<Whereabouts> {
        self.image().brokers.values().map(|broker| whereabouts(broker)).collect()
    }

    /// Returns the highest feature level that each live broker reports, including this one.
    pub(crate) fn levels(&self) -> BTreeMap<BrokerId, u32> {
        let peers = words(self.groups.peers().health()).map(|(broker, hello)| (broker, hello.level));
        peers.chain([(self.me(), self.identity.borrow().level)]).collect()
    }

    /// Returns the state of the metadata quorum as seen by this broker.
    pub(crate) fn quorum(&self) -> Quorum {
        let members = self.status().map(|status| status.members).unwrap_or_default();
        Quorum::heard(self.me(), &members, &self.groups.peers().health())
    }

    /// Returns the live brokers, including this one, whose self-reported status satisfies `predicate`.
    pub(crate) fn saying(&self, says: impl Fn(&LocalIdentity) -> bool) -> BTreeSet<BrokerId> {
        let own = self.identity.borrow().clone();
        let peers = words(self.groups.peers().health()).filter(|(_, hello)| says(hello));
        peers.map(|(broker, _)| broker).chain(says(&own).then_some(own.broker_id)).collect()
    }

    /// Returns the live brokers that must not receive replicas because they are low on disk space or reject
    /// writes for another reason.
    pub(crate) fn full(&self) -> BTreeSet<BrokerId> {
        self.saying(|broker| broker.refuses_records || broker.short_of_room)
    }

    /// Updates this broker's self-reported status, and notifies its peers if it changed.
    pub(crate) fn say(&self, change: impl FnOnce(&mut LocalIdentity)) {
        self.identity.send_if_modified(|identity| {
            let mut changed = LocalIdentity::clone(identity);
            change(&mut changed);
            let is_news = changed != **identity;
            if is_news {
                *identity = Arc::new(changed);
            }
            is_news
        });
    }

    /// Returns the cluster id stored in the data directory.
    pub(crate) async fn cluster_id(&self) -> Option<Uuid> {
        self.node.lock().await.cluster_id
    }

    /// Returns the number of brokers required to bootstrap a cluster.
    pub(crate) fn founders_wanted(&self) -> usize {
        usize::try_from(self.config.bootstrap_expect.max(1)).unwrap_or(usize::MAX)
    }

    /// Updates the Paxos acceptor state. The change is durable before this returns.
    pub(crate) async fn promise<T>(
        &self,
        change: impl FnOnce(&mut Promises) -> Result<T, Outbid>,
    ) -> Result<Result<T, Outbid>, String> {
        let mut held = self.promises.lock().await;
        let mut next = held.clone();
        let done = match change(&mut next) {
            Ok(done) => done,
            Err(outbid) => return Ok(Err(outbid)),
        };
        if next != *held {
            let (disk, root, saved) = (self.seams.disk.clone(), self.root.clone(), next.clone());
            let written = self.seams.io.run(move || saved.save(disk.as_ref(), &root)).await;
            written.map_err(|error| format!("failed to persist the bootstrap state: {error}"))?;
            *held = next;
        }
        Ok(Ok(done))
    }

    /// Returns the bootstrap record that this broker last accepted, if any.
    pub(crate) async fn birth(&self) -> Option<Birth> {
        self.promises.lock().await.accepted().map(|(_, birth)| birth.clone())
    }

    /// Durably binds the data directory to a formed cluster, notifies the peer links and deletes the
    /// bootstrap state. Returns false if the directory already belongs to a different cluster, because that
    /// binding never changes.
    pub(crate) async fn adopt(&self, cluster_id: Uuid) -> Result<bool, String> {
        if let Some(known) = self.cluster_id().await {
            return Ok(known == cluster_id);
        }
        let era = self.era_of(cluster_id);
        let changed = self.change_node(|node| {
            node.cluster_id = node.cluster_id.or(Some(cluster_id));
            node.era = node.era.max(era);
        });
        if changed.await.map_err(|error| unwritten(&error))?.cluster_id != Some(cluster_id) {
            return Ok(false);
        }
        let (disk, root) = (self.seams.disk.clone(), self.root.clone());
        if let Err(error) = self.seams.io.run(move || Promises::remove(disk.as_ref(), &root)).await {
            tracing::debug!(error = %error, "failed to delete the bootstrap state, will retry at the next start");
        }
        self.identity.send_modify(|identity| {
            let mut changed = LocalIdentity::clone(identity);
            changed.cluster_id = Some(cluster_id);
            changed.era = changed.era.max(era);
            *identity = Arc::new(changed);
        });
        Ok(true)
    }

    /// Returns the highest recovery epoch that the brokers of a cluster report.
    fn era_of(&self, cluster_id: Uuid) -> Era {
        let greetings = self.groups.peers().health().into_values().filter_map(|seen| seen.hello);
        let members = greetings.filter(|hello| hello.cluster_id == Some(cluster_id));
        members.map(|hello| hello.era).max().unwrap_or_default()
    }

    /// Durably updates `meta.properties` and returns its new contents.
    pub(crate) async fn change_node(
        &self,
        change: impl FnOnce(&mut NodeIdentity),
    ) -> Result<NodeIdentity, IdentityError> {
        let mut node = self.node.lock().await;
        let mut changed = node.clone();
        change(&mut changed);
        let (disk, root, saved) = (self.seams.disk.clone(), self.root.clone(), changed.clone());
        self.seams.io.run(move || saved.save(disk.as_ref(), &root)).await?;
        *node = changed.clone();
        Ok(changed)
    }

    /// True if this data directory has neither a cluster nor a log.
    pub(crate) async fn is_fresh(&self) -> bool {
        self.cluster_id().await.is_none() && !self.is_initialized().await
    }

    /// True if the metadata group on this broker has a vote or an entry.
    pub(crate) async fn is_initialized(&self) -> bool {
        self.group.is_initialized().await.unwrap_or(true)
    }

    /// Returns this broker's replica id in the metadata group.
    pub(crate) fn replica(&self) -> ReplicaId {
        self.identity.borrow().metadata_replica
    }
}

/// Returns the latest handshake of each live peer. Dead peers are excluded because they may return with a
/// different state.
fn words(health: BTreeMap<BrokerId, PeerHealth>) -> impl Iterator<Item = (BrokerId, Arc<Hello>)> {
    let alive = health.into_iter().filter(|(_, seen)| seen.verdict == Verdict::Alive);
    alive.filter_map(|(broker, seen)| Some((broker, seen.hello?)))
}

/// Formats the fatal error message for a failed write of `meta.properties`.
pub(crate) fn unwritten(error: &IdentityError) -> String {
    let cause = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    format!("failed to write meta.properties: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_living_have_a_say() {
        let hello = Arc::new(crate::raft::hello());
        let seen = |verdict| PeerHealth {
            verdict,
            hello: Some(hello.clone()),
            connected: false,
            silent: Duration::ZERO,
            starts: 1,
            links: 1,
        };
        let health = [(1, Verdict::Alive), (2, Verdict::Suspect), (3, Verdict::Dead)];
        let heard = words(health.into_iter().map(|(id, verdict)| (BrokerId(id), seen(verdict))).collect());
        assert_eq!(heard.map(|(broker, _)| broker).collect::<Vec<_>>(), [BrokerId(1)]);
    }
}
