//! One group as its coordinator sees it.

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

/// The first members of an empty group wait this long for others, so that many that start together meet once: as Kafka's
/// `group.initial.rebalance.delay.ms`.
const FIRST_DELAY: Duration = Duration::from_secs(3);

/// Somebody wants to be a member, or comes to the next meeting.
#[derive(Debug, Clone)]
pub struct JoinCall {
    /// Its id, if it has one.
    pub member: Option<MemberId>,
    /// The id that it gets otherwise.
    pub fresh: MemberId,
    /// It can be given an id before it is a member, so that a retry finds itself (KIP-394).
    pub takes_id_first: bool,
    /// A leader that comes back understands that it has nothing to share out (KIP-814).
    pub takes_skip: bool,
    /// What the members of the group have in common.
    pub protocol_type: String,
    /// What it says of itself; without an assignment.
    pub details: ClassicMember,
}

/// A member asks what to do; the leader says it to all.
#[derive(Debug, Clone)]
pub struct SyncCall {
    /// The member.
    pub member: MemberId,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// The generation that it was told.
    pub generation: i32,
    /// The group's protocol type, if it is said.
    pub protocol_type: Option<String>,
    /// The chosen protocol, if it is said.
    pub protocol: Option<String>,
    /// What each member shall do; empty unless the leader asks.
    pub assignments: Vec<(MemberId, Vec<u8>)>,
}

/// A member that leaves, or is taken out by its instance id.
#[derive(Debug, Clone, Default)]
pub struct LeaveCall {
    /// Its id, if it is known.
    pub member: Option<MemberId>,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Empty,
    /// Members have to come until then.
    Preparing {
        until: Duration,
        first: Option<FirstMeeting>,
    },
    /// The leader decides; `storing` is the number of the order that has its decision.
    Completing {
        sync_until: Duration,
        storing: Option<u64>,
    },
    Stable {
        sync_until: Duration,
    },
}

/// A client that was given an id.
#[derive(Debug, Clone, Copy)]
struct Expected {
    /// A meeting waits for it until then.
    awaited_until: Duration,
    /// It may join with the id until then.
    until: Duration,
}

/// The meeting of an empty group is put off while more members come.
#[derive(Debug, Clone, Copy)]
struct FirstMeeting {
    /// By how much it may be put off.
    left: Duration,
    /// Somebody came since the last look.
    more: bool,
}

/// One group. Each call is told the time of the coordinator's clock, which never goes back.
#[derive(Debug)]
pub struct LiveGroup {
    phase: Phase,
    now: Duration,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: Option<MemberId>,
    members: BTreeMap<MemberId, LiveMember>,
    /// Ids that were given to clients which have not joined with them yet.
    expected: BTreeMap<MemberId, Expected>,
    /// Number of the last order.
    ordered: u64,
    /// Orders that are on their way, with the answers that wait for them.
    on_way: BTreeMap<u64, Vec<(Ticket, Answer)>>,
    step: Step,
}

impl LiveGroup {
    /// A group as it was stored: all of its members have a full session ahead.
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

    /// Sets the clock.
    pub fn at(&mut self, now: Duration) -> &mut Self {
        self.now = now.max(self.now);
        self
    }

    /// What followed since the last call of this.
    pub fn take_step(&mut self) -> Step {
        std::mem::take(&mut self.step)
    }

    /// True if nothing would be lost with it that is not stored.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Empty) && self.expected.is_empty() && self.on_way.is_empty()
    }

    /// What its members have in common.
    #[must_use]
    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Upper bound of its size, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.members.values().map(|member| member.details.bytes()).sum::<usize>() + 16 * self.expected.len()
    }

    /// Where it stands.
    #[must_use]
    pub fn phase(&self) -> ClassicPhase {
        match self.phase {
            Phase::Empty => ClassicPhase::Empty,
            Phase::Preparing { .. } => ClassicPhase::PreparingRebalance,
            Phase::Completing { .. } => ClassicPhase::CompletingRebalance,
            Phase::Stable { .. } => ClassicPhase::Stable,
        }
    }

    /// The group as it would be stored now.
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

    /// Somebody joins. The answer comes once all members are there.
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

    /// Whoever joins must know a protocol that all others know.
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

    /// A member that was not there before.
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

    /// A member joins again: because it was told to, because it knows something new, or because it missed the answer.
    fn come_again(&mut self, ticket: Ticket, id: MemberId, call: JoinCall) {
        let (leader, now) = (self.leader == Some(id), self.now);
        let Some(member) = self.members.get_mut(&id) else { return };
        (member.heard, member.hung_up) = (now, None);
        let is_same = member.details.protocols == call.details.protocols;
        let knows_generation = match self.phase {
            Phase::Completing { .. } => is_same,
            // A leader joins again also if it is only the topics that changed.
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

    /// A static member comes back without its id: it takes the place that it had.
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
        // Nothing changes for the others. A leader that does not know that it may have nothing to do is told of another one.
        let mut joined = self.joined(id);
        if was_leader && call.takes_skip {
            joined.skip_assignment = true;
        } else if was_leader {
            joined.leader = old;
            joined.members.clear();
        }
        self.keep(vec![(ticket, Answer::Joined(joined))]);
    }

    /// A member asks what to do.
    pub fn sync(&mut self, ticket: Ticket, call: SyncCall) {
        if let Err(error) = self.try_sync(ticket, call) {
            self.answer(ticket, Answer::Refused(error.into()));
        }
    }

    fn try_sync(&mut self, ticket: Ticket, call: SyncCall) -> Result<(), GroupError> {
        let id = call.member;
        self.identify(id, call.instance.as_deref())?;
        // First: who knows a later meeting than the one that was stored has to join again, and may speak of another protocol.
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

    /// A sign of life.
    ///
    /// # Errors
    /// What the member has to do instead of going on.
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

    /// May this member commit offsets? `None` = somebody who is no member.
    ///
    /// # Errors
    /// Why not.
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
        // Before that the old owners may still say how far they came.
        if matches!(self.phase, Phase::Completing { .. }) { Err(GroupError::Rebalancing) } else { Ok(()) }
    }

    /// Members leave. The answer comes once that is stored.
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

    /// The member that leaves; `None` if it was not one yet.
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

    /// Nobody waits for the answer to this call any more: its connection is gone.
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

    /// An order was carried out, or could not be.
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

    /// Looks at the clock: who is silent for too long, and which wait is over.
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

    /// The members meet now, or the meeting that is on may be complete.
    fn meet(&mut self) {
        if matches!(self.phase, Phase::Preparing { .. }) {
            self.complete_if_all_came()
        } else {
            self.prepare()
        }
    }

    /// Asks everybody to join again.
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

    /// Ends the meeting: whoever is there is of the new generation. Static members that restart keep their place until their session
    /// ends.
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

    /// Takes members out; whoever waits in their name learns it. Returns the number of the order that says so to the store.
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

    /// Some are not there any more: the others share out the work anew, or need not wait for them.
    fn go_on_without(&mut self, gone: &BTreeSet<MemberId>) {
        if matches!(self.phase, Phase::Preparing { .. }) {
            self.complete_if_all_came();
        } else if self.members.is_empty() {
            self.phase = Phase::Empty;
        } else if !gone.is_empty() {
            self.prepare();
        }
    }

    /// Has the group stored as it is now, and the answers wait for that.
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

    /// Is this who it says?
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

    /// The protocol that most members prefer of those that all know; in a tie the one that the leader prefers.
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
        // Of equal ones `max_by_key` takes the last.
        common.into_iter().rev().max_by_key(|name| count(name)).unwrap_or_default().to_owned()
    }
}

impl LiveMember {
    /// Takes over what the member says of itself now. Its work and the time of its coming stay.
    fn update(&mut self, said: ClassicMember) {
        let assignment = std::mem::take(&mut self.details.assignment);
        self.details = ClassicMember { assignment, joined_ms: self.details.joined_ms, ..said };
    }
}

fn knows(member: &ClassicMember, protocol: &str) -> bool {
    member.protocols.iter().any(|offered| offered.name == protocol)
}
