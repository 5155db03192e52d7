//! Test harness: several brokers in one process, connected by real sockets, each with its own WAL.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_store::{EntryData, ReplicaHostBroker};
pub(super) use test_support::{TEST_TIMEOUT, wait_until};
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::test_state_machine::TestStateMachine;
use super::wal_fixture::TestWal;
use crate::raft::{
    AdvertisedListeners, BoxedStateMachine, FencedReplicas, LocalIdentity, OpenGroupSpec,
    PeerAddressAndDirectoryId, PeerHeartbeatConfig, RaftGroups, RaftHandle, RaftTimingProfile,
};
use crate::runtime::{Clock, Env, FatalShutdown, Net, Random, TaskScope, TcpNet};

pub(super) const CLUSTER_ID: Uuid = Uuid::from_u128(0xC1);

pub(super) struct TestBroker {
    pub(super) id: u32,
    pub(super) addr: String,
    pub(super) fatal: FatalShutdown,
    pub(super) groups: RaftGroups,
    pub(super) wal: TestWal,
    pub(super) tasks: TaskScope,
    pub(super) identity: watch::Sender<Arc<LocalIdentity>>,
    pub(super) machines: BTreeMap<u64, (RaftHandle, TestStateMachine)>,
}

pub(super) fn identity(id: u32, peer: &str) -> LocalIdentity {
    LocalIdentity {
        broker_id: BrokerId(id),
        directory_id: Uuid::from_u128(u128::from(id)),
        cluster_id: Some(CLUSTER_ID),
        metadata_replica: ReplicaId(u64::from(id)),
        listeners: AdvertisedListeners::default(),
        peer_addr: peer.to_owned(),
        rack: String::new(),
        version: "0".into(),
        feature_level: 2,
        cluster_name: "altair".into(),
        incarnations: raft_store::StartHistory::default(),
        low_on_disk: false,
        rejects_writes: false,
        disk_status: crate::raft::DiskStatus::Normal,
        recovery_epoch: raft_store::RecoveryEpoch::default(),
    }
}

/// Builds the injected dependencies of a broker with an in-memory disk.
pub(in crate::raft) fn test_env(net: Arc<dyn Net>, clock: Clock) -> Env {
    let fatal = FatalShutdown::new();
    Env {
        disk: Arc::new(disk::faulty::FaultyDisk::without_crashes()),
        io: crate::runtime::disk_io(),
        disk_scheduler: crate::runtime::DiskScheduler::new(crate::runtime::disk_io()),
        memory: Default::default(),
        net,
        clock,
        random: Random::from_os().unwrap(),
        tasks: TaskScope::root(fatal.clone()),
        fatal,
        wal: crate::runtime::WalDriver::Thread,
        probe: crate::runtime::BrokerEventReporter::default(),
        remote_store: None,
        remote_tuning: Default::default(),
    }
}

impl TestBroker {
    pub(super) async fn start(id: u32) -> Self {
        Self::start_at(id, &test_support::free_address().to_string(), TestWal::new()).await
    }

    pub(super) async fn start_at(id: u32, addr: &str, wal: TestWal) -> Self {
        Self::start_with_net(Arc::new(TcpNet), id, addr, wal).await
    }

    pub(super) async fn start_with_net(net: Arc<dyn Net>, id: u32, addr: &str, wal: TestWal) -> Self {
        Self::start_with_net_and_clock(net, Clock::system(), id, addr, wal).await
    }

    /// Starts a broker with the given network and clock.
    pub(super) async fn start_with_net_and_clock(
        net: Arc<dyn Net>,
        clock: Clock,
        id: u32,
        addr: &str,
        wal: TestWal,
    ) -> Self {
        let listener = TcpNet.listen(addr.parse().unwrap()).await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let env = test_env(net, clock);
        let (fatal, tasks) = (env.fatal.clone(), env.tasks.clone());
        let (identity_tx, identity) = watch::channel(Arc::new(identity(id, &addr)));
        let groups =
            RaftGroups::start(&env, wal.wal.clone(), identity, listener, PeerHeartbeatConfig::default());
        Self { id, addr, fatal, groups, wal, tasks, identity: identity_tx, machines: BTreeMap::new() }
    }

    pub(super) async fn open(&mut self, group: u64, replica: u64, profile: RaftTimingProfile) {
        let machine = TestStateMachine::default();
        let spec = OpenGroupSpec {
            fenced: FencedReplicas::default(),
            group: RaftGroupId(group),
            replica: ReplicaId(replica),
            profile,
            topic: Uuid::nil(),
            partition: 0,
        };
        let raft = self
            .groups
            .open(spec, BoxedStateMachine::new(machine.clone()), Arc::new(machine.clone()))
            .await
            .unwrap();
        self.machines.insert(group, (raft, machine));
    }

    pub(super) fn raft(&self, group: u64) -> &RaftHandle {
        &self.machines[&group].0
    }

    pub(super) fn values(&self, group: u64) -> Vec<Bytes> {
        self.machines[&group].1.values()
    }

    pub(super) fn is_leader(&self, group: u64) -> bool {
        self.groups.status(RaftGroupId(group)).is_some_and(|status| status.is_leader())
    }

    /// Simulates SIGKILL: stops all tasks and closes all sockets at once.
    pub(super) fn kill(&self) {
        self.tasks.kill();
    }

    /// Restarts the broker at the same address, keeping the data on its disk.
    pub(super) async fn restart(self) -> Self {
        let Self { id, addr, wal, machines, groups, tasks, .. } = self;
        tasks.shutdown(Duration::from_secs(5)).await;
        drop((machines, groups));
        Self::start_at(id, &addr, wal.reopen()).await
    }

    pub(super) async fn write(&self, group: u64, value: impl Into<Bytes>) -> Result<u64, String> {
        let entry = EntryData::new(value.into());
        let written = self.raft(group).client_write(entry).await.map_err(|error| error.to_string())?;
        Ok(written.data.downcast())
    }
}

/// Returns the replica ID that the harness assigns to a broker in a group.
pub(super) fn replica(group: u64, broker: u32) -> u64 {
    group * 10 + u64::from(broker)
}

pub(super) fn members(
    group: u64,
    brokers: impl IntoIterator<Item = u32>,
) -> BTreeMap<u64, ReplicaHostBroker> {
    brokers.into_iter().map(|broker| (replica(group, broker), ReplicaHostBroker { broker })).collect()
}

pub(super) fn connect_brokers(brokers: &[&TestBroker]) {
    let addresses: BTreeMap<BrokerId, PeerAddressAndDirectoryId> = brokers
        .iter()
        .map(|broker| {
            let directory_id = Uuid::from_u128(u128::from(broker.id));
            (BrokerId(broker.id), PeerAddressAndDirectoryId { addr: broker.addr.clone(), directory_id })
        })
        .collect();
    brokers.iter().for_each(|broker| broker.groups.peers().set_brokers(addresses.clone()));
}

/// Starts three brokers that are connected to each other.
pub(super) async fn start_three_brokers() -> Vec<TestBroker> {
    let brokers = vec![TestBroker::start(1).await, TestBroker::start(2).await, TestBroker::start(3).await];
    connect_brokers(&brokers.iter().collect::<Vec<_>>());
    brokers
}

/// Opens a group on all brokers and initializes it on the first.
pub(super) async fn create_group(brokers: &mut [TestBroker], group: u64, profile: RaftTimingProfile) {
    for broker in brokers.iter_mut() {
        broker.open(group, replica(group, broker.id), profile).await;
    }
    let voters = members(group, brokers.iter().map(|broker| broker.id));
    brokers[0].raft(group).initialize(voters).await.unwrap();
}

/// Waits until the group has a leader and returns that broker.
pub(super) async fn leader(brokers: &[TestBroker], group: u64) -> &TestBroker {
    wait_until(&format!("group {group} has a leader"), || {
        brokers.iter().any(|broker| broker.is_leader(group))
    })
    .await;
    brokers.iter().find(|broker| broker.is_leader(group)).unwrap()
}

/// Writes a value through the current leader, renewing its lease first, and retries until the write succeeds.
/// Returns the elapsed time.
pub(super) async fn write_with_retry(brokers: &[&TestBroker], group: u64, value: &str) -> Duration {
    let started_at = Instant::now();
    loop {
        for broker in brokers.iter().filter(|broker| broker.is_leader(group)) {
            let lease = broker.groups.ensure_lease(RaftGroupId(group), RaftTimingProfile::Partition).await;
            if lease.is_ok() && broker.write(group, value.to_owned()).await.is_ok() {
                return started_at.elapsed();
            }
        }
        assert!(started_at.elapsed() < TEST_TIMEOUT, "no write was accepted in group {group}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
