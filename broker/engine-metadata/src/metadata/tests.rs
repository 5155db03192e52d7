//! Goal: brokers can bootstrap, join and rejoin a cluster, and any broker accepts metadata changes. Method:
//! several brokers run in one process with real sockets and files, each with its own WAL.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::OsDisk;
use futures::FutureExt as _;
use raft_store::{DirectIoMode, NodeIdentity, Wal, WalConfig, WalThread, drive_in_thread};
use test_support::{TEST_TIMEOUT, wait_until};
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, GroupId, ReplicaId};

use super::command::{Command, CommandReply, CreateTopic};
use super::image::BrokerState;
use super::state::tests::{new_topic, registration};
use super::{Metadata, MetadataConfig, MetadataDeps};
use crate::group::{CommitterIdentity, GroupCommand, KafkaCommitCommand};
use crate::raft::{GRPC_LISTENER, HTTP_LISTENER, LocalIdentity, PeerHeartbeatConfig, RaftGroups};
use crate::runtime::{Clock, Env, FatalShutdown, Net, Random, TaskScope, TcpNet};

mod classic;
mod cluster_bootstrap;
mod feature_levels;
mod forwarded_batches;
mod incarnation_renewal;
mod lost_undelete;
mod oversized_commands;

struct TestBroker {
    metadata: Metadata,
    addr: String,
    fatal: FatalShutdown,
    tasks: TaskScope,
    identity: watch::Receiver<Arc<LocalIdentity>>,
    wal: Option<WalThread>,
}

struct TestBrokerOptions {
    id: u32,
    seeds: Vec<String>,
    bootstrap_expect: u32,
    addr: String,
    /// The peer address to advertise instead of the listen address.
    advertise: Option<String>,
    cluster_name: &'static str,
    /// The highest feature level that the broker supports.
    level: u32,
    disk: Arc<dyn disk::Disk>,
    delete_retention: Duration,
}

impl TestBrokerOptions {
    fn new(id: u32, seeds: &[String], bootstrap_expect: u32) -> Self {
        let (seeds, addr) = (seeds.to_vec(), test_support::free_address().to_string());
        let (level, disk) = (super::feature_level::NEWEST, Arc::new(OsDisk::new()));
        let (cluster_name, delete_retention) = ("altair", Duration::from_secs(3600));
        Self {
            id,
            seeds,
            bootstrap_expect,
            addr,
            advertise: None,
            cluster_name,
            level,
            disk,
            delete_retention,
        }
    }
}

fn wal_config() -> WalConfig {
    WalConfig {
        file_bytes: 1 << 20,
        pool_files: 2,
        max_outstanding_bytes: 64 << 20,
        reserved_bytes: 8 << 20,
        direct: DirectIoMode::Never,
        ..WalConfig::default()
    }
}

async fn start_broker(root: &Path, options: TestBrokerOptions) -> TestBroker {
    let listener = TcpNet.listen(options.addr.parse().unwrap()).await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let fatal = FatalShutdown::new();
    let tasks = TaskScope::root(fatal.clone());
    let random = Random::from_os().unwrap();
    let env = Env {
        disk: options.disk.clone(),
        io: crate::runtime::disk_io(),
        disk_scheduler: crate::runtime::DiskScheduler::new(crate::runtime::disk_io()),
        memory: Default::default(),
        net: Arc::new(TcpNet),
        clock: Clock::system(),
        random: random.clone(),
        tasks: tasks.clone(),
        fatal: fatal.clone(),
        wal: crate::runtime::WalDriver::Thread,
        probe: crate::runtime::BrokerEventReporter::default(),
        remote_store: None,
        remote_tuning: Default::default(),
    };
    let disk = env.disk.clone();
    let stored_identity = NodeIdentity::load(disk.as_ref(), root).unwrap();
    let node = NodeIdentity::record_start(stored_identity, disk.as_ref(), root, options.id, || random.u64())
        .unwrap();
    let wal_random = random.clone();
    let (wal, writer, _) =
        Wal::open(disk, env.io.clone(), root, wal_config(), move || wal_random.u64()).unwrap();
    let thread = drive_in_thread(writer).unwrap();
    let identity = LocalIdentity {
        broker_id: BrokerId(options.id),
        directory_id: node.incarnation,
        cluster_id: node.cluster_id,
        metadata_replica: ReplicaId(node.metadata_replica),
        listeners: [(GRPC_LISTENER, format!("{addr}-grpc")), (HTTP_LISTENER, format!("{addr}-http"))]
            .into_iter()
            .collect(),
        peer_addr: options.advertise.unwrap_or_else(|| addr.clone()),
        rack: String::new(),
        version: "0".into(),
        feature_level: options.level,
        cluster_name: options.cluster_name.into(),
        incarnations: node.starts.clone(),
        low_on_disk: false,
        rejects_writes: false,
        disk_status: crate::raft::DiskStatus::Normal,
        recovery_epoch: node.recovery_epoch,
    };
    let (identity_sender, identity) = watch::channel(Arc::new(identity));
    let groups =
        RaftGroups::start(&env, wal.clone(), identity.clone(), listener, PeerHeartbeatConfig::default());
    let config = MetadataConfig {
        cluster_name: options.cluster_name.into(),
        seeds: options.seeds,
        bootstrap_expect: options.bootstrap_expect,
        metadata_voters: 3,
        delete_retention: options.delete_retention,
        offset_retention: Duration::from_secs(3600),
        initial_rebalance_delay: Duration::from_secs(3),
        replace_after: Duration::from_secs(600),
        rebalance: true,
        replica_limit: u32::MAX,
        cluster_limits: Default::default(),
    };
    let parts =
        MetadataDeps { env, wal, groups, config, root: root.to_path_buf(), node, identity: identity_sender };
    let metadata = Metadata::start(parts).await.unwrap();
    TestBroker { metadata, addr, fatal, tasks, identity, wal: Some(thread) }
}

impl TestBroker {
    async fn wait_joined(&self) {
        tokio::select! {
            () = self.metadata.wait_until_joined() => {}
            reason = self.fatal.stopped() => panic!("the broker stopped: {reason}"),
            () = tokio::time::sleep(TEST_TIMEOUT) => panic!("broker {} did not join", self.metadata.broker_id()),
        }
    }

    /// Simulates SIGKILL: tasks and sockets are dropped immediately, and anything not yet on disk is lost.
    /// Returns the broker's address.
    async fn kill(mut self) -> String {
        self.tasks.kill();
        // The listener's port is only released when its task has ended.
        self.tasks.shutdown(Duration::from_secs(5)).await;
        drop(self.wal.take());
        self.addr
    }

    async fn create_topic(
        &self,
        id: u128,
        name: &str,
        factor: u32,
    ) -> Result<CommandReply, wire::api_error::ApiError> {
        let topic = Command::CreateTopic(CreateTopic { ..new_topic(id, name, 4, factor) });
        self.metadata.propose(topic, Duration::from_secs(10)).await
    }
}

fn data_dirs(n: usize) -> (tempfile::TempDir, Vec<PathBuf>) {
    let dir = tempfile::tempdir().unwrap();
    let data_dirs: Vec<PathBuf> = (1..=n).map(|n| dir.path().join(format!("b{n}"))).collect();
    for root in &data_dirs {
        disk::Disk::create_dir_all(&OsDisk::new(), root).unwrap();
    }
    (dir, data_dirs)
}

/// Reserves addresses, so that brokers know each other's addresses before they start.
fn free_addresses(count: usize) -> Vec<String> {
    (0..count).map(|_| test_support::free_address().to_string()).collect()
}

async fn start_three_brokers(data_dirs: &[PathBuf]) -> (Vec<TestBroker>, Vec<String>) {
    let seeds = free_addresses(3);
    let mut brokers = Vec::new();
    for (index, root) in data_dirs.iter().take(3).enumerate() {
        let options = TestBrokerOptions {
            addr: seeds[index].clone(),
            ..TestBrokerOptions::new(u32::try_from(index).unwrap() + 1, &seeds, 3)
        };
        brokers.push(start_broker(root, options).await);
    }
    for broker in &brokers {
        broker.wait_joined().await;
    }
    (brokers, seeds)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_broker_forms_a_cluster_and_keeps_it_after_restart() {
    let (_dir, data_dirs) = data_dirs(1);
    let started_at = Instant::now();
    let broker = start_broker(&data_dirs[0], TestBrokerOptions::new(1, &[], 1)).await;
    broker.wait_joined().await;
    println!("first start: {:?}", started_at.elapsed());
    let cluster = broker.metadata.image().cluster_id;
    assert_eq!(broker.identity.borrow().cluster_id, Some(cluster));
    broker.create_topic(1, "orders", 1).await.unwrap();
    assert!(broker.metadata.image().topic("orders").is_some(), "the proposer reads its own write");
    let ids =
        broker.metadata.propose(Command::AllocateProducerIds { count: 10 }, TEST_TIMEOUT).await.unwrap();
    broker.kill().await;

    let started_at = Instant::now();
    let broker = start_broker(&data_dirs[0], TestBrokerOptions::new(1, &[], 1)).await;
    broker.wait_joined().await;
    println!("restart: {:?}", started_at.elapsed());
    let image = broker.metadata.image();
    assert_eq!(image.cluster_id, cluster);
    assert!(image.topic("orders").is_some());
    let next_ids =
        broker.metadata.propose(Command::AllocateProducerIds { count: 10 }, TEST_TIMEOUT).await.unwrap();
    assert_ne!(ids, next_ids, "producer ids must not be reused");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_brokers_bootstrap_one_cluster_and_all_accept_proposals() {
    let (_dir, data_dirs) = data_dirs(3);
    let started_at = Instant::now();
    let (brokers, _) = start_three_brokers(&data_dirs).await;
    println!("three joined: {:?}", started_at.elapsed());
    for broker in &brokers {
        wait_until("all brokers are known", || broker.metadata.image().brokers.len() == 3).await;
        assert_eq!(broker.metadata.image().metadata_voters.len(), 3);
        assert_eq!(broker.metadata.image().cluster_id, brokers[0].metadata.image().cluster_id);
    }
    for (index, broker) in brokers.iter().enumerate() {
        let name = format!("t{index}");
        let reply = broker.create_topic(index as u128 + 1, &name, 3).await.unwrap();
        assert!(matches!(reply, CommandReply::TopicCreated { .. }));
        assert!(broker.metadata.image().topic(&name).is_some(), "the proposer reads its own write");
        let duplicate = broker.create_topic(100, &name, 3).await.unwrap_err();
        assert_eq!(duplicate.code, ErrorCode::TopicExists);
    }
    for broker in &brokers {
        wait_until("every broker has all topics", || broker.metadata.image().names.len() == 3).await;
    }
    // Concurrent proposals are batched into shared Raft entries.
    let version = brokers[1].metadata.image().version;
    let proposals = (0..200)
        .map(|_| brokers[1].metadata.propose(Command::AllocateProducerIds { count: 1 }, TEST_TIMEOUT));
    let replies = futures::future::join_all(proposals).await;
    let first_ids: std::collections::BTreeSet<_> = replies
        .into_iter()
        .map(|reply| match reply.unwrap() {
            CommandReply::ProducerIds { first, .. } => first,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(first_ids.len(), 200, "producer ids must be unique");
    assert!(
        brokers[1].metadata.image().version - version < 100,
        "commands must be batched into fewer entries"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discovered_broker_is_joining_until_it_is_registered() {
    let (_dir, data_dirs) = data_dirs(1);
    let broker = start_broker(&data_dirs[0], TestBrokerOptions::new(1, &[], 1)).await;
    broker.wait_joined().await;
    assert!(broker.metadata.joining_brokers().is_empty());
    broker.metadata.core.record_fresh_broker(registration(2, 2));
    assert_eq!(broker.metadata.joining_brokers().into_iter().collect::<Vec<_>>(), [BrokerId(2)]);
    let register = Command::RegisterBroker { broker: registration(2, 2), time_ms: 1 };
    broker.metadata.propose(register, TEST_TIMEOUT).await.unwrap();
    assert!(broker.metadata.joining_brokers().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fourth_broker_joins_through_any_seed_and_hosts_replicas() {
    let (_dir, data_dirs) = data_dirs(4);
    let (brokers, seeds) = start_three_brokers(&data_dirs).await;
    let follower =
        brokers.iter().position(|b| b.metadata.controller() != Some(b.metadata.broker_id())).unwrap();
    let fourth = start_broker(&data_dirs[3], TestBrokerOptions::new(4, &seeds[follower..=follower], 3)).await;
    fourth.wait_joined().await;
    let image = fourth.metadata.image();
    assert_eq!(image.cluster_id, brokers[0].metadata.image().cluster_id);
    assert_eq!(image.brokers.len(), 4);
    fourth.create_topic(1, "wide", 4).await.unwrap();
    assert_eq!(fourth.metadata.image().local_replicas(BrokerId(4)).len(), 4);
    wait_until("the fourth broker is a learner", || fourth.metadata.image().metadata_learners.len() == 1)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_restarts_with_new_addresses_after_all_brokers_are_killed() {
    let (_dir, data_dirs) = data_dirs(3);
    let (brokers, _) = start_three_brokers(&data_dirs).await;
    brokers[2].create_topic(1, "orders", 3).await.unwrap();
    let cluster = brokers[0].metadata.image().cluster_id;
    for broker in brokers {
        broker.kill().await;
    }
    let started_at = Instant::now();
    let (brokers, seeds) = start_three_brokers(&data_dirs).await;
    println!("three restarted: {:?}", started_at.elapsed());
    for (broker, addr) in brokers.iter().zip(&seeds) {
        assert_eq!(broker.metadata.image().cluster_id, cluster);
        let me = broker.metadata.broker_id();
        assert_eq!(&broker.metadata.image().broker(me).unwrap().peer, addr);
    }
    for broker in &brokers {
        wait_until("every broker has the topic", || broker.metadata.image().topic("orders").is_some()).await;
    }
    brokers[0].create_topic(2, "more", 3).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leader_is_fenced_and_the_cluster_stays_writable() {
    let (_dir, data_dirs) = data_dirs(3);
    let (mut brokers, seeds) = start_three_brokers(&data_dirs).await;
    wait_until("there is a leader", || brokers[0].metadata.controller().is_some()).await;
    let leader = brokers[0].metadata.controller().unwrap();
    let index = brokers.iter().position(|b| b.metadata.broker_id() == leader).unwrap();
    let started_at = Instant::now();
    let addr = brokers.remove(index).kill().await;
    brokers[0].create_topic(1, "after", 1).await.unwrap();
    println!("writable again after: {:?}", started_at.elapsed());
    wait_until("the dead broker is fenced", || {
        brokers[0].metadata.image().broker(leader).unwrap().state() == BrokerState::Fenced
    })
    .await;
    let options = TestBrokerOptions { addr, ..TestBrokerOptions::new(leader.0, &seeds, 3) };
    let restarted = start_broker(&data_dirs[index], options).await;
    restarted.wait_joined().await;
    assert!(restarted.metadata.image().topic("after").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_brokers_replace_dead_voters() {
    let (_dir, data_dirs) = data_dirs(5);
    let (mut brokers, seeds) = start_three_brokers(&data_dirs).await;
    // Kill two of the three initial voters one at a time, and wait for each to be replaced.
    for (victim, new_id) in [(BrokerId(1), 4), (BrokerId(2), 5)] {
        let broker = start_broker(
            &data_dirs[new_id - 1],
            TestBrokerOptions::new(u32::try_from(new_id).unwrap(), &seeds, 3),
        )
        .await;
        broker.wait_joined().await;
        brokers.push(broker);
        let index = brokers.iter().position(|broker| broker.metadata.broker_id() == victim).unwrap();
        brokers.remove(index).kill().await;
        wait_until("another broker replaces the dead voter", || {
            let voters = &brokers[0].metadata.image().metadata_voters;
            voters.len() == 3 && voters.iter().all(|voter| voter.broker != victim)
        })
        .await;
    }
    brokers[0].create_topic(1, "after", 3).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_from_another_cluster_stops_with_an_error() {
    let (_dir, data_dirs) = data_dirs(2);
    let foreign = start_broker(&data_dirs[0], TestBrokerOptions::new(1, &[], 1)).await;
    foreign.wait_joined().await;
    foreign.kill().await;
    let local = start_broker(&data_dirs[1], TestBrokerOptions::new(2, &[], 1)).await;
    local.wait_joined().await;
    // Restart with the same node identity, but without its log and with the seeds of another cluster.
    let disk = OsDisk::new();
    let node = NodeIdentity::load(&disk, &data_dirs[0]).unwrap().unwrap();
    disk::Disk::remove_dir_all(&disk, &data_dirs[0]).unwrap();
    disk::Disk::create_dir_all(&disk, &data_dirs[0]).unwrap();
    node.save(&disk, &data_dirs[0]).unwrap();
    let misconfigured =
        start_broker(&data_dirs[0], TestBrokerOptions::new(1, std::slice::from_ref(&local.addr), 2)).await;
    let reason = tokio::time::timeout(TEST_TIMEOUT, misconfigured.fatal.stopped()).await.unwrap();
    assert!(reason.contains("cluster"), "{reason}");
    assert!(local.fatal.reason().is_none());
    assert_eq!(local.metadata.image().brokers.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_broker_id_is_rejected_and_broker_with_lost_disk_rejoins() {
    let (_dir, data_dirs) = data_dirs(4);
    let (mut brokers, seeds) = start_three_brokers(&data_dirs).await;
    brokers[0].create_topic(1, "orders", 3).await.unwrap();
    let duplicate = start_broker(&data_dirs[3], TestBrokerOptions::new(3, &seeds[..1], 3)).await;
    let reason = tokio::time::timeout(TEST_TIMEOUT, duplicate.fatal.stopped()).await.unwrap();
    assert!(reason.contains("broker id 3") || reason.contains("node.id 3"), "{reason}");
    duplicate.kill().await;

    let addr = brokers.remove(2).kill().await;
    let disk = OsDisk::new();
    disk::Disk::remove_dir_all(&disk, &data_dirs[2]).unwrap();
    disk::Disk::create_dir_all(&disk, &data_dirs[2]).unwrap();
    let restarted =
        start_broker(&data_dirs[2], TestBrokerOptions { addr, ..TestBrokerOptions::new(3, &seeds, 3) }).await;
    restarted.wait_joined().await;
    wait_until("the broker's replicas are being replaced", || {
        let image = restarted.metadata.image();
        let topic = image.topic("orders").unwrap();
        topic.partitions.iter().all(|p| p.adding.is_some_and(|new| new.broker == BrokerId(3)))
    })
    .await;
    wait_until("the new metadata replica is a voter and the lost one is removed", || {
        let image = restarted.metadata.image();
        let replica = image.broker(BrokerId(3)).unwrap().metadata_replica;
        image.metadata_voters.len() == 3
            && image.metadata_voters.iter().any(|member| member.replica == replica)
            && image.metadata_learners.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposal_without_a_majority_fails_by_its_deadline() {
    let (_dir, data_dirs) = data_dirs(3);
    let (mut brokers, _) = start_three_brokers(&data_dirs).await;
    let survivor = brokers.remove(0);
    assert!(survivor.metadata.wait_for_quorum_loss().now_or_never().is_none());
    for broker in brokers {
        broker.kill().await;
    }
    let quorum_error =
        tokio::time::timeout(TEST_TIMEOUT, survivor.metadata.wait_for_quorum_loss()).await.unwrap();
    assert_eq!(quorum_error.code, ErrorCode::NoQuorum);
    let started_at = Instant::now();
    let topic = Command::CreateTopic(new_topic(1, "t", 1, 1));
    let error = survivor.metadata.propose(topic, Duration::from_secs(2)).await.unwrap_err();
    assert!(matches!(error.code, ErrorCode::NoQuorum | ErrorCode::OutcomeUnknown), "{error}");
    assert!(started_at.elapsed() < Duration::from_secs(6));
    assert!(survivor.metadata.image().topic("t").is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_takes_snapshots_and_restarts_from_one() {
    let (_dir, data_dirs) = data_dirs(1);
    let broker = start_broker(&data_dirs[0], TestBrokerOptions::new(1, &[], 1)).await;
    broker.wait_joined().await;
    for n in 0..1_100_u32 {
        if n % 100 == 0 {
            broker.create_topic(u128::from(n) + 1, &format!("t{n}"), 1).await.unwrap();
        }
        broker.metadata.propose(Command::AllocateProducerIds { count: 1 }, TEST_TIMEOUT).await.unwrap();
    }
    let dir = data_dirs[0].join("metadata");
    wait_until("a snapshot is on disk", || {
        disk::Disk::list(&OsDisk::new(), &dir).is_ok_and(|files| !files.is_empty())
    })
    .await;
    let before = broker.metadata.image();
    broker.kill().await;
    let broker = start_broker(&data_dirs[0], TestBrokerOptions::new(1, &[], 1)).await;
    broker.wait_joined().await;
    let after = broker.metadata.image();
    assert_eq!(after.names, before.names);
    assert_eq!(after.next_replica, before.next_replica);
    let _: Uuid = after.cluster_id;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_commit_without_a_member_is_not_forwarded_to_the_leader() {
    let (_root, dirs) = data_dirs(3);
    let (brokers, _) = start_three_brokers(&dirs).await;
    let follower = brokers.iter().find(|broker| !broker.metadata.is_leader()).unwrap();
    let commit =
        KafkaCommitCommand { committer: CommitterIdentity::NonMember, offsets: Vec::new(), time_ms: 1 };
    let (group, deadline) = (GroupId("g".to_owned()), Instant::now() + TEST_TIMEOUT);
    let result = follower.metadata.commit(group, GroupCommand::CommitAsKafka(commit), deadline).await;
    assert_eq!(result.unwrap_err().code, ErrorCode::NotCoordinator);
}
