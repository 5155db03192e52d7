//! The group coordinator's session table, which records each member's last heartbeat on a separate session
//! clock.
//!
//! The session clock stops while the coordinator cannot receive heartbeats (its process was paused, or it had
//! no quorum), so that members are not evicted because of the coordinator's own outage. The table is not
//! replicated. After a leader change every session restarts with its full timeout, so no live member is
//! evicted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mutant::Mutant;
use tokio::time::Instant;
use wire::ids::{GroupId, MemberEpoch, MemberId};

use crate::group::{ConsumerGroupRegistry, Group};

/// Maximum amount by which the session clock advances in one step. A longer gap means that the coordinator's
/// process was paused and could not receive heartbeats.
const MAX_CLOCK_STEP: Duration = Duration::from_millis(1_000);
/// Maximum number of members evicted in one round.
const MAX_EVICTIONS_PER_ROUND: usize = 256;

/// The sessions of all consumer group members.
#[derive(Debug, Default)]
pub(crate) struct SessionTable {
    /// The metadata leader term that this table belongs to.
    term: u64,
    /// Version of the metadata image that the table was last synchronized with.
    synced_version: Option<u64>,
    clock: Duration,
    /// When the session clock was last advanced.
    last_tick: Option<Instant>,
    /// When the coordinator loop last checked the term. It also does so on a follower.
    pub(crate) last_check: Option<Instant>,
    /// The last check before the term changed, which is a lower bound on the start of the term.
    term_start: Option<Instant>,
    groups: BTreeMap<GroupId, GroupSessions>,
}

/// The sessions of one group.
#[derive(Debug)]
struct GroupSessions {
    group: Arc<Group>,
    members: BTreeMap<MemberId, MemberSession>,
}

#[derive(Debug, Clone, Copy)]
struct MemberSession {
    /// Time of the member's last heartbeat, on the session clock.
    last_heartbeat: Duration,
    timeout: Duration,
    /// For a classic member that must rejoin: the epoch of its last join, and the end of its rebalance timeout.
    rejoin_deadline: Option<(MemberEpoch, Duration)>,
    /// True if the member is being evicted. Its heartbeats must be rejected from then on.
    evicting: bool,
}

impl SessionTable {
    /// Clears the table if the term has changed.
    pub(crate) fn set_term(&mut self, term: u64) {
        if self.term != term {
            *self =
                Self { term, last_check: self.last_check, term_start: self.last_check, ..Self::default() };
        }
    }

    /// Returns the term and the current time on the session clock.
    pub(crate) fn term_and_clock(&self) -> (u64, Duration) {
        (self.term, self.clock)
    }

    /// True if a group of this age predates the term, and the session clock has not reached `timeout` yet.
    pub(crate) fn may_have_earlier_sessions(&self, group_age: Duration, timeout: Duration) -> bool {
        self.clock < timeout && self.term_start.is_none_or(|start| start.elapsed() < group_age)
    }

    /// Returns true if no member has a session.
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Adds sessions for new members and removes those of departed members. Does nothing if this image
    /// version was already synchronized.
    pub(crate) fn sync_members(&mut self, version: u64, groups: &ConsumerGroupRegistry) {
        if self.synced_version == Some(version) {
            return;
        }
        self.synced_version = Some(version);
        let now = self.clock;
        self.groups.retain(|id, _| groups.get(id).is_some_and(|entry| !entry.group.members.is_empty()));
        for (id, entry) in groups.with_members() {
            if entry.group.members.is_empty() {
                continue;
            }
            let tracked = self
                .groups
                .entry(id.clone())
                .or_insert_with(|| GroupSessions { group: Arc::default(), members: BTreeMap::new() });
            if !Arc::ptr_eq(&tracked.group, &entry.group) {
                tracked.sync_members(entry.group.clone(), now);
            }
        }
    }

    /// Advances the session clock by the time since the last call, if the coordinator could receive
    /// heartbeats during that time. Call this before recording anything, so that new sessions and heartbeats
    /// get the current time.
    pub(crate) fn advance(&mut self, now: Instant, was_available: bool) {
        let step = self
            .last_tick
            .map_or(Duration::ZERO, |last_tick| now.saturating_duration_since(last_tick).min(MAX_CLOCK_STEP));
        self.last_tick = Some(now);
        if was_available {
            self.clock += step;
        }
    }

    /// Records a heartbeat. Returns the member's session timeout, or `None` if it is no longer a member.
    pub(crate) fn record_heartbeat(&mut self, group: &GroupId, member: MemberId) -> Option<Duration> {
        let session = self.groups.get_mut(group)?.members.get_mut(&member)?;
        if session.evicting {
            return None;
        }
        session.last_heartbeat = self.clock;
        Some(session.timeout)
    }

    /// Returns true if the static member with this instance id has sent no heartbeat for half of its session
    /// timeout. Another process may then take over the instance id.
    pub(crate) fn is_unresponsive(&self, group: &GroupId, instance: &str) -> bool {
        let Some(tracked) = self.groups.get(group) else { return false };
        let Some((holder, _)) = tracked.group.instance(instance) else { return false };
        let overdue = |session: &MemberSession| self.clock - session.last_heartbeat >= session.timeout / 2;
        tracked.members.get(&holder).is_some_and(overdue)
    }

    /// Returns up to `MAX_EVICTIONS_PER_ROUND` members whose sessions have timed out. The sessions stay
    /// expired even if the caller fails to evict the members, so the next call returns them again.
    pub(crate) fn expire_sessions(&mut self) -> Vec<(GroupId, MemberId)> {
        if mutant::is_active(Mutant::SessionsNeverEnd) {
            return Vec::new();
        }
        let (clock, divisor) = (self.clock, if mutant::is_active(Mutant::EvictedEarly) { 5 } else { 1 });
        let sessions = self.groups.iter_mut().flat_map(|(id, tracked)| {
            tracked.members.iter_mut().map(move |(member, session)| (id, member, session))
        });
        let timed_out = sessions.filter(|(.., session)| {
            session.evicting
                || clock - session.last_heartbeat >= session.timeout / divisor
                || session.rejoin_deadline.is_some_and(|(_, deadline)| clock >= deadline)
        });
        let expired = timed_out.take(MAX_EVICTIONS_PER_ROUND).map(|(id, member, session)| {
            session.evicting = true;
            (id.clone(), *member)
        });
        expired.collect()
    }
}

impl GroupSessions {
    fn sync_members(&mut self, group: Arc<Group>, now: Duration) {
        let before = std::mem::replace(&mut self.group, group);
        let group = &self.group;
        let changed = group.members.changes_since(&before.members).map(|change| *change.key);
        // A rebalance starts the rejoin deadlines of the classic members without changing them.
        for id in changed.chain(group.classic_members().map(|(id, _)| id)) {
            let Some(member) = group.members.get(&id) else {
                self.members.remove(&id);
                continue;
            };
            let timeout = Duration::from_millis(u64::from(member.session_timeout_ms));
            let session = self.members.entry(id).or_insert(MemberSession {
                last_heartbeat: now,
                timeout,
                rejoin_deadline: None,
                evicting: false,
            });
            if session.timeout != timeout {
                // The member has been sending heartbeats at the interval for its previous timeout.
                (session.timeout, session.last_heartbeat) = (timeout, now);
            }
            let running = session.rejoin_deadline;
            session.rejoin_deadline =
                member.classic.as_ref().filter(|_| group.must_rejoin(member)).map(|classic| {
                    let deadline = now + Duration::from_millis(classic.details.rebalance_timeout_ms.into());
                    running.filter(|(epoch, _)| *epoch == classic.epoch).unwrap_or((classic.epoch, deadline))
                });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use uuid::Uuid;
    use wire::ids::TopicId;

    use super::*;
    use crate::group::classic::{ClassicMember, SupportedProtocol};
    use crate::group::{
        CatalogTopic, GroupCommand, JoinCommand, RebalanceTiming, Subscription, TopicCatalog,
    };

    struct EmptyTopicCatalog;

    impl TopicCatalog for EmptyTopicCatalog {
        fn by_name(&self, _name: &str) -> Option<CatalogTopic> {
            None
        }
        fn by_id(&self, _id: TopicId) -> Option<CatalogTopic> {
            None
        }
        fn for_each_topic(&self, _visit: &mut dyn FnMut(&str, CatalogTopic)) {}
    }

    fn group() -> GroupId {
        GroupId("g".into())
    }

    fn member(n: u128) -> MemberId {
        MemberId(Uuid::from_u128(n))
    }

    fn apply(groups: &mut ConsumerGroupRegistry, command: &GroupCommand) {
        groups.apply(&group(), command, &EmptyTopicCatalog, RebalanceTiming::Immediate).unwrap();
    }

    fn join(n: u128, timeout_ms: u32) -> GroupCommand {
        let topics = BTreeSet::from(["t".to_owned()]);
        GroupCommand::Join(JoinCommand {
            member: member(n),
            instance: Some(format!("i{n}")),
            client_id: "c".into(),
            host: "h".into(),
            subscription: Subscription { topics, ..Subscription::default() },
            assignor: None,
            session_timeout_ms: timeout_ms,
            take_over: false,
            time_ms: 1,
        })
    }

    fn expired_ids(sessions: &mut SessionTable) -> Vec<u128> {
        sessions.expire_sessions().into_iter().map(|(_, member)| member.0.as_u128()).collect()
    }

    const SECOND: Duration = Duration::from_secs(1);

    /// A session table in term 7, with a simulated current time.
    struct SessionTableFixture {
        sessions: SessionTable,
        now: Instant,
    }

    impl SessionTableFixture {
        fn new(groups: &ConsumerGroupRegistry) -> Self {
            let mut fixture = Self { sessions: SessionTable::default(), now: Instant::now() };
            fixture.sessions.set_term(7);
            fixture.advance_secs(0, true);
            fixture.sessions.sync_members(1, groups);
            fixture
        }

        /// Advances the time one second at a time, like the coordinator's periodic check.
        fn advance_secs(&mut self, seconds: u32, was_available: bool) {
            self.sessions.advance(self.now, was_available);
            for _ in 0..seconds {
                self.now += SECOND;
                self.sessions.advance(self.now, was_available);
            }
        }
    }

    #[test]
    fn session_expires_only_without_heartbeats() {
        let mut groups = ConsumerGroupRegistry::default();
        apply(&mut groups, &join(1, 2_000));
        apply(&mut groups, &join(2, 10_000));
        let mut fixture = SessionTableFixture::new(&groups);
        fixture.advance_secs(1, true);
        assert!(
            fixture.sessions.is_unresponsive(&group(), "i1")
                && !fixture.sessions.is_unresponsive(&group(), "i2")
        );
        assert_eq!(fixture.sessions.record_heartbeat(&group(), member(1)), Some(2 * SECOND));
        assert_eq!(fixture.sessions.record_heartbeat(&group(), member(3)), None);
        fixture.advance_secs(1, true);
        assert_eq!(expired_ids(&mut fixture.sessions), [0; 0]);
        fixture.advance_secs(1, true);
        assert_eq!(expired_ids(&mut fixture.sessions), [1]);
        // A heartbeat that arrives during the eviction must be rejected.
        assert_eq!(fixture.sessions.record_heartbeat(&group(), member(1)), None);
        assert_eq!(expired_ids(&mut fixture.sessions), [1], "the member is returned until it is removed");
        apply(&mut groups, &GroupCommand::Expire { member: member(1), time_ms: 2 });
        fixture.sessions.sync_members(2, &groups);
        assert_eq!(expired_ids(&mut fixture.sessions), [0; 0]);
        assert!(!fixture.sessions.is_unresponsive(&group(), "i1"), "no member has this instance id");
        fixture.advance_secs(7, true);
        assert_eq!(expired_ids(&mut fixture.sessions), [2]);
        apply(&mut groups, &GroupCommand::Leave { member: member(2), keep_assignment: false, time_ms: 3 });
        fixture.sessions.sync_members(2, &groups);
        assert!(!fixture.sessions.is_empty(), "this version was already synchronized");
        fixture.sessions.sync_members(3, &groups);
        assert!(fixture.sessions.is_empty());
    }

    #[test]
    fn classic_member_of_a_mixed_group_must_rejoin_within_its_rebalance_timeout() {
        let join_classic = |n| {
            let protocols = vec![SupportedProtocol { name: "range".into(), metadata: vec![0; 10] }];
            let details = ClassicMember {
                session_timeout_ms: 60_000,
                rebalance_timeout_ms: 2_000,
                protocols,
                ..ClassicMember::default()
            };
            GroupCommand::JoinMixed { member: member(n), is_new_id: false, details }
        };
        let mut groups = ConsumerGroupRegistry::default();
        for command in [join(1, 60_000), join_classic(2), join_classic(3), join(4, 60_000)] {
            apply(&mut groups, &command);
        }
        let mut fixture = SessionTableFixture::new(&groups);
        fixture.advance_secs(1, true);
        apply(&mut groups, &join_classic(2));
        fixture.sessions.sync_members(2, &groups);
        assert_eq!(expired_ids(&mut fixture.sessions), [0; 0]);
        fixture.advance_secs(1, true);
        assert_eq!(expired_ids(&mut fixture.sessions), [3]);
    }

    #[test]
    fn changed_session_timeout_restarts_the_session() {
        let mut groups = ConsumerGroupRegistry::default();
        apply(&mut groups, &join(1, 60_000));
        let mut fixture = SessionTableFixture::new(&groups);
        fixture.advance_secs(5, true);
        apply(&mut groups, &join(1, 2_000));
        fixture.sessions.sync_members(2, &groups);
        assert_eq!(expired_ids(&mut fixture.sessions), [0; 0]);
        fixture.advance_secs(2, true);
        assert_eq!(expired_ids(&mut fixture.sessions), [1]);
    }

    #[test]
    fn new_term_restarts_all_sessions() {
        let mut groups = ConsumerGroupRegistry::default();
        apply(&mut groups, &join(1, 2_000));
        let mut fixture = SessionTableFixture::new(&groups);
        fixture.advance_secs(3, true);
        fixture.sessions.set_term(7);
        assert_eq!(expired_ids(&mut fixture.sessions), [1]);
        fixture.sessions.set_term(8);
        fixture.sessions.sync_members(1, &groups);
        assert_eq!(expired_ids(&mut fixture.sessions), [0; 0]);
        fixture.advance_secs(2, true);
        assert_eq!(expired_ids(&mut fixture.sessions), [1]);
    }

    #[test]
    fn coordinator_downtime_does_not_count_toward_timeouts() {
        let mut groups = ConsumerGroupRegistry::default();
        apply(&mut groups, &join(1, 2_000));
        let mut fixture = SessionTableFixture::new(&groups);
        fixture.advance_secs(60, false);
        // The coordinator's process was paused for an hour, and then checks once.
        fixture.now += 3_600 * SECOND;
        fixture.sessions.advance(fixture.now, true);
        assert_eq!(expired_ids(&mut fixture.sessions), [0; 0]);
        fixture.advance_secs(1, true);
        assert_eq!(expired_ids(&mut fixture.sessions), [1]);
    }

    #[test]
    fn session_starts_when_the_member_joins_between_checks() {
        let mut groups = ConsumerGroupRegistry::default();
        let mut fixture = SessionTableFixture::new(&groups);
        apply(&mut groups, &join(1, 1_000));
        fixture.now += SECOND * 9 / 10;
        fixture.sessions.advance(fixture.now, true);
        fixture.sessions.sync_members(2, &groups);
        fixture.now += SECOND * 9 / 10;
        fixture.sessions.advance(fixture.now, true);
        assert_eq!(expired_ids(&mut fixture.sessions), [0; 0]);
    }
}
