//! Tests the HTTP server in isolation, with test routes and real sockets.

#![expect(clippy::unwrap_used, reason = "a panic in a test helper fails the test that called it")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::{ApiMetrics, Connections, OpenDoor};
use bytes::Bytes;
use engine::config::{LimitsConfig, SecurityConfig};
use engine::runtime::{Fatal, Net as _, Tasks, TcpNet};
use futures::{FutureExt as _, StreamExt as _};
use http::{Method, StatusCode};
use http_server::{HttpServer, RequestBody, Route, streamed, whole};
use prometheus_client::registry::Registry;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// An upper bound that no step reaches on a healthy machine.
const PATIENCE: Duration = Duration::from_secs(40);
const BINARY: &str = "application/octet-stream";
/// A chunk size that divides no buffer size, so that lost or duplicated data is detected.
const PIECE: usize = 65_521;

async fn open(routes: Vec<Route>, limits: LimitsConfig) -> OpenDoor {
    let listener = TcpNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let connections =
        Connections::new(&limits, &SecurityConfig::default(), ApiMetrics::new(&mut Registry::default()));
    let tasks = Tasks::root(Fatal::new());
    OpenDoor::start(("http", listener), (Arc::new(HttpServer::new(routes)), None), connections, tasks)
        .unwrap()
}

/// Sends a request and reads the response until the server closes the connection.
async fn ask(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    tokio::time::timeout(PATIENCE, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    answer
}

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
}

/// Reads a response head up to the blank line.
async fn head(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

fn piece() -> Vec<u8> {
    (0..=250).cycle().take(PIECE).collect()
}

/// Uses HTTP/1.0, which has no chunked encoding, so the body ends with the connection and can be compared
/// byte for byte.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_longer_than_any_buffer_goes_through_in_both_directions() {
    const PIECES: usize = 512;
    let echo = Route::new(Method::POST, "/echo", PATIENCE, |call| {
        async move {
            let pieces = futures::stream::unfold(call.body, |mut body: RequestBody| async move {
                let piece = body.next().await.map_err(Into::into).transpose()?;
                Some((piece, body))
            });
            streamed(StatusCode::OK, BINARY, pieces.boxed())
        }
        .boxed()
    });
    let door = open(vec![echo.with_body(1 << 30)], LimitsConfig::default()).await;
    let (mut answer, mut request) = TcpStream::connect(door.address()).await.unwrap().into_split();
    let length = PIECES * PIECE;
    let start = format!("POST /echo HTTP/1.0\r\nContent-Length: {length}\r\n\r\n");
    let sending = async {
        request.write_all(start.as_bytes()).await.unwrap();
        for _ in 0..PIECES {
            request.write_all(&piece()).await.unwrap();
        }
    };
    let reading = async {
        assert!(head(&mut answer).await.starts_with("HTTP/1.0 200"));
        let mut read = vec![0; PIECE];
        for _ in 0..PIECES {
            answer.read_exact(&mut read).await.unwrap();
            assert!(read == piece(), "the echoed chunk must equal the sent chunk");
        }
        assert_eq!(answer.read(&mut read).await.unwrap(), 0);
    };
    tokio::time::timeout(PATIENCE, async { tokio::join!(sending, reading) }).await.unwrap();
    assert!(door.shutdown(PATIENCE).await);
}

/// A response is generated only as fast as the client reads it. The stream always has more data and counts
/// how often it is polled. A server without backpressure would consume all of it before the first byte
/// arrived.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_waits_for_a_slow_client() {
    const PIECES: usize = 4096;
    let made = Arc::new(AtomicUsize::new(0));
    let counted = made.clone();
    let long = Route::new(Method::GET, "/long", PATIENCE, move |_| {
        let counted = counted.clone();
        let pieces = futures::stream::repeat(Bytes::from(piece())).take(PIECES).map(move |piece| {
            counted.fetch_add(1, Ordering::Relaxed);
            Ok(piece)
        });
        std::future::ready(streamed(StatusCode::OK, BINARY, pieces.boxed())).boxed()
    });
    let door = open(vec![long], LimitsConfig::default()).await;
    let mut stream = TcpStream::connect(door.address()).await.unwrap();
    stream.write_all(get("/long").as_bytes()).await.unwrap();
    assert!(head(&mut stream).await.contains("transfer-encoding: chunked"));
    let ahead = made.load(Ordering::Relaxed);
    assert!((1..PIECES / 2).contains(&ahead), "{ahead} chunks were generated for a client that read none");
    drop(stream);
    assert!(door.shutdown(PATIENCE).await, "a client disconnect must end the response");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_goes_over_to_another_protocol() {
    let echo = Route::new(Method::GET, "/talk", PATIENCE, |call| {
        let answer = call.upgrade("echo", |stream, _stop| async move {
            let (mut from, mut to) = tokio::io::split(stream);
            // The client closes the connection.
            let _ = tokio::io::copy(&mut from, &mut to).await;
            let _ = to.shutdown().await;
        });
        std::future::ready(answer).boxed()
    });
    let door = open(vec![echo], LimitsConfig::default()).await;
    let plain = ask(door.address(), &get("/talk")).await;
    assert!(plain.starts_with("HTTP/1.1 426") && plain.contains("upgrade: echo\r\n"), "{plain}");
    let mut stream = TcpStream::connect(door.address()).await.unwrap();
    // Bytes that directly follow the head already belong to the new protocol.
    let request = "GET /talk HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: other, Echo\r\n\r\nfirst";
    stream.write_all(request.as_bytes()).await.unwrap();
    let agreed = head(&mut stream).await;
    assert!(agreed.starts_with("HTTP/1.1 101") && agreed.contains("upgrade: echo\r\n"), "{agreed}");
    let mut heard = [0; 5];
    stream.read_exact(&mut heard).await.unwrap();
    assert_eq!(&heard, b"first");
    stream.write_all(b"\0\xff\r\n\r").await.unwrap();
    stream.read_exact(&mut heard).await.unwrap();
    assert_eq!(&heard, b"\0\xff\r\n\r");
    stream.shutdown().await.unwrap();
    assert_eq!(stream.read(&mut heard).await.unwrap(), 0);
    assert!(door.shutdown(PATIENCE).await);
}

/// The handler of an upgraded connection can shut down cleanly when its client stops reading. The paused
/// clock advances whenever all tasks are idle.
#[tokio::test(start_paused = true)]
async fn a_protocol_has_time_to_end_when_its_client_is_cut_off() {
    let ended = Arc::new(Notify::new());
    let done = ended.clone();
    let endless = Route::new(Method::GET, "/talk", PATIENCE, move |call| {
        let done = done.clone();
        let answer = call.upgrade("endless", move |mut stream, stop| async move {
            let talking = async { while stream.write_all(&[0; 1 << 16]).await.is_ok() {} };
            tokio::select! {
                () = talking => {}
                () = stop.cancelled() => {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    done.notify_one();
                }
            }
        });
        std::future::ready(answer).boxed()
    });
    let door = open(vec![endless], LimitsConfig::default()).await;
    let mut stream = TcpStream::connect(door.address()).await.unwrap();
    let request = "GET /talk HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: endless\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    tokio::time::timeout(Duration::from_secs(3600), ended.notified()).await.unwrap();
    assert!(door.shutdown(PATIENCE).await);
}

/// A keep-alive client is notified before its connection closes, so that no request is lost. The test
/// advances the clock between requests.
#[tokio::test]
async fn an_old_connection_ends_with_an_answer_that_says_so() {
    let here = Route::new(Method::GET, "/", PATIENCE, |_| {
        std::future::ready(whole(StatusCode::OK, BINARY, "")).boxed()
    });
    let door = open(vec![here], LimitsConfig::default()).await;
    let mut stream = TcpStream::connect(door.address()).await.unwrap();
    for is_last in [false, false, true] {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        assert_eq!(head(&mut stream).await.contains("connection: close"), is_last);
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(301)).await;
        tokio::time::resume();
    }
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    assert!(door.shutdown(PATIENCE).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_route_has_its_own_deadline() {
    let never =
        |method| Route::new(method, "/never", Duration::from_millis(20), |_| std::future::pending().boxed());
    let soon = Route::new(Method::GET, "/soon", PATIENCE, |_| {
        std::future::ready(whole(StatusCode::OK, BINARY, "here")).boxed()
    });
    let door = open(vec![never(Method::GET), never(Method::DELETE), soon], LimitsConfig::default()).await;
    let both = get("/never").replace("Connection: close\r\n", "") + &get("/soon");
    let answers = ask(door.address(), &both).await;
    assert!(answers.starts_with("HTTP/1.1 504"), "{answers}");
    assert!(answers.contains("request timed out after 20 ms"), "{answers}");
    assert!(answers.ends_with("here"), "the connection must stay usable: {answers}");
    assert!(answers.contains("\"definite\":true"), "a timed-out read has no effect: {answers}");
    let late = ask(door.address(), &get("/never").replace("GET", "DELETE")).await;
    assert!(late.contains("\"definite\":false"), "a timed-out delete may have been applied: {late}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_decides_who_answers() {
    let named = |method| {
        Route::new(method, "/topics/{topic}", PATIENCE, |call| {
            let text = format!("{} {}", call.head.method, call.parameter("topic"));
            std::future::ready(whole(StatusCode::OK, BINARY, text)).boxed()
        })
    };
    let door =
        open(vec![named(Method::GET), named(Method::DELETE).with_body(8)], LimitsConfig::default()).await;
    let address = door.address();
    assert!(ask(address, &get("/topics/a%20b")).await.ends_with("\r\n\r\nGET a b"));
    let request = |method: &str, more: &str| {
        get("/topics/t").replace("GET", method).replace("Host", &format!("{more}Host"))
    };
    assert!(ask(address, &request("DELETE", "")).await.ends_with("\r\n\r\nDELETE t"));
    let head_only = ask(address, &request("HEAD", "")).await;
    assert!(head_only.contains("content-length: 6\r\n") && head_only.ends_with("\r\n\r\n"), "{head_only}");
    let refused = ask(address, &request("PUT", "")).await;
    assert!(
        refused.starts_with("HTTP/1.1 405") && refused.contains("allow: GET, HEAD, DELETE\r\n"),
        "{refused}"
    );
    assert!(refused.contains("application/problem+json"), "{refused}");
    assert!(ask(address, &get("/topics")).await.starts_with("HTTP/1.1 404"));
    assert!(ask(address, &request("DELETE", "Content-Length: 9\r\n")).await.starts_with("HTTP/1.1 413"));
    assert!(ask(address, "GET /topics/t HTTP/1.1\r\n\r\n").await.starts_with("HTTP/1.1 400"));
    assert!(ask(address, &request("GET", "Host: y\r\n")).await.starts_with("HTTP/1.1 400"));
    assert!(ask(address, "GET /topics/t HTTP/1.0\r\n\r\n").await.starts_with("HTTP/1.0 200"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_too_many_of_one_address_is_told_so() {
    let limits = LimitsConfig { connections_per_address: Some(1), ..Default::default() };
    let door = open(Vec::new(), limits).await;
    let first = TcpStream::connect(door.address()).await.unwrap();
    let refused = ask(door.address(), &get("/")).await;
    assert!(refused.starts_with("HTTP/1.1 429 Too Many Requests\r\n"), "{refused}");
    assert!(refused.contains("limits.connections_per_address"), "{refused}");
    drop(first);
    // The server notices that the first connection is closed when it reads its EOF.
    while !ask(door.address(), &get("/")).await.starts_with("HTTP/1.1 404") {}
}
