//! The coordinator's in-memory state machine for one classic-protocol group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::MemberId;

use super::requests::{ClassicJoinRequest, ClassicLeaveRequest, ClassicSyncRequest};
use super::state_machine_types::{
    ClassicMachineOutput, ClassicPhase, ClassicResponse, GroupPersistRequest, JoinResult, JoinResultMember,
    MemberRuntimeState, PendingRequestId, REJOIN_GRACE_PERIOD, StoredGroupChange,
};
use super::stored_group::{ClassicGroup, ClassicMember};
use crate::group::error::GroupError;
use crate::group::{GROUP_BYTES_MAX, MEMBERS_MAX};

#[derive(Debug, Clone, Copy)]
enum RebalancePhase {
    Empty,
    /// The join phase: members must join before `deadline`.
    Preparing {
        deadline: Duration,
        initial_delay: Option<InitialRebalanceDelay>,
    },
    /// Waiting for the leader's assignment. `storing` is the sequence number of the write that persists it,
    /// once it has arrived.
    Completing {
        sync_deadline: Duration,
        storing: Option<u64>,
    },
    Stable {
        sync_deadline: Duration,
    },
}

/// A client that has been given a member ID but has not joined with it yet.
#[derive(Debug, Clone, Copy)]
struct UnjoinedMemberId {
    /// The join phase waits for this client until this time.
    awaited_until: Duration,
    /// The member ID can be used to join until this time.
    expires_at: Duration,
}

/// Delays the first rebalance of an empty group while members keep joining.
#[derive(Debug, Clone, Copy)]
struct InitialRebalanceDelay {
    /// How much longer the rebalance may be delayed.
    remaining: Duration,
    /// True if a member has joined during the current delay.
    member_joined: bool,
}

/// The in-memory state machine of one classic-protocol group. The caller supplies the time from the
/// coordinator's monotonic clock.
#[derive(Debug)]
pub struct ClassicGroupMachine {
    phase: RebalancePhase,
    now: Duration,
    /// How long the first members of an empty group wait for others, so that consumers that start together
    /// cause only one rebalance.
    initial_delay: Duration,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: Option<MemberId>,
    members: BTreeMap<MemberId, MemberRuntimeState>,
    /// Member IDs that were given to clients that have not joined with them yet.
    pending_members: BTreeMap<MemberId, UnjoinedMemberId>,
    /// The sequence number of the most recent write.
    last_write_sequence: u64,
    /// In-flight writes by sequence number, each with the responses to send once it completes.
    writes_in_flight: BTreeMap<u64, Vec<(PendingRequestId, ClassicResponse)>>,
    output: ClassicMachineOutput,
}

impl ClassicGroupMachine {
    /// Restores a group from its stored state. Every member starts with a full session timeout.
    #[must_use]
    pub fn from_stored(stored: &ClassicGroup, now: Duration, initial_delay: Duration) -> Self {
        let to_live_member = |details: &ClassicMember| MemberRuntimeState {
            details: details.clone(),
            last_seen: now,
            is_stored: true,
            ..MemberRuntimeState::default()
        };
        let mut group = Self {
            phase: RebalancePhase::Empty,
            now,
            initial_delay,
            generation: stored.generation,
            protocol_type: stored.protocol_type.clone(),
            protocol: stored.protocol.clone(),
            leader: stored.leader,
            members: stored.members.iter().map(|(id, details)| (*id, to_live_member(details))).collect_map(),
            pending_members: BTreeMap::new(),
            last_write_sequence: 0,
            writes_in_flight: BTreeMap::new(),
            output: ClassicMachineOutput::default(),
        };
        if !group.members.is_empty() {
            let deadline = now + group.rebalance_timeout();
            group.phase = if stored.is_stable {
                RebalancePhase::Stable { sync_deadline: deadline }
            } else {
                RebalancePhase::Preparing { deadline, initial_delay: None }
            };
        }
        group
    }

    /// Advances the group's clock to `now`. An earlier time is ignored.
    pub fn set_time(&mut self, now: Duration) -> &mut Self {
        self.now = now.max(self.now);
        self
    }

    /// Takes the responses and writes produced since the previous call.
    pub fn take_output(&mut self) -> ClassicMachineOutput {
        std::mem::take(&mut self.output)
    }

    /// Discards the group, and returns the requests that are waiting for a response.
    pub(crate) fn into_pending_requests(self) -> impl Iterator<Item = PendingRequestId> {
        let members = self.members.into_values();
        let waiting = members.flat_map(|member| member.pending_joins.into_iter().chain(member.pending_syncs));
        waiting.chain(self.writes_in_flight.into_values().flatten().map(|(ticket, _)| ticket))
    }

    /// Returns true if the group has no state besides what is stored, so that it can be dropped from memory.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        matches!(self.phase, RebalancePhase::Empty)
            && self.pending_members.is_empty()
            && self.writes_in_flight.is_empty()
    }

    /// Returns the protocol type shared by the group's members.
    #[must_use]
    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Returns an upper bound of the group's size, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.members.values().map(|member| member.details.bytes()).sum::<usize>()
            + 16 * self.pending_members.len()
    }

    /// Returns the group's state in Kafka's terms.
    #[must_use]
    pub fn phase(&self) -> ClassicPhase {
        match self.phase {
            RebalancePhase::Empty => ClassicPhase::Empty,
            RebalancePhase::Preparing { .. } => ClassicPhase::PreparingRebalance,
            RebalancePhase::Completing { .. } => ClassicPhase::CompletingRebalance,
            RebalancePhase::Stable { .. } => ClassicPhase::Stable,
        }
    }

    /// Returns the group's current state in its stored form.
    #[must_use]
    pub fn to_stored(&self) -> ClassicGroup {
        let members = self.members.iter().map(|(id, member)| (*id, member.details.clone()));
        ClassicGroup {
            generation: self.generation,
            is_stable: true,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader,
            members: members.collect_map(),
        }
    }

    /// Handles a `JoinGroup` request. The response is normally produced when the join phase completes.
    pub fn join(&mut self, ticket: PendingRequestId, request: ClassicJoinRequest) {
        if let Err(error) = self.try_join(ticket, request) {
            self.reply(ticket, ClassicResponse::Rejected(error.into()));
        }
    }

    fn try_join(&mut self, ticket: PendingRequestId, request: ClassicJoinRequest) -> Result<(), GroupError> {
        self.check_protocols(&request)?;
        if let Some(id) = request.member {
            if self.pending_members.contains_key(&id) {
                if let Some(instance) = &request.details.instance
                    && self.static_member_id(instance).is_some()
                {
                    return Err(GroupError::FencedInstance { instance: instance.clone() });
                }
                return self.add_member(ticket, id, request);
            }
            self.validate_member(id, request.details.instance.as_deref())?;
            self.rejoin(ticket, id, request);
            return Ok(());
        }
        match request.details.instance.as_deref().map(|instance| self.static_member_id(instance)) {
            Some(Some(old_id)) => self.replace_static_member(ticket, old_id, request),
            None if request.requires_known_member_id => {
                if self.pending_members.len() >= MEMBERS_MAX {
                    return Err(GroupError::limit("members per group", MEMBERS_MAX));
                }
                let session_timeout = Duration::from_millis(u64::from(request.details.session_timeout_ms));
                let pending = UnjoinedMemberId {
                    awaited_until: self.now + REJOIN_GRACE_PERIOD,
                    expires_at: self.now + session_timeout,
                };
                self.pending_members.insert(request.new_member_id, pending);
                self.reply(ticket, ClassicResponse::MemberIdRequired(request.new_member_id));
            }
            _ => return self.add_member(ticket, request.new_member_id, request),
        }
        Ok(())
    }

    /// Checks that the joining client has the group's protocol type and supports a protocol that all other
    /// members support.
    fn check_protocols(&self, request: &ClassicJoinRequest) -> Result<(), GroupError> {
        let instance = request.details.instance.as_deref();
        let is_same_member = |id: &MemberId, member: &MemberRuntimeState| {
            Some(*id) == request.member
                || instance.is_some() && member.details.instance.as_deref() == instance
        };
        let others: Vec<&MemberRuntimeState> = self
            .members
            .iter()
            .filter(|(id, member)| !is_same_member(id, member))
            .map(|(_, member)| member)
            .collect();
        let supported_by_all = |name: &str| others.iter().all(|other| other.details.supports(name));
        let has_common_protocol =
            request.details.protocols.iter().any(|offered| supported_by_all(&offered.name));
        let same_type = others.is_empty() || self.protocol_type == request.protocol_type;
        if has_common_protocol && same_type && !request.protocol_type.is_empty() {
            return Ok(());
        }
        Err(GroupError::InconsistentProtocol { protocol_type: self.protocol_type.clone() })
    }

    /// Adds a new member and starts a rebalance.
    fn add_member(
        &mut self,
        ticket: PendingRequestId,
        id: MemberId,
        request: ClassicJoinRequest,
    ) -> Result<(), GroupError> {
        if self.members.len() >= MEMBERS_MAX {
            return Err(GroupError::limit("members per group", MEMBERS_MAX));
        }
        if self.bytes() + request.details.bytes() > GROUP_BYTES_MAX {
            return Err(GroupError::limit("bytes of members and assignment per group", GROUP_BYTES_MAX));
        }
        self.pending_members.remove(&id);
        if self.members.is_empty() {
            self.protocol_type = request.protocol_type;
        }
        let member = MemberRuntimeState {
            details: request.details,
            last_seen: self.now,
            is_new: true,
            pending_joins: vec![ticket],
            ..MemberRuntimeState::default()
        };
        self.members.insert(id, member);
        self.leader.get_or_insert(id);
        if let RebalancePhase::Preparing { initial_delay: Some(initial_delay), .. } = &mut self.phase {
            initial_delay.member_joined = true;
        }
        self.trigger_rebalance();
        Ok(())
    }

    /// Handles a join from an existing member, which rejoins because of a rebalance, because its metadata
    /// changed, or because it missed the previous response.
    fn rejoin(&mut self, ticket: PendingRequestId, id: MemberId, request: ClassicJoinRequest) {
        let (is_leader, now) = (self.leader == Some(id), self.now);
        let Some(member) = self.members.get_mut(&id) else { return };
        (member.last_seen, member.disconnected_at) = (now, None);
        let is_unchanged = member.details.protocols == request.details.protocols;
        let can_keep_generation = match self.phase {
            RebalancePhase::Completing { .. } => is_unchanged,
            // The leader also rejoins when only the topics have changed, so its join always triggers a
            // rebalance.
            RebalancePhase::Stable { .. } => is_unchanged && !is_leader,
            RebalancePhase::Empty | RebalancePhase::Preparing { .. } => false,
        };
        if can_keep_generation {
            let join_result = self.join_result(id);
            self.reply(ticket, ClassicResponse::Joined(join_result));
            return;
        }
        member.pending_joins.push(ticket);
        member.update(request.details);
        self.trigger_rebalance();
    }

    /// Handles a static member that rejoins without its member ID. It replaces the previous member with the
    /// same instance ID.
    fn replace_static_member(
        &mut self,
        ticket: PendingRequestId,
        old_id: MemberId,
        request: ClassicJoinRequest,
    ) {
        let Some(mut member) = self.members.remove(&old_id) else { return };
        let fenced = std::mem::take(&mut member.pending_joins)
            .into_iter()
            .chain(std::mem::take(&mut member.pending_syncs));
        let instance = request.details.instance.clone().unwrap_or_default();
        for ticket in fenced {
            self.reply(
                ticket,
                ClassicResponse::Rejected(GroupError::FencedInstance { instance: instance.clone() }.into()),
            );
        }
        let (id, was_leader) = (request.new_member_id, self.leader == Some(old_id));
        if was_leader {
            self.leader = Some(id);
        }
        (member.last_seen, member.disconnected_at) = (self.now, None);
        member.update(request.details);
        self.members.insert(id, member);
        if !matches!(self.phase, RebalancePhase::Stable { .. }) || self.elect_protocol() != self.protocol {
            if let Some(member) = self.members.get_mut(&id) {
                member.pending_joins.push(ticket);
                if std::mem::take(&mut member.is_stored) {
                    self.request_write(StoredGroupChange::Remove(vec![old_id]), Vec::new());
                }
            }
            self.trigger_rebalance();
            return;
        }
        // Nothing changes for the other members. If the leader does not support `skip_assignment`, report its
        // old ID as the leader, so that it does not compute an assignment.
        let mut join_result = self.join_result(id);
        if was_leader && request.supports_skip_assignment {
            join_result.skip_assignment = true;
        } else if was_leader {
            join_result.leader = old_id;
            join_result.id_prefixes.insert(old_id, join_result.id_prefixes[&id].clone());
            join_result.members.clear();
        }
        self.persist(vec![(ticket, ClassicResponse::Joined(join_result))]);
    }

    /// Handles a `SyncGroup` request, in which a member asks for its assignment.
    pub fn sync(&mut self, ticket: PendingRequestId, request: ClassicSyncRequest) {
        if let Err(error) = self.try_sync(ticket, request) {
            self.reply(ticket, ClassicResponse::Rejected(error.into()));
        }
    }

    fn try_sync(&mut self, ticket: PendingRequestId, request: ClassicSyncRequest) -> Result<(), GroupError> {
        let id = request.member;
        self.validate_member(id, request.instance.as_deref())?;
        // Check the generation first: a member whose generation is newer than the stored one must rejoin, and
        // may name a different protocol.
        self.check_generation(request.generation)?;
        let differs =
            |sent: &Option<String>, current: &str| sent.as_deref().is_some_and(|sent| sent != current);
        // Before a downgrade, each member joined with its own preferred protocol.
        let is_before_downgrade = matches!(self.phase, RebalancePhase::Preparing { .. })
            && self
                .members
                .get(&id)
                .is_some_and(|member| !differs(&request.protocol, member.details.preferred_protocol()));
        if differs(&request.protocol_type, &self.protocol_type)
            || differs(&request.protocol, &self.protocol) && !is_before_downgrade
        {
            return Err(GroupError::InconsistentProtocol { protocol_type: self.protocol_type.clone() });
        }
        if matches!(self.phase, RebalancePhase::Preparing { .. }) {
            return Err(GroupError::Rebalancing);
        }
        let now = self.now;
        let assignment_bytes: usize =
            request.assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        (member.last_seen, member.disconnected_at) = (now, None);
        if assignment_bytes > GROUP_BYTES_MAX {
            return Err(GroupError::limit("bytes of members and assignment per group", GROUP_BYTES_MAX));
        }
        member.needs_sync = false;
        let RebalancePhase::Completing { sync_deadline, storing } = self.phase else {
            self.send_assignment(id, ticket);
            return Ok(());
        };
        member.pending_syncs.push(ticket);
        if self.leader == Some(id) && storing.is_none() {
            let mut assignments: BTreeMap<MemberId, Vec<u8>> = request.assignments.into_iter().collect_map();
            for (id, member) in &mut self.members {
                member.details.assignment = assignments.remove(id).unwrap_or_default();
            }
            let storing = Some(self.persist(Vec::new()));
            self.phase = RebalancePhase::Completing { sync_deadline, storing };
        }
        Ok(())
    }

    /// Handles a heartbeat and renews the member's session.
    ///
    /// # Errors
    /// Returns an error if the member is unknown or fenced, or must rejoin.
    pub fn heartbeat(
        &mut self,
        id: MemberId,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(), GroupError> {
        self.validate_member(id, instance)?;
        self.check_generation(generation)?;
        self.renew_session(id);
        if matches!(self.phase, RebalancePhase::Preparing { .. }) {
            Err(GroupError::Rebalancing)
        } else {
            Ok(())
        }
    }

    /// Checks whether a client may commit offsets. `committer` is the member ID and generation, or `None` for
    /// a non-member.
    ///
    /// # Errors
    /// Returns the reason if the commit is not allowed.
    pub fn validate_commit(
        &mut self,
        committer: Option<(MemberId, i32)>,
        instance: Option<&str>,
    ) -> Result<(), GroupError> {
        let Some((id, generation)) = committer else {
            let members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
            return if members == 0 { Ok(()) } else { Err(GroupError::MembersOnly { members }) };
        };
        self.validate_member(id, instance)?;
        self.check_generation(generation)?;
        self.renew_session(id);
        // Commits are still allowed during the join phase, so that the previous owners can save their
        // progress.
        if matches!(self.phase, RebalancePhase::Completing { .. }) {
            Err(GroupError::Rebalancing)
        } else {
            Ok(())
        }
    }

    /// Handles a `LeaveGroup` request. The response is produced once the removal is stored.
    pub fn leave(&mut self, ticket: PendingRequestId, requests: &[ClassicLeaveRequest]) {
        let mut removed = BTreeSet::new();
        let mut results: Vec<Result<(), ApiError>> = Vec::with_capacity(requests.len());
        for request in requests {
            let leaving = self.resolve_leaving_member(request);
            removed.extend(leaving.as_ref().ok().copied().flatten());
            results.push(leaving.map(drop).map_err(Into::into));
        }
        let write_sequence = self.remove_members(&removed);
        match write_sequence.and_then(|sequence| self.writes_in_flight.get_mut(&sequence)) {
            Some(waiting) => waiting.push((ticket, ClassicResponse::Left(results))),
            None => self.reply(ticket, ClassicResponse::Left(results)),
        }
        self.on_members_removed(&removed);
    }

    /// Resolves the member that a leave request refers to. Returns `None` for a pending member, which is
    /// discarded.
    fn resolve_leaving_member(
        &mut self,
        request: &ClassicLeaveRequest,
    ) -> Result<Option<MemberId>, GroupError> {
        let instance = request.instance.as_deref();
        let Some(id) = request.member else {
            let holder = instance.and_then(|instance| self.static_member_id(instance));
            let unknown =
                || GroupError::UnknownInstance { instance: instance.unwrap_or_default().to_owned() };
            return holder.map(Some).ok_or_else(unknown);
        };
        if self.pending_members.remove(&id).is_some() {
            return Ok(None);
        }
        self.validate_member(id, instance).map(|()| Some(id))
    }

    /// Cancels a pending request whose connection has closed.
    pub fn cancel_request(&mut self, ticket: PendingRequestId) {
        for member in self.members.values_mut() {
            let before = member.pending_joins.len() + member.pending_syncs.len();
            member.pending_joins.retain(|waiting| *waiting != ticket);
            member.pending_syncs.retain(|waiting| *waiting != ticket);
            if member.pending_joins.len() + member.pending_syncs.len() < before {
                member.last_seen = self.now;
                member.disconnected_at = Some(self.now);
            }
        }
    }

    /// Handles the result of the write with the given sequence number.
    pub fn on_write_complete(&mut self, sequence: u64, result: Result<(), ApiError>) {
        for (ticket, response) in self.writes_in_flight.remove(&sequence).unwrap_or_default() {
            let response = result.clone().map_or_else(ClassicResponse::Rejected, |()| response);
            self.reply(ticket, response);
        }
        let RebalancePhase::Completing { sync_deadline, storing: Some(storing) } = self.phase else { return };
        if storing != sequence {
            return;
        }
        if let Err(error) = result {
            self.respond_to_pending_syncs(&ClassicResponse::Rejected(error));
            self.phase = RebalancePhase::Completing { sync_deadline, storing: None };
            self.prepare_rebalance();
            return;
        }
        self.phase = RebalancePhase::Stable { sync_deadline };
        let now = self.now;
        let waiting = self.members.iter_mut().map(|(id, member)| {
            member.last_seen = if member.pending_syncs.is_empty() { member.last_seen } else { now };
            (*id, std::mem::take(&mut member.pending_syncs))
        });
        for (id, tickets) in waiting.collect::<Vec<_>>() {
            tickets.into_iter().for_each(|ticket| self.send_assignment(id, ticket));
        }
    }

    /// Processes timeouts: removes members whose session or sync deadline has expired, and completes the join
    /// phase when it is due.
    pub fn tick(&mut self) {
        let now = self.now;
        let pending_before = self.pending_members.len();
        self.pending_members.retain(|_, pending| pending.expires_at > now);
        let sync_expired = match self.phase {
            RebalancePhase::Completing { sync_deadline, .. } | RebalancePhase::Stable { sync_deadline } => {
                now >= sync_deadline
            }
            RebalancePhase::Empty | RebalancePhase::Preparing { .. } => false,
        };
        let has_expired =
            |member: &MemberRuntimeState| member.is_expired(now) || sync_expired && member.needs_sync;
        let removed: BTreeSet<MemberId> =
            self.members.iter().filter(|(_, member)| has_expired(member)).map(|(id, _)| *id).collect();
        if !removed.is_empty() || self.pending_members.len() < pending_before {
            self.remove_members(&removed);
            self.on_members_removed(&removed);
        }
        let RebalancePhase::Preparing { deadline, initial_delay } = self.phase else { return };
        if now < deadline {
            self.try_complete_join();
            return;
        }
        match initial_delay {
            Some(initial_delay) if initial_delay.member_joined && !initial_delay.remaining.is_zero() => {
                let extension = initial_delay.remaining.min(self.initial_delay);
                let initial_delay = Some(InitialRebalanceDelay {
                    remaining: initial_delay.remaining - extension,
                    member_joined: false,
                });
                self.phase = RebalancePhase::Preparing { deadline: now + extension, initial_delay };
            }
            _ => self.complete_join(),
        }
    }

    /// Starts a rebalance or, if the join phase is already in progress, checks whether it can complete.
    fn trigger_rebalance(&mut self) {
        if matches!(self.phase, RebalancePhase::Preparing { .. }) {
            self.try_complete_join()
        } else {
            self.prepare_rebalance()
        }
    }

    /// Starts the join phase, in which all members must rejoin.
    fn prepare_rebalance(&mut self) {
        self.respond_to_pending_syncs(&ClassicResponse::Rejected(GroupError::Rebalancing.into()));
        if matches!(self.phase, RebalancePhase::Empty) && self.initial_delay.is_zero() {
            return self.complete_join();
        }
        let timeout = self.rebalance_timeout();
        self.phase = if matches!(self.phase, RebalancePhase::Empty) {
            let delay = self.initial_delay.min(timeout);
            let initial_delay =
                Some(InitialRebalanceDelay { remaining: timeout - delay, member_joined: false });
            RebalancePhase::Preparing { deadline: self.now + delay, initial_delay }
        } else {
            RebalancePhase::Preparing { deadline: self.now + timeout, initial_delay: None }
        };
        self.try_complete_join();
    }

    fn try_complete_join(&mut self) {
        let RebalancePhase::Preparing { initial_delay, .. } = self.phase else { return };
        let now = self.now;
        let is_empty = self.members.is_empty() && self.pending_members.is_empty();
        let none_awaited = self.pending_members.values().all(|pending| pending.awaited_until <= now);
        let all_joined =
            none_awaited && self.members.values().all(|member| member.has_joined_or_disconnected(now));
        if is_empty || initial_delay.is_none() && all_joined {
            self.complete_join();
        }
    }

    /// Completes the join phase: the members that joined form the new generation. Static members that have
    /// not rejoined keep their membership until their session expires.
    fn complete_join(&mut self) {
        let late = |member: &MemberRuntimeState| {
            member.pending_joins.is_empty() && member.details.instance.is_none()
        };
        let late = self.members.iter().filter(|(_, member)| late(member)).map(|(id, _)| *id).collect();
        self.remove_members(&late);
        if self.members.is_empty() {
            self.phase = RebalancePhase::Empty;
            return;
        }
        let has_joined =
            |id: &MemberId| self.members.get(id).is_some_and(|member| !member.pending_joins.is_empty());
        let leader = self.leader.filter(has_joined).or_else(|| self.members.keys().copied().find(has_joined));
        let deadline = self.now + self.rebalance_timeout();
        let Some(leader) = leader else {
            self.phase = RebalancePhase::Preparing { deadline, initial_delay: None };
            return;
        };
        self.leader = Some(leader);
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.elect_protocol();
        self.phase = RebalancePhase::Completing { sync_deadline: deadline, storing: None };
        let now = self.now;
        let mut waiting = Vec::with_capacity(self.members.len());
        for (id, member) in self.members.iter_mut().filter(|(_, member)| !member.pending_joins.is_empty()) {
            waiting.push((*id, std::mem::take(&mut member.pending_joins)));
            (member.is_new, member.needs_sync, member.last_seen) = (false, true, now);
        }
        for (id, tickets) in waiting {
            for ticket in tickets {
                let join_result = self.join_result(id);
                self.reply(ticket, ClassicResponse::Joined(join_result));
            }
        }
    }

    /// Removes members and fails their pending requests. Returns the sequence number of the write that
    /// persists the removal, if one is needed.
    fn remove_members(&mut self, removed: &BTreeSet<MemberId>) -> Option<u64> {
        let mut stored_ids = Vec::new();
        for id in removed {
            let Some(member) = self.members.remove(id) else { continue };
            for ticket in member.pending_joins.into_iter().chain(member.pending_syncs) {
                self.reply(
                    ticket,
                    ClassicResponse::Rejected(GroupError::UnknownMember { member: *id }.into()),
                );
            }
            if member.is_stored {
                stored_ids.push(*id);
            }
        }
        if self.leader.is_some_and(|leader| removed.contains(&leader)) {
            self.leader = self.members.keys().next().copied();
        }
        (!stored_ids.is_empty())
            .then(|| self.request_write(StoredGroupChange::Remove(stored_ids), Vec::new()))
    }

    /// Continues after members were removed: starts a rebalance or, during the join phase, stops waiting for
    /// them.
    fn on_members_removed(&mut self, removed: &BTreeSet<MemberId>) {
        if matches!(self.phase, RebalancePhase::Preparing { .. }) {
            self.try_complete_join();
        } else if self.members.is_empty() {
            self.phase = RebalancePhase::Empty;
        } else if !removed.is_empty() {
            self.prepare_rebalance();
        }
    }

    /// Requests a write of the group's current state. The `waiting` responses are sent when the write
    /// completes.
    fn persist(&mut self, waiting: Vec<(PendingRequestId, ClassicResponse)>) -> u64 {
        self.members.values_mut().for_each(|member| member.is_stored = true);
        let snapshot = self.to_stored();
        self.request_write(StoredGroupChange::Replace(snapshot), waiting)
    }

    fn request_write(
        &mut self,
        change: StoredGroupChange,
        waiting: Vec<(PendingRequestId, ClassicResponse)>,
    ) -> u64 {
        self.last_write_sequence += 1;
        let sequence = self.last_write_sequence;
        let previous = self.writes_in_flight.insert(sequence, waiting);
        assert!(previous.is_none(), "write sequence numbers must be unique");
        self.output.writes.push(GroupPersistRequest { sequence, change });
        sequence
    }

    fn reply(&mut self, ticket: PendingRequestId, reply: ClassicResponse) {
        self.output.responses.push((ticket, reply));
    }

    fn send_assignment(&mut self, id: MemberId, ticket: PendingRequestId) {
        let assignment = self.members.get(&id).map(|member| member.details.assignment.clone());
        let synced = ClassicResponse::Synced {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment: assignment.unwrap_or_default(),
        };
        self.reply(ticket, synced);
    }

    fn respond_to_pending_syncs(&mut self, response: &ClassicResponse) {
        let now = self.now;
        for member in self.members.values_mut().filter(|member| !member.pending_syncs.is_empty()) {
            member.last_seen = now;
            let tickets = std::mem::take(&mut member.pending_syncs).into_iter();
            self.output.responses.extend(tickets.map(|ticket| (ticket, response.clone())));
        }
    }

    fn join_result(&self, id: MemberId) -> JoinResult {
        let leader = self.leader.unwrap_or(id);
        let members = self.members.iter().filter(|_| leader == id).map(|(id, member)| JoinResultMember {
            id: *id,
            instance: member.details.instance.clone(),
            metadata: member.details.metadata(&self.protocol).to_vec(),
        });
        let members = Vec::from_iter(members);
        let ids = members.iter().map(|member| member.id).chain([leader, id]);
        let id_prefixes =
            ids.filter_map(|id| Some((id, self.members.get(&id)?.details.id_prefix().to_owned())));
        JoinResult {
            id_prefixes: id_prefixes.collect_map(),
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader,
            member: id,
            skip_assignment: false,
            members,
        }
    }

    /// Checks that the member exists and that its instance ID has not been taken over by another member.
    fn validate_member(&self, id: MemberId, instance: Option<&str>) -> Result<(), GroupError> {
        if let Some(instance) = instance {
            GroupError::check_instance_holder(instance, self.static_member_id(instance), id)?;
        }
        if self.members.contains_key(&id) { Ok(()) } else { Err(GroupError::UnknownMember { member: id }) }
    }

    fn check_generation(&self, requested: i32) -> Result<(), GroupError> {
        let current = self.generation;
        if requested == current { Ok(()) } else { Err(GroupError::IllegalGeneration { requested, current }) }
    }

    fn renew_session(&mut self, id: MemberId) {
        if let Some(member) = self.members.get_mut(&id) {
            (member.last_seen, member.disconnected_at) = (self.now, None);
        }
    }

    fn static_member_id(&self, instance: &str) -> Option<MemberId> {
        let holds = |member: &MemberRuntimeState| member.details.instance.as_deref() == Some(instance);
        self.members.iter().find(|(_, member)| holds(member)).map(|(id, _)| *id)
    }

    fn rebalance_timeout(&self) -> Duration {
        let longest = self.members.values().map(|member| member.details.rebalance_timeout_ms).max();
        Duration::from_millis(u64::from(longest.unwrap_or(0)))
    }

    /// Selects the protocol that most members prefer among those that all members support. Ties follow the
    /// leader's preference.
    fn elect_protocol(&self) -> String {
        let supported_by_all = |name: &str| self.members.values().all(|member| member.details.supports(name));
        let leader = self.leader.and_then(|leader| self.members.get(&leader));
        let Some(leader) = leader.or_else(|| self.members.values().next()) else { return String::new() };
        let names = leader.details.protocols.iter().map(|offered| offered.name.as_str());
        let common: Vec<&str> = names.filter(|name| supported_by_all(name)).collect();
        let vote = |member: &MemberRuntimeState| {
            let preferred =
                member.details.protocols.iter().find(|offered| common.contains(&offered.name.as_str()));
            preferred.map(|offered| offered.name.clone())
        };
        let votes: Vec<String> = self.members.values().filter_map(vote).collect();
        let count = |name: &str| votes.iter().filter(|vote| *vote == name).count();
        // Reversed, because `max_by_key` returns the last of equal elements.
        common.into_iter().rev().max_by_key(|name| count(name)).unwrap_or_default().to_owned()
    }
}

impl MemberRuntimeState {
    /// Updates the member's details from a join request, keeping its assignment and join time.
    fn update(&mut self, details: ClassicMember) {
        let assignment = std::mem::take(&mut self.details.assignment);
        self.details = ClassicMember { assignment, joined_ms: self.details.joined_ms, ..details };
    }
}
