//! State shared by all metadata tasks: the Raft group, the image, this broker's identity and the addresses of
//! its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use raft_store::envelope_codec::CodecError;
use raft_store::{IdentityFileError, NodeIdentity, RecoveryEpoch, Wal};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use uuid::Uuid;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::bootstrap::paxos::{AcceptorState, BallotRejected, BootstrapProposal};
use super::cluster_limits::ClusterLimits;
use super::command::{BrokerRegistration, Command};
use super::controller::broker_load::ClusterLoad;
use super::coordinator::classic::group_table::SharedClassicGroupTable;
use super::coordinator::group_change_watchers::WatchedGroups;
use super::coordinator::session_table::SessionTable;
use super::feature_level;
use super::image::MetadataImage;
use super::image::{CLUSTER_LIMITS_TAG, REPLICA_LIMIT_TAG};
use super::quorum_reachability::QuorumReachability;
use super::replication::pending_leader_requests::{ForwardedBatch, PendingCommand, PendingHeartbeat};
use super::replication::rpc_message::{
    BrokerPeerAddress, registration, registration_tagged_fields, to_endpoints,
};
use super::replication::state_machine::StateMachineShared;
use super::storage::tagged_fields::TaggedFields;
use crate::raft::{
    Hello, LocalIdentity, PeerAddressAndDirectoryId, PeerHealth, PeerLiveness, RaftGroupStatus, RaftGroups,
    RaftHandle, RaftRole, TrustedPeerAddresses,
};
use crate::runtime::Env;

/// The id of the metadata RPC service on peer links.
pub(crate) const METADATA_SERVICE: u8 = 1;
/// A fresh broker (one with no cluster and no log) is forgotten if it has not been seen for this long.
const FRESH_BROKER_TIMEOUT: Duration = Duration::from_secs(3);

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
    /// `groups.initial_rebalance_delay_ms`.
    pub initial_rebalance_delay: Duration,
    /// `cluster.replace_after`.
    pub replace_after: Duration,
    /// Whether replicas and leaders are balanced across brokers automatically (`cluster.rebalance`).
    pub rebalance: bool,
    /// `limits.replicas`, or its default.
    pub replica_limit: u32,
    /// This broker's settings for the cluster-wide limits.
    pub cluster_limits: ClusterLimits,
}

/// State shared by all metadata tasks. Each broker has one instance.
pub(crate) struct SharedMetadataContext {
    pub(crate) env: Env,
    pub(crate) wal: Wal,
    pub(crate) groups: RaftGroups,
    pub(crate) group: RaftHandle,
    pub(crate) shared: Arc<StateMachineShared>,
    pub(crate) image: watch::Receiver<Arc<MetadataImage>>,
    pub(crate) config: MetadataConfig,
    pub(crate) queue: mpsc::Sender<PendingCommand>,
    pub(crate) commits: mpsc::Sender<PendingCommand>,
    pub(crate) forwarded: mpsc::Sender<ForwardedBatch>,
    /// Limits the total size of pending offset commits. One permit is one byte.
    pub(crate) commit_budget: Arc<Semaphore>,
    pub(crate) heartbeats: mpsc::Sender<PendingHeartbeat>,
    pub(crate) watched_groups: Arc<WatchedGroups>,
    pub(crate) sessions: Mutex<SessionTable>,
    /// The classic protocol groups, while this broker is their coordinator.
    pub(crate) classic: SharedClassicGroupTable,
    pub(crate) root: PathBuf,
    pub(crate) identity: watch::Sender<Arc<LocalIdentity>>,
    pub(crate) node: tokio::sync::Mutex<NodeIdentity>,
    /// This broker's Paxos acceptor state for cluster bootstrap.
    pub(crate) acceptor: tokio::sync::Mutex<AcceptorState>,
    pub(crate) discovered: Mutex<DiscoveredBrokers>,
    /// True once the broker has registered since it started and the local image includes the registration.
    pub(crate) joined: watch::Sender<bool>,
    /// What this broker is waiting for before it can join the cluster. Empty if unknown.
    pub(crate) wait_reason: Mutex<String>,
    /// Held while the leader registers a broker with another data directory.
    pub(crate) disk_replacement: tokio::sync::Mutex<()>,
    /// Held while a request purges deleted topics to get their replicas.
    pub(crate) replica_reclaim: tokio::sync::Mutex<()>,
    /// The latest broker and partition loads reported to this broker.
    pub(crate) loads: watch::Sender<Arc<ClusterLoad>>,
}

/// The brokers found through discovery.
#[derive(Default)]
pub(crate) struct DiscoveredBrokers {
    fresh: BTreeMap<BrokerId, (BrokerRegistration, Instant)>,
    addresses: BTreeMap<BrokerId, DiscoveredAddress>,
}

/// The source of a broker address, ordered from least to most trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AddressSource {
    /// Reported by another broker.
    Indirect,
    /// Reported by the broker itself, in an accepted discovery message.
    Direct,
}

/// A broker address learned through discovery.
#[derive(PartialEq)]
struct DiscoveredAddress {
    address: PeerAddressAndDirectoryId,
    source: AddressSource,
    /// The broker's address in the image at the time of discovery. Once the image has a different address,
    /// the image is more recent.
    image_address: Option<String>,
}

impl SharedMetadataContext {
    /// Returns this broker's id.
    pub(crate) fn broker_id(&self) -> BrokerId {
        self.identity.borrow().broker_id
    }

    /// Returns the cluster time for timestamps in commands, as Unix time in milliseconds.
    pub(crate) fn now_ms(&self) -> i64 {
        self.groups.peers().time().now_ms()
    }

    /// Returns the time to use for age-based deletion, as Unix time in milliseconds, or `None` while the
    /// cluster time is uncertain.
    pub(crate) fn retention_time_ms(&self) -> Option<i64> {
        self.groups.peers().time().for_removal().ok()
    }

    /// Returns this broker's registration.
    pub(crate) fn registration(&self) -> BrokerRegistration {
        registration(&self.identity.borrow())
    }

    /// Builds the command that registers this broker in a cluster at the given feature level.
    pub(crate) fn register_command(&self, level: u32) -> Result<Command, CodecError> {
        let (broker, time_ms) = (self.registration(), self.now_ms());
        if level < feature_level::SECOND_RELEASE {
            return Ok(Command::RegisterBroker { broker, time_ms });
        }
        Ok(Command::RegisterBrokerWithFields {
            broker,
            tagged_fields: self.registration_fields(level)?,
            time_ms,
        })
    }

    /// Returns the tagged fields of this broker's registration at the given feature level.
    pub(crate) fn registration_fields(&self, level: u32) -> Result<TaggedFields, CodecError> {
        let fields = registration_tagged_fields(&self.identity.borrow())?;
        if level < feature_level::REPLICA_LIMITS {
            return Ok(fields);
        }
        let fields = fields.with(REPLICA_LIMIT_TAG, &self.config.replica_limit)?;
        if level < feature_level::CLUSTER_LIMITS {
            return Ok(fields);
        }
        fields.with(CLUSTER_LIMITS_TAG, &self.config.cluster_limits)
    }

    /// Returns the current metadata image.
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.image.borrow().clone()
    }

    /// Returns the local Raft status of the metadata group.
    pub(crate) fn status(&self) -> Option<RaftGroupStatus> {
        self.groups.status(RaftGroupId::METADATA)
    }

    /// Returns the broker that leads the metadata group, if known.
    pub(crate) fn leader(&self) -> Option<BrokerId> {
        self.status()?.leader.map(|(_, broker)| broker)
    }

    /// True if this broker leads the metadata group.
    pub(crate) fn is_leader(&self) -> bool {
        self.status().is_some_and(|status| status.role == RaftRole::Leader)
    }

    /// Records that a fresh broker was discovered.
    pub(crate) fn record_fresh_broker(&self, broker: BrokerRegistration) {
        locked(&self.discovered).fresh.insert(broker.id, (broker, Instant::now()));
    }

    /// Records that a broker is no longer fresh.
    pub(crate) fn forget_fresh_broker(&self, broker: BrokerId) {
        locked(&self.discovered).fresh.remove(&broker);
    }

    /// Returns the recently seen fresh brokers, ordered by id.
    pub(crate) fn fresh_brokers(&self) -> Vec<BrokerRegistration> {
        let mut discovered = locked(&self.discovered);
        discovered.fresh.retain(|_, (_, last_seen)| last_seen.elapsed() < FRESH_BROKER_TIMEOUT);
        discovered.fresh.values().map(|(broker, _)| broker.clone()).collect()
    }

    /// Records broker addresses. A recorded address takes precedence over the image, and an indirect report
    /// never replaces a direct one.
    pub(crate) fn record_addresses(
        &self,
        source: AddressSource,
        endpoints: impl IntoIterator<Item = BrokerPeerAddress>,
    ) {
        let (me, image) = (self.broker_id(), self.image());
        let mut changed = false;
        {
            let mut discovered = locked(&self.discovered);
            for endpoint in
                endpoints.into_iter().filter(|endpoint| endpoint.broker != me && !endpoint.peer.is_empty())
            {
                let image_address = image.broker(endpoint.broker).map(|known| known.peer.clone());
                let address =
                    PeerAddressAndDirectoryId { addr: endpoint.peer, directory_id: endpoint.incarnation };
                let entry = DiscoveredAddress { address, source, image_address };
                let known = discovered.addresses.get(&endpoint.broker);
                if known.is_some_and(|known| known.source > source || *known == entry) {
                    continue;
                }
                discovered.addresses.insert(endpoint.broker, entry);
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
            let mut discovered = locked(&self.discovered);
            discovered.addresses.retain(|id, entry| {
                image.broker(*id).map(|known| &known.peer) == entry.image_address.as_ref()
            });
            directory.extend(discovered.addresses.iter().map(|(id, entry)| (*id, entry.address.clone())));
        }
        for broker in image.brokers.values() {
            let address =
                PeerAddressAndDirectoryId { addr: broker.peer.clone(), directory_id: broker.incarnation };
            directory.entry(broker.id).or_insert(address);
        }
        directory.remove(&self.broker_id());
        self.groups.peers().incarnations().set_trusted_peers(self.witnesses(&image));
        self.groups.peers().incarnations().add_removed(image.removed_brokers.keys().copied());
        self.groups.peers().set_brokers(directory);
        self.groups.peers().set_feature_level(image.feature_level);
        if image.feature_level >= feature_level::LOST_DATA_DETECTION {
            self.wal.enable_markers();
        }
        // The leader notices a failure first. The other brokers then confirm it with the short timeout.
        for broker in image.brokers.values().filter(|broker| broker.fenced) {
            self.groups.peers().monitor_closely(broker.id);
        }
    }

    /// Returns the addresses of the peers that are trusted to judge whether this broker's data directory is
    /// current.
    fn witnesses(&self, image: &MetadataImage) -> TrustedPeerAddresses {
        let own_address = self.identity.borrow().peer_addr.clone();
        let is_at_registered_address =
            image.broker(self.broker_id()).is_some_and(|known| known.peer == own_address);
        let members =
            image.brokers.values().filter(|_| is_at_registered_address).map(|broker| broker.peer.clone());
        let mut witnesses = TrustedPeerAddresses {
            seeds: self.config.seeds.iter().cloned().collect(),
            members: members.collect(),
        };
        witnesses.seeds.remove(&own_address);
        witnesses.members.remove(&own_address);
        witnesses
    }

    /// Returns the peer endpoints of all brokers in the image.
    pub(crate) fn broker_endpoints(&self) -> Vec<BrokerPeerAddress> {
        self.image().brokers.values().map(|broker| to_endpoints(broker)).collect()
    }

    /// Returns the highest feature level that each live broker reports, including this one.
    pub(crate) fn supported_levels(&self) -> BTreeMap<BrokerId, u32> {
        let peers = live_handshakes(self.groups.peers().health())
            .map(|(broker, hello)| (broker, hello.feature_level));
        peers.chain([(self.broker_id(), self.identity.borrow().feature_level)]).collect_map()
    }

    /// Returns the state of the metadata quorum as seen by this broker.
    pub(crate) fn quorum(&self) -> QuorumReachability {
        let members = self.status().map(|status| status.members).unwrap_or_default();
        QuorumReachability::from_peer_health(self.broker_id(), &members, &self.groups.peers().health())
    }

    /// Returns the live brokers, including this one, whose self-reported status satisfies `predicate`.
    pub(crate) fn brokers_reporting(&self, predicate: impl Fn(&LocalIdentity) -> bool) -> BTreeSet<BrokerId> {
        let identity = self.identity.borrow().clone();
        let peers = live_handshakes(self.groups.peers().health()).filter(|(_, hello)| predicate(hello));
        peers.map(|(broker, _)| broker).chain(predicate(&identity).then_some(identity.broker_id)).collect()
    }

    /// Returns the live brokers that must not receive replicas because they are low on disk space or reject
    /// writes for another reason.
    pub(crate) fn full_brokers(&self) -> BTreeSet<BrokerId> {
        self.brokers_reporting(|broker| broker.rejects_writes || broker.low_on_disk)
    }

    /// Updates this broker's self-reported status, and notifies its peers if it changed.
    pub(crate) fn update_identity(&self, change: impl FnOnce(&mut LocalIdentity)) {
        self.identity.send_if_modified(|identity| {
            let mut changed = LocalIdentity::clone(identity);
            change(&mut changed);
            let is_modified = changed != **identity;
            if is_modified {
                *identity = Arc::new(changed);
            }
            is_modified
        });
    }

    /// Returns the cluster id stored in the data directory.
    pub(crate) async fn cluster_id(&self) -> Option<Uuid> {
        self.node.lock().await.cluster_id
    }

    /// Returns the number of brokers required to bootstrap a cluster.
    pub(crate) fn bootstrap_expect(&self) -> usize {
        usize::try_from(self.config.bootstrap_expect.max(1)).unwrap_or(usize::MAX)
    }

    /// Updates the Paxos acceptor state. The change is durable before this returns.
    pub(crate) async fn update_acceptor<T>(
        &self,
        change: impl FnOnce(&mut AcceptorState) -> Result<T, BallotRejected>,
    ) -> Result<Result<T, BallotRejected>, String> {
        let mut current = self.acceptor.lock().await;
        let mut next = current.clone();
        let result = match change(&mut next) {
            Ok(result) => result,
            Err(rejected) => return Ok(Err(rejected)),
        };
        if next.accepted().is_some() {
            self.groups.peers().time().trust_local_clock();
        }
        if next != *current {
            let (disk, root, saved) = (self.env.disk.clone(), self.root.clone(), next.clone());
            let written = self.env.io.run(move || saved.save(disk.as_ref(), &root)).await;
            written.map_err(|error| format!("failed to persist the bootstrap state: {error}"))?;
            *current = next;
        }
        Ok(Ok(result))
    }

    /// Returns the bootstrap record that this broker last accepted, if any.
    pub(crate) async fn bootstrap_record(&self) -> Option<BootstrapProposal> {
        self.acceptor.lock().await.accepted().map(|(_, record)| record.clone())
    }

    /// Durably binds the data directory to a formed cluster, notifies the peer links and deletes the
    /// bootstrap state. Returns false if the directory already belongs to a different cluster, because that
    /// binding never changes.
    pub(crate) async fn bind_to_cluster(&self, cluster_id: Uuid) -> Result<bool, String> {
        if let Some(known) = self.cluster_id().await {
            return Ok(known == cluster_id);
        }
        let recovery_epoch = self.reported_recovery_epoch(cluster_id);
        let changed = self.update_node_identity(|node| {
            node.cluster_id = node.cluster_id.or(Some(cluster_id));
            node.recovery_epoch = node.recovery_epoch.max(recovery_epoch);
        });
        if changed.await.map_err(|error| identity_write_error(&error))?.cluster_id != Some(cluster_id) {
            return Ok(false);
        }
        let (disk, root) = (self.env.disk.clone(), self.root.clone());
        if let Err(error) = self.env.io.run(move || AcceptorState::remove(disk.as_ref(), &root)).await {
            tracing::debug!(error = %error, "failed to delete the bootstrap state, will retry at the next start");
        }
        self.identity.send_modify(|identity| {
            let mut changed = LocalIdentity::clone(identity);
            changed.cluster_id = Some(cluster_id);
            changed.recovery_epoch = changed.recovery_epoch.max(recovery_epoch);
            *identity = Arc::new(changed);
        });
        Ok(true)
    }

    /// Returns the highest recovery epoch that the brokers of a cluster report.
    fn reported_recovery_epoch(&self, cluster_id: Uuid) -> RecoveryEpoch {
        let handshakes = self.groups.peers().health().into_values().filter_map(|peer| peer.hello);
        let members = handshakes.filter(|hello| hello.cluster_id == Some(cluster_id));
        members.map(|hello| hello.recovery_epoch).max().unwrap_or_default()
    }

    /// Durably updates `meta.properties` and returns its new contents.
    pub(crate) async fn update_node_identity(
        &self,
        change: impl FnOnce(&mut NodeIdentity),
    ) -> Result<NodeIdentity, IdentityFileError> {
        let mut node = self.node.lock().await;
        let mut changed = node.clone();
        change(&mut changed);
        let (disk, root, saved) = (self.env.disk.clone(), self.root.clone(), changed.clone());
        self.env.io.run(move || saved.save(disk.as_ref(), &root)).await?;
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
fn live_handshakes(health: BTreeMap<BrokerId, PeerHealth>) -> impl Iterator<Item = (BrokerId, Arc<Hello>)> {
    let alive = health.into_iter().filter(|(_, peer)| peer.liveness == PeerLiveness::Alive);
    alive.filter_map(|(broker, peer)| Some((broker, peer.hello?)))
}

/// Formats the fatal error message for a failed write of `meta.properties`.
pub(crate) fn identity_write_error(error: &IdentityFileError) -> String {
    let cause = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    format!("failed to write meta.properties: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_handshakes_of_live_peers_are_used() {
        let hello = Arc::new(crate::raft::test_hello());
        let peer_health = |verdict| PeerHealth {
            liveness: verdict,
            hello: Some(hello.clone()),
            connected: false,
            silence: Duration::ZERO,
            process_count: 1,
            link_count: 1,
        };
        let health = [(1, PeerLiveness::Alive), (2, PeerLiveness::Suspect), (3, PeerLiveness::Dead)];
        let live = live_handshakes(
            health.into_iter().map(|(id, verdict)| (BrokerId(id), peer_health(verdict))).collect(),
        );
        assert_eq!(live.map(|(broker, _)| broker).collect::<Vec<_>>(), [BrokerId(1)]);
    }
}
