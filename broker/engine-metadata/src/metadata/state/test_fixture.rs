//! Test helpers that build cluster metadata for the code that reads it.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "test helpers panic on unexpected results")]

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;
use wire::ids::{BrokerId, ReplicaId, TopicId};

use super::MetadataState;
use crate::metadata::command::{BrokerRegistration, Command, CommandReply, CreateTopic};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::topic::config::TopicConfig;
use crate::raft::{GRPC_LISTENER, HTTP_LISTENER};

/// Returns the registration of broker `id`, with `disk` as the incarnation of its data directory.
pub fn registration(id: u32, disk: u128) -> BrokerRegistration {
    BrokerRegistration {
        id: BrokerId(id),
        incarnation: Uuid::from_u128(disk),
        metadata_replica: ReplicaId(u64::from(id) * 1000),
        listeners: [(GRPC_LISTENER, format!("b{id}:7400")), (HTTP_LISTENER, format!("b{id}:8080"))]
            .into_iter()
            .collect(),
        peer: format!("b{id}:7500"),
        rack: String::new(),
        version: "0.1.0".into(),
    }
}

/// Returns a request to create a topic.
pub fn new_topic(id: u128, name: &str, partitions: u32, factor: u32) -> CreateTopic {
    CreateTopic {
        id: TopicId(Uuid::from_u128(id)),
        name: name.into(),
        partitions,
        replication_factor: factor,
        config: TopicConfig::default(),
        overridden: BTreeSet::new(),
        time_ms: 5,
    }
}

/// The metadata state of a formed test cluster, and the index of its last applied entry.
pub struct MetadataFixture {
    /// The state machine.
    pub state: MetadataState,
    index: u64,
}

impl MetadataFixture {
    /// Creates a cluster of `n` brokers.
    pub fn with_brokers(n: u32) -> Self {
        let mut cluster = Self { state: MetadataState::default(), index: 0 };
        let form = Command::FormCluster { cluster_id: Uuid::from_u128(77), name: "altair".into() };
        cluster.apply_ok(form);
        for id in 1..=n {
            cluster.apply_ok(register(registration(id, u128::from(id))));
        }
        cluster
    }

    /// Creates a cluster with one broker for each letter, which is its zone. A hyphen stands for no zone.
    pub fn with_zones(zones: &str) -> Self {
        let mut cluster = Self::with_brokers(0);
        for (id, zone) in (1..).zip(zones.chars()) {
            let rack = zone.to_string().replace('-', "");
            cluster.apply_ok(register(BrokerRegistration { rack, ..registration(id, u128::from(id)) }));
        }
        cluster
    }

    /// Applies the next command.
    pub fn apply(&mut self, command: Command) -> Result<CommandReply, MetadataCommandError> {
        self.index += 1;
        let applied = self.state.apply(self.index, &command);
        self.assert_invariants();
        applied
    }

    /// Asserts the invariants that hold for the entire state after every command.
    fn assert_invariants(&self) {
        let (image, counters) = (self.state.image(), self.state.counters());
        for (group, (topic, index)) in &*image.groups {
            let partition = image.partition(*topic, *index).expect("every Raft group must have a partition");
            assert_eq!((partition.group, partition.index), (*group, *index));
            assert!(group.0 < counters.next_group);
            assert!(partition.all_replicas().all(|replica| replica.id < image.next_replica));
        }
        let replicas = image
            .topics
            .values()
            .flat_map(|topic| &topic.partitions)
            .flat_map(|partition| partition.all_replicas());
        let ids: Vec<ReplicaId> = replicas.map(|replica| replica.id).collect();
        assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len(), "replica ids must be unique");
        let live = image.topics.values().filter(|topic| topic.deleted_ms.is_none());
        let ids_by_name: BTreeMap<String, TopicId> =
            live.map(|topic| (topic.name.clone(), topic.id)).collect();
        assert!(image.names.iter().eq(&ids_by_name), "every live topic must have a unique name");
    }

    /// Applies a command, and panics if it is rejected.
    pub fn apply_ok(&mut self, command: Command) -> CommandReply {
        self.apply(command).unwrap()
    }

    /// Registers a broker again with an empty data directory.
    pub fn replace_disk(&mut self, broker: BrokerId) {
        let incarnation = self.state.image().broker(broker).unwrap().incarnation;
        self.apply_ok(Command::FenceBroker { broker, incarnation, time_ms: 1 });
        let broker = registration(broker.0, incarnation.as_u128() + 1_000);
        self.apply_ok(Command::RegisterBroker { broker, time_ms: 2 });
    }
}

pub(super) fn register(broker: BrokerRegistration) -> Command {
    Command::RegisterBroker { broker, time_ms: 1 }
}
