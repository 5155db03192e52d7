//! Tests what clients and operators get from brokers whose links to each other are broken.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use broker::config::BrokerConfig;
use broker::frontends::frontends;
use disk::faulty::FaultyDisk;
use engine::runtime::{BoxStream, Clock, Listener, Net, TcpNet};
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use wire::ids::{PartitionIndex, TopicPartition};

use crate::grpc::{batch, produce};
use crate::security::{PASSWORD, broker_context, secure_config, wait_for_admin};
use crate::support::cli::{run, run_at, run_ok_with_stderr};
use crate::support::health::{wait_for, wait_for_condition, wait_until_healthy};
use crate::support::kafka::RawKafkaClient;
use crate::support::rest::{call, get, http, send};
use crate::support::{self, TEST_TIMEOUT, TestBroker, context, poll_until};

/// The network of one broker, which rejects the connections that it opens to the blocked addresses.
#[derive(Default)]
struct FirewalledNet {
    blocked: watch::Sender<BTreeSet<String>>,
}

impl Net for FirewalledNet {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        TcpNet.listen(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            let (mut blocked, addr) = (self.blocked.subscribe(), addr.to_owned());
            if blocked.borrow().contains(&addr) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let mut socket = TcpNet.connect(&addr, deadline).await?;
            let (near, mut far) = tokio::io::duplex(1 << 16);
            tokio::runtime::Handle::current().spawn(async move {
                tokio::select! {
                    _ = blocked.wait_for(|blocked| blocked.contains(&addr)) => {}
                    _ = tokio::io::copy_bidirectional(&mut socket, &mut far) => {}
                }
            });
            Ok(Box::new(near) as BoxStream)
        })
    }
}

struct FirewalledCluster {
    brokers: Vec<TestBroker>,
    nets: Vec<Arc<FirewalledNet>>,
    peers: Vec<SocketAddr>,
}

impl FirewalledCluster {
    async fn start(config: BrokerConfig) -> Self {
        let peers = local_cluster::supervise::free_addresses(3).unwrap();
        let start = async |(id, peer)| {
            let (mut config, net) = (config.clone(), Arc::new(FirewalledNet::default()));
            (config.node.id, config.peer.addr) = (id, peer);
            config.cluster.seeds = peers.iter().map(ToString::to_string).collect();
            config.cluster.bootstrap_expect = Some(3);
            let env =
                support::environment(Arc::new(FaultyDisk::without_crashes()), Clock::system(), net.clone());
            (Box::pin(support::start_in(frontends(&config), config, env)).await.unwrap(), net)
        };
        let (brokers, nets) = join_all((1..).zip(peers.clone()).map(start)).await.into_iter().unzip();
        Self { brokers, nets, peers }
    }

    /// Creates the topic `t` with one record, and returns the index of its leader.
    async fn create_topic(&self) -> usize {
        let broker = &self.brokers[0];
        wait_until_healthy(broker).await;
        run_ok_with_stderr(broker, "topic create t --partitions 1 --replication-factor 3").await;
        run_ok_with_stderr(broker, "produce t first").await;
        let leader =
            get(http(broker), "/api/v1/topics/t").await.1["partitions"][0]["leader"].as_u64().unwrap();
        usize::try_from(leader).unwrap() - 1
    }

    fn block(&self, from: usize, to: usize) {
        self.nets[from].blocked.send_modify(|blocked| _ = blocked.insert(self.peers[to].to_string()));
    }

    fn cut_off(&self, index: usize) {
        for other in (0..3).filter(|other| *other != index) {
            self.block(index, other);
            self.block(other, index);
        }
    }

    /// Waits until a broker has withdrawn, and returns its index.
    async fn wait_for_withdrawal(&self) -> usize {
        let find = async || {
            let responses = join_all(self.brokers.iter().map(|broker| broker.get("/health/ready"))).await;
            responses.iter().position(|(status, body)| *status == 503 && body.contains("has withdrawn"))
        };
        poll_until(find, Option::is_some).await.unwrap()
    }

    async fn heal(&self) {
        self.nets.iter().for_each(|net| net.blocked.send_modify(BTreeSet::clear));
        join_all(self.brokers.iter().map(wait_until_healthy)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_broker_names_a_one_way_link_first() {
    let cluster = FirewalledCluster::start(support::config()).await;
    cluster.create_topic().await;
    cluster.block(2, 0);
    let withdrawn = cluster.wait_for_withdrawal().await;
    let (middle, link) = (&cluster.brokers[1], "broker 3 cannot connect to broker 1");
    wait_for_condition(middle, &cluster.brokers[2 - withdrawn], "link-broken", link).await;
    for broker in &cluster.brokers {
        wait_for(broker, "/api/v1/explain/cluster", |body| {
            body["causes"][0]["text"].to_string().contains(link)
                && !body["causes"].to_string().contains("broker-down")
        })
        .await;
    }
    assert_eq!(cluster.brokers[withdrawn].get("/api/v1/explain").await.0, 200);
    run_ok_with_stderr(&cluster.brokers[withdrawn], "produce t second").await;
    assert!(!run(middle, "broker can-stop 2", "").await.status.success());

    // Without the other end, the majority needs the broker that has withdrawn.
    cluster.cut_off(2 - withdrawn);
    poll_until(async || cluster.brokers[withdrawn].get("/health/ready").await, |(status, _)| *status == 200)
        .await;
    run_ok_with_stderr(middle, "produce t third").await;
    cluster.heal().await;
    assert_eq!(
        run_ok_with_stderr(middle, "consume t --from earliest --no-follow -o value").await.0,
        "first\nsecond\nthird\n"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_off_broker_ends_its_streams_but_serves_its_committed_records() {
    let cluster = FirewalledCluster::start(support::config()).await;
    let index = cluster.create_topic().await;
    let (leader, address) = (&cluster.brokers[index], http(&cluster.brokers[index]));
    let open_socket = async || {
        let stream = TcpStream::connect(address).await.unwrap();
        tokio_tungstenite::client_async(format!("ws://{address}/ws/v1/consume?topic=t"), stream).await.ok()
    };
    let (socket, mut kafka) = (open_socket().await.unwrap().0, RawKafkaClient::connect(leader).await);
    cluster.cut_off(index);
    let events =
        call(address, "GET /api/v1/topics/t/messages?from=earliest", "accept: text/event-stream\r\n", "")
            .await
            .2;
    assert!(events.contains("first") && events.contains("has withdrawn"), "{events}");
    timeout(TEST_TIMEOUT, socket.count()).await.unwrap();
    assert!(kafka.receive().await.is_none() && open_socket().await.is_none());
    let kafka_address = leader.node.address_of("kafka").unwrap();
    poll_until(async || TcpStream::connect(kafka_address).await, Result::is_err).await.unwrap_err();

    let (status, problem) =
        send(address, "POST /api/v1/messages", json!({ "topic": "t", "value": "v" })).await;
    assert!(status == 503 && problem.to_string().contains("no majority without brokers"), "{problem}");
    let requests = tokio_stream::iter([produce("t", Some(0), batch(&["v"]))]);
    let mut responses = leader.broker().await.produce_stream(requests).await.unwrap().into_inner();
    let error = responses.next().await.unwrap().unwrap().results.remove(0).error.unwrap();
    assert_eq!(
        error.code,
        wire::error_code::ErrorCode::NoLeader.code(),
        "the SDK must look for another leader"
    );
    assert!(get(address, "/api/v1/topics/t/messages?from=earliest").await.1.to_string().contains("first"));
    assert_eq!(get(address, "/api/v1/explain/cluster").await.1["state"], "stopped");
    cluster.heal().await;
    poll_until(async || TcpStream::connect(kafka_address).await, Result::is_ok).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_off_broker_deletes_no_records() {
    let cluster = FirewalledCluster::start(support::config()).await;
    let first = &cluster.brokers[0];
    wait_until_healthy(first).await;
    run_ok_with_stderr(first, "topic create t --partitions 1 --replication-factor 1").await;
    run_ok_with_stderr(first, "produce t first").await;
    let leader = get(http(first), "/api/v1/topics/t").await.1["partitions"][0]["leader"].as_u64().unwrap();
    let index = usize::try_from(leader).unwrap() - 1;
    cluster.cut_off(index);
    cluster.wait_for_withdrawal().await;

    let partition = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
    let result = cluster.brokers[index].node.api().records.delete_records(&context(), partition, None).await;
    assert!(result.unwrap_err().message.contains("has withdrawn"));
    cluster.heal().await;
    assert_eq!(
        run_ok_with_stderr(first, "consume t --from earliest --no-follow -o value").await.0,
        "first\n"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withdrawn_broker_gets_no_new_partitions_although_it_reaches_the_controller() {
    let cluster = FirewalledCluster::start(support::config()).await;
    cluster.create_topic().await;
    let index = cluster.brokers[0].node.metadata().controller().unwrap().0 as usize - 1;
    cluster.block((index + 1) % 3, (index + 2) % 3);
    cluster.block((index + 2) % 3, (index + 1) % 3);
    let (controller, withdrawn) = (&cluster.brokers[index], cluster.wait_for_withdrawal().await);
    let id = cluster.brokers[withdrawn].node.metadata().broker_id();
    poll_until(async || controller.node.metadata().image().brokers[&id].fenced, |is_fenced| *is_fenced).await;

    run_ok_with_stderr(controller, "topic create single --partitions 6 --replication-factor 1").await;
    let image = controller.node.metadata().image();
    assert!(
        image.topic("single").unwrap().partitions.iter().all(|partition| partition.replica_on(id).is_none())
    );
    cluster.heal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_leader_does_not_call_the_lease_of_its_successor_invalid() {
    let mut config = support::config();
    // The broker then stays in the state that usually ends when it withdraws.
    config.cluster.serve_without_quorum = true;
    let cluster = FirewalledCluster::start(config).await;
    let index = cluster.create_topic().await;
    let (former, successor) = (http(&cluster.brokers[index]), http(&cluster.brokers[(index + 1) % 3]));
    assert_eq!(send(former, "POST /api/v1/queues", json!({ "name": "q", "topics": ["t"] })).await.0, 201);
    let receive = async |address| {
        let receive = async || send(address, "POST /api/v1/queues/q/receive", json!({})).await.1;
        poll_until(receive, |body| body["messages"][0].is_object()).await["messages"][0]["lease"].clone()
    };
    receive(former).await;
    cluster.cut_off(index);
    let write =
        async || send(successor, "POST /api/v1/messages", json!({ "topic": "t", "value": "v" })).await;
    poll_until(write, |(status, _)| *status < 300).await;

    let settlement = json!({ "done": [receive(successor).await] });
    let (status, problem) = send(former, "POST /api/v1/queues/q/settle", settlement.clone()).await;
    assert_eq!(status, 503, "{problem}");
    assert_eq!(send(successor, "POST /api/v1/queues/q/settle", settlement).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_broker_joins_although_its_first_seed_is_cut_off() {
    let cluster = FirewalledCluster::start(support::config()).await;
    cluster.create_topic().await;
    cluster.cut_off((0..3).min_by_key(|index| cluster.peers[*index].to_string()).unwrap());
    let withdrawn = cluster.wait_for_withdrawal().await;
    let mut config = support::config();
    config.node.id = 4;
    config.cluster.seeds = cluster.peers.iter().map(ToString::to_string).collect();
    config.cluster.seeds.sort();
    let env =
        support::environment(Arc::new(FaultyDisk::without_crashes()), Clock::system(), Arc::new(TcpNet));
    let fourth = Box::pin(support::start_in(frontends(&config), config, env)).await.unwrap();
    poll_until(async || fourth.get("/health/ready").await, |(status, _)| *status == 200).await;
    assert!(cluster.brokers[withdrawn].node.api().access.withdrawal().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_is_not_misled_by_a_cut_off_controller() {
    let cluster = FirewalledCluster::start(support::config()).await;
    cluster.create_topic().await;
    let index = cluster.brokers[0].node.metadata().controller().unwrap().0 as usize - 1;
    let (cut_off, serving) = (&cluster.brokers[index], &cluster.brokers[(index + 1) % 3]);
    cluster.cut_off(index);
    cluster.wait_for_withdrawal().await;
    run_ok_with_stderr(serving, "topic create new --partitions 1 --replication-factor 2").await;

    poll_until(async || serving.node.api().access.is_impaired(), |is_impaired| !is_impaired).await;
    let both = format!("{},{}", cut_off.node.addresses().grpc, serving.node.addresses().grpc);
    // Each command starts with a random address.
    for _ in 0..8 {
        let output = run_at(&both, "topic describe new", "").await;
        assert!(output.status.success(), "{output:?}");
    }
    let plan = run_ok_with_stderr(cut_off, "cluster recover --dry-run -o table").await.0;
    assert!(plan.contains("missing: unknown"), "{plan}");
    wait_for(cut_off, "/api/v1/explain/cluster", |body| body.to_string().contains("may be cut off")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setting_keeps_a_cut_off_broker_open_to_kafka_clients() {
    const METADATA: i16 = 3;
    let mut config = support::config();
    config.cluster.serve_without_quorum = true;
    let cluster = FirewalledCluster::start(config).await;
    let index = cluster.create_topic().await;
    cluster.cut_off(index);
    wait_for(&cluster.brokers[index], "/api/v1/cluster", |body| body["stale_ms"].as_u64() > Some(6_000))
        .await;
    let mut kafka = RawKafkaClient::connect(&cluster.brokers[index]).await;
    let (error, records) = kafka.fetch("t", 0).await;
    assert!(error == 0 && !records.is_empty());
    assert_eq!(
        kafka.call(METADATA, 1, &[0; 4]).await[..4],
        [0, 0, 0, 3],
        "clients must not forget the other brokers"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_user_has_no_access_through_a_broker_without_a_link_to_the_controller() {
    let cluster = FirewalledCluster::start(secure_config()).await;
    join_all(cluster.brokers.iter().map(wait_for_admin)).await;
    let administrator = |name: &str| api::PutUserRequest {
        name: name.into(),
        password: Some(api::SecretText(PASSWORD.into())),
        roles: vec!["admin".into()],
        exists: false,
    };
    cluster.brokers[0].node.api().access.put_user(&broker_context(), administrator("bob")).await.unwrap();
    let call_as = async |user: &str, index: usize, (line, body): (&str, &str)| {
        let credentials = BASE64_STANDARD.encode(format!("{user}:{PASSWORD}"));
        let headers = format!("authorization: Basic {credentials}\r\ncontent-type: application/json\r\n");
        call(http(&cluster.brokers[index]), line, &headers, body).await
    };
    let requests = [("POST /api/v1/messages", r#"{"topic":"t","value":"v"}"#), ("GET /api/v1/users", "")];
    let create = ("POST /api/v1/topics", r#"{"name":"t","partitions":1,"replication_factor":3}"#);
    poll_until(async || call_as("admin", 0, create).await, |(status, ..)| matches!(status, 201 | 409)).await;
    let controller = cluster.brokers[0].node.metadata().controller().unwrap().0 as usize - 1;
    let (follower, middle) = ((controller + 1) % 3, (controller + 2) % 3);
    for request in requests {
        poll_until(async || call_as("bob", follower, request).await, |(status, ..)| *status < 300).await;
    }
    cluster.block(controller, follower);
    cluster.block(follower, controller);
    let withdrawn = cluster.wait_for_withdrawal().await;

    let (status, head, _) = call_as("admin", 3 - middle - withdrawn, ("DELETE /api/v1/users/bob", "")).await;
    assert!(status == 200 && head.contains(&format!("may not apply on broker {}", withdrawn + 1)), "{head}");
    for request in requests {
        assert!(matches!(call_as("bob", withdrawn, request).await.0, 401 | 503), "{request:?}");
    }

    let address = cluster.brokers[middle].node.addresses().grpc.to_string();
    let run_as_admin = async |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
        command.args(["cli", "--addr", &address, "--user", "admin"]).args(line.split(' '));
        command.env("ALTAIR_PASSWORD", PASSWORD);
        let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap().contains("may not apply"))
    };
    cluster.brokers[middle]
        .node
        .api()
        .access
        .put_user(&broker_context(), administrator("eve"))
        .await
        .unwrap();
    assert_eq!(run_as_admin("user delete bob --yes").await, (false, false), "nothing was revoked");
    assert_eq!(run_as_admin("acl add --principal eve --allow read --topic t").await, (true, true));
    assert_eq!(run_as_admin("user delete eve --yes").await, (true, true));
}
