//! Shared test helpers: an in-process broker that listens on ephemeral loopback ports and is reached through
//! real sockets.

pub mod cli;
pub mod health;
pub mod kafka;
pub mod process;
pub mod rest;
pub mod single_topic;
pub mod transaction;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::{RequestContext, UnboundFrontend};
use broker::config::{BrokerConfig, StorageMode};
use broker::frontends::frontends;
use broker::node::{BrokerStartError, Node};
use engine::runtime::{Clock, Env, FatalShutdown, Random, TaskScope, TcpNet, disk_io};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tonic::transport::Channel;
use wire::pb;
use wire::pb::admin_client::AdminClient;
use wire::pb::broker_client::BrokerClient;

/// Timeout for any single wait in these tests. A healthy machine never reaches it.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns the context of an anonymous request to the broker's internal API.
pub fn context() -> RequestContext {
    RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT)
}

/// An in-process broker and its disk.
pub struct TestBroker {
    pub node: Node,
    pub disk: Arc<dyn disk::Disk>,
    pub fatal: FatalShutdown,
}

/// Returns the default configuration, with ephemeral ports and in-memory storage.
pub fn config() -> BrokerConfig {
    let mut config = BrokerConfig::default();
    let ephemeral: SocketAddr = "127.0.0.1:0".parse().unwrap();
    (config.grpc.addr, config.http.addr, config.peer.addr) = (ephemeral, ephemeral, ephemeral);
    config.storage.mode = StorageMode::Memory;
    config.storage.data_dir = "/altair".into();
    config.topics.default_partitions = 2;
    config
}

/// Starts a broker on the given disk.
pub async fn start_on(
    config: BrokerConfig,
    disk: Arc<dyn disk::Disk>,
) -> Result<TestBroker, BrokerStartError> {
    start_with_clock(config, disk, Clock::system()).await
}

/// Starts a broker with the given disk and clock.
pub async fn start_with_clock(
    config: BrokerConfig,
    disk: Arc<dyn disk::Disk>,
    clock: Clock,
) -> Result<TestBroker, BrokerStartError> {
    start_node(frontends(&config), config, disk, clock, Arc::new(TcpNet)).await
}

/// Starts an in-memory broker with the given protocol frontends.
pub async fn start_with_frontends(frontends: Vec<UnboundFrontend>, config: BrokerConfig) -> TestBroker {
    let disk = Arc::new(disk::faulty::FaultyDisk::without_crashes());
    start_node(frontends, config, disk, Clock::system(), Arc::new(TcpNet))
        .await
        .expect("failed to start the broker")
}

/// Starts a broker with the given injected dependencies.
pub async fn start_node(
    frontends: Vec<UnboundFrontend>,
    config: BrokerConfig,
    disk: Arc<dyn disk::Disk>,
    clock: Clock,
    net: Arc<dyn engine::runtime::Net>,
) -> Result<TestBroker, BrokerStartError> {
    start_in(frontends, config, environment(disk, clock, net)).await
}

/// Starts an in-memory broker that uses `store` as its remote storage, and waits `read_wait` for a download.
pub async fn start_with_store(
    config: BrokerConfig,
    store: Arc<dyn object_storage::ObjectStore>,
    read_wait: Duration,
) -> TestBroker {
    let disk = Arc::new(disk::faulty::FaultyDisk::without_crashes());
    let probe_interval = Duration::from_secs(1);
    let remote_tuning =
        engine::runtime::RemoteStorageTuning { read_wait, probe_interval, ..Default::default() };
    let env = Env {
        remote_store: Some(store),
        remote_tuning,
        ..environment(disk, Clock::system(), Arc::new(TcpNet))
    };
    start_in(frontends(&config), config, env).await.expect("failed to start the broker")
}

pub fn environment(disk: Arc<dyn disk::Disk>, clock: Clock, net: Arc<dyn engine::runtime::Net>) -> Env {
    let fatal = FatalShutdown::new();
    Env {
        disk,
        io: disk_io(),
        disk_scheduler: engine::runtime::DiskScheduler::new(disk_io()),
        memory: Default::default(),
        net,
        clock,
        random: Random::from_os().unwrap(),
        tasks: TaskScope::root(fatal.clone()),
        fatal,
        // Runs the WAL as a task, as the simulator does. The tests of the binary cover the dedicated WAL
        // thread.
        wal: engine::runtime::WalDriver::Task,
        probe: engine::runtime::BrokerEventReporter::default(),
        remote_store: None,
        // A download that an overloaded machine delays must not fail a read.
        remote_tuning: engine::runtime::RemoteStorageTuning {
            read_wait: TEST_TIMEOUT,
            poll_wait: TEST_TIMEOUT,
            ..Default::default()
        },
    }
}

pub async fn start_in(
    frontends: Vec<UnboundFrontend>,
    config: BrokerConfig,
    env: Env,
) -> Result<TestBroker, BrokerStartError> {
    let (disk, fatal) = (env.disk.clone(), env.fatal.clone());
    let node = Node::start_with(frontends, config, env).await?;
    tokio::time::timeout(TEST_TIMEOUT, node.ready())
        .await
        .expect("timed out waiting for the broker to become ready");
    Ok(TestBroker { node, disk, fatal })
}

/// Starts an in-memory broker.
pub async fn start() -> TestBroker {
    start_with(config()).await
}

/// Starts an in-memory broker with the given configuration.
pub async fn start_with(config: BrokerConfig) -> TestBroker {
    start_on(config, Arc::new(disk::faulty::FaultyDisk::without_crashes()))
        .await
        .expect("failed to start the broker")
}

impl TestBroker {
    pub async fn channel(&self) -> Channel {
        let uri = format!("http://{}", self.node.addresses().grpc);
        Channel::from_shared(uri)
            .unwrap()
            .connect_timeout(TEST_TIMEOUT)
            .timeout(TEST_TIMEOUT)
            .connect()
            .await
            .unwrap()
    }

    pub async fn broker(&self) -> BrokerClient<Channel> {
        BrokerClient::new(self.channel().await)
    }

    pub async fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.channel().await)
    }

    /// Creates a topic and waits for its leaders.
    pub async fn topic(&self, name: &str, partitions: u32) {
        let request = pb::CreateTopicRequest {
            name: name.into(),
            partitions,
            replication_factor: 1,
            wait_ms: 10_000,
            ..Default::default()
        };
        let created =
            self.admin().await.create_topic(request).await.expect("failed to create the topic").into_inner();
        assert!(created.ready_ms > 0, "{:?}", created.warnings);
    }

    /// Sends raw bytes to `address` and reads the response until the broker closes the connection.
    pub async fn send_raw(&self, address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
        let mut stream = TcpStream::connect(address).await.unwrap();
        // The broker may close the connection before it has read everything.
        let _ = stream.write_all(bytes).await;
        let _ = stream.shutdown().await;
        let mut response = Vec::new();
        let read = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut response)).await;
        let _ = read.expect("timed out waiting for the broker to close the connection");
        response
    }

    /// Sends an HTTP/1.1 GET request and returns the status and body.
    pub async fn get(&self, path: &str) -> (u16, String) {
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        let response = self.send_raw(self.node.addresses().http, request.as_bytes()).await;
        parse_response(&response)
    }

    /// Shuts the broker down gracefully and checks that no fatal error occurred.
    pub async fn stop(self) {
        assert!(self.node.shutdown(TEST_TIMEOUT).await, "the broker should shut down gracefully");
        assert_eq!(self.fatal.reason(), None);
    }
}

/// Parses an HTTP response into status and body. The status is 0 if the response is not HTTP.
pub fn parse_response(response: &[u8]) -> (u16, String) {
    let text = String::from_utf8_lossy(response);
    let status = text.split_whitespace().nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
    let body = text.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default();
    (status, body)
}

/// Builds a record with a key and a value.
pub fn record(key: &str, value: &str) -> pb::Record {
    pb::Record {
        key: Some(key.as_bytes().to_vec().into()),
        value: Some(value.as_bytes().to_vec().into()),
        ..Default::default()
    }
}

/// Polls `observe` until `done` accepts its result, and returns that result.
pub async fn poll_until<T: std::fmt::Debug>(
    mut observe: impl AsyncFnMut() -> T,
    done: impl Fn(&T) -> bool,
) -> T {
    let (deadline, mut backoff) = (Instant::now() + TEST_TIMEOUT, Duration::from_millis(1));
    loop {
        let observed = observe().await;
        if done(&observed) {
            return observed;
        }
        assert!(Instant::now() < deadline, "the condition never held; last observed: {observed:?}");
        tokio::time::sleep(backoff).await;
        backoff = (2 * backoff).min(Duration::from_millis(50));
    }
}
