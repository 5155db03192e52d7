//! Tests of the proxy in isolation, with a plain TCP echo server behind it.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::super::{End, LinkState, Links, Shape};
use super::{Door, Pids};

const DEADLINE: Duration = Duration::from_secs(20);
/// How long tests wait to confirm that nothing arrives. Long enough for bytes to pass through loopback and
/// two tasks.
const NOTHING_COMES: Duration = Duration::from_millis(150);

/// A client proxy in front of an echo server, and a channel with the data that the server received.
struct World {
    links: watch::Sender<Links>,
    at: SocketAddr,
    heard: mpsc::Receiver<Vec<u8>>,
    _tasks: JoinSet<()>,
}

fn door(target: SocketAddr, links: &watch::Sender<Links>, callers: Option<Pids>) -> Door {
    Door { broker: 2, target, callers, links: links.subscribe(), seed: 7 }
}

async fn world() -> World {
    let echo = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (links, mut tasks) = (watch::Sender::default(), JoinSet::new());
    let at = door(echo.local_addr().unwrap(), &links, None).open(&mut tasks).await.unwrap();
    let (tell, heard) = mpsc::channel(1000);
    tasks.spawn(async move {
        let mut open = JoinSet::new();
        while let Ok((stream, _)) = echo.accept().await {
            open.spawn(answer(stream, tell.clone()));
        }
    });
    World { links, at, heard, _tasks: tasks }
}

/// Echoes and reports everything that it reads. The end of the stream is reported as `FIN` and an error as
/// `RST`.
async fn answer(mut stream: TcpStream, tell: mpsc::Sender<Vec<u8>>) {
    let mut buffer = [0; 64 << 10];
    loop {
        let heard = match stream.read(&mut buffer).await {
            Ok(0) => b"FIN".to_vec(),
            Ok(len) => buffer[..len].to_vec(),
            Err(_) => b"RST".to_vec(),
        };
        let last = heard == b"FIN" || heard == b"RST";
        // The reply to the end of the stream shows that the opposite direction still works.
        let _ = stream.write_all(&heard).await;
        tell.send(heard).await.unwrap();
        if last {
            return;
        }
    }
}

impl World {
    /// Sets the state of the link from the clients to the broker.
    fn set(&self, state: LinkState) {
        self.links.send_replace([((End::Clients, End::Broker(2)), state)].into());
    }

    async fn dial(&self) -> TcpStream {
        TcpStream::connect(self.at).await.unwrap()
    }

    async fn hears(&mut self, want: &[u8]) {
        let heard = timeout(DEADLINE, self.heard.recv()).await.expect("the server received nothing").unwrap();
        assert_eq!(String::from_utf8_lossy(&heard), String::from_utf8_lossy(want));
    }

    async fn hears_nothing(&mut self) {
        let heard = timeout(NOTHING_COMES, self.heard.recv()).await;
        assert!(heard.is_err(), "the server unexpectedly received {heard:?}");
    }
}

async fn reads(stream: &mut TcpStream, want: &[u8]) {
    let mut got = vec![0; want.len()];
    timeout(DEADLINE, stream.read_exact(&mut got)).await.expect("the client received nothing").unwrap();
    assert_eq!(String::from_utf8_lossy(&got), String::from_utf8_lossy(want));
}

async fn reads_nothing(stream: &mut TcpStream) {
    let mut one = [0];
    let read = timeout(NOTHING_COMES, stream.read(&mut one)).await;
    assert!(read.is_err(), "the client unexpectedly read {read:?}");
}

async fn is_reset(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    let read =
        timeout(DEADLINE, stream.read_to_end(&mut rest)).await.expect("the connection was not reset in time");
    assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn bytes_and_ends_of_streams_pass_an_open_door() {
    let mut world = world().await;
    let mut stream = world.dial().await;
    stream.write_all(b"one").await.unwrap();
    reads(&mut stream, b"one").await;
    world.hears(b"one").await;
    stream.shutdown().await.unwrap();
    world.hears(b"FIN").await;
    reads(&mut stream, b"FIN").await;
}

#[tokio::test]
async fn a_large_transfer_arrives_whole() {
    let world = world().await;
    let mut stream = world.dial().await;
    let sent: Vec<u8> = (0..3_000_000_u32).map(|number| number.to_le_bytes()[0]).collect();
    let (mut reader, mut writer) = stream.split();
    let mut got = vec![0; sent.len()];
    // The channel can hold everything that the echo server reports, so this test does not need to drain it.
    let both = async { tokio::join!(writer.write_all(&sent), reader.read_exact(&mut got)) };
    let (wrote, read) = timeout(DEADLINE, both).await.unwrap();
    wrote.unwrap();
    read.unwrap();
    assert!(got == sent);
}

#[tokio::test]
async fn a_reset_hits_open_connections_and_new_ones() {
    let mut world = world().await;
    let mut stream = world.dial().await;
    stream.write_all(b"one").await.unwrap();
    reads(&mut stream, b"one").await;
    world.hears(b"one").await;
    world.set(LinkState::Reset);
    is_reset(&mut stream).await;
    world.hears(b"RST").await;
    is_reset(&mut world.dial().await).await;
    world.set(LinkState::Whole);
    let mut stream = world.dial().await;
    stream.write_all(b"two").await.unwrap();
    reads(&mut stream, b"two").await;
}

#[tokio::test]
async fn a_black_hole_swallows_and_the_connection_is_reset_when_it_ends() {
    let mut world = world().await;
    let mut stream = world.dial().await;
    stream.write_all(b"one").await.unwrap();
    reads(&mut stream, b"one").await;
    world.hears(b"one").await;
    world.set(LinkState::BlackHole);
    stream.write_all(b"two").await.unwrap();
    world.hears_nothing().await;
    reads_nothing(&mut stream).await;
    world.set(LinkState::Whole);
    stream.write_all(b"three").await.unwrap();
    is_reset(&mut stream).await;
    world.hears(b"RST").await;
}

#[tokio::test]
async fn an_idle_connection_outlives_a_black_hole() {
    let mut world = world().await;
    let mut stream = world.dial().await;
    stream.write_all(b"one").await.unwrap();
    reads(&mut stream, b"one").await;
    world.hears(b"one").await;
    world.set(LinkState::BlackHole);
    world.hears_nothing().await;
    world.set(LinkState::Whole);
    stream.write_all(b"two").await.unwrap();
    reads(&mut stream, b"two").await;
}

#[tokio::test]
async fn held_bytes_come_out_of_the_grave_although_their_sender_is_gone() {
    let mut world = world().await;
    let mut stream = world.dial().await;
    stream.write_all(b"one").await.unwrap();
    reads(&mut stream, b"one").await;
    world.hears(b"one").await;
    world.set(LinkState::Held);
    stream.write_all(b"zombie").await.unwrap();
    drop(stream);
    world.hears_nothing().await;
    world.set(LinkState::Whole);
    world.hears(b"zombie").await;
    world.hears(b"FIN").await;
}

#[tokio::test]
async fn a_slow_link_delays_each_piece_and_keeps_their_order() {
    let world = world().await;
    world.set(LinkState::Shaped(Shape { delay_ms: 45, jitter_ms: 15, loss_permille: 0 }));
    let least = Duration::from_millis(30);
    let mut stream = world.dial().await;
    let began = Instant::now();
    for number in 0..50_u8 {
        stream.write_all(&[b'a' + number % 26]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let want: Vec<u8> = (0..50_u8).map(|number| b'a' + number % 26).collect();
    reads(&mut stream, &want[..1]).await;
    assert!(began.elapsed() >= least * 2, "{:?}", began.elapsed());
    reads(&mut stream, &want[1..]).await;
    // Chunks are delayed concurrently, so fifty chunks take less than fifty delays.
    assert!(began.elapsed() < least * 50, "{:?}", began.elapsed());
}

#[tokio::test]
async fn links_differ_by_who_calls() {
    let mut world = world().await;
    world.links.send_replace([((End::Broker(1), End::Broker(2)), LinkState::Reset)].into());
    let mut stream = world.dial().await;
    stream.write_all(b"one").await.unwrap();
    reads(&mut stream, b"one").await;
    world.hears(b"one").await;
}

#[tokio::test]
async fn a_caller_whom_nobody_knows_and_a_target_that_does_not_listen_reset() {
    let (links, mut tasks) = (watch::Sender::default(), JoinSet::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap();
    let at = door(target, &links, Some(Pids::default())).open(&mut tasks).await.unwrap();
    is_reset(&mut TcpStream::connect(at).await.unwrap()).await;
    drop(listener);
    let at = door(target, &links, None).open(&mut tasks).await.unwrap();
    is_reset(&mut TcpStream::connect(at).await.unwrap()).await;
}
