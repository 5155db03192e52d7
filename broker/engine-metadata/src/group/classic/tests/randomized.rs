//! Goal: whatever clients and coordinators do, every request gets a response, no partition is assigned twice
//! in a generation, and all partitions are assigned once the faults stop. Method: a randomized simulation of
//! Kafka-like clients and a coordinator that crashes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Number of partitions that the clients assign among themselves.
const PARTITIONS: u8 = 7;
const CLIENTS: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientState {
    /// The client is not running.
    Stopped,
    /// The client will send `JoinGroup` next.
    Joining,
    /// The client is waiting for the response to this request.
    Waiting(PendingRequestId),
    /// The client will send `SyncGroup` next.
    Syncing {
        is_leader: bool,
    },
    Consuming,
}

struct SimulatedClassicClient {
    member: Option<MemberId>,
    instance: Option<String>,
    generation: i32,
    all_members: Vec<MemberId>,
    state: ClientState,
    partitions: Vec<u8>,
}

struct ClassicGroupSimulation {
    random: StdRng,
    group: ClassicGroupMachine,
    now: Duration,
    stored: ClassicGroup,
    pending_writes: VecDeque<GroupPersistRequest>,
    clients: Vec<SimulatedClassicClient>,
    last_ticket: PendingRequestId,
    /// Requests that are waiting for a response, each with the index of its client.
    pending_requests: BTreeMap<PendingRequestId, usize>,
    /// The member that each partition was assigned to, by generation and leader.
    owners: BTreeMap<(i32, MemberId), BTreeMap<u8, MemberId>>,
}

impl ClassicGroupSimulation {
    fn new(seed: u64) -> Self {
        let client = |n: usize| SimulatedClassicClient {
            member: None,
            instance: (n < 2).then(|| format!("i{n}")),
            generation: 0,
            all_members: Vec::new(),
            state: ClientState::Joining,
            partitions: Vec::new(),
        };
        Self {
            random: StdRng::seed_from_u64(seed),
            group: ClassicGroupMachine::from_stored(&ClassicGroup::default(), Duration::ZERO, INITIAL_DELAY),
            now: Duration::ZERO,
            stored: ClassicGroup::default(),
            pending_writes: VecDeque::new(),
            clients: (0..CLIENTS).map(client).collect(),
            last_ticket: 0,
            pending_requests: BTreeMap::new(),
            owners: BTreeMap::new(),
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_range(0..100) < percent
    }

    fn step(&mut self, inject_faults: bool) {
        self.now += Duration::from_millis(self.random.random_range(0..800));
        self.group.set_time(self.now).tick();
        self.process_output();
        let n = self.random.random_range(0..CLIENTS);
        if inject_faults && self.chance(3) {
            self.inject_client_fault(n);
        }
        if inject_faults && self.chance(1) {
            self.crash_coordinator();
        }
        for n in 0..CLIENTS {
            self.step_client(n);
            self.process_output();
        }
        while !self.pending_writes.is_empty() && self.chance(70) {
            self.apply_next_write();
        }
    }

    /// Makes a client crash, leave or restart.
    fn inject_client_fault(&mut self, n: usize) {
        let previous_state = self.clients[n].state;
        if let ClientState::Waiting(ticket) = previous_state {
            self.pending_requests.remove(&ticket);
            if self.chance(50) {
                self.group.cancel_request(ticket);
            }
        }
        if self.chance(40)
            && let Some(member) = self.clients[n].member
        {
            self.last_ticket += 1;
            self.group
                .leave(self.last_ticket, &[ClassicLeaveRequest { member: Some(member), instance: None }]);
        }
        let restarts = previous_state == ClientState::Stopped || self.chance(60);
        let client = &mut self.clients[n];
        (client.member, client.partitions) = (None, Vec::new());
        client.state = if restarts { ClientState::Joining } else { ClientState::Stopped };
    }

    fn crash_coordinator(&mut self) {
        while !self.pending_writes.is_empty() && self.chance(50) {
            self.apply_next_write();
        }
        self.pending_writes.clear();
        self.group = ClassicGroupMachine::from_stored(&self.stored, self.now, INITIAL_DELAY);
        for (_, n) in std::mem::take(&mut self.pending_requests) {
            self.clients[n].state = ClientState::Joining;
        }
    }

    fn apply_next_write(&mut self) {
        let Some(write) = self.pending_writes.pop_front() else { return };
        match write.change {
            StoredGroupChange::Replace(group) => self.stored = group,
            StoredGroupChange::Remove(members) => drop(self.stored.remove(&members)),
        }
        self.group.on_write_complete(write.sequence, Ok(()));
        self.process_output();
    }

    fn step_client(&mut self, n: usize) {
        let client = &mut self.clients[n];
        self.last_ticket += 1;
        let (ticket, generation) = (self.last_ticket, client.generation);
        match client.state {
            ClientState::Stopped | ClientState::Waiting(_) => return,
            ClientState::Joining => {
                let details = details("c", client.instance.as_deref(), &[("range", "")]);
                let request = ClassicJoinRequest {
                    member: client.member,
                    new_member_id: id(u128::from(ticket)),
                    requires_known_member_id: true,
                    supports_skip_assignment: false,
                    protocol_type: "consumer".into(),
                    details,
                };
                client.state = ClientState::Waiting(ticket);
                client.partitions.clear();
                self.group.join(ticket, request);
            }
            ClientState::Syncing { is_leader } => {
                let count = client.all_members.len();
                let partitions_for = |n: usize| {
                    (0..PARTITIONS).filter(|partition| usize::from(*partition) % count == n).collect()
                };
                let assignments: Vec<_> =
                    client.all_members.iter().enumerate().map(|(n, id)| (*id, partitions_for(n))).collect();
                let request = ClassicSyncRequest {
                    member: client.member.unwrap(),
                    instance: client.instance.clone(),
                    generation,
                    protocol_type: None,
                    protocol: None,
                    assignments: if is_leader { assignments } else { Vec::new() },
                };
                client.state = ClientState::Waiting(ticket);
                self.group.sync(ticket, request);
            }
            ClientState::Consuming => {
                let heartbeat =
                    self.group.heartbeat(client.member.unwrap(), client.instance.as_deref(), generation);
                if let Err(error) = heartbeat {
                    client.on_error(error.code());
                }
                return;
            }
        }
        self.pending_requests.insert(ticket, n);
    }

    fn process_output(&mut self) {
        let output = self.group.take_output();
        self.pending_writes.extend(output.writes);
        for (ticket, response) in output.responses {
            let Some(n) = self.pending_requests.remove(&ticket) else { continue };
            let client = &mut self.clients[n];
            assert_eq!(client.state, ClientState::Waiting(ticket));
            match response {
                ClassicResponse::MemberIdRequired(id) => {
                    (client.member, client.state) = (Some(id), ClientState::Joining)
                }
                ClassicResponse::Joined(joined) => {
                    client.member = Some(joined.member);
                    client.generation = joined.generation;
                    client.all_members = joined.members.iter().map(|member| member.id).collect();
                    client.state = ClientState::Syncing { is_leader: joined.leader == joined.member };
                }
                ClassicResponse::Synced { assignment, .. } => {
                    let (generation, member) = (client.generation, client.member.unwrap());
                    client.state = ClientState::Consuming;
                    client.partitions.clone_from(&assignment);
                    // A generation that was never stored can be reused by the next coordinator, with a
                    // different leader's assignment.
                    let leader = self.group.to_stored().leader.unwrap();
                    let owners = self.owners.entry((generation, leader)).or_default();
                    for partition in assignment {
                        let first_owner = *owners.entry(partition).or_insert(member);
                        let is_still_member = self.group.to_stored().members.contains_key(&first_owner);
                        assert!(
                            first_owner == member || !is_still_member,
                            "partition {partition} is assigned twice in generation {generation}"
                        );
                    }
                }
                ClassicResponse::Rejected(error) => client.on_error(error.code),
                ClassicResponse::Left(_) => unreachable!("no client waits for a leave response"),
            }
        }
    }
}

impl SimulatedClassicClient {
    fn on_error(&mut self, code: ErrorCode) {
        if code == ErrorCode::UnknownMember || code == ErrorCode::FencedInstanceId {
            self.member = None;
        }
        self.partitions.clear();
        self.state = ClientState::Joining;
    }
}

#[test]
fn group_converges_after_random_faults() {
    for seed in 0..300 {
        let mut simulation = ClassicGroupSimulation::new(seed);
        (0..600).for_each(|_| simulation.step(true));
        (0..800).for_each(|_| simulation.step(false));
        let alive: Vec<&SimulatedClassicClient> =
            simulation.clients.iter().filter(|client| client.state != ClientState::Stopped).collect();
        let generations: BTreeSet<i32> = alive.iter().map(|client| client.generation).collect();
        let mut partitions: Vec<u8> =
            alive.iter().flat_map(|client| client.partitions.iter().copied()).collect();
        partitions.sort_unstable();
        let expected = if alive.is_empty() { Vec::new() } else { (0..PARTITIONS).collect() };
        assert!(
            alive.iter().all(|client| client.state == ClientState::Consuming),
            "seed {seed}: {:?}",
            simulation.group
        );
        assert!(
            simulation.pending_requests.is_empty() && generations.len() <= 1,
            "seed {seed}: {generations:?}"
        );
        assert_eq!(partitions, expected, "seed {seed}: {:?}", simulation.group);
        assert_eq!(simulation.stored.members.len(), alive.len(), "seed {seed}: number of stored members");
    }
}
