//! Goal: test each rule of the classic protocol on its own, and then all together with clients that join,
//! leave, restart and crash.

use std::time::Duration;

use uuid::Uuid;
use wire::error_code::ErrorCode;
use wire::ids::MemberId;

use super::*;

mod randomized;

pub(super) fn id(n: u128) -> MemberId {
    MemberId(Uuid::from_u128(n))
}

pub(super) fn details(name: &str, instance: Option<&str>, protocols: &[(&str, &str)]) -> ClassicMember {
    let offered = |(name, metadata): &(&str, &str)| SupportedProtocol {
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
struct ClassicGroupFixture {
    group: ClassicGroupMachine,
    now: Duration,
    ticket: PendingRequestId,
    /// The most recently stored state.
    stored: ClassicGroup,
}

const INITIAL_DELAY: Duration = Duration::from_secs(3);
const RANGE: &[(&str, &str)] = &[("range", "r")];

impl ClassicGroupFixture {
    fn new() -> Self {
        let group = ClassicGroupMachine::from_stored(&ClassicGroup::default(), Duration::ZERO, INITIAL_DELAY);
        Self { group, now: Duration::ZERO, ticket: 0, stored: ClassicGroup::default() }
    }

    /// Collects the pending responses. Requested writes are applied immediately.
    fn drain_responses(&mut self) -> Vec<(PendingRequestId, ClassicResponse)> {
        let mut responses = Vec::new();
        loop {
            let output = self.group.take_output();
            responses.extend(output.responses);
            if output.writes.is_empty() {
                return responses;
            }
            for write in output.writes {
                match write.change {
                    StoredGroupChange::Replace(group) => self.stored = group,
                    StoredGroupChange::Remove(members) => drop(self.stored.remove(&members)),
                }
                self.group.on_write_complete(write.sequence, Ok(()));
            }
        }
    }

    fn advance_seconds(&mut self, seconds: u64) -> Vec<(PendingRequestId, ClassicResponse)> {
        let mut responses = Vec::new();
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.group.set_time(self.now).tick();
            responses.extend(self.drain_responses());
        }
        responses
    }

    fn join(
        &mut self,
        n: u128,
        has_member_id: bool,
        details: ClassicMember,
    ) -> Vec<(PendingRequestId, ClassicResponse)> {
        self.ticket += 1;
        let request = ClassicJoinRequest {
            member: has_member_id.then(|| id(n)),
            new_member_id: id(n),
            requires_known_member_id: false,
            supports_skip_assignment: true,
            protocol_type: "consumer".into(),
            details,
        };
        self.group.join(self.ticket, request);
        self.drain_responses()
    }

    fn sync(
        &mut self,
        n: u128,
        generation: i32,
        assignments: &[(u128, &str)],
    ) -> Vec<(PendingRequestId, ClassicResponse)> {
        self.ticket += 1;
        let request = ClassicSyncRequest {
            member: id(n),
            instance: None,
            generation,
            protocol_type: None,
            protocol: None,
            assignments: assignments
                .iter()
                .map(|(n, assignment)| (id(*n), assignment.as_bytes().to_vec()))
                .collect(),
        };
        self.group.sync(self.ticket, request);
        self.drain_responses()
    }

    /// Builds a stable group with members 1 to `count` in generation 1. Member n has the assignment "n".
    fn stable(count: u128) -> Self {
        let mut fixture = Self::new();
        (1..=count).for_each(|n| assert_eq!(fixture.join(n, false, details("c", None, RANGE)), []));
        assert_eq!(fixture.advance_seconds(6).len(), usize::try_from(count).unwrap());
        let assignments: Vec<(u128, String)> = (1..=count).map(|n| (n, n.to_string())).collect();
        let assignments: Vec<(u128, &str)> =
            assignments.iter().map(|(n, assignments)| (*n, assignments.as_str())).collect();
        (2..=count).for_each(|n| assert_eq!(fixture.sync(n, 1, &[]), []));
        assert_eq!(fixture.sync(1, 1, &assignments).len(), usize::try_from(count).unwrap());
        assert_eq!(fixture.group.phase(), ClassicPhase::Stable);
        fixture
    }

    fn heartbeat(&mut self, n: u128, generation: i32) -> Result<(), ErrorCode> {
        self.group.heartbeat(id(n), None, generation).map_err(|error| error.code())
    }
}

fn rejections(responses: &[(PendingRequestId, ClassicResponse)]) -> Vec<(PendingRequestId, ErrorCode)> {
    let to_rejection = |(ticket, response): &(PendingRequestId, ClassicResponse)| match response {
        ClassicResponse::Rejected(error) => Some((*ticket, error.code)),
        _ => None,
    };
    responses.iter().filter_map(to_rejection).collect()
}

fn join_results(responses: &[(PendingRequestId, ClassicResponse)]) -> Vec<&JoinResult> {
    let is_joined = |(_, response): &'_ (PendingRequestId, ClassicResponse)| {
        matches!(response, ClassicResponse::Joined(_))
    };
    let all = responses.iter().filter(|response| is_joined(response));
    all.filter_map(
        |(_, response)| if let ClassicResponse::Joined(joined) = response { Some(joined) } else { None },
    )
    .collect()
}

#[test]
fn first_rebalance_waits_for_the_configured_delay() {
    for seconds in [0, 1, 5] {
        let mut fixture = ClassicGroupFixture::new();
        fixture.group =
            ClassicGroupMachine::from_stored(&fixture.stored, fixture.now, Duration::from_secs(seconds));
        let mut responses = fixture.join(1, false, details("c", None, RANGE));
        for _ in 0..seconds {
            assert_eq!(responses, []);
            responses = fixture.advance_seconds(1);
        }
        assert!(matches!(responses[..], [(1, ClassicResponse::Joined(_))]), "{seconds} s: {responses:?}");
    }
}

#[test]
fn members_join_and_receive_leader_assignment() {
    let mut fixture = ClassicGroupFixture::new();
    assert_eq!(fixture.join(1, false, details("a", None, &[("range", "ra"), ("sticky", "sa")])), []);
    assert_eq!(fixture.advance_seconds(2), [], "the initial delay waits for more members");
    assert_eq!(fixture.join(2, false, details("b", None, &[("sticky", "sb"), ("range", "rb")])), []);
    assert_eq!(fixture.join(3, false, details("c", None, &[("sticky", "sc")])), []);
    let responses = fixture.advance_seconds(4);
    let results = join_results(&responses);
    assert_eq!(results.len(), 3);
    assert!(
        results
            .iter()
            .all(|result| (result.generation, result.leader) == (1, id(1)) && result.protocol == "sticky")
    );
    let seen: Vec<&[u8]> = results[0].members.iter().map(|member| member.metadata.as_slice()).collect();
    assert_eq!((seen, results[1].members.len()), (vec![&b"sa"[..], b"sb", b"sc"], 0));
    assert_eq!(fixture.sync(2, 1, &[]), []);
    assert_eq!(rejections(&fixture.sync(3, 2, &[])), [(5, ErrorCode::IllegalGeneration)]);
    let responses = fixture.sync(1, 1, &[(1, "x"), (2, "y"), (9, "nobody's")]);
    let synced = |ticket: PendingRequestId, assignment: &str| {
        let (protocol_type, protocol) = ("consumer".into(), "sticky".into());
        (ticket, ClassicResponse::Synced { protocol_type, protocol, assignment: assignment.into() })
    };
    assert_eq!(responses, [synced(6, "x"), synced(4, "y")]);
    assert_eq!(fixture.sync(3, 1, &[]), [synced(7, "")]);
    assert_eq!((fixture.stored.generation, fixture.stored.members.len()), (1, 3));
    assert_eq!(
        (fixture.heartbeat(3, 1), fixture.heartbeat(3, 0)),
        (Ok(()), Err(ErrorCode::IllegalGeneration))
    );
}

#[test]
fn pending_member_id_expires_unless_client_rejoins() {
    let mut fixture = ClassicGroupFixture::new();
    let mut request = ClassicJoinRequest {
        member: None,
        new_member_id: id(1),
        requires_known_member_id: true,
        supports_skip_assignment: true,
        protocol_type: "consumer".into(),
        details: details("a", None, RANGE),
    };
    fixture.group.join(1, request.clone());
    assert_eq!(fixture.drain_responses(), [(1, ClassicResponse::MemberIdRequired(id(1)))]);
    fixture.group.join(2, ClassicJoinRequest { new_member_id: id(2), ..request.clone() });
    assert_eq!(fixture.drain_responses(), [(2, ClassicResponse::MemberIdRequired(id(2)))]);
    request.member = Some(id(1));
    fixture.group.join(3, request.clone());
    assert_eq!(join_results(&fixture.advance_seconds(4)).len(), 1);
    assert!(!fixture.group.is_idle());
    fixture.advance_seconds(7);
    fixture.group.join(4, ClassicJoinRequest { member: Some(id(2)), ..request });
    assert_eq!(rejections(&fixture.drain_responses()), [(4, ErrorCode::UnknownMember)]);
}

#[test]
fn join_requires_protocol_supported_by_all_members() {
    let mut fixture = ClassicGroupFixture::stable(1);
    let other = details("b", None, &[("sticky", "")]);
    assert_eq!(rejections(&fixture.join(2, false, other)), [(3, ErrorCode::OtherGroupProtocol)]);
    assert_eq!(
        rejections(&fixture.join(2, false, details("b", None, &[]))),
        [(4, ErrorCode::OtherGroupProtocol)]
    );
    // The only member of a group can switch to any protocol.
    assert_eq!(join_results(&fixture.join(1, true, details("a", None, &[("sticky", "")]))).len(), 1);
}

#[test]
fn leader_rejoin_triggers_rebalance_but_follower_retry_does_not() {
    let mut fixture = ClassicGroupFixture::stable(2);
    let retry = fixture.join(2, true, details("c", None, RANGE));
    assert_eq!(join_results(&retry).iter().map(|result| result.generation).collect::<Vec<_>>(), [1]);
    assert_eq!(fixture.heartbeat(1, 1), Ok(()));
    assert_eq!(fixture.join(1, true, details("c", None, RANGE)), [], "the leader waits for the other member");
    assert_eq!(fixture.heartbeat(2, 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(
        fixture.group.validate_commit(Some((id(2), 1)), None),
        Ok(()),
        "commits are allowed during the join phase"
    );
    let results = fixture.join(2, true, details("c", None, RANGE));
    assert_eq!(join_results(&results).iter().map(|result| result.generation).collect::<Vec<_>>(), [2, 2]);
    let late = fixture.group.validate_commit(Some((id(2), 1)), None).map_err(|error| error.code());
    assert_eq!(late, Err(ErrorCode::IllegalGeneration));
}

#[test]
fn member_is_removed_after_session_or_rebalance_timeout() {
    let mut fixture = ClassicGroupFixture::stable(3);
    for _ in 0..2 {
        fixture.advance_seconds(4);
        assert_eq!((fixture.heartbeat(1, 1), fixture.heartbeat(2, 1)), (Ok(()), Ok(())));
    }
    fixture.advance_seconds(4);
    assert_eq!(fixture.heartbeat(3, 1), Err(ErrorCode::UnknownMember));
    assert_eq!((fixture.stored.members.len(), fixture.stored.is_stable), (2, false));
    assert_eq!(fixture.join(1, true, details("c", None, RANGE)), []);
    // Member 2 keeps sending heartbeats but never rejoins.
    for _ in 0..14 {
        assert_eq!(fixture.heartbeat(2, 1), Err(ErrorCode::RebalanceInProgress));
        assert_eq!(fixture.advance_seconds(4), []);
    }
    assert_eq!(fixture.heartbeat(2, 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(join_results(&fixture.advance_seconds(5)).len(), 1);
    assert_eq!(fixture.stored.members.keys().copied().collect::<Vec<_>>(), [id(1)]);
}

#[test]
fn join_phase_waits_briefly_for_disconnected_and_pending_members() {
    let mut fixture = ClassicGroupFixture::stable(3);
    fixture.join(1, true, details("c", None, RANGE));
    fixture.join(2, true, details("c", None, RANGE));
    fixture.group.cancel_request(fixture.ticket);
    assert_eq!(
        fixture.join(3, true, details("c", None, RANGE)),
        [],
        "the disconnected member may still rejoin"
    );
    assert_eq!(fixture.advance_seconds(1), []);
    let results = fixture.advance_seconds(1);
    assert_eq!(join_results(&results).iter().map(|result| result.member).collect::<Vec<_>>(), [id(1), id(3)]);
    let newcomer = ClassicJoinRequest {
        member: None,
        new_member_id: id(4),
        requires_known_member_id: true,
        supports_skip_assignment: true,
        protocol_type: "consumer".into(),
        details: details("d", None, RANGE),
    };
    fixture.group.join(90, newcomer.clone());
    assert_eq!(fixture.drain_responses(), [(90, ClassicResponse::MemberIdRequired(id(4)))]);
    fixture.join(1, true, details("c", None, &[("range", "more")]));
    assert_eq!(fixture.join(3, true, details("c", None, RANGE)), [], "the pending member may still join");
    assert_eq!(join_results(&fixture.advance_seconds(2)).len(), 2);
    fixture.group.join(91, ClassicJoinRequest { member: Some(id(4)), ..newcomer });
    assert_eq!(fixture.drain_responses(), [], "a late join with the pending ID is accepted");
}

#[test]
fn leader_crash_before_sync_fails_pending_syncs() {
    let mut fixture = ClassicGroupFixture::stable(2);
    fixture.join(3, false, details("c", None, RANGE));
    fixture.join(1, true, details("c", None, RANGE));
    assert_eq!(join_results(&fixture.join(2, true, details("c", None, RANGE))).len(), 3);
    assert_eq!((fixture.sync(2, 2, &[]), fixture.sync(3, 2, &[])), (vec![], vec![]));
    let responses = fixture.advance_seconds(11);
    assert_eq!(
        rejections(&responses).iter().map(|(_, code)| *code).collect::<Vec<_>>(),
        [ErrorCode::RebalanceInProgress; 2]
    );
    fixture.join(2, true, details("c", None, RANGE));
    let responses = fixture.join(3, true, details("c", None, RANGE));
    assert_eq!(join_results(&responses).iter().map(|result| result.leader).collect::<Vec<_>>(), [id(2); 2]);
}

#[test]
fn static_member_rejoin_keeps_assignment_and_fences_old_id() {
    let mut fixture = ClassicGroupFixture::new();
    fixture.join(1, false, details("a", Some("i1"), RANGE));
    fixture.join(2, false, details("b", Some("i2"), RANGE));
    fixture.advance_seconds(6);
    fixture.sync(2, 1, &[]);
    fixture.sync(1, 1, &[(1, "x"), (2, "y")]);
    let rejoined = fixture.join(12, false, details("b", Some("i2"), RANGE));
    assert_eq!(
        join_results(&rejoined)
            .iter()
            .map(|result| (result.generation, result.skip_assignment))
            .collect::<Vec<_>>(),
        [(1, false)]
    );
    assert!(
        matches!(&fixture.sync(12, 1, &[])[..], [(_, ClassicResponse::Synced { assignment, .. })] if assignment == b"y")
    );
    let fenced = fixture.group.heartbeat(id(2), Some("i2"), 1).map_err(|error| error.code());
    assert_eq!((fenced, fixture.heartbeat(1, 1)), (Err(ErrorCode::FencedInstanceId), Ok(())));
    assert_eq!(fixture.stored.members.keys().copied().collect::<Vec<_>>(), [id(1), id(12)]);
    let leader = fixture.join(11, false, details("a", Some("i1"), RANGE));
    assert!(join_results(&leader)[0].skip_assignment && join_results(&leader)[0].members.len() == 2);
    // The member may add protocols without a rebalance, as long as the same protocol is selected.
    let with_extra_protocol =
        fixture.join(22, false, details("b", Some("i2"), &[("sticky", ""), ("range", "r")]));
    assert_eq!((join_results(&with_extra_protocol).len(), fixture.group.phase()), (1, ClassicPhase::Stable));
    let only = |name| [(name, "")];
    fixture.group.leave(90, &[ClassicLeaveRequest { member: Some(id(11)), instance: None }]);
    fixture.drain_responses();
    assert_eq!(join_results(&fixture.join(22, true, details("b", Some("i2"), &only("sticky")))).len(), 1);
    fixture.sync(22, 2, &[]);
    assert_eq!(
        join_results(&fixture.join(32, false, details("b", Some("i2"), &only("range"))))[0].generation,
        3
    );
}

#[test]
fn members_leave_by_member_id_or_instance_id() {
    let mut fixture = ClassicGroupFixture::new();
    fixture.join(1, false, details("a", Some("i1"), RANGE));
    fixture.join(2, false, details("b", None, RANGE));
    fixture.advance_seconds(6);
    fixture.sync(2, 1, &[]);
    fixture.sync(1, 1, &[]);
    let by_id = |n| ClassicLeaveRequest { member: Some(id(n)), instance: None };
    let by_instance = ClassicLeaveRequest { member: None, instance: Some("i1".into()) };
    fixture.group.leave(90, &[by_id(7)]);
    assert_eq!(fixture.heartbeat(1, 1), Ok(()), "leaving with an unknown ID does not trigger a rebalance");
    fixture.drain_responses();
    fixture.group.leave(91, &[by_instance.clone(), by_id(2), by_instance]);
    let responses = fixture.drain_responses();
    let [(91, ClassicResponse::Left(results))] = &responses[..] else { panic!("{responses:?}") };
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert!(fixture.group.is_idle() && fixture.stored.members.is_empty());
    assert_eq!(fixture.group.validate_commit(None, None), Ok(()));
}

#[test]
fn new_coordinator_resumes_from_stored_state() {
    let mut fixture = ClassicGroupFixture::stable(2);
    fixture.group = ClassicGroupMachine::from_stored(&fixture.stored, fixture.now, INITIAL_DELAY);
    assert_eq!((fixture.heartbeat(1, 1), fixture.heartbeat(2, 1)), (Ok(()), Ok(())));
    assert!(
        matches!(&fixture.sync(2, 1, &[])[..], [(_, ClassicResponse::Synced { assignment, .. })] if assignment == b"2")
    );
    // A member leaves, and the coordinator crashes before the group has rebalanced.
    fixture.group.leave(90, &[ClassicLeaveRequest { member: Some(id(2)), instance: None }]);
    fixture.drain_responses();
    fixture.group = ClassicGroupMachine::from_stored(&fixture.stored, fixture.now, INITIAL_DELAY);
    assert_eq!(fixture.heartbeat(1, 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(join_results(&fixture.join(1, true, details("c", None, RANGE))).len(), 1);
}

#[test]
fn write_failure_is_returned_to_pending_syncs() {
    let mut fixture = ClassicGroupFixture::stable(1);
    assert_eq!(join_results(&fixture.join(1, true, details("c", None, RANGE))).len(), 1);
    let request = ClassicSyncRequest {
        member: id(1),
        instance: None,
        generation: 2,
        protocol_type: None,
        protocol: None,
        assignments: vec![],
    };
    fixture.group.sync(50, request);
    let write = fixture.group.take_output().writes.remove(0);
    let error = wire::api_error::ApiError::new(ErrorCode::GroupLimit, "full");
    fixture.group.on_write_complete(write.sequence, Err(error));
    assert_eq!(rejections(&fixture.drain_responses()), [(50, ErrorCode::GroupLimit)]);
    assert_eq!(fixture.group.phase(), ClassicPhase::PreparingRebalance);
}

#[test]
fn pending_member_cannot_join_with_an_instance_id_that_is_in_use() {
    let mut fixture = ClassicGroupFixture::new();
    fixture.join(1, false, details("c", Some("i"), RANGE));
    let request = ClassicJoinRequest {
        member: None,
        new_member_id: id(2),
        requires_known_member_id: true,
        supports_skip_assignment: true,
        protocol_type: "consumer".into(),
        details: details("c", None, RANGE),
    };
    fixture.group.join(0, request);
    assert_eq!(fixture.drain_responses(), [(0, ClassicResponse::MemberIdRequired(id(2)))]);
    let fenced = crate::group::GroupError::FencedInstance { instance: "i".into() };
    assert_eq!(
        fixture.join(2, true, details("c", Some("i"), RANGE)),
        [(2, ClassicResponse::Rejected(fenced.into()))]
    );
}
