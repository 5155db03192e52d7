//! Tests of the proxy in isolation, with a plain TCP echo server behind it.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::super::link_backend::{LinkEndpoint, LinkShaping, LinkState, LinkStates};
use super::{BrokerPids, TcpProxy};

const TEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long tests wait to confirm that nothing arrives. Long enough for bytes to pass through loopback and
/// two tasks.
const SILENCE_PERIOD: Duration = Duration::from_millis(150);

/// A client proxy in front of an echo server, and a channel with the data that the server received.
struct ProxyFixture {
    links: watch::Sender<LinkStates>,
    proxy_addr: SocketAddr,
    received: mpsc::Receiver<Vec<u8>>,
    _tasks: JoinSet<()>,
}

fn new_proxy(
    target: SocketAddr,
    links: &watch::Sender<LinkStates>,
    peer_pids: Option<BrokerPids>,
) -> TcpProxy {
    TcpProxy { broker: 2, target, peer_pids, links: links.subscribe(), seed: 7 }
}

async fn start_fixture() -> ProxyFixture {
    let echo = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (links, mut tasks) = (watch::Sender::default(), JoinSet::new());
    let proxy_addr = new_proxy(echo.local_addr().unwrap(), &links, None).start(&mut tasks).await.unwrap();
    let (received_tx, received) = mpsc::channel(1000);
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = echo.accept().await {
            connections.spawn(echo_connection(stream, received_tx.clone()));
        }
    });
    ProxyFixture { links, proxy_addr, received, _tasks: tasks }
}

/// Echoes and reports everything that it reads. The end of the stream is reported as `FIN` and an error as
/// `RST`.
async fn echo_connection(mut stream: TcpStream, received_tx: mpsc::Sender<Vec<u8>>) {
    let mut buffer = [0; 64 << 10];
    loop {
        let received = match stream.read(&mut buffer).await {
            Ok(0) => b"FIN".to_vec(),
            Ok(len) => buffer[..len].to_vec(),
            Err(_) => b"RST".to_vec(),
        };
        let is_last = received == b"FIN" || received == b"RST";
        // The reply to the end of the stream shows that the opposite direction still works.
        let _ = stream.write_all(&received).await;
        received_tx.send(received).await.unwrap();
        if is_last {
            return;
        }
    }
}

impl ProxyFixture {
    /// Sets the state of the link from the clients to the broker.
    fn set_link_state(&self, state: LinkState) {
        self.links.send_replace([((LinkEndpoint::Clients, LinkEndpoint::Broker(2)), state)].into());
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.proxy_addr).await.unwrap()
    }

    async fn assert_server_receives(&mut self, expected: &[u8]) {
        let received =
            timeout(TEST_TIMEOUT, self.received.recv()).await.expect("the server received nothing").unwrap();
        assert_eq!(String::from_utf8_lossy(&received), String::from_utf8_lossy(expected));
    }

    async fn assert_server_receives_nothing(&mut self) {
        let received = timeout(SILENCE_PERIOD, self.received.recv()).await;
        assert!(received.is_err(), "the server unexpectedly received {received:?}");
    }
}

async fn assert_reads(stream: &mut TcpStream, expected: &[u8]) {
    let mut actual = vec![0; expected.len()];
    timeout(TEST_TIMEOUT, stream.read_exact(&mut actual))
        .await
        .expect("the client received nothing")
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&actual), String::from_utf8_lossy(expected));
}

async fn assert_reads_nothing(stream: &mut TcpStream) {
    let mut buffer = [0];
    let read = timeout(SILENCE_PERIOD, stream.read(&mut buffer)).await;
    assert!(read.is_err(), "the client unexpectedly read {read:?}");
}

async fn assert_reset(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    let read = timeout(TEST_TIMEOUT, stream.read_to_end(&mut rest))
        .await
        .expect("the connection was not reset in time");
    assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn healthy_link_forwards_data_and_end_of_stream() {
    let mut fixture = start_fixture().await;
    let mut stream = fixture.connect().await;
    stream.write_all(b"one").await.unwrap();
    assert_reads(&mut stream, b"one").await;
    fixture.assert_server_receives(b"one").await;
    stream.shutdown().await.unwrap();
    fixture.assert_server_receives(b"FIN").await;
    assert_reads(&mut stream, b"FIN").await;
}

#[tokio::test]
async fn large_transfer_arrives_intact() {
    let fixture = start_fixture().await;
    let mut stream = fixture.connect().await;
    let sent: Vec<u8> = (0..3_000_000_u32).map(|number| number.to_le_bytes()[0]).collect();
    let (mut reader, mut writer) = stream.split();
    let mut actual = vec![0; sent.len()];
    // The channel can hold everything that the echo server reports, so this test does not need to drain it.
    let both = async { tokio::join!(writer.write_all(&sent), reader.read_exact(&mut actual)) };
    let (wrote, read) = timeout(TEST_TIMEOUT, both).await.unwrap();
    wrote.unwrap();
    read.unwrap();
    assert!(actual == sent);
}

#[tokio::test]
async fn reset_affects_open_and_new_connections() {
    let mut fixture = start_fixture().await;
    let mut stream = fixture.connect().await;
    stream.write_all(b"one").await.unwrap();
    assert_reads(&mut stream, b"one").await;
    fixture.assert_server_receives(b"one").await;
    fixture.set_link_state(LinkState::Reset);
    assert_reset(&mut stream).await;
    fixture.assert_server_receives(b"RST").await;
    assert_reset(&mut fixture.connect().await).await;
    fixture.set_link_state(LinkState::Healthy);
    let mut stream = fixture.connect().await;
    stream.write_all(b"two").await.unwrap();
    assert_reads(&mut stream, b"two").await;
}

#[tokio::test]
async fn black_hole_drops_data_and_resets_the_connection_afterwards() {
    let mut fixture = start_fixture().await;
    let mut stream = fixture.connect().await;
    stream.write_all(b"one").await.unwrap();
    assert_reads(&mut stream, b"one").await;
    fixture.assert_server_receives(b"one").await;
    fixture.set_link_state(LinkState::BlackHole);
    stream.write_all(b"two").await.unwrap();
    fixture.assert_server_receives_nothing().await;
    assert_reads_nothing(&mut stream).await;
    fixture.set_link_state(LinkState::Healthy);
    stream.write_all(b"three").await.unwrap();
    assert_reset(&mut stream).await;
    fixture.assert_server_receives(b"RST").await;
}

#[tokio::test]
async fn idle_connection_survives_a_black_hole() {
    let mut fixture = start_fixture().await;
    let mut stream = fixture.connect().await;
    stream.write_all(b"one").await.unwrap();
    assert_reads(&mut stream, b"one").await;
    fixture.assert_server_receives(b"one").await;
    fixture.set_link_state(LinkState::BlackHole);
    fixture.assert_server_receives_nothing().await;
    fixture.set_link_state(LinkState::Healthy);
    stream.write_all(b"two").await.unwrap();
    assert_reads(&mut stream, b"two").await;
}

#[tokio::test]
async fn held_data_is_delivered_after_the_sender_disconnects() {
    let mut fixture = start_fixture().await;
    let mut stream = fixture.connect().await;
    stream.write_all(b"one").await.unwrap();
    assert_reads(&mut stream, b"one").await;
    fixture.assert_server_receives(b"one").await;
    fixture.set_link_state(LinkState::Held);
    stream.write_all(b"zombie").await.unwrap();
    drop(stream);
    fixture.assert_server_receives_nothing().await;
    fixture.set_link_state(LinkState::Healthy);
    fixture.assert_server_receives(b"zombie").await;
    fixture.assert_server_receives(b"FIN").await;
}

#[tokio::test]
async fn slow_link_delays_chunks_and_preserves_their_order() {
    let fixture = start_fixture().await;
    fixture.set_link_state(LinkState::Shaped(LinkShaping {
        delay_ms: 45,
        jitter_ms: 15,
        ..LinkShaping::default()
    }));
    let min_delay = Duration::from_millis(30);
    let mut stream = fixture.connect().await;
    let started_at = Instant::now();
    for number in 0..50_u8 {
        stream.write_all(&[b'a' + number % 26]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let expected: Vec<u8> = (0..50_u8).map(|number| b'a' + number % 26).collect();
    assert_reads(&mut stream, &expected[..1]).await;
    assert!(started_at.elapsed() >= min_delay * 2, "{:?}", started_at.elapsed());
    assert_reads(&mut stream, &expected[1..]).await;
    // Chunks are delayed concurrently, so fifty chunks take less than fifty delays.
    assert!(started_at.elapsed() < min_delay * 50, "{:?}", started_at.elapsed());
}

#[tokio::test]
async fn narrow_link_delivers_no_more_than_its_bandwidth() {
    let fixture = start_fixture().await;
    fixture.set_link_state(LinkState::Shaped(LinkShaping {
        bytes_per_second: Some(100),
        ..LinkShaping::default()
    }));
    let (mut stream, started_at) = (fixture.connect().await, Instant::now());
    stream.write_all(b"ten bytes.").await.unwrap();
    assert_reads(&mut stream, b"ten bytes.").await;
    assert!(started_at.elapsed() >= Duration::from_millis(100), "{:?}", started_at.elapsed());
}

#[tokio::test]
async fn broker_link_fault_does_not_affect_clients() {
    let mut fixture = start_fixture().await;
    fixture
        .links
        .send_replace([((LinkEndpoint::Broker(1), LinkEndpoint::Broker(2)), LinkState::Reset)].into());
    let mut stream = fixture.connect().await;
    stream.write_all(b"one").await.unwrap();
    assert_reads(&mut stream, b"one").await;
    fixture.assert_server_receives(b"one").await;
}

#[tokio::test]
async fn unknown_peer_or_unreachable_target_resets_the_connection() {
    let (links, mut tasks) = (watch::Sender::default(), JoinSet::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap();
    let proxy_addr = new_proxy(target, &links, Some(BrokerPids::default())).start(&mut tasks).await.unwrap();
    assert_reset(&mut TcpStream::connect(proxy_addr).await.unwrap()).await;
    let proxy_addr = new_proxy(test_support::free_address(), &links, None).start(&mut tasks).await.unwrap();
    assert_reset(&mut TcpStream::connect(proxy_addr).await.unwrap()).await;
}
