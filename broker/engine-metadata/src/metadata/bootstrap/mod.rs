//! Makes a broker a member of a cluster: it bootstraps a new cluster with its peers, joins an existing one,
//! or rejoins its own.
//!
//! A broker that discovers a formed cluster joins it. If there is none, `cluster.bootstrap_expect` brokers
//! bootstrap one together with a majority of the seeds. [`paxos`] explains why this never creates a
//! second cluster. The broker with the lowest id proposes first, and the next one tries if that attempt does
//! not succeed.

pub(crate) mod discovery;
pub(crate) mod paxos;
pub(crate) mod paxos_driver;
pub(crate) mod quorum_recovery;
pub(crate) mod recovery_epoch;
pub(crate) mod stale_data_dir_check;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::command::Command;
use super::feature_level;
use discovery::{BootstrapPeers, DiscoveryReply, DiscoveryRoundReplies};

use super::replication::pending_leader_requests::PendingCommand;
use super::replication::pending_leader_requests::ProposeOutcome;
use super::replication::proposer::propose_local;
use super::replication::rpc_message::{MetaRequest, MetaResponse, to_endpoints};
use super::shared_context::{AddressSource, METADATA_SERVICE, SharedMetadataContext};
use crate::raft::{BrokerRemovedError, UnsupportedFeatureLevel};

/// Interval between two steps of the bootstrap loop.
const STEP_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum interval between two discovery rounds.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a broker waits for each broker with a lower id before it tries to bootstrap the cluster itself.
const BOOTSTRAP_DELAY_PER_RANK: Duration = Duration::from_secs(1);
/// How long a restarted broker waits for another voter's election before it starts its own. The delay is
/// multiplied by the voter's rank in id order, so that the voters do not all become candidates at once.
const ELECTION_DELAY_PER_RANK: Duration = Duration::from_millis(300);
/// Brokers contact the other members of their cluster at least this often. A broker waits this long before it
/// bootstraps a cluster alone, because it may be the only seed of an existing cluster and have lost its disk.
const PEER_CONTACT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The same wait for a broker without seeds, which must start quickly. It is enough for members whose connections this
/// host has been refusing. If they connect later, the broker withdraws.
const SEEDLESS_CONTACT_TIMEOUT: Duration = Duration::from_millis(200);
/// The broker stops if every responding seed rejects it for this long, or if its advertised address reaches
/// another broker for this long. Both indicate a misconfiguration.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a joined broker checks that it is connected to at least one peer.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one registration attempt.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// This broker's progress in bootstrapping or joining a cluster.
pub(super) struct BootstrapOrJoinProgress {
    core: Arc<SharedMetadataContext>,
    started_at: Instant,
    last_discovery: Option<Instant>,
    last_election: Option<Instant>,
    rejected_since: Option<Instant>,
    /// Since when the cluster has refused this broker's registration because of a conflict.
    id_taken_since: Option<Instant>,
    last_reclaim: Option<Instant>,
    join_attempts: usize,
    /// Since when a different broker has been responding at this broker's advertised address.
    address_conflict_since: Option<Instant>,
    /// Whether the advertised address was checked and reached either this broker or nothing. Some networks do
    /// not let a broker connect to itself.
    address_checked: bool,
    /// When enough brokers became available to bootstrap a cluster, or when the last attempt ended.
    can_bootstrap_since: Option<Instant>,
    /// Whether the agreed initial voters exclude this broker. If so, it lets all other brokers try first.
    is_not_initial_voter: bool,
    /// The wait reason that was logged last.
    wait_reason: String,
    /// Log index of the entry that registered this broker since it started. An image that includes this entry
    /// cannot be a stale one loaded from disk.
    pub(super) registration_index: Option<u64>,
    /// The results of the last discovery round.
    discovery: DiscoveryRoundReplies,
}

/// Registers this broker with the cluster, and then keeps checking that it is still a member. A permanent
/// rejection stops the broker.
pub(crate) async fn run(core: Arc<SharedMetadataContext>, token: CancellationToken) {
    let mut image = core.image.clone();
    let started_at = Instant::now();
    let fatal = core.env.fatal.clone();
    if let Some(record) = core.bootstrap_record().await {
        // No image contains the addresses of the initial voters until the cluster is formed.
        core.record_addresses(AddressSource::Indirect, record.initial_voters.iter().map(to_endpoints));
        if core.cluster_id().await.is_none() {
            core.groups.peers().time().trust_local_clock();
        }
    }
    let mut state = BootstrapOrJoinProgress::new(core, started_at);
    state.core.groups.peers().set_awaiting_metadata(true);
    loop {
        match state.step().await {
            Ok(true) => break,
            Ok(false) => {}
            Err(reason) => return fatal.stop(reason),
        }
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            changed = image.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(STEP_INTERVAL) => {}
        }
    }
    state.core.groups.peers().set_awaiting_metadata(false);
    state.core.joined.send_replace(true);
    loop {
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = tokio::time::sleep(MEMBERSHIP_CHECK_INTERVAL) => {}
        }
        if let Err(reason) = state.check_membership().await {
            return fatal.stop(reason);
        }
        state.update_registration().await;
    }
}

impl BootstrapOrJoinProgress {
    pub(super) fn new(core: Arc<SharedMetadataContext>, started_at: Instant) -> Self {
        Self {
            core,
            started_at,
            last_discovery: None,
            last_election: None,
            rejected_since: None,
            id_taken_since: None,
            last_reclaim: None,
            join_attempts: 0,
            address_conflict_since: None,
            address_checked: false,
            can_bootstrap_since: None,
            is_not_initial_voter: false,
            wait_reason: String::new(),
            registration_index: None,
            discovery: DiscoveryRoundReplies::default(),
        }
    }

    /// Fails if this broker was removed from the cluster. If it has no peer connections, it runs discovery to
    /// check that it is still accepted, because another process may have taken its broker id while it was
    /// stalled.
    async fn check_membership(&mut self) -> Result<(), String> {
        let (core, incarnation) = (&self.core, self.core.identity.borrow().directory_id);
        if core.image().removed_brokers.contains_key(&incarnation) {
            return Err(BrokerRemovedError(core.broker_id()).to_string());
        }
        let peers = self.core.groups.peers().health();
        if peers.is_empty() || peers.values().any(|peer| peer.connected) {
            self.rejected_since = None;
            return Ok(());
        }
        self.discover().await
    }

    /// Registers again if the registration's tagged fields are out of date, for example because the feature
    /// level has been raised. Returns the log index of the new registration.
    async fn update_registration(&self) -> Option<u64> {
        let core = &self.core;
        let (image, identity) = (core.image(), core.identity.borrow().clone());
        let entry = image.broker(core.broker_id()).filter(|entry| entry.incarnation == identity.directory_id);
        let entry = entry.filter(|_| image.feature_level >= feature_level::SECOND_RELEASE)?;
        if core.registration_fields(image.feature_level).is_ok_and(|fields| fields == entry.tagged_fields) {
            return None;
        }
        let register = core.register_command(image.feature_level).ok()?;
        let (pending, reply) = PendingCommand::new(register, Instant::now() + REGISTER_TIMEOUT);
        core.queue.send(pending).await.ok()?;
        match reply.await.ok()? {
            Ok(applied) => Some(applied.index),
            Err(error) => {
                tracing::debug!(error = %error, "failed to update broker registration, will retry");
                None
            }
        }
    }

    /// Returns true if the local image includes the entry that registered this broker since it started.
    fn has_joined(&self) -> bool {
        self.registration_index.is_some_and(|index| self.core.image().version >= index)
    }

    /// Runs one step of the bootstrap loop. Returns true once the broker has joined.
    pub(super) async fn step(&mut self) -> Result<bool, String> {
        self.check_cluster().await?;
        match (self.registration_index, self.core.is_initialized().await) {
            (Some(_), _) => {}
            (None, true) => self.rejoin().await?,
            (None, false) => self.join_or_bootstrap().await?,
        }
        let joined = self.has_joined();
        if joined {
            // The image has advanced since the first check. Bind the data directory to the cluster before
            // anything relies on it.
            self.check_cluster().await?;
            // A broker that registered before its image had the cluster's feature level left out the tagged
            // fields. Clients cannot discover its Kafka listener without them.
            if let Some(index) = self.update_registration().await {
                self.registration_index = Some(index);
                return Ok(self.has_joined());
            }
        }
        Ok(joined)
    }

    async fn check_cluster(&self) -> Result<(), String> {
        let image = self.core.image();
        let (broker, supported) = (self.core.broker_id(), self.core.identity.borrow().feature_level);
        if supported < image.feature_level {
            return Err(
                UnsupportedFeatureLevel { broker, supported, required: image.feature_level }.to_string()
            );
        }
        if !image.is_formed() {
            return Ok(());
        }
        if self.core.bind_to_cluster(image.cluster_id).await? {
            return Ok(());
        }
        let own_cluster = self.core.cluster_id().await.unwrap_or_default();
        Err(wrong_cluster_message(own_cluster, image.cluster_id))
    }

    /// Handles a broker that has a local metadata log: finds the metadata leader and registers with it.
    async fn rejoin(&mut self) -> Result<(), String> {
        let core = self.core.clone();
        if self.started_at.elapsed() >= PEER_CONTACT_TIMEOUT {
            if let Some(problem) = core.quorum().describe_problem() {
                self.set_wait_reason(problem);
            }
            self.reclaim_broker_id().await?;
        }
        let Some(leader) = core.leader() else {
            self.maybe_start_election().await;
            self.discover().await?;
            return Ok(());
        };
        if leader == core.broker_id() && !core.image().is_formed() {
            return self.form_cluster().await;
        }
        self.discover_infrequently().await?;
        if self.address_conflict_since.is_some() {
            return Ok(());
        }
        let register =
            core.register_command(core.image().feature_level).map_err(|error| error.to_string())?;
        let (pending, reply) = PendingCommand::new(register, Instant::now() + REGISTER_TIMEOUT);
        if core.queue.send(pending).await.is_err() {
            return Ok(());
        }
        match reply.await {
            Ok(Err(error)) if error.code == wire::error_code::ErrorCode::Conflict => {
                // A previous process with another directory holds the ID until it is fenced.
                let since = *self.id_taken_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= REJECTION_TIMEOUT {
                    return Err(error.to_string());
                }
                self.reclaim_broker_id().await
            }
            Ok(Err(error)) => {
                tracing::debug!(error = %error, "failed to register broker, will retry");
                Ok(())
            }
            Ok(Ok(applied)) => {
                self.registration_index = Some(applied.index);
                Ok(())
            }
            Err(_) => Ok(()),
        }
    }

    /// Joins like a new broker, which changes nothing if this data directory is the registered one. If the broker has run
    /// on another directory meanwhile, the leader addresses that one's replica, and would never contact this one.
    async fn reclaim_broker_id(&mut self) -> Result<(), String> {
        let is_due = self.last_reclaim.is_none_or(|last| last.elapsed() >= MEMBERSHIP_CHECK_INTERVAL)
            && self.address_conflict_since.is_none()
            && !mutant::is_active(mutant::Mutant::ReturningDiskWaits);
        let (me, cluster_id) = (self.core.registration(), self.core.cluster_id().await);
        let seeds =
            self.core.config.seeds.iter().filter_map(|seed| match self.discovery.reply_from(seed)? {
                DiscoveryReply::OtherBroker(info) => Some((seed, &**info)),
                _ => None,
            });
        // The stored addresses of a copied cluster lead to the original, which lists this broker elsewhere.
        let others = self.discovery.peer_infos().map(|info| (&info.broker.peer, info)).filter(|(_, info)| {
            info.brokers.iter().any(|listed| listed.broker == me.id && listed.peer == me.peer)
        });
        let members: Vec<_> =
            seeds.chain(others).filter(|(_, info)| info.formed && info.cluster_id == cluster_id).collect();
        if !is_due || members.is_empty() {
            return Ok(());
        }
        let member = members[self.join_attempts % members.len()].0.clone();
        let result = self.join(&member).await;
        self.last_reclaim = Some(Instant::now());
        result
    }

    /// Starts an election while there is no leader: immediately if this broker is the only voter, otherwise
    /// after a delay that depends on its rank in id order.
    async fn maybe_start_election(&mut self) {
        let Some(status) = self.core.status() else { return };
        let me = self.core.replica();
        let voters: Vec<_> = status.members.iter().filter(|member| member.is_voter).collect();
        if !voters.iter().any(|voter| voter.replica == me) {
            return;
        }
        let is_sole_voter = voters.len() == 1;
        let rank = voters.iter().filter(|voter| voter.broker < self.core.broker_id()).count();
        let steps = u32::try_from(rank).unwrap_or(0) + 1;
        let since = self.last_election.unwrap_or(self.started_at);
        if (is_sole_voter && self.last_election.is_none())
            || since.elapsed() >= ELECTION_DELAY_PER_RANK * steps
        {
            self.last_election = Some(Instant::now());
            // Use a pre-vote unless this is the only voter, so that the term does not increase while there is
            // no quorum.
            if let Err(error) = self.core.group.trigger().elect(!is_sole_voter).await {
                tracing::warn!(error = %error, "failed to start a metadata leader election");
            }
        }
    }

    /// Proposes `FormCluster`, the first command of a new cluster. Runs on the first metadata leader.
    async fn form_cluster(&mut self) -> Result<(), String> {
        let core = self.core.clone();
        let image = core.image();
        // The initial voters are stored in the first log entry. Their common feature level cannot be
        // determined until that entry is applied.
        if image.metadata_voters.is_empty() {
            return Ok(());
        }
        // A data directory only stores the id of a formed cluster, or of one that an older build was about to
        // bootstrap. An initial voter that learned of the bootstrap only through the log may generate a new
        // id. This is safe because the brokers agreed on the Raft group, and there is only one such group.
        let agreed_id = core.bootstrap_record().await.map(|record| record.cluster_id);
        let cluster_id = core.cluster_id().await.or(agreed_id).unwrap_or_else(|| core.env.random.uuid());
        let name = core.config.cluster_name.clone();
        // The initial voters have just exchanged handshakes, so the still empty cluster starts at the highest
        // feature level that they all support.
        let levels = core.supported_levels();
        let raise = feature_level::raise_if_unused(&image, |broker| levels.get(&broker).copied());
        let level = match raise {
            Some(Command::RaiseLevel { level }) => level,
            _ => feature_level::FIRST,
        };
        let register = core.register_command(level).map_err(|error| error.to_string())?;
        let mut commands = vec![Command::FormCluster { cluster_id, name }];
        commands.extend(raise.into_iter().chain([register]));
        match propose_local(&core, commands, REGISTER_TIMEOUT).await {
            ProposeOutcome::Applied(replies) if replies.results.iter().all(Result::is_ok) => {
                tracing::info!(cluster_id = %cluster_id, "cluster formed");
                self.registration_index = Some(replies.index);
            }
            other => tracing::debug!(attempt = ?other, "failed to form the cluster, will retry"),
        }
        Ok(())
    }

    /// Handles a broker without a local metadata log: joins an existing cluster or bootstraps a new one.
    async fn join_or_bootstrap(&mut self) -> Result<(), String> {
        let core = self.core.clone();
        self.discover().await?;
        if self.address_conflict_since.is_some() {
            return Ok(());
        }
        let own_cluster = core.cluster_id().await;
        if let Some(member) = self.discovery.cluster_member(self.join_attempts) {
            if let (Some(own_cluster), Some(other)) = (own_cluster, member.cluster_id)
                && own_cluster != other
            {
                return Err(wrong_cluster_message(own_cluster, other));
            }
            let addr = member.broker.peer.clone();
            return self.join(&addr).await;
        }
        if let Some(own_cluster) = own_cluster {
            self.set_wait_reason(format!(
                "a broker of cluster {own_cluster} (the cluster of this data directory); if that cluster \
                 was never formed, clear the data directories of all brokers of that cluster"
            ));
            return Ok(());
        }
        let record = core.bootstrap_record().await;
        let peers = self.discovery.bootstrap_peers(&core, record.as_ref().map(|record| record.cluster_id));
        let available = peers.broker_ids();
        let has_enough_brokers = match &record {
            // A bootstrap record was accepted and may already be chosen, so its initial voters must complete
            // the bootstrap.
            Some(record) => record.has_majority(|voter| peers.contains(voter)),
            None => available.len() >= core.bootstrap_expect(),
        };
        if has_enough_brokers && peers.has_majority(&available) {
            if available.len() == 1 && record.is_none() && self.may_belong_to_a_cluster() {
                return Ok(());
            }
            return self.try_bootstrap(&peers).await;
        }
        self.can_bootstrap_since = None;
        if let Some(lost) = record.and_then(|record| peers.describe_lost_voters(&record)) {
            self.set_wait_reason(lost);
            return Ok(());
        }
        self.set_wait_reason(format!(
            "more brokers to bootstrap the cluster: {} of {} required brokers are available, including {} \
             of the {} addresses in cluster.seeds ({} required)",
            available.len(),
            core.bootstrap_expect(),
            peers.count_seeds(&available),
            core.config.seeds.len(),
            peers.majority()
        ));
        Ok(())
    }

    /// Returns true while a broker that could form a cluster alone may instead be a member that has lost its disk.
    fn may_belong_to_a_cluster(&self) -> bool {
        let timeout =
            if self.core.config.seeds.is_empty() { SEEDLESS_CONTACT_TIMEOUT } else { PEER_CONTACT_TIMEOUT };
        self.started_at.elapsed() < timeout || discovery::connected_members(&self.core).next().is_some()
    }

    /// Tries to bootstrap a cluster with the available peers, once the brokers ranked before this one have
    /// had time to try.
    async fn try_bootstrap(&mut self, peers: &BootstrapPeers) -> Result<(), String> {
        let me = self.core.broker_id();
        let rank =
            peers.broker_ids().into_iter().filter(|broker| self.is_not_initial_voter || *broker < me).count();
        let since = *self.can_bootstrap_since.get_or_insert_with(Instant::now);
        if since.elapsed() < BOOTSTRAP_DELAY_PER_RANK * u32::try_from(rank).unwrap_or(u32::MAX) {
            return Ok(());
        }
        match paxos_driver::try_bootstrap(&self.core, peers).await? {
            paxos_driver::BootstrapOutcome::Initialized => {}
            paxos_driver::BootstrapOutcome::NotInitialVoter => self.is_not_initial_voter = true,
            paxos_driver::BootstrapOutcome::Failed(reason) => {
                tracing::info!(reason, "failed to bootstrap a cluster, will retry");
            }
        }
        self.can_bootstrap_since = Some(Instant::now());
        Ok(())
    }

    /// Records what this broker is waiting for, and logs it if it has changed.
    fn set_wait_reason(&mut self, reason: String) {
        if self.wait_reason != reason {
            tracing::info!(reason, "waiting to join the cluster");
            locked(&self.core.wait_reason).clone_from(&reason);
            self.wait_reason = reason;
        }
    }

    /// Sends a join request to the cluster member at `addr`.
    async fn join(&mut self, addr: &str) -> Result<(), String> {
        self.join_attempts += 1;
        let core = &self.core;
        let request = MetaRequest::Join { broker: core.registration(), forwarded: false };
        let body = request.encode().map_err(|error| error.to_string())?;
        let Ok(response) =
            core.groups.peers().call_addr(addr, METADATA_SERVICE, body, REGISTER_TIMEOUT * 2).await
        else {
            return Ok(());
        };
        match MetaResponse::decode(&response) {
            Ok(MetaResponse::Joined { cluster_id, brokers }) => {
                if !core.bind_to_cluster(cluster_id).await? {
                    let own_cluster = core.cluster_id().await.unwrap_or_default();
                    return Err(wrong_cluster_message(own_cluster, cluster_id));
                }
                core.record_addresses(AddressSource::Indirect, brokers);
                Ok(())
            }
            Ok(MetaResponse::Rejected { retriable: false, reason }) => {
                Err(format!("the cluster rejected this broker: {reason}"))
            }
            Ok(MetaResponse::Rejected { reason, .. }) => {
                self.set_wait_reason(reason);
                tokio::time::sleep(DISCOVERY_INTERVAL).await;
                Ok(())
            }
            other => {
                tracing::debug!(response = ?other, "failed to join the cluster, will retry");
                Ok(())
            }
        }
    }

    async fn discover_infrequently(&mut self) -> Result<(), String> {
        if self.last_discovery.is_none_or(|last| last.elapsed() >= DISCOVERY_INTERVAL * 10) {
            self.discover().await?;
        }
        Ok(())
    }

    /// Runs a discovery round against all brokers that may belong to a cluster or help to bootstrap one, and
    /// stores the results.
    async fn discover(&mut self) -> Result<(), String> {
        if self.last_discovery.is_some_and(|last| last.elapsed() < DISCOVERY_INTERVAL) {
            return Ok(());
        }
        self.last_discovery = Some(Instant::now());
        let core = self.core.clone();
        let mut extra_addresses: BTreeSet<String> = self.discovery.reported_addresses().collect();
        if let Some(record) = core.bootstrap_record().await {
            extra_addresses.extend(record.initial_voters.into_iter().map(|voter| voter.peer));
        }
        let own_address = core.registration().peer;
        extra_addresses.remove(&own_address);
        if !self.address_checked && !core.config.seeds.is_empty() {
            extra_addresses.insert(own_address.clone());
        }
        self.discovery = discovery::discover(&core, extra_addresses).await?;
        for info in self.discovery.peer_infos() {
            core.record_addresses(AddressSource::Direct, [to_endpoints(&info.broker)]);
            core.record_addresses(AddressSource::Indirect, info.brokers.iter().cloned());
            if info.fresh {
                core.record_fresh_broker(info.broker.clone());
            } else {
                core.forget_fresh_broker(info.broker.id);
            }
        }
        self.check_advertised_address(&own_address)?;
        self.check_rejections()
    }

    /// Fails if this broker's advertised address has reached a different broker for `REJECTION_TIMEOUT`.
    fn check_advertised_address(&mut self, own_address: &str) -> Result<(), String> {
        let reason = match self.discovery.reply_from(own_address) {
            Some(DiscoveryReply::OtherBroker(info)) => {
                format!("broker {} responds at that address", info.broker.id)
            }
            Some(DiscoveryReply::Rejected(reason)) => {
                format!("the process at that address rejected the connection: {reason}")
            }
            Some(DiscoveryReply::ThisBroker | DiscoveryReply::NoResponse) | None => {
                self.address_checked = true;
                self.address_conflict_since = None;
                return Ok(());
            }
        };
        let since = *self.address_conflict_since.get_or_insert_with(Instant::now);
        if since.elapsed() < REJECTION_TIMEOUT {
            return Ok(());
        }
        Err(format!(
            "other brokers cannot reach this broker at its advertised address {own_address} \
             (peer.advertise): {reason}"
        ))
    }

    /// Fails with the rejection reason if every responding broker has rejected this one for
    /// `REJECTION_TIMEOUT`.
    fn check_rejections(&mut self) -> Result<(), String> {
        let Some(reason) = self.discovery.rejection() else {
            self.rejected_since = None;
            return Ok(());
        };
        let since = *self.rejected_since.get_or_insert_with(Instant::now);
        if since.elapsed() < REJECTION_TIMEOUT {
            return Ok(());
        }
        Err(format!("all responding seed brokers (cluster.seeds) rejected this broker: {reason}"))
    }
}

fn wrong_cluster_message(own: Uuid, other: Uuid) -> String {
    format!(
        "wrong cluster: this data directory belongs to cluster {own}, but the discovered brokers belong to \
         cluster {other}; set cluster.seeds to brokers of cluster {own}, or use an empty data directory to \
         join cluster {other}"
    )
}
