//! Test harness that runs several brokers in one process, without the API layer. They are connected by real
//! sockets, and each has its own disk and WAL.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use disk::{Disk, FreeSpaceReserve};
use object_storage::ObjectStore;
use raft_store::{DirectIoMode, NodeIdentity, Wal, WalConfig, WalThread, drive_in_thread};
pub(super) use test_support::{TEST_TIMEOUT, wait_until};
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, Offset, PartitionIndex, ProducerId, ReplicaId, TopicId};
use wire::record::{BatchHeader, Compression, OwnedRecord, RecordBatchBuilder, decode_records};

use crate::config::{RemoteStorageConfig, ReplicationConfig, StorageConfig};
use crate::metadata::command::{Command, CreateTopic};
use crate::metadata::topic::config::TopicConfig;
use crate::metadata::{Metadata, MetadataConfig, MetadataDeps};
use crate::partition::{
    Acks, PartitionManager, PartitionManagerArgs, PartitionProduceRequest, ProduceReceipt, Replica,
};
use crate::raft::{GRPC_LISTENER, HTTP_LISTENER, LocalIdentity, PeerHeartbeatConfig, RaftGroups};
use crate::runtime::{Clock, Env, FatalShutdown, Net, Random, RemoteStorageTuning, TaskScope, TcpNet};

pub(super) const TOPIC: TopicId = TopicId(Uuid::from_u128(0x70));

pub(super) fn test_deadline() -> Instant {
    Instant::now() + TEST_TIMEOUT
}

pub(super) struct TestBrokerSpec {
    pub(super) id: u32,
    pub(super) seeds: Vec<String>,
    pub(super) addr: String,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) root: PathBuf,
    pub(super) net: Arc<dyn Net>,
    /// Bytes of the disk to keep free, at most half of it.
    pub(super) reserve: u64,
    /// The highest feature level that the broker announces.
    pub(super) feature_level: u32,
    pub(super) replication: ReplicationConfig,
}

pub(super) struct TestBroker {
    pub(super) metadata: Metadata,
    pub(super) partitions: PartitionManager,
    pub(super) groups: RaftGroups,
    pub(super) fatal: FatalShutdown,
    pub(super) wal_budget: raft_store::WalSpaceBudget,
    tasks: TaskScope,
    wal: Option<WalThread>,
}

fn wal_config(reserve: u64) -> WalConfig {
    WalConfig {
        file_bytes: 1 << 20,
        pool_files: 2,
        max_outstanding_bytes: 64 << 20,
        reserved_bytes: 8 << 20,
        direct: DirectIoMode::Never,
        disk_reserve: FreeSpaceReserve { bytes: reserve, percent: 50 },
        ..WalConfig::default()
    }
}

fn load_node_identity(env: &Env, root: &Path, id: u32) -> NodeIdentity {
    let disk = env.disk.as_ref();
    disk.create_dir_all(root).unwrap();
    disk.sync_dir(root.parent().unwrap()).unwrap();
    let found = NodeIdentity::load(disk, root).unwrap();
    NodeIdentity::record_start(found, disk, root, id, || env.random.u64()).unwrap()
}

fn local_identity(node: &NodeIdentity, addr: String, feature_level: u32) -> LocalIdentity {
    LocalIdentity {
        broker_id: BrokerId(node.broker_id),
        directory_id: node.incarnation,
        cluster_id: node.cluster_id,
        metadata_replica: ReplicaId(node.metadata_replica),
        listeners: [(GRPC_LISTENER, format!("{addr}-grpc")), (HTTP_LISTENER, format!("{addr}-http"))]
            .into_iter()
            .collect(),
        peer_addr: addr,
        rack: String::new(),
        version: "0".into(),
        feature_level,
        cluster_name: "altair".into(),
        incarnations: node.starts.clone(),
        low_on_disk: false,
        rejects_writes: false,
        disk_status: crate::raft::DiskStatus::Normal,
        recovery_epoch: node.recovery_epoch,
    }
}

pub(super) async fn start(spec: &TestBrokerSpec) -> TestBroker {
    start_with_store(spec, None, RemoteStorageTuning::default()).await
}

pub(super) async fn start_with_store(
    spec: &TestBrokerSpec,
    remote_store: Option<Arc<dyn ObjectStore>>,
    remote_tuning: RemoteStorageTuning,
) -> TestBroker {
    let remote_config = remote_config(remote_store.is_some());
    let listener = TcpNet.listen(spec.addr.parse().unwrap()).await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let fatal = FatalShutdown::new();
    let tasks = TaskScope::root(fatal.clone());
    let env = Env {
        disk: spec.disk.clone(),
        io: crate::runtime::disk_io(),
        disk_scheduler: crate::runtime::DiskScheduler::new(crate::runtime::disk_io()),
        memory: Default::default(),
        net: spec.net.clone(),
        clock: Clock::system(),
        random: Random::from_os().unwrap(),
        tasks: tasks.clone(),
        fatal: fatal.clone(),
        wal: crate::runtime::WalDriver::Thread,
        probe: crate::runtime::BrokerEventReporter::default(),
        remote_store,
        remote_tuning,
    };
    let node = load_node_identity(&env, &spec.root, spec.id);
    let random = env.random.clone();
    let (wal, writer, recovery) =
        Wal::open(spec.disk.clone(), env.io.clone(), &spec.root, wal_config(spec.reserve), move || {
            random.u64()
        })
        .unwrap();
    let thread = drive_in_thread(writer).unwrap();
    let identity = local_identity(&node, addr, spec.feature_level);
    let (identity_sender, identity) = watch::channel(Arc::new(identity));
    let wal_budget = wal.budget().clone();
    let groups = RaftGroups::start(&env, wal.clone(), identity, listener, PeerHeartbeatConfig::default());
    let config = MetadataConfig {
        cluster_name: "altair".into(),
        seeds: spec.seeds.clone(),
        bootstrap_expect: u32::try_from(spec.seeds.len().max(1)).unwrap(),
        metadata_voters: 3,
        delete_retention: Duration::from_secs(3600),
        offset_retention: Duration::from_secs(3600),
        initial_rebalance_delay: Duration::from_secs(3),
        replace_after: Duration::from_secs(600),
        rebalance: true,
        replica_limit: u32::MAX,
        cluster_limits: Default::default(),
    };
    let parts = MetadataDeps {
        env: env.clone(),
        wal: wal.clone(),
        groups: groups.clone(),
        config,
        root: spec.root.clone(),
        node,
        identity: identity_sender,
    };
    let metadata = Metadata::start(parts).await.unwrap();
    let storage = StorageConfig {
        // Keeps sled away from the real disk.
        mode: crate::config::StorageMode::Memory,
        key_index_cache_bytes: 1024,
        flush_interval_ms: 200,
        reject_free_bytes: spec.reserve,
        reject_free_percent: 50,
        ..StorageConfig::default()
    };
    let partitions = PartitionManager::start(PartitionManagerArgs {
        remote: crate::partition::RemoteStorage::new(remote_config, &env, &metadata, None),
        env,
        wal,
        recovered: recovery.groups,
        groups: groups.clone(),
        metadata: metadata.clone(),
        broker: BrokerId(spec.id),
        storage,
        replica: spec.replication.clone(),
        tail_cache_bytes: 0,
        root: spec.root.clone(),
    });
    TestBroker { metadata, partitions, groups, fatal, wal_budget, tasks, wal: Some(thread) }
}

impl TestBroker {
    pub(super) async fn wait_joined(&self) {
        tokio::select! {
            () = self.metadata.wait_until_joined() => {}
            reason = self.fatal.stopped() => panic!("the broker stopped: {reason}"),
            () = tokio::time::sleep(TEST_TIMEOUT) => panic!("broker {} did not join", self.metadata.broker_id()),
        }
    }

    /// Waits until a checkpoint on disk refers to a metadata snapshot.
    pub(super) async fn wait_for_metadata_checkpoint(&self) {
        let wal = self.groups.wal();
        let mark = || wal.group_state(wire::ids::RaftGroupId::METADATA.0)?.flush_mark;
        wait_until("the metadata has a snapshot", || mark().is_some()).await;
        wal.checkpoint(Vec::from_iter(mark())).await.unwrap();
    }

    /// Simulates SIGKILL: stops all tasks and closes all sockets at once; only what is on disk remains.
    pub(super) async fn kill(mut self) {
        self.tasks.kill();
        self.tasks.shutdown(Duration::from_secs(5)).await;
        drop(self.wal.take());
    }

    /// Stops like SIGTERM.
    pub(super) async fn stop(mut self) {
        self.partitions.transfer_leaderships(Instant::now() + Duration::from_secs(5)).await;
        self.partitions.shutdown(Duration::from_secs(5)).await.unwrap();
        self.groups.shutdown(Duration::from_secs(5)).await;
        self.tasks.shutdown(Duration::from_secs(5)).await;
        drop(self.wal.take());
    }

    pub(super) async fn create_topic(&self, partitions: u32, replication_factor: u32, config: TopicConfig) {
        let topic = CreateTopic {
            id: TOPIC,
            name: "orders".into(),
            partitions,
            replication_factor,
            // The records in these tests have old timestamps, so retention could delete them on a slow
            // machine.
            config: TopicConfig { retention_ms: None, ..config },
            overridden: BTreeSet::new(),
            time_ms: 0,
        };
        self.metadata.propose(Command::CreateTopic(topic), TEST_TIMEOUT).await.unwrap();
    }

    pub(super) fn replica(&self) -> Option<Arc<Replica>> {
        self.partitions.get(TOPIC, PartitionIndex(0))
    }

    pub(super) fn is_leader(&self) -> bool {
        self.replica().is_some_and(|replica| replica.is_leader())
    }
}

/// Waits for partition 0 to have a leader and returns that broker.
pub(super) async fn wait_for_leader(brokers: &[TestBroker]) -> &TestBroker {
    wait_until("the partition has a leader", || brokers.iter().any(TestBroker::is_leader)).await;
    brokers.iter().find(|broker| broker.is_leader()).unwrap()
}

/// Reserves addresses, so that brokers know each other's addresses before they start.
fn free_addresses(count: usize) -> Vec<String> {
    (0..count).map(|_| test_support::free_address().to_string()).collect()
}

/// Settings for a cluster of three brokers, each with a disk from `disk`.
pub(super) fn cluster_specs(disk: impl Fn() -> Arc<dyn Disk>) -> Vec<TestBrokerSpec> {
    let seeds = free_addresses(3);
    (1..=3u32)
        .zip(seeds.clone())
        .map(|(id, addr)| TestBrokerSpec {
            id,
            seeds: seeds.clone(),
            addr,
            disk: disk(),
            root: PathBuf::from(format!("/b{id}")),
            net: Arc::new(TcpNet),
            reserve: 0,
            feature_level: crate::metadata::feature_level::NEWEST,
            replication: ReplicationConfig::default(),
        })
        .collect()
}

pub(super) async fn start_all(specs: &[TestBrokerSpec]) -> Vec<TestBroker> {
    let mut brokers = Vec::new();
    for spec in specs {
        brokers.push(start(spec).await);
    }
    for broker in &brokers {
        broker.wait_joined().await;
    }
    brokers
}

/// One batch of `count` records, numbered from `first`.
pub(super) fn batch(first: u64, count: u64, producer: Option<(u64, u32)>) -> (BatchHeader, Bytes) {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    if let Some((id, sequence)) = producer {
        builder = builder.producer(ProducerId(id), 0, sequence);
    }
    for n in first..first + count {
        builder.push(1_000, None, Some(format!("record {n}").as_bytes()), &[]);
    }
    let bytes = builder.build().unwrap();
    (BatchHeader::parse(&bytes).unwrap(), bytes)
}

pub(super) async fn produce(
    replica: &Replica,
    batch: (BatchHeader, Bytes),
    acks: Acks,
) -> Result<ProduceReceipt, ApiError> {
    replica
        .produce(PartitionProduceRequest {
            checksums: None,
            batches: vec![batch],
            key_write: None,
            acks,
            deadline: test_deadline(),
        })
        .await
}

/// Retries the batch on all brokers until the leader acknowledges it. Use only for batches from idempotent
/// producers.
pub(super) async fn produce_to_leader(
    brokers: &[&TestBroker],
    batch: (BatchHeader, Bytes),
) -> ProduceReceipt {
    let deadline = test_deadline();
    loop {
        for replica in brokers.iter().filter_map(|broker| broker.replica()) {
            let batches = PartitionProduceRequest {
                checksums: None,
                key_write: None,
                batches: vec![batch.clone()],
                acks: Acks::All,
                deadline: Instant::now() + Duration::from_secs(2),
            };
            match replica.produce(batches).await {
                Ok(receipt) => return receipt,
                Err(error) => {
                    assert!(Instant::now() < deadline, "batch was not acknowledged in time: {error}")
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// All records below the high watermark.
pub(super) async fn read_all(replica: &Replica) -> Vec<OwnedRecord> {
    let mut offset = replica.log_start();
    let mut records: Vec<OwnedRecord> = Vec::new();
    while offset < replica.last_stable_offset() {
        let fetched = replica.fetch(offset, 1 << 20).await.unwrap();
        for batch in &fetched.batches {
            let decoded = decode_records(batch, 16 << 20).unwrap();
            records.extend(decoded.into_iter().filter(|record| record.offset >= offset));
        }
        offset = Offset(records.last().unwrap().offset.0 + 1);
    }
    records
}

/// The values of these records as written by [`batch`].
pub(super) fn expected_values(records: std::ops::Range<u64>) -> Vec<String> {
    records.map(|n| format!("record {n}")).collect()
}

pub(super) fn values(records: &[OwnedRecord]) -> Vec<String> {
    records.iter().map(|record| String::from_utf8(record.value.clone().unwrap().to_vec()).unwrap()).collect()
}

fn remote_config(has_store: bool) -> RemoteStorageConfig {
    let url = if has_store { "file:///injected" } else { "" };
    // With this limit, a broker stores eight chunks at a time, whatever the machine's memory.
    let upload_bytes_per_second = Some(64 << 20);
    RemoteStorageConfig { url: url.into(), upload_bytes_per_second, ..RemoteStorageConfig::default() }
}
