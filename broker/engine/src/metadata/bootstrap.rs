//! Makes a broker a member of a cluster: it bootstraps a new cluster with its peers, joins an existing one,
//! or rejoins its own.
//!
//! A broker that discovers a formed cluster joins it. If there is none, `cluster.bootstrap_expect` brokers
//! bootstrap one together with a majority of the seeds. [`super::founding`] explains why this never creates a
//! second cluster. The broker with the lowest id proposes first, and the next one tries if that attempt does
//! not succeed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::command::Command;
use super::core::{Core, SERVICE, Word};
use super::founder;
use super::greetings::{self, Company, Reply, Round};
use super::level;
use super::message::{Answer, Request, whereabouts};
use super::pending::Pending;
use super::proposer::{Attempt, propose_here};
use crate::raft::{Removed, TooOld};

/// Interval between two steps of the bootstrap loop.
const PACE: Duration = Duration::from_millis(50);
/// Minimum interval between two discovery rounds.
const GREET_EVERY: Duration = Duration::from_millis(100);
/// How long a broker waits for each broker with a lower id before it tries to bootstrap the cluster itself.
const TURN: Duration = Duration::from_secs(1);
/// How long a restarted broker waits for another voter's election before it starts its own. The delay is
/// multiplied by the voter's rank in id order, so that the voters do not all become candidates at once.
const STAND_AFTER: Duration = Duration::from_millis(300);
/// Brokers contact the other members of their cluster at least this often. A broker waits this long before it
/// bootstraps a cluster alone, because it may be the only seed of an existing cluster and have lost its disk.
const CALLED_WITHIN: Duration = Duration::from_millis(2_500);
/// The broker stops if every responding seed rejects it for this long, or if its advertised address reaches
/// another broker for this long. Both indicate a misconfiguration.
const REFUSED_FOR: Duration = Duration::from_secs(5);
/// Interval at which a joined broker checks that it is connected to at least one peer.
const STAY: Duration = Duration::from_secs(1);
/// Timeout for one registration attempt.
const REGISTER: Duration = Duration::from_secs(5);

/// This broker's progress in bootstrapping or joining a cluster.
struct Journey {
    core: Arc<Core>,
    began: Instant,
    greeted: Option<Instant>,
    stood: Option<Instant>,
    refused_since: Option<Instant>,
    /// Since when a different broker has been responding at this broker's advertised address.
    misled_since: Option<Instant>,
    /// Whether the advertised address was checked and reached either this broker or nothing. Some networks do
    /// not let a broker connect to itself.
    address_tried: bool,
    /// When enough brokers became available to bootstrap a cluster, or when the last attempt ended.
    could_found: Option<Instant>,
    /// Whether the agreed initial voters exclude this broker. If so, it lets all other brokers try first.
    is_guest: bool,
    /// The wait reason that was logged last.
    waits: String,
    /// Log index of the entry that registered this broker since it started. An image that includes this entry
    /// cannot be a stale one loaded from disk.
    registered_at: Option<u64>,
    /// The results of the last discovery round.
    round: Round,
}

/// Registers this broker with the cluster, and then keeps checking that it is still a member. A permanent
/// rejection stops the broker.
pub(crate) async fn run(core: Arc<Core>, token: CancellationToken) {
    let mut image = core.image.clone();
    let began = Instant::now();
    let fatal = core.seams.fatal.clone();
    if let Some(birth) = core.birth().await {
        // No image contains the addresses of the initial voters until the cluster is formed.
        core.located(Word::Hearsay, birth.founders.iter().map(whereabouts));
    }
    let mut journey = Journey::new(core, began);
    journey.core.groups.peers().await_news(true);
    loop {
        match journey.step().await {
            Ok(true) => break,
            Ok(false) => {}
            Err(reason) => return fatal.stop(reason),
        }
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            changed = image.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(PACE) => {}
        }
    }
    journey.core.groups.peers().await_news(false);
    journey.core.arrived.send_replace(true);
    loop {
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = tokio::time::sleep(STAY) => {}
        }
        if let Err(reason) = journey.stay().await {
            return fatal.stop(reason);
        }
        journey.tell_more().await;
    }
}

impl Journey {
    fn new(core: Arc<Core>, began: Instant) -> Self {
        Self {
            core,
            began,
            greeted: None,
            stood: None,
            refused_since: None,
            misled_since: None,
            address_tried: false,
            could_found: None,
            is_guest: false,
            waits: String::new(),
            registered_at: None,
            round: Round::default(),
        }
    }

    /// Fails if this broker was removed from the cluster. If it has no peer connections, it runs discovery to
    /// check that it is still accepted, because another process may have taken its broker id while it was
    /// stalled.
    async fn stay(&mut self) -> Result<(), String> {
        let (core, incarnation) = (&self.core, self.core.identity.borrow().incarnation);
        if core.image().removed.contains_key(&incarnation) {
            return Err(Removed(core.me()).to_string());
        }
        let peers = self.core.groups.peers().health();
        if peers.is_empty() || peers.values().any(|peer| peer.connected) {
            self.refused_since = None;
            return Ok(());
        }
        self.greet().await
    }

    /// Registers again if the registration's tagged fields are out of date, for example because the feature
    /// level has been raised.
    async fn tell_more(&self) {
        let core = &self.core;
        let (image, identity) = (core.image(), core.identity.borrow().clone());
        let own = image.broker(core.me()).filter(|own| own.incarnation == identity.incarnation);
        let Some(own) = own.filter(|_| image.feature_level >= level::SECOND) else { return };
        if core.registration_fields(image.feature_level).is_ok_and(|fields| fields == own.gained) {
            return;
        }
        let Ok(register) = core.register(image.feature_level) else { return };
        let (pending, reply) = Pending::new(register, Instant::now() + REGISTER);
        if core.queue.send(pending).await.is_ok()
            && let Ok(Err(error)) = reply.await
        {
            tracing::debug!(error = %error, "failed to update broker registration, will retry");
        }
    }

    /// Returns true if the local image includes the entry that registered this broker since it started.
    fn has_arrived(&self) -> bool {
        self.registered_at.is_some_and(|at| self.core.image().version >= at)
    }

    /// Runs one step of the bootstrap loop. Returns true once the broker has joined.
    async fn step(&mut self) -> Result<bool, String> {
        self.check_cluster().await?;
        match (self.registered_at, self.core.is_initialized().await) {
            (Some(_), _) => {}
            (None, true) => self.come_back().await?,
            (None, false) => self.come_in().await?,
        }
        let arrived = self.has_arrived();
        if arrived {
            // The image has advanced since the first check. Bind the data directory to the cluster before
            // anything relies on it.
            self.check_cluster().await?;
        }
        Ok(arrived)
    }

    async fn check_cluster(&self) -> Result<(), String> {
        let image = self.core.image();
        let (broker, known) = (self.core.me(), self.core.identity.borrow().level);
        if known < image.feature_level {
            return Err(TooOld { broker, known, needed: image.feature_level }.to_string());
        }
        if !image.is_formed() {
            return Ok(());
        }
        if self.core.adopt(image.cluster_id).await? {
            return Ok(());
        }
        let own = self.core.cluster_id().await.unwrap_or_default();
        Err(other_cluster(own, image.cluster_id))
    }

    /// Handles a broker that has a local metadata log: finds the metadata leader and registers with it.
    async fn come_back(&mut self) -> Result<(), String> {
        let core = self.core.clone();
        if self.began.elapsed() >= CALLED_WITHIN
            && let Some(missing) = core.quorum().trouble()
        {
            self.wait_for(missing);
        }
        let Some(leader) = core.leader() else {
            self.stand().await;
            self.greet().await?;
            return Ok(());
        };
        if leader == core.me() && !core.image().is_formed() {
            return self.form().await;
        }
        self.greet_rarely().await?;
        if self.misled_since.is_some() {
            return Ok(());
        }
        let register = core.register(core.image().feature_level).map_err(|error| error.to_string())?;
        let (pending, reply) = Pending::new(register, Instant::now() + REGISTER);
        if core.queue.send(pending).await.is_err() {
            return Ok(());
        }
        match reply.await {
            Ok(Err(error)) if error.code == wire::error_code::ErrorCode::Conflict => Err(error.to_string()),
            Ok(Err(error)) => {
                tracing::debug!(error = %error, "failed to register broker, will retry");
                Ok(())
            }
            Ok(Ok(done)) => {
                self.registered_at = Some(done.index);
                Ok(())
            }
            Err(_) => Ok(()),
        }
    }

    /// Starts an election while there is no leader: immediately if this broker is the only voter, otherwise
    /// after a delay that depends on its rank in id order.
    async fn stand(&mut self) {
        let Some(status) = self.core.status() else { return };
        let me = self.core.replica();
        let voters: Vec<_> = status.members.iter().filter(|member| member.votes).collect();
        if !voters.iter().any(|voter| voter.replica == me) {
            return;
        }
        let alone = voters.len() == 1;
        let place = voters.iter().filter(|voter| voter.broker < self.core.me()).count();
        let steps = u32::try_from(place).unwrap_or(0) + 1;
        let since = self.stood.unwrap_or(self.began);
        if (alone && self.stood.is_none()) || since.elapsed() >= STAND_AFTER * steps {
            self.stood = Some(Instant::now());
            // Use a pre-vote unless this is the only voter, so that the term does not increase while there is
            // no quorum.
            if let Err(error) = self.core.group.trigger().elect(!alone).await {
                tracing::warn!(error = %error, "failed to start a metadata leader election");
            }
        }
    }

    /// Proposes `FormCluster`, the first command of a new cluster. Runs on the first metadata leader.
    async fn form(&mut self) -> Result<(), String> {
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
        let agreed = core.birth().await.map(|birth| birth.cluster_id);
        let cluster_id = core.cluster_id().await.or(agreed).unwrap_or_else(|| core.seams.random.uuid());
        let name = core.config.cluster_name.clone();
        // The initial voters have just exchanged handshakes, so the still empty cluster starts at the highest
        // feature level that they all support.
        let levels = core.levels();
        let raise = level::raise_unused(&image, |broker| levels.get(&broker).copied());
        let level = match raise {
            Some(Command::RaiseLevel { level }) => level,
            _ => level::FIRST,
        };
        let register = core.register(level).map_err(|error| error.to_string())?;
        let mut commands = vec![Command::FormCluster { cluster_id, name }];
        commands.extend(raise.into_iter().chain([register]));
        match propose_here(&core, commands, REGISTER).await {
            Attempt::Applied(replies) if replies.results.iter().all(Result::is_ok) => {
                tracing::info!(cluster_id = %cluster_id, "cluster formed");
                self.registered_at = Some(replies.index);
            }
            other => tracing::debug!(attempt = ?other, "failed to form the cluster, will retry"),
        }
        Ok(())
    }

    /// Handles a broker without a local metadata log: joins an existing cluster or bootstraps a new one.
    async fn come_in(&mut self) -> Result<(), String> {
        let core = self.core.clone();
        self.greet().await?;
        if self.misled_since.is_some() {
            return Ok(());
        }
        let own = core.cluster_id().await;
        if let Some(host) = self.round.host() {
            if let (Some(own), Some(other)) = (own, host.cluster_id)
                && own != other
            {
                return Err(other_cluster(own, other));
            }
            let addr = host.broker.peer.clone();
            return self.join(&addr).await;
        }
        if let Some(own) = own {
            self.wait_for(format!(
                "a broker of cluster {own}, which this data directory belongs to; if that cluster was \
                     never formed, clear the data directories of its brokers"
            ));
            return Ok(());
        }
        let birth = core.birth().await;
        let company = self.round.company(&core, birth.as_ref().map(|birth| birth.cluster_id));
        let here = company.all();
        let enough = match &birth {
            // A bootstrap record was accepted and may already be chosen, so its initial voters must complete
            // the bootstrap.
            Some(birth) => birth.has_majority(|founder| company.has(founder)),
            None => here.len() >= core.founders_wanted(),
        };
        if enough && company.has_majority(&here) {
            let is_alone = here.len() == 1 && birth.is_none() && !core.config.seeds.is_empty();
            if is_alone && self.began.elapsed() < CALLED_WITHIN {
                return Ok(());
            }
            return self.found(&company).await;
        }
        self.could_found = None;
        if let Some(lost) = birth.and_then(|birth| company.lost_founders(&birth)) {
            self.wait_for(lost);
            return Ok(());
        }
        self.wait_for(format!(
            "more brokers to bootstrap the cluster: {} of {} brokers are available, on {} of {} seeds \
                 ({} seeds required)",
            here.len(),
            core.founders_wanted(),
            company.answering(&here),
            core.config.seeds.len(),
            company.majority()
        ));
        Ok(())
    }

    /// Tries to bootstrap a cluster with the available peers, once the brokers ranked before this one have
    /// had time to try.
    async fn found(&mut self, company: &Company) -> Result<(), String> {
        let me = self.core.me();
        let before = company.all().into_iter().filter(|broker| self.is_guest || *broker < me).count();
        let since = *self.could_found.get_or_insert_with(Instant::now);
        if since.elapsed() < TURN * u32::try_from(before).unwrap_or(u32::MAX) {
            return Ok(());
        }
        match founder::found(&self.core, company).await? {
            founder::Attempt::Founded => {}
            founder::Attempt::OfOthers => self.is_guest = true,
            founder::Attempt::Failed(reason) => {
                tracing::info!(reason, "failed to bootstrap a cluster, will retry");
            }
        }
        self.could_found = Some(Instant::now());
        Ok(())
    }

    /// Records what this broker is waiting for, and logs it if it has changed.
    fn wait_for(&mut self, what: String) {
        if self.waits != what {
            tracing::info!(waits_for = what, "waiting to join the cluster");
            locked(&self.core.waits_for).clone_from(&what);
            self.waits = what;
        }
    }

    /// Sends a join request to the cluster member at `addr`.
    async fn join(&mut self, addr: &str) -> Result<(), String> {
        let core = &self.core;
        let request = Request::Join { broker: core.registration(), forwarded: false };
        let body = request.encode().map_err(|error| error.to_string())?;
        let Ok(answer) = core.groups.peers().call_addr(addr, SERVICE, body, REGISTER * 2).await else {
            return Ok(());
        };
        match Answer::decode(&answer) {
            Ok(Answer::Joined { cluster_id, brokers }) => {
                if !core.adopt(cluster_id).await? {
                    let own = core.cluster_id().await.unwrap_or_default();
                    return Err(other_cluster(own, cluster_id));
                }
                core.located(Word::Hearsay, brokers);
                Ok(())
            }
            Ok(Answer::Refused { retriable: false, reason }) => {
                Err(format!("the cluster rejected this broker: {reason}"))
            }
            other => {
                tracing::debug!(answer = ?other, "failed to join the cluster, will retry");
                Ok(())
            }
        }
    }

    async fn greet_rarely(&mut self) -> Result<(), String> {
        if self.greeted.is_none_or(|at| at.elapsed() >= GREET_EVERY * 10) {
            self.greet().await?;
        }
        Ok(())
    }

    /// Runs a discovery round against all brokers that may belong to a cluster or help to bootstrap one, and
    /// stores the results.
    async fn greet(&mut self) -> Result<(), String> {
        if self.greeted.is_some_and(|at| at.elapsed() < GREET_EVERY) {
            return Ok(());
        }
        self.greeted = Some(Instant::now());
        let core = self.core.clone();
        let mut also: BTreeSet<String> = self.round.hearsay().collect();
        if let Some(birth) = core.birth().await {
            also.extend(birth.founders.into_iter().map(|founder| founder.peer));
        }
        let own = core.registration().peer;
        also.remove(&own);
        if !self.address_tried && !core.config.seeds.is_empty() {
            also.insert(own.clone());
        }
        self.round = greetings::greet(&core, also).await?;
        for known in self.round.known() {
            core.located(Word::Own, [whereabouts(&known.broker)]);
            core.located(Word::Hearsay, known.brokers.iter().cloned());
            if known.fresh {
                core.saw_fresh(known.broker.clone());
            } else {
                core.saw_member(known.broker.id);
            }
        }
        self.note_own_address(&own)?;
        self.note_refusals()
    }

    /// Fails if this broker's advertised address has reached a different broker for `REJECTION_TIMEOUT`.
    fn note_own_address(&mut self, own: &str) -> Result<(), String> {
        let reason = match self.round.at(own) {
            Some(Reply::Other(known)) => format!("broker {} responds at that address", known.broker.id),
            Some(Reply::Refused(reason)) => {
                format!("the process at that address rejected the connection: {reason}")
            }
            Some(Reply::Myself | Reply::Silent) | None => {
                self.address_tried = true;
                self.misled_since = None;
                return Ok(());
            }
        };
        let since = *self.misled_since.get_or_insert_with(Instant::now);
        if since.elapsed() < REFUSED_FOR {
            return Ok(());
        }
        Err(format!(
            "other brokers cannot reach this broker at its advertised address {own} (peer.advertise): \
             {reason}"
        ))
    }

    /// Fails with the rejection reason if every responding broker has rejected this one for
    /// `REJECTION_TIMEOUT`.
    fn note_refusals(&mut self) -> Result<(), String> {
        let Some(reason) = self.round.refusal() else {
            self.refused_since = None;
            return Ok(());
        };
        let since = *self.refused_since.get_or_insert_with(Instant::now);
        if since.elapsed() < REFUSED_FOR {
            return Ok(());
        }
        Err(format!("all responding seeds rejected this broker: {reason}"))
    }
}

fn other_cluster(own: Uuid, other: Uuid) -> String {
    format!(
        "wrong cluster: this data directory belongs to cluster {own}, but the discovered brokers \
             belong to cluster {other}; configure the seeds of its own cluster, or use an empty data \
             directory to join the other cluster"
    )
}
