//! Goal: a change to one member costs the same in a large group as in a small one, and has the same result as on
//! older brokers. Method: count the topic lookups, and the members and partitions that move in memory.

use std::cell::Cell;

use super::*;

const TOPICS: [(&str, u128, u32); 4] = [("a", 1, 700), ("b", 2, 700), ("c.x", 3, 700), ("c.y", 4, 3)];

/// Counts the lookups by name and the listings.
struct CountingCatalog<'a>(&'a TestCatalog, Cell<usize>);

impl TopicCatalog for CountingCatalog<'_> {
    fn by_name(&self, name: &str) -> Option<CatalogTopic> {
        self.1.update(|count| count + 1);
        self.0.by_name(name)
    }

    fn by_id(&self, id: TopicId) -> Option<CatalogTopic> {
        self.0.by_id(id)
    }

    fn for_each_topic(&self, visit: &mut dyn FnMut(&str, CatalogTopic)) {
        self.1.update(|count| count + 1);
        self.0.for_each_topic(visit);
    }
}

fn join_all_topics(n: u128) -> GroupCommand {
    GroupCommand::Join(JoinCommand { instance: Some(format!("i{n}")), ..join(n, &["a", "b", "c.*"]) })
}

fn release(group: &Group, id: MemberId) -> GroupCommand {
    let epoch = group.members.get(&id).map_or(MemberEpoch(0), |member| member.epoch);
    let partitions = group.assignment.releasable(id, epoch, Some(&BTreeSet::new()));
    GroupCommand::Release { member: id, epoch, partitions }
}

/// Returns a stable group that was loaded from its stored form.
fn loaded_group(members: u128) -> GroupRegistryFixture {
    let mut fixture = GroupRegistryFixture::new(&TOPICS);
    let mut group = Group::new(0);
    for n in 1..=members {
        let GroupCommand::Join(join) = join_all_topics(n) else { panic!() };
        group.join((&join).into(), 5_000).unwrap();
    }
    group.rebalance(&fixture.topics, RebalanceReason::Joined { client_id: String::new() }, None);
    let entry = GroupWithOffsets::new(reload(&group), BTreeMap::new());
    fixture.groups = ConsumerGroupRegistry::from_stored([(fixture.id.clone(), entry)].into());
    fixture
}

/// Applies a command. Returns the number of topic lookups, of copied members and of copied partitions.
fn measure(fixture: &mut GroupRegistryFixture, command: &GroupCommand) -> (usize, usize, usize) {
    let before = fixture.groups.get(&fixture.id).unwrap().group.clone();
    let catalog = CountingCatalog(&fixture.topics, Cell::new(0));
    fixture.groups.apply(&fixture.id, command, &catalog, RebalanceTiming::Immediate).unwrap();
    let after = fixture.group();
    assert_ne!(*before, *after);
    let members = before.members.iter().filter_map(|(id, old)| Some((old, after.members.get(id)?)));
    let slots = before.assignment.slots().values().zip(after.assignment.slots().values());
    (
        catalog.1.get(),
        members.filter(|(old, new)| !std::ptr::eq(*old, *new)).count(),
        slots.filter(|(old, new)| !std::ptr::eq(*old, *new)).count(),
    )
}

#[test]
fn rebalance_resolves_equal_subscriptions_once() {
    let lookups = |members| measure(&mut loaded_group(members), &join_all_topics(9_999)).0;
    assert_eq!([lookups(9), lookups(999)], [3, 3]);
}

#[test]
fn join_release_and_leave_copy_only_what_they_change() {
    let mut fixture = loaded_group(999);
    let mut costs = vec![measure(&mut fixture, &join_all_topics(9_999))];
    let mut owners = fixture.group().assignment.slots().values().filter_map(|slot| slot.owner);
    let donor = owners.find(|owner| owner.revoke_epoch.is_some()).unwrap().member;
    drop(owners);
    let release = release(fixture.group(), donor);
    costs.push(measure(&mut fixture, &release));
    for (n, keep_assignment) in [(500, true), (501, false)] {
        let leave = GroupCommand::Leave { member: member(n), keep_assignment, time_ms: 2 };
        costs.push(measure(&mut fixture, &leave));
    }
    assert!(costs.iter().all(|(_, members, partitions)| *members <= 5 && *partitions <= 160), "{costs:?}");
}

#[test]
fn loaded_and_new_members_share_equal_subscriptions() {
    let mut fixture = loaded_group(20);
    fixture.apply_ok(&join_all_topics(21));
    fixture.join(join(22, &["a"]));
    let copies: BTreeSet<_> =
        fixture.group().members.values().map(|member| &raw const member.subscription.topics).collect();
    assert_eq!(copies.len(), 2);
}

/// Every broker computes the assignment itself, so the result must equal that of released brokers, whose checksum this test pins.
#[test]
fn history_has_the_stored_form_and_sizes_of_older_brokers() {
    let subscriptions: [&[&str]; 5] = [&["a"], &["a", "b"], &["c.*", "a"], &["c.x", "c.y", "a"], &["b", "d"]];
    let mut fixture = GroupRegistryFixture::new(&[("a", 1, 70), ("b", 2, 9), ("c.x", 3, 30), ("c.y", 4, 1)]);
    fixture.join(join(0, &["a"]));
    let (mut checksum, mut seed) = (0, 1_u32);
    let mut pick = |count: u32| {
        seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (seed >> 8) % count
    };
    for step in 0..3_000 {
        let n = u128::from(pick(60));
        let command = match pick(10) {
            0..3 => GroupCommand::Join(JoinCommand {
                instance: (pick(3) == 0).then(|| format!("i{}", pick(8))),
                take_over: pick(2) == 0,
                assignor: Some([Assignor::Sticky, Assignor::Range, Assignor::RoundRobin][step / 500 % 3]),
                ..join(n, subscriptions[pick(5) as usize])
            }),
            3 => GroupCommand::Leave { member: member(n), keep_assignment: pick(2) == 0, time_ms: 3 },
            4 if pick(4) == 0 => {
                fixture.set_topic("d", 5, Some(pick(20)).filter(|count| *count > 4));
                GroupCommand::SetPaused { paused: pick(4) == 0 }
            }
            5 => GroupCommand::Reset { offsets: vec![(tp(1, pick(70)), Offset(1))], time_ms: 4 },
            _ => release(fixture.group(), member(n)),
        };
        let reply = fixture.apply(&command).map(|(reply, _)| reply).map_err(|error| error.code());
        let summary = format!("{reply:?} {} {:?}", fixture.groups.bytes(), fixture.group().phase());
        checksum = crc32c::crc32c_append(checksum, summary.as_bytes());
        checksum = crc32c::crc32c_append(checksum, &encode(fixture.group())[12..]);
    }
    assert_eq!(checksum, 448_226_860);
}
