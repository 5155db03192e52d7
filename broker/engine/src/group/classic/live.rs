//! The coordinator's in-memory state machine for one classic-protocol group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use wire::api_error::ApiError;
use wire::ids::MemberId;

use super::state::{
    Answer, COMES_AT_ONCE, ClassicPhase, Joined, JoinedMember, LiveMember, Order, Step, StoredChange, Ticket,
};
use super::stored::{ClassicGroup, ClassicMember};
use crate::group::error::GroupError;
use crate::group::one::limit;
use crate::group::{GROUP_BYTES_MAX, MEMBERS_MAX};

/// How long the first members of an empty group wait for others, so that consumers that start together cause
/// only one rebalance. Equivalent to Kafka's `group.initial.rebalance.delay.ms`.
const FIRST_DELAY: Duration = Duration::from_secs(3);

/// A `JoinGroup` request from a new or rejoining member.
#[derive(Debug, Clone)]
pub struct JoinCall {
    /// The client's member ID, if it already has one.
    pub member: Option<MemberId>,
    /// The member ID to assign if the client has none.
    pub fresh: MemberId,
    /// True if the client can be given a member ID before it joins, so that a retry does not add a second
    /// member (KIP-394).
    pub takes_id_first: bool,
    /// True if the client supports `skip_assignment`, which tells a rejoining static leader not to compute an
    /// assignment (KIP-814).
    pub takes_skip: bool,
    /// The protocol type, such as `consumer`. All members of a group must use the same one.
    pub protocol_type: String,
    /// The member's settings and supported protocols. The assignment is empty.
    pub details: ClassicMember,
}

/// A `SyncGroup` request. A member sends it to get its assignment, and the leader's request carries the
/// assignments of all members.
#[derive(Debug, Clone)]
pub struct SyncCall {
    /// The member ID.
    pub member: MemberId,
    /// The `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The generation that the member received when it joined.
    pub generation: i32,
    /// The group's protocol type, if the client sent it.
    pub protocol_type: Option<String>,
    /// The selected protocol, if the client sent it.
    pub protocol: Option<String>,
    /// The assignment of each member. Empty unless the request is from the leader.
    pub assignments: Vec<(MemberId, Vec<u8>)>,
}

/// One member in a `LeaveGroup` request, identified by member ID or by instance ID.
#[derive(Debug, Clone, Default)]
pub struct LeaveCall {
    /// The member ID, if known.
    pub member: Option<MemberId>,
    /// The `group.instance.id` of a static member.
    pub instance: Option<String>,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Empty,
    /// The join phase: members must join before `deadline`.
    Preparing {
        until: Duration,
        first: Option<FirstMeeting>,
    },
    /// Waiting for the leader's assignment. `storing` is the sequence number of the write that persists it,
    /// once it has arrived.
    Completing {
        sync_until: Duration,
        storing: Option<u64>,
    },
    Stable {
        sync_until: Duration,
    },
}

/// A client that has been given a member ID but has not joined with it yet.
#[derive(Debug, Clone, Copy)]
struct Expected {
    /// The join phase waits for this client until this time.
    awaited_until: Duration,
    /// The member ID can be used to join until this time.
    until: Duration,
}

/// Delays the first rebalance of an empty group while members keep joining.
#[derive(Debug, Clone, Copy)]
struct FirstMeeting {
    /// How much longer the rebalance may be delayed.
    left: Duration,
    /// True if a member has joined during the current delay.
    more: bool,
}

/// The in-memory state machine of one classic-protocol group. The caller supplies the time from the
/// coordinator's monotonic clock.
#[derive(Debug)]
pub struct LiveGroup {
    phase: Phase,
    now: Duration,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: Option<MemberId>,
    members: BTreeMap<MemberId, LiveMember>,
    /// Member IDs that were given to clients that have not joined with them yet.
    expected: BTreeMap<MemberId, Expected>,
    /// The sequence number of the most recent write.
    ordered: u64,
    /// In-flight writes by sequence number, each with the responses to send once it completes.
    on_way: BTreeMap<u64, Vec<(Ticket, Answer)>>,
    step: Step,
}

impl LiveGroup {
    /// Restores a group from its stored state. Every member starts with a full session timeout.
    #[must_use]
    pub fn restored(stored: &ClassicGroup, now: Duration) -> Self {
        let live = |details: &ClassicMember| LiveMember {
            details: details.clone(),
            heard: now,
            is_stored: true,
            ..LiveMember::default()
        };
        let mut group = Self {
            phase: Phase::Empty,
            now,
            generation: stored.generation,
            protocol_type: stored.protocol_type.clone(),
            protocol: stored.protocol.clone(),
            leader: stored.leader,
            members: stored.members.iter().map(|(id, details)| (*id, live(details))).collect(),
            expected: BTreeMap::new(),
            ordered: 0,
            on_way: BTreeMap::new(),
            step: Step::default(),
        };
        if !group.members.is_empty() {
            let until = now + group.rebalance_timeout();
            group.phase = if stored.settled {
                Phase::Stable { sync_until: until }
            } else {
                Phase::Preparing { until, first: None }
            };
        }
        group
    }

    /// Advances the group's clock to `now`. An earlier time is ignored.
    pub fn at(&mut self, now: Duration) -> &mut Self {
        self.now = now.max(self.now);
        self
    }

    /// Takes the responses and writes produced since the previous call.
    pub fn take_step(&mut self) -> Step {
        std::mem::take(&mut self.step)
    }

    /// Returns true if the group has no state besides what is stored, so that it can be dropped from memory.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Empty) && self.expected.is_empty() && self.on_way.is_empty()
    }

    /// Returns the protocol type shared by the group's members.
    #[must_use]
    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Returns an upper bound of the group's size, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.members.values().map(|member| member.details.bytes()).sum::<usize>() + 16 * self.expected.len()
    }

    /// Returns the group's state in Kafka's terms.
    #[must_use]
    pub fn phase(&self) -> ClassicPhase {
        match self.phase {
            Phase::Empty => ClassicPhase::Empty,
            Phase::Preparing { .. } => ClassicPhase::PreparingRebalance,
            Phase::Completing { .. } => ClassicPhase::CompletingRebalance,
            Phase::Stable { .. } => ClassicPhase::Stable,
        }
    }

    /// Returns the group's current state in its stored form.
    #[must_use]
    pub fn picture(&self) -> ClassicGroup {
        let members = self.members.iter().map(|(id, member)| (*id, member.details.clone()));
        ClassicGroup {
            generation: self.generation,
            settled: true,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader,
            members: members.collect(),
        }
    }

    /// Handles a `JoinGroup` request. The response is normally produced when the join phase completes.
    pub fn join(&mut self, ticket: Ticket, call: JoinCall) {
        if let Err(error) = self.try_join(ticket, call) {
            self.answer(ticket, Answer::Refused(error.into()));
        }
    }

    fn try_join(&mut self, ticket: Ticket, call: JoinCall) -> Result<(), GroupError> {
        self.check_protocols(&call)?;
        if let Some(id) = call.member {
            if self.expected.contains_key(&id) {
                return self.add(ticket, id, call);
            }
            self.identify(id, call.details.instance.as_deref())?;
            self.come_again(ticket, id, call);
            return Ok(());
        }
        match call.details.instance.as_deref().map(|instance| self.holder(instance)) {
            Some(Some(old)) => self.come_back(ticket, old, call),
            None if call.takes_id_first => {
                if self.expected.len() >= MEMBERS_MAX {
                    return Err(limit("members per group", MEMBERS_MAX));
                }
                let session = Duration::from_millis(u64::from(call.details.session_timeout_ms));
                let expected =
                    Expected { awaited_until: self.now + COMES_AT_ONCE, until: self.now + session };
                self.expected.insert(call.fresh, expected);
                self.answer(ticket, Answer::IdRequired(call.fresh));
            }
            _ => return self.add(ticket, call.fresh, call),
        }
        Ok(())
    }

    /// Checks that the joining client has the group's protocol type and supports a protocol that all other
    /// members support.
    fn check_protocols(&self, call: &JoinCall) -> Result<(), GroupError> {
        let instance = call.details.instance.as_deref();
        let is_itself = |id: &MemberId, member: &LiveMember| {
            Some(*id) == call.member || instance.is_some() && member.details.instance.as_deref() == instance
        };
        let others: Vec<&LiveMember> = self
            .members
            .iter()
            .filter(|(id, member)| !is_itself(id, member))
            .map(|(_, member)| member)
            .collect();
        let known_by_all = |name: &str| others.iter().all(|other| knows(&other.details, name));
        let fits = call.details.protocols.iter().any(|offered| known_by_all(&offered.name));
        let same_type = others.is_empty() || self.protocol_type == call.protocol_type;
        if fits && same_type && !call.protocol_type.is_empty() {
            return Ok(());
        }
        Err(GroupError::OtherProtocol { spoken: self.protocol_type.clone() })
    }

    /// Adds a new member and starts a rebalance.
    fn add(&mut self, ticket: Ticket, id: MemberId, call: JoinCall) -> Result<(), GroupError> {
        if self.members.len() >= MEMBERS_MAX {
            return Err(limit("members per group", MEMBERS_MAX));
        }
        if self.bytes() + call.details.bytes() > GROUP_BYTES_MAX {
            return Err(limit("bytes of members and assignment per group", GROUP_BYTES_MAX));
        }
        self.expected.remove(&id);
        if self.members.is_empty() {
            self.protocol_type = call.protocol_type;
        }
        let member = LiveMember {
            details: call.details,
            heard: self.now,
            is_new: true,
            joining: vec![ticket],
            ..LiveMember::default()
        };
        self.members.insert(id, member);
        self.leader.get_or_insert(id);
        if let Phase::Preparing { first: Some(first), .. } = &mut self.phase {
            first.more = true;
        }
        self.meet();
        Ok(())
    }

    /// Handles a join from an existing member, which rejoins because of a rebalance, because its metadata
    /// changed, or because it missed the previous response.
    fn come_again(&mut self, ticket: Ticket, id: MemberId, call: JoinCall) {
        let (leader, now) = (self.leader == Some(id), self.now);
        let Some(member) = self.members.get_mut(&id) else { return };
        (member.heard, member.hung_up) = (now, None);
        let is_same = member.details.protocols == call.details.protocols;
        let knows_generation = match self.phase {
            Phase::Completing { .. } => is_same,
            // The leader also rejoins when only the topics have changed, so its join always triggers a
            // rebalance.
            Phase::Stable { .. } => is_same && !leader,
            Phase::Empty | Phase::Preparing { .. } => false,
        };
        if knows_generation {
            let joined = self.joined(id);
            self.answer(ticket, Answer::Joined(joined));
            return;
        }
        member.joining.push(ticket);
        member.update(call.details);
        self.meet();
    }

    /// Handles a static member that rejoins without its member ID. It replaces the previous member with the
    /// same instance ID.
    fn come_back(&mut self, ticket: Ticket, old: MemberId, call: JoinCall) {
        let Some(mut member) = self.members.remove(&old) else { return };
        let fenced =
            std::mem::take(&mut member.joining).into_iter().chain(std::mem::take(&mut member.syncing));
        let instance = call.details.instance.clone().unwrap_or_default();
        for ticket in fenced {
            self.answer(
                ticket,
                Answer::Refused(GroupError::FencedInstance { instance: instance.clone() }.into()),
            );
        }
        let (id, was_leader) = (call.fresh, self.leader == Some(old));
        if was_leader {
            self.leader = Some(id);
        }
        (member.heard, member.hung_up) = (self.now, None);
        member.update(call.details);
        self.members.insert(id, member);
        if !matches!(self.phase, Phase::Stable { .. }) || self.elect_protocol() != self.protocol {
            if let Some(member) = self.members.get_mut(&id) {
                member.joining.push(ticket);
                if std::mem::take(&mut member.is_stored) {
                    self.order(StoredChange::Remove(vec![old]), Vec::new());
                }
            }
            self.meet();
            return;
        }
        // Nothing changes for the other members. If the leader does not support `skip_assignment`, report its
        // old ID as the leader, so that it does not compute an assignment.
        let mut joined = self.joined(id);
        if was_leader && call.takes_skip {
            joined.skip_assignment = true;
        } else if was_leader {
            joined.leader = old;
            joined.members.clear();
        }
        self.keep(vec![(ticket, Answer::Joined(joined))]);
    }

    /// Handles a `SyncGroup` request, in which a member asks for its assignment.
    pub fn sync(&mut self, ticket: Ticket, call: SyncCall) {
        if let Err(error) = self.try_sync(ticket, call) {
            self.answer(ticket, Answer::Refused(error.into()));
        }
    }

    fn try_sync(&mut self, ticket: Ticket, call: SyncCall) -> Result<(), GroupError> {
        let id = call.member;
        self.identify(id, call.instance.as_deref())?;
        // Check the generation first: a member whose generation is newer than the stored one must rejoin, and
        // may name a different protocol.
        self.check_generation(call.generation)?;
        let differs = |said: &Option<String>, known: &str| said.as_deref().is_some_and(|said| said != known);
        if differs(&call.protocol_type, &self.protocol_type) || differs(&call.protocol, &self.protocol) {
            return Err(GroupError::OtherProtocol { spoken: self.protocol_type.clone() });
        }
        if matches!(self.phase, Phase::Preparing { .. }) {
            return Err(GroupError::Rebalancing);
        }
        let now = self.now;
        let shared_out: usize = call.assignments.iter().map(|(_, work)| work.len()).sum();
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        (member.heard, member.hung_up) = (now, None);
        if shared_out > GROUP_BYTES_MAX {
            return Err(limit("bytes of members and assignment per group", GROUP_BYTES_MAX));
        }
        member.owes_sync = false;
        let Phase::Completing { sync_until, storing } = self.phase else {
            self.answer_synced(id, ticket);
            return Ok(());
        };
        member.syncing.push(ticket);
        if self.leader == Some(id) && storing.is_none() {
            let mut assignments: BTreeMap<MemberId, Vec<u8>> = call.assignments.into_iter().collect();
            for (id, member) in &mut self.members {
                member.details.assignment = assignments.remove(id).unwrap_or_default();
            }
            let storing = Some(self.keep(Vec::new()));
            self.phase = Phase::Completing { sync_until, storing };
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
        self.identify(id, instance)?;
        self.check_generation(generation)?;
        self.heard(id);
        if matches!(self.phase, Phase::Preparing { .. }) { Err(GroupError::Rebalancing) } else { Ok(()) }
    }

    /// Checks whether a client may commit offsets. `committer` is the member ID and generation, or `None` for
    /// a non-member.
    ///
    /// # Errors
    /// Returns the reason if the commit is not allowed.
    pub fn may_commit(
        &mut self,
        by: Option<(MemberId, i32)>,
        instance: Option<&str>,
    ) -> Result<(), GroupError> {
        let Some((id, generation)) = by else {
            let members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
            return if members == 0 { Ok(()) } else { Err(GroupError::MembersOnly { members }) };
        };
        self.identify(id, instance)?;
        self.check_generation(generation)?;
        self.heard(id);
        // Commits are still allowed during the join phase, so that the previous owners can save their
        // progress.
        if matches!(self.phase, Phase::Completing { .. }) { Err(GroupError::Rebalancing) } else { Ok(()) }
    }

    /// Handles a `LeaveGroup` request. The response is produced once the removal is stored.
    pub fn leave(&mut self, ticket: Ticket, calls: &[LeaveCall]) {
        let mut gone = BTreeSet::new();
        let mut results: Vec<Result<(), ApiError>> = Vec::with_capacity(calls.len());
        for call in calls {
            let leaver = self.leaver(call);
            gone.extend(leaver.as_ref().ok().copied().flatten());
            results.push(leaver.map(drop).map_err(Into::into));
        }
        let stored = self.remove(&gone);
        match stored.and_then(|number| self.on_way.get_mut(&number)) {
            Some(waiting) => waiting.push((ticket, Answer::Left(results))),
            None => self.answer(ticket, Answer::Left(results)),
        }
        self.go_on_without(&gone);
    }

    /// Resolves the member that a leave request refers to. Returns `None` for a pending member, which is
    /// discarded.
    fn leaver(&mut self, call: &LeaveCall) -> Result<Option<MemberId>, GroupError> {
        let instance = call.instance.as_deref();
        let Some(id) = call.member else {
            let holder = instance.and_then(|instance| self.holder(instance));
            let unknown =
                || GroupError::UnknownInstance { instance: instance.unwrap_or_default().to_owned() };
            return holder.map(Some).ok_or_else(unknown);
        };
        if self.expected.remove(&id).is_some() {
            return Ok(None);
        }
        self.identify(id, instance).map(|()| Some(id))
    }

    /// Cancels a pending request whose connection has closed.
    pub fn abandon(&mut self, ticket: Ticket) {
        for member in self.members.values_mut() {
            let before = member.joining.len() + member.syncing.len();
            member.joining.retain(|waiting| *waiting != ticket);
            member.syncing.retain(|waiting| *waiting != ticket);
            if member.joining.len() + member.syncing.len() < before {
                member.heard = self.now;
                member.hung_up = Some(self.now);
            }
        }
    }

    /// Handles the result of the write with the given sequence number.
    pub fn stored(&mut self, number: u64, result: Result<(), ApiError>) {
        for (ticket, answer) in self.on_way.remove(&number).unwrap_or_default() {
            let answer = result.clone().map_or_else(Answer::Refused, |()| answer);
            self.answer(ticket, answer);
        }
        let Phase::Completing { sync_until, storing: Some(storing) } = self.phase else { return };
        if storing != number {
            return;
        }
        if let Err(error) = result {
            self.end_syncs(&Answer::Refused(error));
            self.phase = Phase::Completing { sync_until, storing: None };
            self.prepare();
            return;
        }
        self.phase = Phase::Stable { sync_until };
        let now = self.now;
        let waiting = self.members.iter_mut().map(|(id, member)| {
            member.heard = if member.syncing.is_empty() { member.heard } else { now };
            (*id, std::mem::take(&mut member.syncing))
        });
        for (id, tickets) in waiting.collect::<Vec<_>>() {
            tickets.into_iter().for_each(|ticket| self.answer_synced(id, ticket));
        }
    }

    /// Processes timeouts: removes members whose session or sync deadline has expired, and completes the join
    /// phase when it is due.
    pub fn pass(&mut self) {
        let now = self.now;
        let expected = self.expected.len();
        self.expected.retain(|_, expected| expected.until > now);
        let sync_over = match self.phase {
            Phase::Completing { sync_until, .. } | Phase::Stable { sync_until } => now >= sync_until,
            Phase::Empty | Phase::Preparing { .. } => false,
        };
        let is_over = |member: &LiveMember| member.is_silent(now) || sync_over && member.owes_sync;
        let gone: BTreeSet<MemberId> =
            self.members.iter().filter(|(_, member)| is_over(member)).map(|(id, _)| *id).collect();
        if !gone.is_empty() || self.expected.len() < expected {
            self.remove(&gone);
            self.go_on_without(&gone);
        }
        let Phase::Preparing { until, first } = self.phase else { return };
        if now < until {
            self.complete_if_all_came();
            return;
        }
        match first {
            Some(first) if first.more && !first.left.is_zero() => {
                let more = first.left.min(FIRST_DELAY);
                let first = Some(FirstMeeting { left: first.left - more, more: false });
                self.phase = Phase::Preparing { until: now + more, first };
            }
            _ => self.complete(),
        }
    }

    /// Starts a rebalance or, if the join phase is already in progress, checks whether it can complete.
    fn meet(&mut self) {
        if matches!(self.phase, Phase::Preparing { .. }) {
            self.complete_if_all_came()
        } else {
            self.prepare()
        }
    }

    /// Starts the join phase, in which all members must rejoin.
    fn prepare(&mut self) {
        self.end_syncs(&Answer::Refused(GroupError::Rebalancing.into()));
        let timeout = self.rebalance_timeout();
        self.phase = if matches!(self.phase, Phase::Empty) {
            let delay = FIRST_DELAY.min(timeout);
            let first = Some(FirstMeeting { left: timeout - delay, more: false });
            Phase::Preparing { until: self.now + delay, first }
        } else {
            Phase::Preparing { until: self.now + timeout, first: None }
        };
        self.complete_if_all_came();
    }

    fn complete_if_all_came(&mut self) {
        let Phase::Preparing { first, .. } = self.phase else { return };
        let now = self.now;
        let nobody = self.members.is_empty() && self.expected.is_empty();
        let nobody_else = self.expected.values().all(|expected| expected.awaited_until <= now);
        let all_came = nobody_else && self.members.values().all(|member| member.has_come(now));
        if nobody || first.is_none() && all_came {
            self.complete();
        }
    }

    /// Completes the join phase: the members that joined form the new generation. Static members that have
    /// not rejoined keep their membership until their session expires.
    fn complete(&mut self) {
        let late = |member: &LiveMember| member.joining.is_empty() && member.details.instance.is_none();
        let late = self.members.iter().filter(|(_, member)| late(member)).map(|(id, _)| *id).collect();
        self.remove(&late);
        if self.members.is_empty() {
            self.phase = Phase::Empty;
            return;
        }
        let is_here = |id: &MemberId| self.members.get(id).is_some_and(|member| !member.joining.is_empty());
        let leader = self.leader.filter(is_here).or_else(|| self.members.keys().copied().find(is_here));
        let until = self.now + self.rebalance_timeout();
        let Some(leader) = leader else {
            self.phase = Phase::Preparing { until, first: None };
            return;
        };
        self.leader = Some(leader);
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.elect_protocol();
        self.phase = Phase::Completing { sync_until: until, storing: None };
        let now = self.now;
        let mut waiting = Vec::with_capacity(self.members.len());
        for (id, member) in self.members.iter_mut().filter(|(_, member)| !member.joining.is_empty()) {
            waiting.push((*id, std::mem::take(&mut member.joining)));
            (member.is_new, member.owes_sync, member.heard) = (false, true, now);
        }
        for (id, tickets) in waiting {
            for ticket in tickets {
                let joined = self.joined(id);
                self.answer(ticket, Answer::Joined(joined));
            }
        }
    }

    /// Removes members and fails their pending requests. Returns the sequence number of the write that
    /// persists the removal, if one is needed.
    fn remove(&mut self, gone: &BTreeSet<MemberId>) -> Option<u64> {
        let mut stored = Vec::new();
        for id in gone {
            let Some(member) = self.members.remove(id) else { continue };
            for ticket in member.joining.into_iter().chain(member.syncing) {
                self.answer(ticket, Answer::Refused(GroupError::UnknownMember { member: *id }.into()));
            }
            if member.is_stored {
                stored.push(*id);
            }
        }
        if self.leader.is_some_and(|leader| gone.contains(&leader)) {
            self.leader = self.members.keys().next().copied();
        }
        (!stored.is_empty()).then(|| self.order(StoredChange::Remove(stored), Vec::new()))
    }

    /// Continues after members were removed: starts a rebalance or, during the join phase, stops waiting for
    /// them.
    fn go_on_without(&mut self, gone: &BTreeSet<MemberId>) {
        if matches!(self.phase, Phase::Preparing { .. }) {
            self.complete_if_all_came();
        } else if self.members.is_empty() {
            self.phase = Phase::Empty;
        } else if !gone.is_empty() {
            self.prepare();
        }
    }

    /// Requests a write of the group's current state. The `waiting` responses are sent when the write
    /// completes.
    fn keep(&mut self, waiting: Vec<(Ticket, Answer)>) -> u64 {
        self.members.values_mut().for_each(|member| member.is_stored = true);
        let picture = self.picture();
        self.order(StoredChange::Keep(picture), waiting)
    }

    fn order(&mut self, change: StoredChange, waiting: Vec<(Ticket, Answer)>) -> u64 {
        self.ordered += 1;
        let number = self.ordered;
        let other = self.on_way.insert(number, waiting);
        assert!(other.is_none(), "write sequence numbers must be unique");
        self.step.orders.push(Order { number, change });
        number
    }

    fn answer(&mut self, ticket: Ticket, answer: Answer) {
        self.step.answers.push((ticket, answer));
    }

    fn answer_synced(&mut self, id: MemberId, ticket: Ticket) {
        let assignment = self.members.get(&id).map(|member| member.details.assignment.clone());
        let synced = Answer::Synced {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment: assignment.unwrap_or_default(),
        };
        self.answer(ticket, synced);
    }

    fn end_syncs(&mut self, answer: &Answer) {
        let now = self.now;
        for member in self.members.values_mut().filter(|member| !member.syncing.is_empty()) {
            member.heard = now;
            let tickets = std::mem::take(&mut member.syncing).into_iter();
            self.step.answers.extend(tickets.map(|ticket| (ticket, answer.clone())));
        }
    }

    fn joined(&self, id: MemberId) -> Joined {
        let leader = self.leader.unwrap_or(id);
        let all = self.members.iter().filter(|_| leader == id).map(|(id, member)| JoinedMember {
            id: *id,
            instance: member.details.instance.clone(),
            metadata: member.details.metadata(&self.protocol).to_vec(),
        });
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader,
            member: id,
            skip_assignment: false,
            members: all.collect(),
        }
    }

    /// Checks that the member exists and that its instance ID has not been taken over by another member.
    fn identify(&self, id: MemberId, instance: Option<&str>) -> Result<(), GroupError> {
        if let Some(instance) = instance
            && self.holder(instance).is_some_and(|holder| holder != id)
        {
            return Err(GroupError::FencedInstance { instance: instance.to_owned() });
        }
        if self.members.contains_key(&id) { Ok(()) } else { Err(GroupError::UnknownMember { member: id }) }
    }

    fn check_generation(&self, given: i32) -> Result<(), GroupError> {
        let known = self.generation;
        if given == known { Ok(()) } else { Err(GroupError::IllegalGeneration { given, known }) }
    }

    fn heard(&mut self, id: MemberId) {
        if let Some(member) = self.members.get_mut(&id) {
            (member.heard, member.hung_up) = (self.now, None);
        }
    }

    fn holder(&self, instance: &str) -> Option<MemberId> {
        let holds = |member: &LiveMember| member.details.instance.as_deref() == Some(instance);
        self.members.iter().find(|(_, member)| holds(member)).map(|(id, _)| *id)
    }

    fn rebalance_timeout(&self) -> Duration {
        let longest = self.members.values().map(|member| member.details.rebalance_timeout_ms).max();
        Duration::from_millis(u64::from(longest.unwrap_or(0)))
    }

    /// Selects the protocol that most members prefer among those that all members support. Ties follow the
    /// leader's preference.
    fn elect_protocol(&self) -> String {
        let known_by_all = |name: &str| self.members.values().all(|member| knows(&member.details, name));
        let leader = self.leader.and_then(|leader| self.members.get(&leader));
        let Some(leader) = leader.or_else(|| self.members.values().next()) else { return String::new() };
        let names = leader.details.protocols.iter().map(|offered| offered.name.as_str());
        let common: Vec<&str> = names.filter(|name| known_by_all(name)).collect();
        let vote = |member: &LiveMember| {
            let first =
                member.details.protocols.iter().find(|offered| common.contains(&offered.name.as_str()));
            first.map(|offered| offered.name.clone())
        };
        let votes: Vec<String> = self.members.values().filter_map(vote).collect();
        let count = |name: &str| votes.iter().filter(|vote| *vote == name).count();
        // Reversed, because `max_by_key` returns the last of equal elements.
        common.into_iter().rev().max_by_key(|name| count(name)).unwrap_or_default().to_owned()
    }
}

impl LiveMember {
    /// Updates the member's details from a join request, keeping its assignment and join time.
    fn update(&mut self, said: ClassicMember) {
        let assignment = std::mem::take(&mut self.details.assignment);
        self.details = ClassicMember { assignment, joined_ms: self.details.joined_ms, ..said };
    }
}

fn knows(member: &ClassicMember, protocol: &str) -> bool {
    member.protocols.iter().any(|offered| offered.name == protocol)
}
