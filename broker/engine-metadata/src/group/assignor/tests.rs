//! Goal: every partition of a subscribed topic is assigned to exactly one subscriber, the load is balanced,
//! and the sticky assignor moves as few partitions as possible.

use std::collections::BTreeSet;
use std::rc::Rc;

use proptest::prelude::*;
use uuid::Uuid;
use wire::ids::{PartitionIndex, TopicId};

use super::*;

mod naive_sticky;

fn member(n: u128) -> MemberId {
    MemberId(Uuid::from_u128(n))
}

fn topic(n: u128) -> TopicId {
    TopicId(Uuid::from_u128(1_000 + n))
}

fn tp(topic_number: u128, partition: u32) -> TopicIdPartition {
    TopicIdPartition { topic: topic(topic_number), partition: PartitionIndex(partition) }
}

type MembersById = Vec<(MemberId, Rc<BTreeSet<TopicId>>)>;
type TargetAssignment = BTreeMap<TopicIdPartition, MemberId>;

fn subscribers(count: u128, topics: &[u128]) -> MembersById {
    (1..=count).map(|n| (member(n), Rc::new(topics.iter().map(|t| topic(*t)).collect()))).collect()
}

fn run(
    assignor: Assignor,
    members: &MembersById,
    topics: &[(u128, u32)],
    owners: &TargetAssignment,
) -> TargetAssignment {
    let topics = topics.iter().map(|(t, n)| (topic(*t), *n)).collect();
    assignor.assign(&AssignorInput { members, topics: &topics, current_owners: owners })
}

fn partitions_of(targets: &TargetAssignment, n: u128) -> Vec<(u128, u32)> {
    let owned = targets.iter().filter(|(_, m)| **m == member(n));
    owned.map(|(tp, _)| (tp.topic.0.as_u128() - 1_000, tp.partition.0)).collect()
}

#[test]
fn range_colocates_equal_partition_numbers_across_topics() {
    let targets = run(Assignor::Range, &subscribers(2, &[1, 2]), &[(1, 5), (2, 5)], &TargetAssignment::new());
    assert_eq!(partitions_of(&targets, 1), [(1, 0), (1, 1), (1, 2), (2, 0), (2, 1), (2, 2)]);
    assert_eq!(partitions_of(&targets, 2), [(1, 3), (1, 4), (2, 3), (2, 4)]);
}

#[test]
fn round_robin_cycles_through_subscribers() {
    let mut members = subscribers(2, &[1, 2]);
    members.push((member(3), Rc::new([topic(2)].into())));
    let targets = run(Assignor::RoundRobin, &members, &[(1, 3), (2, 3)], &TargetAssignment::new());
    assert_eq!(partitions_of(&targets, 1), [(1, 0), (1, 2), (2, 2)]);
    assert_eq!(partitions_of(&targets, 2), [(1, 1), (2, 0)]);
    assert_eq!(partitions_of(&targets, 3), [(2, 1)]);
}

#[test]
fn sticky_spreads_every_topic_when_second_member_joins() {
    let alone = run(Assignor::Sticky, &subscribers(1, &[1, 2]), &[(1, 2), (2, 2)], &TargetAssignment::new());
    assert_eq!(alone.len(), 4);
    let both = run(Assignor::Sticky, &subscribers(2, &[1, 2]), &[(1, 2), (2, 2)], &alone);
    assert_eq!(partitions_of(&both, 1), [(1, 0), (2, 0)]);
    assert_eq!(partitions_of(&both, 2), [(1, 1), (2, 1)]);
}

#[test]
fn sticky_keeps_topic_with_sole_subscriber_and_balances_the_rest() {
    let members =
        vec![(member(1), Rc::new([topic(1), topic(2)].into())), (member(2), Rc::new([topic(2)].into()))];
    let initial = run(Assignor::Sticky, &members[..1].to_vec(), &[(1, 4), (2, 4)], &TargetAssignment::new());
    let targets = run(Assignor::Sticky, &members, &[(1, 4), (2, 4)], &initial);
    assert_eq!(partitions_of(&targets, 1), [(1, 0), (1, 1), (1, 2), (1, 3)]);
    assert_eq!(partitions_of(&targets, 2).len(), 4);
}

#[test]
fn sticky_moves_only_partitions_of_leaving_member() {
    let fifty = subscribers(50, &[1]);
    let before = run(Assignor::Sticky, &fifty, &[(1, 500)], &TargetAssignment::new());
    let rest: MembersById = fifty.into_iter().filter(|(id, _)| *id != member(7)).collect();
    let after = run(Assignor::Sticky, &rest, &[(1, 500)], &before);
    let moved = before.iter().filter(|(tp, id)| after.get(tp) != Some(id)).count();
    assert_eq!((moved, after.len()), (10, 500));
}

#[test]
fn unknown_assignor_name_is_rejected() {
    for known in [Assignor::Sticky, Assignor::Range, Assignor::RoundRobin] {
        assert_eq!(known.name().parse::<Assignor>(), Ok(known));
    }
    for text in ["", "stickyy", "RANGE", &"x".repeat(100_000)] {
        let error = text.parse::<Assignor>().unwrap_err();
        assert_eq!(error.code, ErrorCode::UnknownAssignor);
        assert!(error.to_string().len() < 1_000);
    }
}

/// Computes the minimum number of partitions that must change owner to reach a balanced assignment.
fn fewest_moves(loads: &[usize], partitions: usize) -> usize {
    let (per_member, remainder) = (partitions / loads.len(), partitions % loads.len());
    let mut sorted = loads.to_vec();
    sorted.sort_unstable_by(|a, b| b.cmp(a));
    sorted
        .iter()
        .enumerate()
        .map(|(n, load)| load.saturating_sub(per_member + usize::from(n < remainder)))
        .sum()
}

fn any_owners(members: u128, partitions: u32) -> impl Strategy<Value = TargetAssignment> {
    // Some partitions are unassigned, and some belong to a member that has left.
    proptest::collection::vec(0..=members + 1, partitions as usize).prop_map(move |owners| {
        let owned = (0..).zip(owners).filter(|(_, owner)| *owner > 0);
        owned.map(|(n, owner)| (tp(1, n), member(owner))).collect()
    })
}

#[test]
fn sticky_cost_per_move_is_independent_of_group_size() {
    // One member owns all partitions, and then others join: some with the same topics, and some with an
    // additional topic of their own.
    for (partitions, others) in [(200, 9), (2_000, 9), (2_000, 99)] {
        let mut members = subscribers(others + 1, &[1, 2]);
        for (n, (_, topics)) in (10..).zip(&mut members).skip(1).step_by(9) {
            Rc::make_mut(topics).insert(topic(n));
        }
        let topics = (1..=150).map(|t| (topic(t), if t < 3 { partitions } else { 1 })).collect();
        let owners = (0..partitions).flat_map(|n| [tp(1, n), tp(2, n)]).map(|tp| (tp, member(1))).collect();
        let input = AssignorInput { members: &members, topics: &topics, current_owners: &owners };
        let state = sticky::balance(&input);
        let examined = state.topics_examined.get();
        let moved = state
            .into_targets()
            .iter()
            .filter(|(tp, id)| owners.get(tp).is_some_and(|previous| previous != *id))
            .count();
        assert!(moved > partitions as usize, "{moved} moves");
        assert!(examined <= 2 * moved + 2 * members.len(), "examined {examined} topics for {moved} moves");
    }
}

/// The subscription of each member, the partition count of each topic, and the current owners as
/// `(topic, partition, member)`.
type GeneratedGroupInput = (Vec<BTreeSet<u128>>, Vec<u32>, Vec<(u128, u32, u128)>);

/// Generates members that each subscribe to a subset of four topics, partition counts, and owners that may
/// have left or changed their subscriptions.
fn any_group() -> impl Strategy<Value = GeneratedGroupInput> {
    (
        proptest::collection::vec(proptest::collection::btree_set(0..4_u128, 0..5), 0..9),
        proptest::collection::vec(0..14_u32, 4),
        proptest::collection::vec((0..4_u128, 0..14_u32, 1..11_u128), 0..50),
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn sticky_matches_feature_level_1_reference((subscriptions, counts, owners) in any_group()) {
        let members: MembersById = (1..).zip(&subscriptions)
            .map(|(n, topics)| (member(n), Rc::new(topics.iter().map(|t| topic(*t)).collect()))).collect();
        let topics = (0..).zip(counts).map(|(t, count)| (topic(t), count)).collect();
        let owners = owners.into_iter().map(|(t, n, owner)| (tp(t, n), member(owner))).collect();
        let input = AssignorInput { members: &members, topics: &topics, current_owners: &owners };
        prop_assert_eq!(sticky::assign(&input), naive_sticky::assign(&input));
    }
}

proptest! {
    #[test]
    fn sticky_balances_with_fewest_moves(
        (members, partitions, owners) in (1..9_u128, 0..40_u32)
            .prop_flat_map(|(m, p)| (Just(m), Just(p), any_owners(m, p)))
    ) {
        let targets = run(Assignor::Sticky, &subscribers(members, &[1]), &[(1, partitions)], &owners);
        prop_assert_eq!(targets.len(), partitions as usize);
        let count = |assignment: &TargetAssignment, n| assignment.values().filter(|id| **id == member(n)).count();
        let final_loads: Vec<usize> = (1..=members).map(|n| count(&targets, n)).collect();
        prop_assert!(final_loads.iter().max().unwrap() - final_loads.iter().min().unwrap() <= 1, "{:?}", final_loads);
        let initial_loads: Vec<usize> = (1..=members).map(|n| count(&owners, n)).collect();
        let stays = |tp: &TopicIdPartition, id: &MemberId| targets.get(tp) == Some(id);
        let alive = |id: &MemberId| (1..=members).any(|n| member(n) == *id);
        let moved = owners.iter().filter(|(tp, id)| alive(id) && !stays(tp, id)).count();
        prop_assert_eq!(moved, fewest_moves(&initial_loads, partitions as usize));
    }

    #[test]
    fn every_assignor_assigns_each_partition_to_one_subscriber(
        subscriptions in proptest::collection::vec(proptest::collection::btree_set(0..4_u128, 0..4), 0..7),
        counts in proptest::collection::vec(0..9_u32, 4),
        assignor in prop::sample::select(vec![Assignor::Sticky, Assignor::Range, Assignor::RoundRobin]),
    ) {
        let members: MembersById = (1..).zip(&subscriptions)
            .map(|(n, topics)| (member(n), Rc::new(topics.iter().map(|t| topic(*t)).collect()))).collect();
        let topics: Vec<(u128, u32)> = (0..).zip(counts).collect();
        let targets = run(assignor, &members, &topics, &TargetAssignment::new());
        for (t, count) in topics {
            let has_subscriber = subscriptions.iter().any(|topics| topics.contains(&t));
            for n in 0..count {
                let target = targets.get(&tp(t, n));
                prop_assert_eq!(target.is_some(), has_subscriber);
                if let Some(target) = target {
                    let (_, topics) = members.iter().find(|(id, _)| id == target).unwrap();
                    prop_assert!(topics.contains(&topic(t)));
                }
            }
        }
    }
}
