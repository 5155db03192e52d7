//! Goal: test each rule of the classic protocol on its own, and then all together with clients that join,
//! leave, restart and crash.

use std::time::Duration;

use uuid::Uuid;
use wire::error_code::ErrorCode;
use wire::ids::MemberId;

use super::*;

mod storm;

pub(super) fn id(n: u128) -> MemberId {
    MemberId(Uuid::from_u128(n))
}

pub(super) fn details(name: &str, instance: Option<&str>, protocols: &[(&str, &str)]) -> ClassicMember {
    let offered = |(name, metadata): &(&str, &str)| ClassicProtocol {
        name: (*name).to_owned(),
        metadata: metadata.as_bytes().to_vec(),
    };
    ClassicMember {
        instance: instance.map(str::to_owned),
        client_id: name.to_owned(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        protocols: protocols.iter().map(offered).collect(),
        ..ClassicMember::default()
    }
}

/// A group with a manual clock. Requests get the tickets 1, 2, 3 and so on.
struct Table {
    group: LiveGroup,
    now: Duration,
    ticket: Ticket,
    /// The most recently stored state.
    kept: ClassicGroup,
}

const RANGE: &[(&str, &str)] = &[("range", "r")];

impl Table {
    fn new() -> Self {
        let group = LiveGroup::restored(&ClassicGroup::default(), Duration::ZERO);
        Self { group, now: Duration::ZERO, ticket: 0, kept: ClassicGroup::default() }
    }

    /// Collects the pending responses. Requested writes are applied immediately.
    fn answers(&mut self) -> Vec<(Ticket, Answer)> {
        let mut answers = Vec::new();
        loop {
            let step = self.group.take_step();
            answers.extend(step.answers);
            if step.orders.is_empty() {
                return answers;
            }
            for order in step.orders {
                match order.change {
                    StoredChange::Keep(group) => self.kept = group,
                    StoredChange::Remove(members) => drop(self.kept.remove(&members)),
                }
                self.group.stored(order.number, Ok(()));
            }
        }
    }

    fn pass(&mut self, seconds: u64) -> Vec<(Ticket, Answer)> {
        let mut answers = Vec::new();
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.group.at(self.now).pass();
            answers.extend(self.answers());
        }
        answers
    }

    fn join(&mut self, n: u128, known: bool, details: ClassicMember) -> Vec<(Ticket, Answer)> {
        self.ticket += 1;
        let call = JoinCall {
            member: known.then(|| id(n)),
            fresh: id(n),
            takes_id_first: false,
            takes_skip: true,
            protocol_type: "consumer".into(),
            details,
        };
        self.group.join(self.ticket, call);
        self.answers()
    }

    fn sync(&mut self, n: u128, generation: i32, assignments: &[(u128, &str)]) -> Vec<(Ticket, Answer)> {
        self.ticket += 1;
        let call = SyncCall {
            member: id(n),
            instance: None,
            generation,
            protocol_type: None,
            protocol: None,
            assignments: assignments.iter().map(|(n, work)| (id(*n), work.as_bytes().to_vec())).collect(),
        };
        self.group.sync(self.ticket, call);
        self.answers()
    }

    /// Builds a stable group with members 1 to `count` in generation 1. Member n has the assignment "n".
    fn settled(count: u128) -> Self {
        let mut table = Self::new();
        (1..=count).for_each(|n| assert_eq!(table.join(n, false, details("c", None, RANGE)), []));
        assert_eq!(table.pass(6).len(), usize::try_from(count).unwrap());
        let work: Vec<(u128, String)> = (1..=count).map(|n| (n, n.to_string())).collect();
        let work: Vec<(u128, &str)> = work.iter().map(|(n, work)| (*n, work.as_str())).collect();
        (2..=count).for_each(|n| assert_eq!(table.sync(n, 1, &[]), []));
        assert_eq!(table.sync(1, 1, &work).len(), usize::try_from(count).unwrap());
        assert_eq!(table.group.phase(), ClassicPhase::Stable);
        table
    }

    fn beat(&mut self, n: u128, generation: i32) -> Result<(), ErrorCode> {
        self.group.heartbeat(id(n), None, generation).map_err(|error| error.code())
    }
}

fn refused(answers: &[(Ticket, Answer)]) -> Vec<(Ticket, ErrorCode)> {
    let refusal = |(ticket, answer): &(Ticket, Answer)| match answer {
        Answer::Refused(error) => Some((*ticket, error.code)),
        _ => None,
    };
    answers.iter().filter_map(refusal).collect()
}

fn joined(answers: &[(Ticket, Answer)]) -> Vec<&Joined> {
    let joined = |(_, answer): &'_ (Ticket, Answer)| matches!(answer, Answer::Joined(_));
    let all = answers.iter().filter(|answer| joined(answer));
    all.filter_map(|(_, answer)| if let Answer::Joined(joined) = answer { Some(joined) } else { None })
        .collect()
}

#[test]
fn members_meet_and_the_leader_shares_out_the_work() {
    let mut table = Table::new();
    assert_eq!(table.join(1, false, details("a", None, &[("range", "ra"), ("sticky", "sa")])), []);
    assert_eq!(table.pass(2), [], "the initial delay waits for more members");
    assert_eq!(table.join(2, false, details("b", None, &[("sticky", "sb"), ("range", "rb")])), []);
    assert_eq!(table.join(3, false, details("c", None, &[("sticky", "sc")])), []);
    let answers = table.pass(4);
    let met = joined(&answers);
    assert_eq!(met.len(), 3);
    assert!(met.iter().all(|one| (one.generation, one.leader) == (1, id(1)) && one.protocol == "sticky"));
    let seen: Vec<&[u8]> = met[0].members.iter().map(|member| member.metadata.as_slice()).collect();
    assert_eq!((seen, met[1].members.len()), (vec![&b"sa"[..], b"sb", b"sc"], 0));
    assert_eq!(table.sync(2, 1, &[]), []);
    assert_eq!(refused(&table.sync(3, 2, &[])), [(5, ErrorCode::IllegalGeneration)]);
    let answers = table.sync(1, 1, &[(1, "x"), (2, "y"), (9, "nobody's")]);
    let work = |ticket: Ticket, assignment: &str| {
        let (protocol_type, protocol) = ("consumer".into(), "sticky".into());
        (ticket, Answer::Synced { protocol_type, protocol, assignment: assignment.into() })
    };
    assert_eq!(answers, [work(6, "x"), work(4, "y")]);
    assert_eq!(table.sync(3, 1, &[]), [work(7, "")]);
    assert_eq!((table.kept.generation, table.kept.members.len()), (1, 3));
    assert_eq!((table.beat(3, 1), table.beat(3, 0)), (Ok(()), Err(ErrorCode::IllegalGeneration)));
}

#[test]
fn a_client_gets_its_id_first_and_whoever_does_not_come_back_with_it_is_forgotten() {
    let mut table = Table::new();
    let mut call = JoinCall {
        member: None,
        fresh: id(1),
        takes_id_first: true,
        takes_skip: true,
        protocol_type: "consumer".into(),
        details: details("a", None, RANGE),
    };
    table.group.join(1, call.clone());
    assert_eq!(table.answers(), [(1, Answer::IdRequired(id(1)))]);
    table.group.join(2, JoinCall { fresh: id(2), ..call.clone() });
    assert_eq!(table.answers(), [(2, Answer::IdRequired(id(2)))]);
    call.member = Some(id(1));
    table.group.join(3, call.clone());
    assert_eq!(joined(&table.pass(4)).len(), 1);
    assert!(!table.group.is_idle());
    table.pass(7);
    table.group.join(4, JoinCall { member: Some(id(2)), ..call });
    assert_eq!(refused(&table.answers()), [(4, ErrorCode::UnknownMember)]);
}

#[test]
fn only_who_has_something_in_common_with_all_others_gets_in() {
    let mut table = Table::settled(1);
    let other = details("b", None, &[("sticky", "")]);
    assert_eq!(refused(&table.join(2, false, other)), [(3, ErrorCode::OtherGroupProtocol)]);
    assert_eq!(refused(&table.join(2, false, details("b", None, &[]))), [(4, ErrorCode::OtherGroupProtocol)]);
    // The only member of a group can switch to any protocol.
    assert_eq!(joined(&table.join(1, true, details("a", None, &[("sticky", "")]))).len(), 1);
}

#[test]
fn a_follower_that_missed_the_answer_disturbs_nobody_and_a_leader_calls_for_a_meeting() {
    let mut table = Table::settled(2);
    let again = table.join(2, true, details("c", None, RANGE));
    assert_eq!(joined(&again).iter().map(|one| one.generation).collect::<Vec<_>>(), [1]);
    assert_eq!(table.beat(1, 1), Ok(()));
    assert_eq!(table.join(1, true, details("c", None, RANGE)), [], "the leader waits for the other member");
    assert_eq!(table.beat(2, 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(
        table.group.may_commit(Some((id(2), 1)), None),
        Ok(()),
        "commits are allowed during the join phase"
    );
    let met = table.join(2, true, details("c", None, RANGE));
    assert_eq!(joined(&met).iter().map(|one| one.generation).collect::<Vec<_>>(), [2, 2]);
    let late = table.group.may_commit(Some((id(2), 1)), None).map_err(|error| error.code());
    assert_eq!(late, Err(ErrorCode::IllegalGeneration));
}

#[test]
fn whoever_is_silent_or_does_not_join_again_is_out() {
    let mut table = Table::settled(3);
    for _ in 0..2 {
        table.pass(4);
        assert_eq!((table.beat(1, 1), table.beat(2, 1)), (Ok(()), Ok(())));
    }
    table.pass(4);
    assert_eq!(table.beat(3, 1), Err(ErrorCode::UnknownMember));
    assert_eq!((table.kept.members.len(), table.kept.settled), (2, false));
    assert_eq!(table.join(1, true, details("c", None, RANGE)), []);
    // Member 2 keeps sending heartbeats but never rejoins.
    for _ in 0..14 {
        assert_eq!(table.beat(2, 1), Err(ErrorCode::RebalanceInProgress));
        assert_eq!(table.pass(4), []);
    }
    assert_eq!(table.beat(2, 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(joined(&table.pass(5)).len(), 1);
    assert_eq!(table.kept.members.keys().copied().collect::<Vec<_>>(), [id(1)]);
}

#[test]
fn a_meeting_waits_a_moment_and_no_longer_for_who_hung_up_or_got_an_id() {
    let mut table = Table::settled(3);
    table.join(1, true, details("c", None, RANGE));
    table.join(2, true, details("c", None, RANGE));
    table.group.abandon(table.ticket);
    assert_eq!(
        table.join(3, true, details("c", None, RANGE)),
        [],
        "the disconnected member may still rejoin"
    );
    assert_eq!(table.pass(1), []);
    let met = table.pass(1);
    assert_eq!(joined(&met).iter().map(|one| one.member).collect::<Vec<_>>(), [id(1), id(3)]);
    let stranger = JoinCall {
        member: None,
        fresh: id(4),
        takes_id_first: true,
        takes_skip: true,
        protocol_type: "consumer".into(),
        details: details("d", None, RANGE),
    };
    table.group.join(90, stranger.clone());
    assert_eq!(table.answers(), [(90, Answer::IdRequired(id(4)))]);
    table.join(1, true, details("c", None, &[("range", "more")]));
    assert_eq!(table.join(3, true, details("c", None, RANGE)), [], "the pending member may still join");
    assert_eq!(joined(&table.pass(2)).len(), 2);
    table.group.join(91, JoinCall { member: Some(id(4)), ..stranger });
    assert_eq!(table.answers(), [], "a late join with the pending ID is accepted");
}

#[test]
fn a_leader_that_dies_with_the_work_leaves_nobody_waiting() {
    let mut table = Table::settled(2);
    table.join(3, false, details("c", None, RANGE));
    table.join(1, true, details("c", None, RANGE));
    assert_eq!(joined(&table.join(2, true, details("c", None, RANGE))).len(), 3);
    assert_eq!((table.sync(2, 2, &[]), table.sync(3, 2, &[])), (vec![], vec![]));
    let answers = table.pass(11);
    assert_eq!(
        refused(&answers).iter().map(|(_, code)| *code).collect::<Vec<_>>(),
        [ErrorCode::RebalanceInProgress; 2]
    );
    table.join(2, true, details("c", None, RANGE));
    let answers = table.join(3, true, details("c", None, RANGE));
    assert_eq!(joined(&answers).iter().map(|one| one.leader).collect::<Vec<_>>(), [id(2); 2]);
}

#[test]
fn a_static_member_comes_back_to_its_work_and_fences_the_earlier_one() {
    let mut table = Table::new();
    table.join(1, false, details("a", Some("i1"), RANGE));
    table.join(2, false, details("b", Some("i2"), RANGE));
    table.pass(6);
    table.sync(2, 1, &[]);
    table.sync(1, 1, &[(1, "x"), (2, "y")]);
    let back = table.join(12, false, details("b", Some("i2"), RANGE));
    assert_eq!(
        joined(&back).iter().map(|one| (one.generation, one.skip_assignment)).collect::<Vec<_>>(),
        [(1, false)]
    );
    assert!(
        matches!(&table.sync(12, 1, &[])[..], [(_, Answer::Synced { assignment, .. })] if assignment == b"y")
    );
    let fenced = table.group.heartbeat(id(2), Some("i2"), 1).map_err(|error| error.code());
    assert_eq!((fenced, table.beat(1, 1)), (Err(ErrorCode::FencedInstanceId), Ok(())));
    assert_eq!(table.kept.members.keys().copied().collect::<Vec<_>>(), [id(1), id(12)]);
    let leader = table.join(11, false, details("a", Some("i1"), RANGE));
    assert!(joined(&leader)[0].skip_assignment && joined(&leader)[0].members.len() == 2);
    // The member may add protocols without a rebalance, as long as the same protocol is selected.
    let more = table.join(22, false, details("b", Some("i2"), &[("sticky", ""), ("range", "r")]));
    assert_eq!((joined(&more).len(), table.group.phase()), (1, ClassicPhase::Stable));
    let alone = |name| [(name, "")];
    table.group.leave(90, &[LeaveCall { member: Some(id(11)), instance: None }]);
    table.answers();
    assert_eq!(joined(&table.join(22, true, details("b", Some("i2"), &alone("sticky")))).len(), 1);
    table.sync(22, 2, &[]);
    assert_eq!(joined(&table.join(32, false, details("b", Some("i2"), &alone("range"))))[0].generation, 3);
}

#[test]
fn members_leave_by_id_or_by_instance_and_the_last_one_leaves_an_empty_group() {
    let mut table = Table::new();
    table.join(1, false, details("a", Some("i1"), RANGE));
    table.join(2, false, details("b", None, RANGE));
    table.pass(6);
    table.sync(2, 1, &[]);
    table.sync(1, 1, &[]);
    let by_id = |n| LeaveCall { member: Some(id(n)), instance: None };
    let by_instance = LeaveCall { member: None, instance: Some("i1".into()) };
    table.group.leave(90, &[by_id(7)]);
    assert_eq!(table.beat(1, 1), Ok(()), "leaving with an unknown ID does not trigger a rebalance");
    table.answers();
    table.group.leave(91, &[by_instance.clone(), by_id(2), by_instance]);
    let answers = table.answers();
    let [(91, Answer::Left(results))] = &answers[..] else { panic!("{answers:?}") };
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert!(table.group.is_idle() && table.kept.members.is_empty());
    assert_eq!(table.group.may_commit(None, None), Ok(()));
}

#[test]
fn the_next_coordinator_goes_on_as_if_nothing_had_been() {
    let mut table = Table::settled(2);
    table.group = LiveGroup::restored(&table.kept, table.now);
    assert_eq!((table.beat(1, 1), table.beat(2, 1)), (Ok(()), Ok(())));
    assert!(
        matches!(&table.sync(2, 1, &[])[..], [(_, Answer::Synced { assignment, .. })] if assignment == b"2")
    );
    // A member leaves, and the coordinator crashes before the group has rebalanced.
    table.group.leave(90, &[LeaveCall { member: Some(id(2)), instance: None }]);
    table.answers();
    table.group = LiveGroup::restored(&table.kept, table.now);
    assert_eq!(table.beat(1, 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(joined(&table.join(1, true, details("c", None, RANGE))).len(), 1);
}

#[test]
fn what_cannot_be_stored_is_told_to_all_who_wait() {
    let mut table = Table::settled(1);
    assert_eq!(joined(&table.join(1, true, details("c", None, RANGE))).len(), 1);
    let call = SyncCall {
        member: id(1),
        instance: None,
        generation: 2,
        protocol_type: None,
        protocol: None,
        assignments: vec![],
    };
    table.group.sync(50, call);
    let order = table.group.take_step().orders.remove(0);
    let error = wire::api_error::ApiError::new(ErrorCode::GroupLimit, "full");
    table.group.stored(order.number, Err(error));
    assert_eq!(refused(&table.answers()), [(50, ErrorCode::GroupLimit)]);
    assert_eq!(table.group.phase(), ClassicPhase::PreparingRebalance);
}
