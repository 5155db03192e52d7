//! Eager, cooperative and consumer protocol clients restart with random protocols, while the coordinator delays
//! its writes and fails over. No two clients may ever read the same partition, and the group must converge.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::*;
use crate::group::classic::{
    ClassicJoinRequest, ClassicLeaveRequest, ClassicResponse, ClassicSyncRequest, JoinResultMember,
    assigned_partitions,
};
use crate::group::{Group, GroupError};
use crate::metadata::coordinator::classic::group_table::ClassicGroupTable;
use crate::metadata::storage::snapshot_format::AppliedMetadataState;

const CLIENTS: usize = 3;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum ClientProtocol {
    #[default]
    Eager,
    Cooperative,
    Consumer,
}

#[derive(Debug, Default)]
enum NextStep {
    #[default]
    Join,
    Sync(Vec<(MemberId, Vec<u8>)>),
    Receive(oneshot::Receiver<ClassicResponse>),
    /// The client still reads its previous partitions.
    Adopt(BTreeSet<u32>),
    Heartbeat,
}

#[derive(Debug, Default)]
struct SimulatedClient {
    protocol: ClientProtocol,
    instance: Option<String>,
    id: Option<MemberId>,
    generation: i32,
    epoch: MemberEpoch,
    reading: BTreeSet<u32>,
    /// As in real clients, a heartbeat lists the partitions only after they have changed.
    has_changed: bool,
    next: NextStep,
}

impl SimulatedClient {
    fn receive(&mut self, response: ClassicResponse) -> Result<NextStep, ErrorCode> {
        match response {
            ClassicResponse::Joined(joined) => {
                self.generation = joined.generation;
                Ok(NextStep::Sync(assign(&joined.members)))
            }
            ClassicResponse::Synced { assignment, .. } => Ok(NextStep::Adopt(decode(&assignment))),
            ClassicResponse::Rejected(error) => Err(error.code),
            other => panic!("{other:?}"),
        }
    }

    fn adopt(&mut self, partitions: BTreeSet<u32>) -> NextStep {
        let has_revoked = !self.reading.is_subset(&partitions);
        self.has_changed = self.reading != partitions;
        self.reading = partitions;
        if has_revoked && self.protocol != ClientProtocol::Consumer {
            NextStep::Join
        } else {
            NextStep::Heartbeat
        }
    }

    fn sync_request(&self, assignments: Vec<(MemberId, Vec<u8>)>) -> ClassicSyncRequest {
        let (member, instance, generation) = (self.id.unwrap(), self.instance.clone(), self.generation);
        ClassicSyncRequest { member, instance, generation, protocol_type: None, protocol: None, assignments }
    }
}

fn decode(assignment: &[u8]) -> BTreeSet<u32> {
    assigned_partitions(assignment)
        .unwrap()
        .into_iter()
        .flat_map(|(_, indexes)| indexes)
        .map(|index| index.0)
        .collect()
}

/// The leader's assignor. It withholds the partitions that another member still owns.
fn assign(members: &[JoinResultMember]) -> Vec<(MemberId, Vec<u8>)> {
    // The owned partitions follow the version, the topics and the user data.
    let owned = |member: &JoinResultMember| decode(&[&member.metadata[..2], &member.metadata[13..]].concat());
    let mut assignments = Vec::new();
    for (position, member) in members.iter().enumerate() {
        let taken: BTreeSet<u32> =
            members.iter().filter(|other| other.id != member.id).flat_map(owned).collect();
        let share =
            (0..PARTITIONS).skip(position).step_by(members.len()).filter(|index| !taken.contains(index));
        assignments.push((member.id, assignment(&share.collect(), &NULL_USER_DATA)));
    }
    assignments
}

struct SimulatedCoordinator {
    cluster: ReplicatedGroup,
    table: ClassicGroupTable,
    last_id: u128,
}

impl SimulatedCoordinator {
    fn step(&mut self, client: &mut SimulatedClient) {
        self.table.reconcile(self.cluster.0.state.image());
        let result = match (std::mem::take(&mut client.next), self.table.broker_assigned(&group_id())) {
            (NextStep::Adopt(partitions), _) => Ok(client.adopt(partitions)),
            _ if client.protocol == ClientProtocol::Consumer => Ok(self.consumer_heartbeat(client)),
            (NextStep::Receive(mut response), _) => match response.try_recv() {
                Ok(response) => client.receive(response),
                Err(TryRecvError::Empty) => Ok(NextStep::Receive(response)),
                Err(TryRecvError::Closed) => Ok(NextStep::Join),
            },
            (step, Some(group)) => self.mixed_request(client, step, &group),
            (step, None) => self.classic_request(client, step),
        };
        client.next = result.unwrap_or_else(|code| {
            match code {
                ErrorCode::RebalanceInProgress => {}
                ErrorCode::IllegalGeneration => client.reading.clear(),
                ErrorCode::UnknownMember | ErrorCode::FencedInstanceId => {
                    assert!(client.reading.is_empty(), "a reading member lost its membership");
                    client.id = None;
                }
                other => panic!("{other:?}"),
            }
            NextStep::Join
        });
    }

    fn join_request(&mut self, client: &mut SimulatedClient) -> ClassicJoinRequest {
        if client.protocol == ClientProtocol::Eager {
            client.reading.clear();
        }
        self.last_id += 1;
        ClassicJoinRequest {
            member: client.id,
            new_member_id: *client.id.get_or_insert(member(self.last_id)),
            requires_known_member_id: false,
            supports_skip_assignment: false,
            protocol_type: "consumer".into(),
            details: classic_member(client.instance.clone(), &client.reading),
        }
    }

    fn classic_request(
        &mut self,
        client: &mut SimulatedClient,
        step: NextStep,
    ) -> Result<NextStep, ErrorCode> {
        if matches!(step, NextStep::Heartbeat) {
            let group = self.table.get_or_restore(&group_id());
            let result = group.heartbeat(client.id.unwrap(), client.instance.as_deref(), client.generation);
            return result.map(|()| step).map_err(|error| error.code());
        }
        let (ticket, response) = self.table.register_request();
        if let NextStep::Sync(assignments) = step {
            self.table.get_or_restore(&group_id()).sync(ticket, client.sync_request(assignments));
        } else {
            let request = self.join_request(client);
            self.table.get_or_restore(&group_id()).join(ticket, request);
        }
        self.table.process_output(&group_id());
        Ok(NextStep::Receive(response))
    }

    fn mixed_request(
        &mut self,
        client: &mut SimulatedClient,
        step: NextStep,
        group: &Group,
    ) -> Result<NextStep, ErrorCode> {
        let code = |error: GroupError| error.code();
        match step {
            NextStep::Sync(assignments) => {
                let response = group.sync_classic(client.sync_request(assignments)).map_err(code)?;
                client.receive(response)
            }
            NextStep::Heartbeat => {
                let id = client.id.unwrap();
                let (stored, _) = group
                    .validate_classic_member(id, client.instance.as_deref(), client.generation)
                    .map_err(code)?;
                assert_eq!(self.cluster.check_commit(id, client.generation), Ok(()));
                Ok(if group.must_rejoin(stored) { NextStep::Join } else { NextStep::Heartbeat })
            }
            _ => {
                let request = self.join_request(client);
                let member = group.validate_classic_join(&request).map_err(code)?;
                let join = GroupCommand::JoinMixed {
                    member,
                    is_new_id: request.member.is_none(),
                    details: request.details,
                };
                let GroupReply::Joined { generation, .. } = self.cluster.apply(join)? else {
                    panic!("not a join reply")
                };
                client.generation = i32::try_from(generation.0).unwrap();
                Ok(NextStep::Sync(Vec::new()))
            }
        }
    }

    fn consumer_heartbeat(&mut self, client: &mut SimulatedClient) -> NextStep {
        if client.id.is_none() {
            self.last_id += 1;
            self.cluster.apply(consumer_join(member(self.last_id), client.instance.clone())).unwrap();
        }
        let id = *client.id.get_or_insert(member(self.last_id));
        let owned: BTreeSet<TopicIdPartition> = client.reading.iter().copied().map(partition).collect();
        let group = self.cluster.entry().group.clone();
        let partitions = group.assignment.releasable(id, client.epoch, client.has_changed.then_some(&owned));
        if !partitions.is_empty() {
            self.cluster
                .apply(GroupCommand::Release { member: id, epoch: group.members[&id].epoch, partitions })
                .unwrap();
        }
        let group = &self.cluster.entry().group;
        client.epoch = group.members[&id].epoch;
        let active = group.assignment.owned_by(id).filter(|(_, owner)| owner.revoke_epoch.is_none());
        NextStep::Adopt(active.map(|(tp, _)| tp.partition.0).collect())
    }

    /// Removes one member whose process has stopped, as its leave request or its session timeout would.
    fn remove_stopped_member(&mut self, clients: &[SimulatedClient]) {
        self.table.reconcile(self.cluster.0.state.image());
        let is_stopped = |id: &MemberId| clients.iter().all(|client| client.id != Some(*id));
        let classic =
            self.table.groups.get(&group_id()).map(|group| group.to_stored().members).unwrap_or_default();
        let assigned = self.cluster.entry().group.members.keys().copied().find(is_stopped);
        if let Some(member) = assigned {
            self.cluster.apply(GroupCommand::Expire { member, time_ms: 1 }).unwrap();
        } else if let Some(id) = classic.into_keys().find(is_stopped) {
            self.table
                .get_or_restore(&group_id())
                .leave(0, &[ClassicLeaveRequest { member: Some(id), instance: None }]);
            self.table.process_output(&group_id());
        }
    }

    fn persist_next_write(&mut self) {
        let Some(write) = self.table.writes.pop_front() else { return };
        let result = self.cluster.0.apply(write.to_command(MIXED_GROUPS, 1));
        self.table.reconcile(self.cluster.0.state.image());
        self.table.complete_write(&write, &result.map(drop).map_err(Into::into));
    }

    /// Continues on a broker that has installed a snapshot.
    fn fail_over(&mut self) {
        let applied =
            AppliedMetadataState { state: self.cluster.0.state.clone(), ..AppliedMetadataState::default() };
        let restored = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap();
        assert_eq!(restored.state.image().consumer_groups, applied.state.image().consumer_groups);
        self.table.start_term(self.table.term + 1, Duration::ZERO);
    }
}

#[test]
fn partitions_have_one_reader_while_members_change_protocols() {
    let mut downgrades = 0;
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let cluster = ReplicatedGroup::new(MIXED_GROUPS, ClassicGroup::default());
        let mut coordinator =
            SimulatedCoordinator { cluster, table: ClassicGroupTable::default(), last_id: 0 };
        let mut clients: [SimulatedClient; CLIENTS] = Default::default();
        for step in 0..1_500 {
            let (n, has_faults) = (random.random_range(0..CLIENTS), step < 1_000);
            let was_assigned = coordinator.cluster.entry().has_broker_assignment();
            match random.random_range(0..100) {
                0..3 if has_faults => {
                    let protocols =
                        [ClientProtocol::Eager, ClientProtocol::Cooperative, ClientProtocol::Consumer];
                    let protocol = protocols[random.random_range(0..protocols.len())];
                    let instance = (n == 0).then(|| "static".to_owned());
                    clients[n] = SimulatedClient { protocol, instance, ..SimulatedClient::default() };
                }
                3 if has_faults => coordinator.fail_over(),
                4..14 => coordinator.remove_stopped_member(&clients),
                14..28 => coordinator.persist_next_write(),
                _ => coordinator.step(&mut clients[n]),
            }
            downgrades += u32::from(was_assigned && coordinator.cluster.entry().classic_member_count() > 0);
            let mut seen = BTreeSet::new();
            let is_exclusive =
                clients.iter().flat_map(|client| &client.reading).all(|index| seen.insert(*index));
            assert!(is_exclusive, "seed {seed}, step {step}: {clients:?}");
        }
        let shares = clients.each_ref().map(|client| client.reading.len());
        let entry = coordinator.cluster.entry();
        assert_eq!(
            (shares, entry.member_count()),
            ([2; CLIENTS], CLIENTS),
            "seed {seed}: {clients:?} {entry:?}"
        );
        let has_consumer = clients.iter().any(|client| client.protocol == ClientProtocol::Consumer);
        assert_eq!(entry.has_broker_assignment(), has_consumer, "seed {seed}");
    }
    assert!(downgrades > 100, "only {downgrades} downgrades were tested");
}
