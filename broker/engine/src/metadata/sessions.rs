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

use disk::mutant::{self, Mutant};
use tokio::time::Instant;
use wire::ids::{GroupId, MemberId};

use crate::group::{Group, Groups};

/// Maximum amount by which the session clock advances in one step. A longer gap means that the coordinator's
/// process was paused and could not receive heartbeats.
const STEP_MAX: Duration = Duration::from_millis(1_000);
/// Maximum number of members evicted in one round.
const EXPIRED_AT_ONCE: usize = 256;

/// The sessions of all consumer group members.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    /// The metadata leader term that this table belongs to.
    term: u64,
    /// Version of the metadata image that the table was last synchronized with.
    followed: Option<u64>,
    clock: Duration,
    /// When the session clock was last advanced.
    set: Option<Instant>,
    groups: BTreeMap<GroupId, Known>,
}

/// The sessions of one group.
#[derive(Debug)]
struct Known {
    group: Arc<Group>,
    members: BTreeMap<MemberId, Session>,
}

#[derive(Debug, Clone, Copy)]
struct Session {
    /// Time of the member's last heartbeat, on the session clock.
    heard: Duration,
    timeout: Duration,
    /// True if the member is being evicted. Its heartbeats must be rejected from then on.
    over: bool,
}

impl Sessions {
    /// Clears the table if the term has changed.
    pub(crate) fn begin(&mut self, term: u64) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
    }

    /// Returns the term and the current time on the session clock.
    pub(crate) fn standing(&self) -> (u64, Duration) {
        (self.term, self.clock)
    }

    /// Returns true if no member has a session.
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Adds sessions for new members and removes those of departed members. Does nothing if this image
    /// version was already synchronized.
    pub(crate) fn follow(&mut self, version: u64, groups: &Groups) {
        if self.followed == Some(version) {
            return;
        }
        self.followed = Some(version);
        let now = self.clock;
        self.groups.retain(|id, _| groups.get(id).is_some_and(|entry| !entry.group.members.is_empty()));
        for (id, entry) in groups.all() {
            if entry.group.members.is_empty() {
                continue;
            }
            let known = self
                .groups
                .entry(id.clone())
                .or_insert_with(|| Known { group: Arc::default(), members: BTreeMap::new() });
            if !Arc::ptr_eq(&known.group, &entry.group) {
                known.group = entry.group.clone();
                known.follow(now);
            }
        }
    }

    /// Advances the session clock by the time since the last call, if the coordinator could receive
    /// heartbeats during that time. Call this before recording anything, so that new sessions and heartbeats
    /// get the current time.
    pub(crate) fn advance(&mut self, now: Instant, could_hear: bool) {
        let step = self.set.map_or(Duration::ZERO, |set| now.saturating_duration_since(set).min(STEP_MAX));
        self.set = Some(now);
        if could_hear {
            self.clock += step;
        }
    }

    /// Records a heartbeat. Returns the member's session timeout, or `None` if it is no longer a member.
    pub(crate) fn touch(&mut self, group: &GroupId, member: MemberId) -> Option<Duration> {
        let session = self.groups.get_mut(group)?.members.get_mut(&member)?;
        if session.over {
            return None;
        }
        session.heard = self.clock;
        Some(session.timeout)
    }

    /// Returns true if the static member with this instance id has sent no heartbeat for half of its session
    /// timeout. Another process may then take over the instance id.
    pub(crate) fn is_silent(&self, group: &GroupId, instance: &str) -> bool {
        let Some(known) = self.groups.get(group) else { return false };
        let Some((holder, _)) = known.group.instance(instance) else { return false };
        let silent = |session: &Session| self.clock - session.heard >= session.timeout / 2;
        known.members.get(&holder).is_some_and(silent)
    }

    /// Returns up to `MAX_EVICTIONS_PER_ROUND` members whose sessions have timed out. The sessions stay
    /// expired even if the caller fails to evict the members, so the next call returns them again.
    pub(crate) fn expired(&mut self) -> Vec<(GroupId, MemberId)> {
        if mutant::on(Mutant::SessionsNeverEnd) {
            return Vec::new();
        }
        let (clock, part) = (self.clock, if mutant::on(Mutant::ExpelledEarly) { 5 } else { 1 });
        let all = self.groups.iter_mut().flat_map(|(id, known)| {
            known.members.iter_mut().map(move |(member, session)| (id, member, session))
        });
        let over = all.filter(|(.., session)| clock - session.heard >= session.timeout / part);
        let ended = over.take(EXPIRED_AT_ONCE).map(|(id, member, session)| {
            session.over = true;
            (id.clone(), *member)
        });
        ended.collect()
    }
}

impl Known {
    fn follow(&mut self, now: Duration) {
        let group = &self.group;
        self.members.retain(|id, _| group.members.contains_key(id));
        for (id, member) in &group.members {
            let timeout = Duration::from_millis(u64::from(member.session_timeout_ms));
            let session = self.members.entry(*id).or_insert(Session { heard: now, timeout, over: false });
            session.timeout = timeout;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use uuid::Uuid;
    use wire::ids::TopicId;

    use super::*;
    use crate::group::{GroupCommand, Join, Sharing, Subscription, TopicCatalog, TopicShape};

    struct NoTopics;

    impl TopicCatalog for NoTopics {
        fn by_name(&self, _name: &str) -> Option<TopicShape> {
            None
        }
        fn by_id(&self, _id: TopicId) -> Option<TopicShape> {
            None
        }
        fn each(&self, _visit: &mut dyn FnMut(&str, TopicShape)) {}
    }

    fn group() -> GroupId {
        GroupId("g".into())
    }

    fn member(n: u128) -> MemberId {
        MemberId(Uuid::from_u128(n))
    }

    fn apply(groups: &mut Groups, command: &GroupCommand) {
        groups.apply(&group(), command, &NoTopics, Sharing::Now).unwrap();
    }

    fn join(n: u128, timeout_ms: u32) -> GroupCommand {
        let topics = BTreeSet::from(["t".to_owned()]);
        GroupCommand::Join(Join {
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

    fn expired(sessions: &mut Sessions) -> Vec<u128> {
        sessions.expired().into_iter().map(|(_, member)| member.0.as_u128()).collect()
    }

    const SECOND: Duration = Duration::from_secs(1);

    /// A session table in term 7, with a simulated current time.
    struct Table {
        sessions: Sessions,
        now: Instant,
    }

    impl Table {
        fn new(groups: &Groups) -> Self {
            let mut table = Self { sessions: Sessions::default(), now: Instant::now() };
            table.sessions.begin(7);
            table.pass(0, true);
            table.sessions.follow(1, groups);
            table
        }

        /// Advances the time one second at a time, like the coordinator's periodic check.
        fn pass(&mut self, seconds: u32, could_hear: bool) {
            self.sessions.advance(self.now, could_hear);
            for _ in 0..seconds {
                self.now += SECOND;
                self.sessions.advance(self.now, could_hear);
            }
        }
    }

    #[test]
    fn who_is_heard_of_stays_and_who_is_silent_is_found() {
        let mut groups = Groups::default();
        apply(&mut groups, &join(1, 2_000));
        apply(&mut groups, &join(2, 10_000));
        let mut table = Table::new(&groups);
        table.pass(1, true);
        assert!(table.sessions.is_silent(&group(), "i1") && !table.sessions.is_silent(&group(), "i2"));
        assert_eq!(table.sessions.touch(&group(), member(1)), Some(2 * SECOND));
        assert_eq!(table.sessions.touch(&group(), member(3)), None);
        table.pass(1, true);
        assert_eq!(expired(&mut table.sessions), [0; 0]);
        table.pass(1, true);
        assert_eq!(expired(&mut table.sessions), [1]);
        // A heartbeat that arrives during the eviction must be rejected.
        assert_eq!(table.sessions.touch(&group(), member(1)), None);
        assert_eq!(expired(&mut table.sessions), [1], "the member is returned until it is removed");
        apply(&mut groups, &GroupCommand::Expire { member: member(1), time_ms: 2 });
        table.sessions.follow(2, &groups);
        assert_eq!(expired(&mut table.sessions), [0; 0]);
        assert!(!table.sessions.is_silent(&group(), "i1"), "no member has this instance id");
        table.pass(7, true);
        assert_eq!(expired(&mut table.sessions), [2]);
        apply(&mut groups, &GroupCommand::Leave { member: member(2), keep_place: false, time_ms: 3 });
        table.sessions.follow(2, &groups);
        assert!(!table.sessions.is_empty(), "this version was already synchronized");
        table.sessions.follow(3, &groups);
        assert!(table.sessions.is_empty());
    }

    #[test]
    fn another_term_gives_everybody_a_full_session() {
        let mut groups = Groups::default();
        apply(&mut groups, &join(1, 2_000));
        let mut table = Table::new(&groups);
        table.pass(3, true);
        table.sessions.begin(7);
        assert_eq!(expired(&mut table.sessions), [1]);
        table.sessions.begin(8);
        table.sessions.follow(1, &groups);
        assert_eq!(expired(&mut table.sessions), [0; 0]);
        table.pass(2, true);
        assert_eq!(expired(&mut table.sessions), [1]);
    }

    #[test]
    fn what_the_coordinator_could_not_hear_does_not_count() {
        let mut groups = Groups::default();
        apply(&mut groups, &join(1, 2_000));
        let mut table = Table::new(&groups);
        table.pass(60, false);
        // The coordinator's process was paused for an hour, and then checks once.
        table.now += 3_600 * SECOND;
        table.sessions.advance(table.now, true);
        assert_eq!(expired(&mut table.sessions), [0; 0]);
        table.pass(1, true);
        assert_eq!(expired(&mut table.sessions), [1]);
    }

    #[test]
    fn who_comes_between_two_looks_begins_when_it_comes() {
        let mut groups = Groups::default();
        let mut table = Table::new(&groups);
        apply(&mut groups, &join(1, 1_000));
        table.now += SECOND * 9 / 10;
        table.sessions.advance(table.now, true);
        table.sessions.follow(2, &groups);
        table.now += SECOND * 9 / 10;
        table.sessions.advance(table.now, true);
        assert_eq!(expired(&mut table.sessions), [0; 0]);
    }
}
