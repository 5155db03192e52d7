//! Goal: whatever clients and coordinators do, every request gets a response, no partition is assigned twice
//! in a generation, and all partitions are assigned once the faults stop. Method: a randomized simulation of
//! Kafka-like clients and a coordinator that crashes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Number of partitions that the clients assign among themselves.
const WORK: u8 = 7;
const CLIENTS: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Does {
    /// The client is not running.
    Nothing,
    /// The client will send `JoinGroup` next.
    Joins,
    /// The client is waiting for the response to this request.
    Waits(Ticket),
    /// The client will send `SyncGroup` next.
    Syncs {
        leads: bool,
    },
    Works,
}

struct Client {
    member: Option<MemberId>,
    instance: Option<String>,
    generation: i32,
    everybody: Vec<MemberId>,
    does: Does,
    work: Vec<u8>,
}

struct Storm {
    random: StdRng,
    group: LiveGroup,
    now: Duration,
    kept: ClassicGroup,
    orders: VecDeque<Order>,
    clients: Vec<Client>,
    tickets: Ticket,
    /// Requests that are waiting for a response, each with the index of its client.
    open: BTreeMap<Ticket, usize>,
    /// The member that each partition was assigned to, by generation and leader.
    given: BTreeMap<(i32, MemberId), BTreeMap<u8, MemberId>>,
}

impl Storm {
    fn new(seed: u64) -> Self {
        let client = |n: usize| Client {
            member: None,
            instance: (n < 2).then(|| format!("i{n}")),
            generation: 0,
            everybody: Vec::new(),
            does: Does::Joins,
            work: Vec::new(),
        };
        Self {
            random: StdRng::seed_from_u64(seed),
            group: LiveGroup::restored(&ClassicGroup::default(), Duration::ZERO),
            now: Duration::ZERO,
            kept: ClassicGroup::default(),
            orders: VecDeque::new(),
            clients: (0..CLIENTS).map(client).collect(),
            tickets: 0,
            open: BTreeMap::new(),
            given: BTreeMap::new(),
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_range(0..100) < percent
    }

    fn step(&mut self, wild: bool) {
        self.now += Duration::from_millis(self.random.random_range(0..800));
        self.group.at(self.now).pass();
        self.collect();
        let n = self.random.random_range(0..CLIENTS);
        if wild && self.chance(3) {
            self.disturb(n);
        }
        if wild && self.chance(1) {
            self.coordinator_dies();
        }
        for n in 0..CLIENTS {
            self.act(n);
            self.collect();
        }
        while !self.orders.is_empty() && self.chance(70) {
            self.store();
        }
    }

    /// Makes a client crash, leave or restart.
    fn disturb(&mut self, n: usize) {
        let was = self.clients[n].does;
        if let Does::Waits(ticket) = was {
            self.open.remove(&ticket);
            if self.chance(50) {
                self.group.abandon(ticket);
            }
        }
        if self.chance(40)
            && let Some(member) = self.clients[n].member
        {
            self.tickets += 1;
            self.group.leave(self.tickets, &[LeaveCall { member: Some(member), instance: None }]);
        }
        let back = was == Does::Nothing || self.chance(60);
        let client = &mut self.clients[n];
        (client.member, client.work) = (None, Vec::new());
        client.does = if back { Does::Joins } else { Does::Nothing };
    }

    fn coordinator_dies(&mut self) {
        while !self.orders.is_empty() && self.chance(50) {
            self.store();
        }
        self.orders.clear();
        self.group = LiveGroup::restored(&self.kept, self.now);
        for (_, n) in std::mem::take(&mut self.open) {
            self.clients[n].does = Does::Joins;
        }
    }

    fn store(&mut self) {
        let Some(order) = self.orders.pop_front() else { return };
        match order.change {
            StoredChange::Keep(group) => self.kept = group,
            StoredChange::Remove(members) => drop(self.kept.remove(&members)),
        }
        self.group.stored(order.number, Ok(()));
        self.collect();
    }

    fn act(&mut self, n: usize) {
        let client = &mut self.clients[n];
        self.tickets += 1;
        let (ticket, generation) = (self.tickets, client.generation);
        match client.does {
            Does::Nothing | Does::Waits(_) => return,
            Does::Joins => {
                let details = details("c", client.instance.as_deref(), &[("range", "")]);
                let call = JoinCall {
                    member: client.member,
                    fresh: id(u128::from(ticket)),
                    takes_id_first: true,
                    takes_skip: false,
                    protocol_type: "consumer".into(),
                    details,
                };
                client.does = Does::Waits(ticket);
                client.work.clear();
                self.group.join(ticket, call);
            }
            Does::Syncs { leads } => {
                let count = client.everybody.len();
                let share = |n: usize| (0..WORK).filter(|work| usize::from(*work) % count == n).collect();
                let assignments: Vec<_> =
                    client.everybody.iter().enumerate().map(|(n, id)| (*id, share(n))).collect();
                let call = SyncCall {
                    member: client.member.unwrap(),
                    instance: client.instance.clone(),
                    generation,
                    protocol_type: None,
                    protocol: None,
                    assignments: if leads { assignments } else { Vec::new() },
                };
                client.does = Does::Waits(ticket);
                self.group.sync(ticket, call);
            }
            Does::Works => {
                let beat =
                    self.group.heartbeat(client.member.unwrap(), client.instance.as_deref(), generation);
                if let Err(error) = beat {
                    client.refused(error.code());
                }
                return;
            }
        }
        self.open.insert(ticket, n);
    }

    fn collect(&mut self) {
        let step = self.group.take_step();
        self.orders.extend(step.orders);
        for (ticket, answer) in step.answers {
            let Some(n) = self.open.remove(&ticket) else { continue };
            let client = &mut self.clients[n];
            assert_eq!(client.does, Does::Waits(ticket));
            match answer {
                Answer::IdRequired(id) => (client.member, client.does) = (Some(id), Does::Joins),
                Answer::Joined(joined) => {
                    client.member = Some(joined.member);
                    client.generation = joined.generation;
                    client.everybody = joined.members.iter().map(|member| member.id).collect();
                    client.does = Does::Syncs { leads: joined.leader == joined.member };
                }
                Answer::Synced { assignment, .. } => {
                    let (generation, member) = (client.generation, client.member.unwrap());
                    client.does = Does::Works;
                    client.work.clone_from(&assignment);
                    // A generation that was never stored can be reused by the next coordinator, with a
                    // different leader's assignment.
                    let leader = self.group.picture().leader.unwrap();
                    let given = self.given.entry((generation, leader)).or_default();
                    for work in assignment {
                        let first = *given.entry(work).or_insert(member);
                        let holder = self.group.picture().members.contains_key(&first);
                        assert!(
                            first == member || !holder,
                            "partition {work} is assigned twice in generation {generation}"
                        );
                    }
                }
                Answer::Refused(error) => client.refused(error.code),
                Answer::Left(_) => unreachable!("no client waits for a leave response"),
            }
        }
    }
}

impl Client {
    fn refused(&mut self, code: ErrorCode) {
        if code == ErrorCode::UnknownMember || code == ErrorCode::FencedInstanceId {
            self.member = None;
        }
        self.work.clear();
        self.does = Does::Joins;
    }
}

#[test]
fn after_any_storm_everybody_has_work_and_nobody_waits() {
    for seed in 0..300 {
        let mut storm = Storm::new(seed);
        (0..600).for_each(|_| storm.step(true));
        (0..800).for_each(|_| storm.step(false));
        let alive: Vec<&Client> =
            storm.clients.iter().filter(|client| client.does != Does::Nothing).collect();
        let generations: BTreeSet<i32> = alive.iter().map(|client| client.generation).collect();
        let mut work: Vec<u8> = alive.iter().flat_map(|client| client.work.iter().copied()).collect();
        work.sort_unstable();
        let all = if alive.is_empty() { Vec::new() } else { (0..WORK).collect() };
        assert!(alive.iter().all(|client| client.does == Does::Works), "seed {seed}: {:?}", storm.group);
        assert!(storm.open.is_empty() && generations.len() <= 1, "seed {seed}: {generations:?}");
        assert_eq!(work, all, "seed {seed}: {:?}", storm.group);
        assert_eq!(storm.kept.members.len(), alive.len(), "seed {seed}: number of stored members");
    }
}
