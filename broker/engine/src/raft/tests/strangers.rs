//! Tests of peer RPCs and handshakes, including connections that the peer listener must reject.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use raft_store::Start;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use uuid::Uuid;
use wire::ids::BrokerId;

use super::harness::{Broker, identity, introduce, seams, three, until};
use crate::raft::peer_state::PeerState;
use crate::raft::transport::link::{Link, Target};
use crate::raft::{
    Hello, LocalIdentity, PeerAddress, PeerConfig, PeerError, PeerService, Verdict, Witnesses,
};
use crate::runtime::{Clock, Net, Random, TcpNet};

pub(super) struct Echo;

impl PeerService for Echo {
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

const WAIT: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_answer_refuse_and_are_missed() {
    let brokers = three().await;
    brokers[1].groups.peers().serve(1, Arc::new(Echo));
    let peers = brokers[0].groups.peers();
    until("both peers are connected", || {
        peers.health().values().filter(|health| health.connected).count() == 2
    })
    .await;
    let large = Bytes::from(vec![7; 3 << 20]);
    assert_eq!(peers.call(BrokerId(2), 1, large.clone(), WAIT).await, Ok(large));
    let refused = peers.call(BrokerId(2), 1, Bytes::new(), WAIT).await;
    assert_eq!(refused, Err(PeerError::Refused("empty request from broker 1".into())));
    assert!(matches!(peers.call(BrokerId(2), 9, Bytes::new(), WAIT).await, Err(PeerError::Refused(_))));
    let unknown = peers.call(BrokerId(77), 1, Bytes::from_static(b"x"), WAIT).await;
    assert!(matches!(unknown, Err(PeerError::Unreachable(_))), "{unknown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seed_is_called_by_address_and_both_sides_learn_each_other() {
    let (one, two) = (Broker::start(1).await, Broker::start(2).await);
    two.groups.peers().serve(1, Arc::new(Echo));
    let answer = one.groups.peers().call_addr(&two.addr, 1, Bytes::from_static(b"hi"), WAIT).await;
    assert_eq!(answer, Ok(Bytes::from_static(b"hi")));
    until("each broker has a link to the other", || {
        let linked = |broker: &Broker, to| {
            broker.groups.peers().health().get(&BrokerId(to)).is_some_and(|health| health.connected)
        };
        linked(&one, 2) && linked(&two, 1)
    })
    .await;
    assert_eq!(one.groups.peers().hello(BrokerId(2)).unwrap().peer, two.addr);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_cluster_and_a_second_broker_of_one_number_are_refused() {
    let (one, two) = (Broker::start(1).await, Broker::start(2).await);
    let mut foreign = identity(2, &two.addr);
    foreign.cluster_id = Some(Uuid::from_u128(0xBAD));
    two.identity.send_replace(Arc::new(foreign));
    two.groups.peers().serve(1, Arc::new(Echo));
    let short = Duration::from_millis(500);
    let refused = one.groups.peers().call_addr(&two.addr, 1, Bytes::from_static(b"hi"), short).await;
    assert!(matches!(refused, Err(PeerError::Refused(_))), "{refused:?}");
    assert_eq!(one.groups.peers().verdict(BrokerId(2)), Verdict::Dead, "the handshake never completed");

    let twin = Broker::start(1).await;
    let mut other = identity(1, &twin.addr);
    other.incarnation = Uuid::from_u128(0xBAD);
    twin.identity.send_replace(Arc::new(other));
    let refused = twin.groups.peers().call_addr(&one.addr, 1, Bytes::from_static(b"hi"), short).await;
    assert!(matches!(refused, Err(PeerError::Refused(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_at_an_address_that_nobody_knows_learns_from_a_seed_what_it_is() {
    let (one, two) = (Broker::start(1).await, Broker::start(2).await);
    let mut copy = identity(2, &two.addr);
    copy.starts.begin(5);
    let directory = (BrokerId(2), copy.incarnation);
    two.identity.send_replace(Arc::new(copy));
    let last = Start { number: 1, token: 6 };
    one.groups.peers().proofs().know([(directory, last)].into());
    one.groups.peers().serve(1, Arc::new(Echo));
    let short = Duration::from_millis(500);
    let peers = two.groups.peers();
    let refused = peers.call_addr(&one.addr, 1, Bytes::from_static(b"hi"), short).await;
    assert!(matches!(refused, Err(PeerError::Refused(_))), "{refused:?}");
    assert_eq!(
        *peers.proofs().outdated().borrow(),
        None,
        "the peer may belong to another copy of the cluster"
    );
    peers.proofs().trust(Witnesses { seeds: [one.addr.clone()].into(), ..Witnesses::default() });
    let refused = peers.call_addr(&one.addr, 1, Bytes::from_static(b"hi"), short).await;
    assert!(matches!(refused, Err(PeerError::Refused(_))), "{refused:?}");
    assert_eq!(*peers.proofs().outdated().borrow(), Some(last));
    assert_eq!(one.groups.peers().verdict(BrokerId(2)), Verdict::Dead, "the outdated broker is ignored");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_id_that_changes_under_a_link_ends_it() {
    let (one, two) = (Broker::start(1).await, Broker::start(2).await);
    introduce(&[&one, &two]);
    let connected = |health: &Broker, to| {
        health.groups.peers().health().get(&BrokerId(to)).is_some_and(|health| health.connected)
    };
    until("the brokers are connected", || connected(&one, 2) && connected(&two, 1)).await;
    let mut foreign = identity(2, &two.addr);
    foreign.cluster_id = Some(Uuid::from_u128(0xBAD));
    two.identity.send_replace(Arc::new(foreign));
    until("the brokers disconnect from each other", || {
        one.groups.peers().verdict(BrokerId(2)) != Verdict::Alive && !connected(&two, 1)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_changes_while_a_link_is_made_is_told() {
    let one = Broker::start(1).await;
    let ours = identity(2, "");
    let (tell, told) = watch::channel(Arc::new(ours.clone()));
    let seams = seams(Arc::new(TcpNet), Clock::system());
    let two = Arc::new(PeerState::new(seams.clone(), told, PeerConfig::default()));
    let peer = PeerAddress { addr: one.addr.clone(), incarnation: Uuid::from_u128(1) };
    two.set_addresses([(BrokerId(1), peer)].into());
    // The broker joins another cluster after the handshake, but before its link starts watching for identity
    // changes.
    let joins = move |_: &Hello| {
        tell.send_replace(Arc::new(LocalIdentity {
            cluster_id: Some(Uuid::from_u128(0xBAD)),
            ..ours.clone()
        }));
    };
    seams.tasks.spawn("link", 1, Arc::new(Link::new(Target::Broker(BrokerId(1)))).run(two, joins));
    let verdict = || one.groups.peers().verdict(BrokerId(2));
    until("the handshake completes", || verdict() == Verdict::Alive).await;
    until("the peer is rejected as foreign", || verdict() != Verdict::Alive).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_at_the_peer_port_closes_its_own_connection_and_nothing_else() {
    let brokers = three().await;
    let random = Random::from_seed(1);
    for round in 0..40_u64 {
        let mut stream = TcpNet.connect(&brokers[0].addr, WAIT).await.unwrap();
        let mut noise: Vec<u8> = (0..64).flat_map(|_| random.u64().to_le_bytes()).collect();
        if round % 2 == 0 {
            // Put a valid header before the noise, so that the handshake body itself must be rejected.
            noise.splice(0..0, *b"ALTPEER\x01\x01\0\0\0\x80\0\0\0");
        }
        let _ = stream.write_all(&noise).await;
        let mut sink = Vec::new();
        let closed = tokio::time::timeout(WAIT, stream.read_to_end(&mut sink)).await;
        drop(stream);
        assert!(closed.is_ok(), "the connection was not closed after invalid input");
    }
    let peers = brokers[0].groups.peers();
    until("the peers are still connected", || {
        peers.health().values().filter(|health| health.connected).count() == 2
    })
    .await;
    assert!(brokers.iter().all(|broker| broker.fatal.reason().is_none()));
}
