//! Shared peer state: the local identity, the addresses of the peers, and the checks that decide which peers
//! are accepted.

mod rejected_peers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::{Buf, Bytes};
use disk::locked;
use raft_store::Wal;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use uuid::Uuid;
use wire::ids::BrokerId;

use super::failure_detector::{BrokerIdInUse, FailureDetector, PeerLiveness, SLOW_HEARTBEAT_FACTOR};
use super::handshake::{Hello, LocalIdentity};
use super::incarnation_check::{KnownIncarnations, OldCopyEvidence, OutdatedDataDirReason};
use super::link_direction::LinkDirection;
use super::wal_witness::WalWitness;
use crate::raft::clock::cluster_time::{CLOCK_PAYLOAD_BYTES, ClusterTime};
use crate::raft::demotion::report::{DEMOTION_LEVEL, PerformanceReport};
use crate::raft::demotion::table::PerformanceTable;
use crate::raft::log_conflicts::LogConflicts;
use crate::raft::peer::disk_status::DiskStatus;
use crate::raft::service::report::{LINK_REPORTS_LEVEL, LinkReport};
use crate::raft::service::state::{ServiceSignals, ServiceState};
use crate::raft::service::table::ServiceTable;
use crate::raft::transport::follower_pacing::FOLLOWER_PACING_LEVEL;
use crate::runtime::{Env, TaskScope};
use rejected_peers::RejectedPeers;

/// Maximum time for which a restarted broker delays partition elections while it waits for current metadata.
/// The wait is bounded because no metadata arrives while the metadata group has no quorum.
const METADATA_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The feature level from which heartbeats state whether their sender accepts slow heartbeats.
pub const SLOW_HEARTBEATS_LEVEL: u32 = 12;
/// The feature level from which heartbeats carry the durable end of the sender's WAL, and announce conflicts.
pub const LOST_DATA_DETECTION_LEVEL: u32 = 14;

/// Session number of a broker's link to itself, which the failure detector never ends.
const LOOPBACK_SESSION: u64 = 0;

/// Timing of heartbeats and failure detection between brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerHeartbeatConfig {
    /// Interval between heartbeats (`peer.beat_ms`).
    pub heartbeat_interval: Duration,
    /// A peer that is silent for this long is declared dead (`peer.dead_ms`).
    pub dead_timeout: Duration,
    /// Whether this broker gives up its leaderships while it is slow (`cluster.demote_slow_brokers`).
    pub demotes_when_slow: bool,
    /// Whether this broker serves clients while it is cut off (`cluster.serve_without_quorum`).
    pub serves_without_quorum: bool,
}

impl Default for PeerHeartbeatConfig {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(100),
            dead_timeout: Duration::from_millis(700),
            demotes_when_slow: true,
            serves_without_quorum: false,
        }
    }
}

/// The address of a broker of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddressAndDirectoryId {
    /// `host:port` of the broker's peer listener.
    pub addr: String,
    /// ID of the broker's data directory.
    pub directory_id: Uuid,
}

/// A broker does not support the cluster's feature level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at feature level {required}, but broker {broker} supports only up to level {supported}: \
     upgrade broker {broker} to a newer version"
)]
pub struct UnsupportedFeatureLevel {
    /// The broker that must be upgraded.
    pub broker: BrokerId,
    /// Highest feature level that the broker supports.
    pub supported: u32,
    /// The cluster's feature level.
    pub required: u32,
}

/// A broker and its data directory were permanently removed from the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "broker {0} was removed from the cluster permanently; it can rejoin as a new broker with an empty \
         data directory"
)]
pub struct BrokerRemovedError(pub BrokerId);

/// State shared by the outbound links, the inbound sessions and the election scheduler.
pub struct SharedPeerContext {
    pub(crate) env: Env,
    pub(crate) tasks: TaskScope,
    pub(crate) config: PeerHeartbeatConfig,
    identity: watch::Receiver<Arc<LocalIdentity>>,
    /// The identity in the latest handshake message, and its version.
    announced_identity: Mutex<(Arc<LocalIdentity>, u64)>,
    process_id: u64,
    started_at: Instant,
    pub(crate) failure_detector: FailureDetector,
    pub(crate) time: ClusterTime,
    pub(crate) incarnations: KnownIncarnations,
    pub(crate) wal_witness: WalWitness,
    pub conflicts: LogConflicts,
    pub(crate) performance: PerformanceTable,
    pub(crate) service: ServiceTable,
    /// The cluster's feature level, as far as this broker knows it.
    feature_level: AtomicU32,
    /// True while this broker may have missed metadata changes that affect its partitions.
    awaiting_metadata: AtomicBool,
    has_joined: AtomicBool,
    /// When a partition first delayed a truncation because the broker was awaiting metadata.
    truncation_delayed_at: OnceLock<Instant>,
    addresses: Mutex<AddressBook>,
    rejections: RejectedPeers,
}

#[derive(Default)]
struct AddressBook {
    /// Addresses from the metadata image.
    from_image: BTreeMap<BrokerId, PeerAddressAndDirectoryId>,
    /// Addresses from handshakes, used for brokers that are not in the metadata image yet.
    from_handshake: BTreeMap<BrokerId, String>,
}

impl SharedPeerContext {
    pub(crate) fn new(
        env: Env,
        identity: watch::Receiver<Arc<LocalIdentity>>,
        config: PeerHeartbeatConfig,
    ) -> Self {
        let announced_identity = Mutex::new((identity.borrow().clone(), 0));
        Self {
            announced_identity,
            tasks: env.tasks.child("raft"),
            process_id: env.random.nonzero_u64(),
            started_at: Instant::now(),
            failure_detector: FailureDetector::new(config.dead_timeout, config.heartbeat_interval),
            time: ClusterTime::new(env.clock.clone()),
            env,
            config,
            identity,
            incarnations: KnownIncarnations::default(),
            wal_witness: WalWitness::default(),
            conflicts: LogConflicts::default(),
            performance: PerformanceTable::default(),
            service: ServiceTable::default(),
            feature_level: AtomicU32::default(),
            awaiting_metadata: AtomicBool::new(false),
            has_joined: AtomicBool::new(false),
            truncation_delayed_at: OnceLock::new(),
            addresses: Mutex::default(),
            rejections: RejectedPeers::default(),
        }
    }

    pub(crate) fn identity(&self) -> watch::Receiver<Arc<LocalIdentity>> {
        self.identity.clone()
    }

    pub(crate) fn local_id(&self) -> BrokerId {
        self.identity.borrow().broker_id
    }

    /// Builds this broker's handshake message. If the receiver's data directory is known, the message
    /// includes that directory's last registered incarnation and last announced WAL end.
    pub fn hello_to(&self, directory: Option<(BrokerId, Uuid)>) -> Hello {
        let (identity, identity_version) = self.versioned_identity();
        let receiver_incarnation = directory
            .and_then(|(broker, directory_id)| self.incarnations.last_incarnation(broker, directory_id));
        let recovered_lsn =
            self.recovered_lsn().filter(|_| identity.feature_level >= LOST_DATA_DETECTION_LEVEL);
        let receiver_wal_end = directory.and_then(|(broker, _)| self.wal_witness.witnessed_end(broker));
        Hello {
            identity,
            identity_version,
            process_id: self.process_id,
            receiver_incarnation,
            recovered_lsn,
            receiver_wal_end,
        }
    }

    pub(crate) fn local_disk_status(&self) -> DiskStatus {
        self.identity.borrow().disk_status
    }

    fn versioned_identity(&self) -> (LocalIdentity, u64) {
        let current = self.identity.borrow();
        let (announced, version) = &mut *locked(&self.announced_identity);
        *version += u64::from(*announced != *current);
        announced.clone_from(&current);
        (LocalIdentity::clone(announced), *version)
    }

    fn recovered_lsn(&self) -> Option<u64> {
        self.wal_witness.local_wal().map(Wal::recovered_lsn)
    }

    /// Returns the broker's ID paired with its data directory ID from the metadata image.
    pub fn directory_of(&self, broker: BrokerId) -> Option<(BrokerId, Uuid)> {
        locked(&self.addresses).from_image.get(&broker).map(|peer| (broker, peer.directory_id))
    }

    /// Raises the cluster's feature level. Brokers that do not support it are rejected from then on.
    pub(crate) fn set_feature_level(&self, feature_level: u32) {
        self.feature_level.fetch_max(feature_level, Ordering::Relaxed);
        if self.supports_link_reports() && !mutant::is_active(mutant::Mutant::OneWayLinkIgnored) {
            self.failure_detector.enable_one_way_detection();
        }
    }

    pub(crate) fn supports_saturation_reports(&self) -> bool {
        self.feature_level.load(Ordering::Relaxed) >= FOLLOWER_PACING_LEVEL
    }

    /// Returns true if this broker's responses to appends should say that its WAL has a backlog.
    pub(crate) fn reports_wal_backlog(&self) -> bool {
        self.supports_saturation_reports() && self.wal_witness.local_wal().is_some_and(Wal::is_saturated)
    }

    /// Returns true if the backlog of a follower's WAL means that its volume is at its limit, and not that it is faulty.
    pub(crate) fn is_worth_waiting_for(&self, follower: BrokerId) -> bool {
        let capacity = self.wal_witness.local_wal().map(|wal| wal.disk_scheduler().capacity());
        !self.is_demoted_or_worse(follower)
            && capacity.is_some_and(|capacity| self.performance.peer(follower).is_comparable_to(capacity))
    }

    pub(crate) fn supports_link_reports(&self) -> bool {
        self.feature_level.load(Ordering::Relaxed) >= LINK_REPORTS_LEVEL
    }

    /// Sets whether this broker may have missed metadata changes that affect its partitions.
    pub(crate) fn set_awaiting_metadata(&self, awaiting: bool) {
        self.awaiting_metadata.store(awaiting, Ordering::Relaxed);
        self.has_joined.store(!awaiting, Ordering::Relaxed);
    }

    /// Returns true once this broker has current metadata.
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined.load(Ordering::Relaxed)
    }

    /// Returns true while local partition replicas must not start elections, because they may have been
    /// fenced.
    pub(crate) fn is_awaiting_metadata(&self) -> bool {
        self.awaiting_metadata.load(Ordering::Relaxed) && self.started_at.elapsed() < METADATA_WAIT_TIMEOUT
    }

    /// Returns true while local partition replicas must not truncate their logs. The timeout starts with the first
    /// call, so that a slow startup does not use it up.
    pub(crate) fn delays_truncation(&self) -> bool {
        self.awaiting_metadata.load(Ordering::Relaxed)
            && self.truncation_delayed_at.get_or_init(Instant::now).elapsed() < METADATA_WAIT_TIMEOUT
    }

    /// Checks whether a peer is accepted. `dialed_addr` is the address that this broker connected to, or
    /// `None` for an inbound connection.
    pub(crate) fn validate_peer(&self, remote: &Hello, dialed_addr: Option<&str>) -> Result<(), String> {
        self.validate_identity(remote, dialed_addr)?;
        self.validate_directory(remote, dialed_addr).map_err(|error| error.to_string())
    }

    /// Checks that a peer belongs to this cluster, supports its feature level and has a unique broker ID.
    pub(crate) fn validate_identity(&self, remote: &Hello, dialed_addr: Option<&str>) -> Result<(), String> {
        let local = self.identity.borrow();
        if self.incarnations.is_removed(remote.directory_id) {
            return Err(BrokerRemovedError(remote.broker_id).to_string());
        }
        match (local.cluster_id, remote.cluster_id) {
            (Some(local), Some(remote)) if local != remote => {
                return Err(format!(
                    "wrong cluster: this broker belongs to cluster {local}, but the peer belongs to \
                         cluster {remote}"
                ));
            }
            // Matching cluster IDs are sufficient, so that a cluster can be renamed one broker at a time.
            (Some(_), Some(_)) => {}
            _ if remote.cluster_name.is_empty() || remote.cluster_name == local.cluster_name => {}
            _ => {
                return Err(format!(
                    "wrong cluster: cluster.name is {:?} on broker {} but {:?} on broker {}",
                    local.cluster_name, local.broker_id, remote.cluster_name, remote.broker_id
                ));
            }
        }
        let required = self.feature_level.load(Ordering::Relaxed);
        if remote.feature_level < required {
            return Err(UnsupportedFeatureLevel {
                broker: remote.broker_id,
                supported: remote.feature_level,
                required,
            }
            .to_string());
        }
        // A copy of this data directory that runs elsewhere also counts as another process.
        if local.broker_id == remote.broker_id && self.process_id != remote.process_id {
            return Err(
                BrokerIdInUse { broker: local.broker_id, peer_addr: local.peer_addr.clone() }.to_string()
            );
        }
        if local.broker_id == remote.broker_id {
            return Ok(());
        }
        self.failure_detector.check_broker_id(remote, dialed_addr).map_err(|error| error.to_string())
    }

    /// Logs that a peer was rejected, unless the same rejection was logged recently.
    pub(crate) fn log_rejection(&self, remote: &Hello, reason: &str) {
        if self.rejections.record(remote, reason) {
            tracing::warn!(broker = %remote.broker_id, reason = reason, "rejected peer");
        }
    }

    /// Returns the brokers of other clusters that keep connecting to this broker.
    pub(crate) fn foreign_peers(&self) -> BTreeSet<BrokerId> {
        self.identity
            .borrow()
            .cluster_id
            .map(|cluster_id| self.rejections.foreign_peers(cluster_id))
            .unwrap_or_default()
    }

    /// Returns true if this broker has formed a cluster of its own, although it belongs to another one.
    pub(crate) fn has_formed_second_cluster(&self) -> bool {
        let local = self.identity.borrow().clone();
        self.rejections.is_expected_by_another_cluster(&local)
            && locked(&self.addresses).from_image.keys().all(|broker| *broker == local.broker_id)
    }

    /// Checks that neither this broker nor the peer runs on an outdated data directory.
    pub(crate) fn validate_directory(
        &self,
        remote: &Hello,
        dialed_addr: Option<&str>,
    ) -> Result<(), OutdatedDataDirReason> {
        let local = self.identity.borrow();
        if local.broker_id == remote.broker_id {
            return Ok(());
        }
        self.incarnations.validate(&local, remote, dialed_addr)?;
        let local_end = remote.receiver_wal_end;
        if local_end
            .is_some_and(|end| end.proves_rollback(local.directory_id, self.process_id, self.recovered_lsn()))
        {
            self.incarnations.accept_old_copy_report(OldCopyEvidence::LostWrites, remote, dialed_addr)?;
            return Err(OutdatedDataDirReason::OldCopy(local.broker_id));
        }
        let remote_end = self.wal_witness.witnessed_end(remote.broker_id);
        if remote_end.is_some_and(|end| {
            end.proves_rollback(remote.directory_id, remote.process_id, remote.recovered_lsn)
        }) {
            return Err(OutdatedDataDirReason::OldCopy(remote.broker_id));
        }
        Ok(())
    }

    /// Accepts a peer's handshake and returns its session number. Nothing in `hello` may take effect before
    /// this call. `dialed_addr` is `None` for an inbound connection.
    ///
    /// # Errors
    /// Returns the reason if the handshake is rejected.
    pub(crate) fn record_handshake(
        &self,
        hello: &Arc<Hello>,
        dialed_addr: Option<&str>,
    ) -> Result<u64, String> {
        if hello.broker_id == self.local_id() {
            return Ok(LOOPBACK_SESSION);
        }
        self.failure_detector.record_handshake(hello, dialed_addr).map_err(|error| error.to_string())
    }

    /// Records contact from a peer, like [`FailureDetector::record_contact`]. A broker can have a link to
    /// itself, because one of its seeds may be its own address under another name.
    pub(crate) fn record_contact(
        &self,
        broker: BrokerId,
        session: u64,
        direction: Option<LinkDirection>,
    ) -> bool {
        broker == self.local_id() || self.failure_detector.record_contact(broker, session, direction)
    }

    /// Builds the body of a heartbeat to a broker:
    ///
    /// | offset | bytes | field |
    /// |---|---|---|
    /// | 0 | 9 | the sender's clock, see [`ClusterTime::heartbeat_payload`] |
    /// | 9 | 1 | 1 if the sender accepts slow heartbeats, otherwise 0; absent below [`SLOW_HEARTBEATS_LEVEL`] |
    /// | 10 | 8 | the sender's process ID; this and the later fields are absent below [`LOST_DATA_DETECTION_LEVEL`] |
    /// | 18 | 8 | the LSN up to which the sender's WAL is durable |
    /// | 26 | 1 | 1 if a leader's log conflicts with the sender's committed entries, otherwise 0 |
    /// | 27 | 24 | the sender's [`PerformanceReport`]; absent below [`DEMOTION_LEVEL`] |
    /// | 51 | 18 or more | the sender's [`LinkReport`]; absent below [`LINK_REPORTS_LEVEL`] |
    pub(crate) fn heartbeat_body(&self, broker: BrokerId) -> Vec<Bytes> {
        let mut body = vec![self.time.heartbeat_payload()];
        if self.supports_slow_heartbeats() {
            let needs_fast = self.failure_detector.subscribe_pace(broker).borrow().needs_fast;
            body.push(Bytes::from_static(if needs_fast { &[0] } else { &[1] }));
        }
        if self.feature_level.load(Ordering::Relaxed) >= LOST_DATA_DETECTION_LEVEL {
            let lsn = self.wal_witness.local_wal().map_or(0, Wal::acknowledged_lsn);
            let has_conflict = u8::from(self.conflicts.has_local());
            body.push(
                [&self.process_id.to_le_bytes()[..], &lsn.to_le_bytes(), &[has_conflict]].concat().into(),
            );
        }
        if self.feature_level.load(Ordering::Relaxed) >= DEMOTION_LEVEL {
            body.push(self.performance.outgoing_report().encode());
            body.extend(Some(locked(&self.service.local_report).clone()).filter(|report| !report.is_empty()));
        }
        body
    }

    /// Returns the timestamp for a heartbeat, which the peer returns in its reply. It is never 0.
    pub(crate) fn heartbeat_timestamp(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_micros() + 1).unwrap_or(u64::MAX)
    }

    /// Records the round trip of a heartbeat. Older builds return 0 instead of its timestamp.
    pub(crate) fn observe_heartbeat_reply(&self, broker: BrokerId, timestamp: u64) {
        let round_trip = Duration::from_micros(self.heartbeat_timestamp().saturating_sub(timestamp));
        self.performance.record_reply(broker, (timestamp != 0).then_some(round_trip));
    }

    /// Returns the time in which this broker and a majority of `voters` store a vote or an entry, for scaling timeouts.
    pub(crate) fn quorum_response_time(&self, voters: impl Iterator<Item = BrokerId>) -> Duration {
        let (dead, alive): (Vec<_>, Vec<_>) = voters.partition(|broker| self.is_dead(*broker));
        let mut times: Vec<_> =
            alive.iter().map(|broker| self.performance.peer(*broker).response_time()).collect();
        times.sort_unstable();
        let majority = times.get(dead.len().midpoint(alive.len())).copied().unwrap_or_default();
        majority.max(self.performance.local().report.capped_disk_latency())
    }

    pub(crate) fn local_state(&self) -> ServiceState {
        *self.service.local_state.borrow()
    }

    /// Returns the state of a broker, which may be this one.
    pub(crate) fn service_state(&self, broker: BrokerId) -> ServiceState {
        if broker == self.local_id() {
            return self.local_state();
        }
        if self.is_dead(broker) {
            return ServiceState::Dead;
        }
        ServiceState::from_signals(&ServiceSignals {
            identity: self.failure_detector.hello(broker).as_ref().map(|hello| &hello.identity),
            network_withdrawal: self.service.report(broker).and_then(|report| report.withdrawal),
            is_slow: self.performance.peer(broker).leadership_percent() == 0,
            has_stable_links: self.failure_detector.is_stable(broker),
        })
    }

    /// Returns true if a broker, which may be this one, is demoted or in a worse state.
    pub(crate) fn is_demoted_or_worse(&self, broker: BrokerId) -> bool {
        self.service_state(broker) >= ServiceState::Demoted
    }

    /// Returns true if this broker is impaired or in a worse state.
    pub(crate) fn is_locally_impaired(&self) -> bool {
        self.local_state() >= ServiceState::Impaired
    }

    /// Returns the other brokers of the cluster.
    pub(crate) fn other_brokers(&self) -> Vec<BrokerId> {
        locked(&self.addresses).from_image.keys().copied().collect()
    }

    fn supports_slow_heartbeats(&self) -> bool {
        self.feature_level.load(Ordering::Relaxed) >= SLOW_HEARTBEATS_LEVEL
    }

    /// Records a peer's heartbeat. Ignores this broker's own heartbeat on a link to itself, whose clock would
    /// otherwise count twice.
    pub(crate) fn observe_heartbeat(&self, broker: BrokerId, payload: &[u8]) {
        if broker != self.local_id() {
            self.time.observe(broker, payload);
            // Until this broker announces its own support, the peer expects fast heartbeats.
            let accepts_slow = payload.get(CLOCK_PAYLOAD_BYTES).filter(|_| self.supports_slow_heartbeats());
            self.failure_detector.record_heartbeat(broker, accepts_slow.map(|byte| *byte == 1));
            self.observe_process_state(broker, payload.get(CLOCK_PAYLOAD_BYTES + 1..).unwrap_or_default());
        }
    }

    /// Records the fields of a heartbeat that describe the sender's WAL, performance and links, if the heartbeat has them.
    fn observe_process_state(&self, broker: BrokerId, mut fields: &[u8]) {
        if let (Ok(process_id), Ok(lsn), Ok(has_conflict)) =
            (fields.try_get_u64_le(), fields.try_get_u64_le(), fields.try_get_u8())
            && let Some(sender) =
                self.failure_detector.hello(broker).filter(|hello| hello.process_id == process_id)
        {
            self.wal_witness.record(&sender, lsn);
            self.conflicts.record_peer(broker, has_conflict == 1);
            let has_new_share =
                self.performance.record_report(broker, PerformanceReport::decode(&mut fields));
            let has_new_state = self.service.record_report(broker, LinkReport::decode(fields).ok());
            if has_new_share || has_new_state {
                self.failure_detector.notify_changed();
            }
        }
    }

    /// Like [`FailureDetector::is_session_current`], but always true for a link to this broker itself.
    pub(crate) fn is_session_current(&self, broker: BrokerId, session: u64) -> bool {
        broker == self.local_id() || self.failure_detector.is_session_current(broker, session)
    }

    /// Revalidates an accepted peer against its latest handshake message, which may be newer than the link.
    pub(crate) fn revalidate_peer(&self, peer: BrokerId) -> Result<(), String> {
        self.failure_detector.hello(peer).map_or(Ok(()), |hello| self.validate_peer(&hello, None))
    }

    /// Like [`SharedPeerContext::revalidate_peer`], but only if the known incarnations have changed since
    /// `validated_version` was last updated.
    pub(crate) fn revalidate_if_changed(
        &self,
        peer: BrokerId,
        validated_version: &AtomicU64,
    ) -> Result<(), String> {
        let version = self.incarnations.version();
        let changed = validated_version.swap(version, Ordering::Relaxed) != version;
        if changed { self.revalidate_peer(peer) } else { Ok(()) }
    }

    /// Records the address that a peer advertises, which the metadata image may not have yet. Returns false
    /// if `hello` is from this broker itself or has no address.
    pub(crate) fn learn_address(&self, hello: &Hello) -> bool {
        if hello.broker_id == self.local_id() || hello.peer_addr.is_empty() {
            return false;
        }
        locked(&self.addresses).from_handshake.insert(hello.broker_id, hello.peer_addr.clone());
        true
    }

    /// Sets the addresses of the cluster's brokers. Returns the brokers that left.
    pub(crate) fn set_addresses(
        &self,
        brokers: BTreeMap<BrokerId, PeerAddressAndDirectoryId>,
    ) -> Vec<BrokerId> {
        let mut addresses = locked(&self.addresses);
        let previous = std::mem::replace(&mut addresses.from_image, brokers);
        let removed: Vec<BrokerId> =
            previous.into_keys().filter(|broker| !addresses.from_image.contains_key(broker)).collect();
        for broker in &removed {
            addresses.from_handshake.remove(broker);
        }
        removed
    }

    pub(crate) fn address(&self, broker: BrokerId) -> Option<String> {
        let addresses = locked(&self.addresses);
        let from_image = addresses.from_image.get(&broker).map(|peer| peer.addr.clone());
        from_image.or_else(|| addresses.from_handshake.get(&broker).cloned())
    }

    pub(crate) fn is_dead(&self, broker: BrokerId) -> bool {
        broker != self.local_id() && self.failure_detector.liveness(broker) == PeerLiveness::Dead
    }

    pub(crate) fn is_alive(&self, broker: BrokerId) -> bool {
        broker == self.local_id() || self.failure_detector.liveness(broker) == PeerLiveness::Alive
    }

    /// Returns the heartbeat timer, whose first tick comes within one interval. All links of a broker tick
    /// together, so that an idle broker wakes up once per interval rather than once per link.
    pub(crate) fn heartbeat_timer(&self, is_slow: bool) -> Interval {
        let period = self.config.heartbeat_interval * if is_slow { SLOW_HEARTBEAT_FACTOR } else { 1 };
        let phase = self.started_at.elapsed().as_nanos().checked_rem(period.as_nanos()).unwrap_or_default();
        let remaining = period.saturating_sub(Duration::from_nanos(u64::try_from(phase).unwrap_or_default()));
        let mut timer = tokio::time::interval_at(Instant::now() + remaining, period);
        // Skip late ticks, so that the links stay synchronized.
        timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
        timer
    }
}
