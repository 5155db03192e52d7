//! Tests of peer RPCs and handshakes, including connections that the peer listener must reject.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use raft_store::BrokerStart;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use uuid::Uuid;
use wire::ids::BrokerId;

use super::harness::{TestBroker, connect_brokers, identity, start_three_brokers, test_env, wait_until};
use crate::raft::peer::state::SharedPeerContext;
use crate::raft::transport::outbound_link::{LinkTarget, OutboundPeerLink};
use crate::raft::{
    Hello, LocalIdentity, PeerAddressAndDirectoryId, PeerHeartbeatConfig, PeerLiveness, PeerRpcError,
    PeerService, TrustedPeerAddresses,
};
use crate::runtime::{Clock, Net, Random, TcpNet};

pub(super) struct EchoService;

impl PeerService for EchoService {
    fn handle(&self, from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        async move {
            if body.is_empty() {
                return Err(format!("empty request from broker {}", from.broker_id));
            }
            Ok(body)
        }
        .boxed()
    }
}

const TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rpc_returns_a_response_a_rejection_or_unreachable() {
    let brokers = start_three_brokers().await;
    brokers[1].groups.peers().register_service(1, Arc::new(EchoService));
    let peers = brokers[0].groups.peers();
    wait_until("both peers are connected", || {
        peers.health().values().filter(|health| health.connected).count() == 2
    })
    .await;
    let large = Bytes::from(vec![7; 3 << 20]);
    assert_eq!(peers.call(BrokerId(2), 1, large.clone(), TIMEOUT).await, Ok(large));
    let rejected = peers.call(BrokerId(2), 1, Bytes::new(), TIMEOUT).await;
    assert_eq!(rejected, Err(PeerRpcError::Rejected("empty request from broker 1".into())));
    assert!(matches!(
        peers.call(BrokerId(2), 9, Bytes::new(), TIMEOUT).await,
        Err(PeerRpcError::Rejected(_))
    ));
    let unknown = peers.call(BrokerId(77), 1, Bytes::from_static(b"x"), TIMEOUT).await;
    assert!(matches!(unknown, Err(PeerRpcError::Unreachable(_))), "{unknown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calling_a_seed_by_address_links_both_brokers() {
    let (broker1, broker2) = (TestBroker::start(1).await, TestBroker::start(2).await);
    broker2.groups.peers().register_service(1, Arc::new(EchoService));
    let response =
        broker1.groups.peers().call_addr(&broker2.addr, 1, Bytes::from_static(b"hi"), TIMEOUT).await;
    assert_eq!(response, Ok(Bytes::from_static(b"hi")));
    wait_until("each broker has a link to the other", || {
        let linked = |broker: &TestBroker, to| {
            broker.groups.peers().health().get(&BrokerId(to)).is_some_and(|health| health.connected)
        };
        linked(&broker1, 2) && linked(&broker2, 1)
    })
    .await;
    assert_eq!(broker1.groups.peers().hello(BrokerId(2)).unwrap().peer_addr, broker2.addr);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_cluster_and_duplicate_broker_id_are_rejected() {
    let (broker1, broker2) = (TestBroker::start(1).await, TestBroker::start(2).await);
    let mut foreign = identity(2, &broker2.addr);
    foreign.cluster_id = Some(Uuid::from_u128(0xBAD));
    broker2.identity.send_replace(Arc::new(foreign));
    broker2.groups.peers().register_service(1, Arc::new(EchoService));
    let short_timeout = Duration::from_millis(500);
    let rejected =
        broker1.groups.peers().call_addr(&broker2.addr, 1, Bytes::from_static(b"hi"), short_timeout).await;
    assert!(matches!(rejected, Err(PeerRpcError::Rejected(_))), "{rejected:?}");
    assert_eq!(
        broker1.groups.peers().liveness(BrokerId(2)),
        PeerLiveness::Dead,
        "the handshake never completed"
    );

    let duplicate = TestBroker::start(1).await;
    let mut other = identity(1, &duplicate.addr);
    other.directory_id = Uuid::from_u128(0xBAD);
    duplicate.identity.send_replace(Arc::new(other));
    let rejected =
        duplicate.groups.peers().call_addr(&broker1.addr, 1, Bytes::from_static(b"hi"), short_timeout).await;
    assert!(matches!(rejected, Err(PeerRpcError::Rejected(_))), "{rejected:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copy_at_an_unknown_address_is_detected_through_a_seed() {
    let (broker1, broker2) = (TestBroker::start(1).await, TestBroker::start(2).await);
    let mut copy = identity(2, &broker2.addr);
    copy.incarnations.record(5);
    let directory = (BrokerId(2), copy.directory_id);
    broker2.identity.send_replace(Arc::new(copy));
    let last = BrokerStart { number: 1, token: 6 };
    broker1.groups.peers().incarnations().add_registered([(directory, last)].into());
    broker1.groups.peers().register_service(1, Arc::new(EchoService));
    let short_timeout = Duration::from_millis(500);
    let peers = broker2.groups.peers();
    let rejected = peers.call_addr(&broker1.addr, 1, Bytes::from_static(b"hi"), short_timeout).await;
    assert!(matches!(rejected, Err(PeerRpcError::Rejected(_))), "{rejected:?}");
    assert_eq!(
        *peers.incarnations().subscribe_old_copy().borrow(),
        None,
        "the peer may belong to another copy of the cluster"
    );
    peers.incarnations().set_trusted_peers(TrustedPeerAddresses {
        seeds: [broker1.addr.clone()].into(),
        ..TrustedPeerAddresses::default()
    });
    let rejected = peers.call_addr(&broker1.addr, 1, Bytes::from_static(b"hi"), short_timeout).await;
    assert!(matches!(rejected, Err(PeerRpcError::Rejected(_))), "{rejected:?}");
    assert_eq!(
        *peers.incarnations().subscribe_old_copy().borrow(),
        Some(crate::raft::OldCopyEvidence::MissingStart(last))
    );
    assert_eq!(
        broker1.groups.peers().liveness(BrokerId(2)),
        PeerLiveness::Dead,
        "the outdated broker is ignored"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_id_change_closes_the_link() {
    let (broker1, broker2) = (TestBroker::start(1).await, TestBroker::start(2).await);
    connect_brokers(&[&broker1, &broker2]);
    let connected = |broker: &TestBroker, to| {
        broker.groups.peers().health().get(&BrokerId(to)).is_some_and(|health| health.connected)
    };
    wait_until("the brokers are connected", || connected(&broker1, 2) && connected(&broker2, 1)).await;
    let mut foreign = identity(2, &broker2.addr);
    foreign.cluster_id = Some(Uuid::from_u128(0xBAD));
    broker2.identity.send_replace(Arc::new(foreign));
    wait_until("the brokers disconnect from each other", || {
        broker1.groups.peers().liveness(BrokerId(2)) != PeerLiveness::Alive && !connected(&broker2, 1)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identity_change_during_the_handshake_is_sent_to_the_peer() {
    let broker1 = TestBroker::start(1).await;
    let local = identity(2, "");
    let (identity_tx, identity_rx) = watch::channel(Arc::new(local.clone()));
    let env = test_env(Arc::new(TcpNet), Clock::system());
    let broker2 = Arc::new(SharedPeerContext::new(env.clone(), identity_rx, PeerHeartbeatConfig::default()));
    let peer = PeerAddressAndDirectoryId { addr: broker1.addr.clone(), directory_id: Uuid::from_u128(1) };
    broker2.set_addresses([(BrokerId(1), peer)].into());
    // The broker joins another cluster after the handshake, but before its link starts watching for identity
    // changes.
    let join_other_cluster = move |_: &Hello| {
        identity_tx.send_replace(Arc::new(LocalIdentity {
            cluster_id: Some(Uuid::from_u128(0xBAD)),
            ..local.clone()
        }));
    };
    env.tasks.spawn(
        "link",
        Arc::new(OutboundPeerLink::new(LinkTarget::Broker(BrokerId(1)))).run(broker2, join_other_cluster),
    );
    let liveness = || broker1.groups.peers().liveness(BrokerId(2));
    wait_until("the handshake completes", || liveness() == PeerLiveness::Alive).await;
    wait_until("the peer is rejected as foreign", || liveness() != PeerLiveness::Alive).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_on_the_peer_port_closes_only_that_connection() {
    let brokers = start_three_brokers().await;
    let random = Random::from_seed(1);
    for round in 0..40_u64 {
        let mut stream = TcpNet.connect(&brokers[0].addr, TIMEOUT).await.unwrap();
        let mut noise: Vec<u8> = (0..64).flat_map(|_| random.u64().to_le_bytes()).collect();
        if round % 2 == 0 {
            // Put a valid header before the noise, so that the handshake body itself must be rejected.
            noise.splice(0..0, *b"ALTPEER\x01\x01\0\0\0\x80\0\0\0");
        }
        let _ = stream.write_all(&noise).await;
        let mut sink = Vec::new();
        let closed = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut sink)).await;
        drop(stream);
        assert!(closed.is_ok(), "the connection was not closed after invalid input");
    }
    let peers = brokers[0].groups.peers();
    wait_until("the peers are still connected", || {
        peers.health().values().filter(|health| health.connected).count() == 2
    })
    .await;
    assert!(brokers.iter().all(|broker| broker.fatal.reason().is_none()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identity_version_increases_only_when_the_identity_changes() {
    let broker = TestBroker::start(1).await;
    let versions = [false, true, true, false].map(|rejects_writes| {
        broker.identity.send_modify(|identity| Arc::make_mut(identity).rejects_writes = rejects_writes);
        broker.groups.peers().local_hello().identity_version
    });
    assert_eq!(versions, [0, 1, 1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_link_to_self_is_not_reported_as_a_dead_peer() {
    let broker = TestBroker::start(1).await;
    let (peers, local) = (broker.groups.peers(), BrokerId(1));
    peers.call(local, 1, Bytes::new(), TIMEOUT).await.unwrap_err();
    wait_until("the link is dead", || {
        peers.0.failure_detector.liveness(local) == crate::raft::PeerLiveness::Dead
    })
    .await;
    assert!(peers.health().is_empty());
}
