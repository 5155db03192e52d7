//! Tests the HTTP server in isolation, with test routes and real sockets.

#![expect(clippy::unwrap_used, reason = "a panic in a test helper fails the test that called it")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::{ApiMetrics, ConnectionLimiter, RunningFrontend};
use bytes::Bytes;
use engine::config::{LimitsConfig, SecurityConfig};
use engine::runtime::{FatalShutdown, Net as _, TaskScope, TcpNet};
use futures::{FutureExt as _, StreamExt as _};
use http::{Method, StatusCode};
use http_server::{HttpServer, RequestBody, Route, full_response, streaming_response};
use prometheus_client::registry::Registry;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// An upper bound that no step reaches on a healthy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(40);
const OCTET_STREAM: &str = "application/octet-stream";
/// A chunk size that divides no buffer size, so that lost or duplicated data is detected.
const CHUNK_BYTES: usize = 65_521;

async fn start_server(routes: Vec<Route>, limits: LimitsConfig) -> RunningFrontend {
    let listener = TcpNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let connections = ConnectionLimiter::new(
        &limits,
        &SecurityConfig::default(),
        ApiMetrics::new(&mut Registry::default()),
        &Default::default(),
    );
    let tasks = TaskScope::root(FatalShutdown::new());
    RunningFrontend::start("http", listener, Arc::new(HttpServer::new(routes)), None, connections, tasks)
        .unwrap()
}

/// Sends a request and reads the response until the server closes the connection.
async fn send_request(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    tokio::time::timeout(TEST_TIMEOUT, stream.read_to_string(&mut response)).await.unwrap().unwrap();
    response
}

fn get_request(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
}

/// Reads a response head up to the blank line.
async fn read_head(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

fn chunk() -> Vec<u8> {
    (0..=250).cycle().take(CHUNK_BYTES).collect()
}

/// Uses HTTP/1.0, which has no chunked encoding, so the body ends with the connection and can be compared
/// byte for byte.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn body_larger_than_any_buffer_is_streamed_in_both_directions() {
    const CHUNK_COUNT: usize = 512;
    let echo = Route::new(Method::POST, "/echo", TEST_TIMEOUT, |http_request| {
        async move {
            let chunks = futures::stream::unfold(http_request.body, |mut body: RequestBody| async move {
                let chunk = body.next().await.map_err(Into::into).transpose()?;
                Some((chunk, body))
            });
            streaming_response(StatusCode::OK, OCTET_STREAM, chunks.boxed())
        }
        .boxed()
    });
    let server = start_server(vec![echo.with_body(1 << 30)], LimitsConfig::default()).await;
    let (mut response, mut request) = TcpStream::connect(server.address()).await.unwrap().into_split();
    let length = CHUNK_COUNT * CHUNK_BYTES;
    let start = format!("POST /echo HTTP/1.0\r\nContent-Length: {length}\r\n\r\n");
    let sending = async {
        request.write_all(start.as_bytes()).await.unwrap();
        for _ in 0..CHUNK_COUNT {
            request.write_all(&chunk()).await.unwrap();
        }
    };
    let reading = async {
        assert!(read_head(&mut response).await.starts_with("HTTP/1.0 200"));
        let mut read = vec![0; CHUNK_BYTES];
        for _ in 0..CHUNK_COUNT {
            response.read_exact(&mut read).await.unwrap();
            assert!(read == chunk(), "the echoed chunk must equal the sent chunk");
        }
        assert_eq!(response.read(&mut read).await.unwrap(), 0);
    };
    tokio::time::timeout(TEST_TIMEOUT, async { tokio::join!(sending, reading) }).await.unwrap();
    assert!(server.shutdown(TEST_TIMEOUT).await);
}

/// A response is generated only as fast as the client reads it. The stream always has more data and counts
/// how often it is polled. A server without backpressure would consume all of it before the first byte
/// arrived.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streaming_response_applies_backpressure() {
    const CHUNK_COUNT: usize = 4096;
    let generated = Arc::new(AtomicUsize::new(0));
    let counter = generated.clone();
    let long = Route::new(Method::GET, "/long", TEST_TIMEOUT, move |_| {
        let counter = counter.clone();
        let chunks = futures::stream::repeat(Bytes::from(chunk())).take(CHUNK_COUNT).map(move |chunk| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok(chunk)
        });
        std::future::ready(streaming_response(StatusCode::OK, OCTET_STREAM, chunks.boxed())).boxed()
    });
    let server = start_server(vec![long], LimitsConfig::default()).await;
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    stream.write_all(get_request("/long").as_bytes()).await.unwrap();
    assert!(read_head(&mut stream).await.contains("transfer-encoding: chunked"));
    let ahead = generated.load(Ordering::Relaxed);
    assert!(
        (1..CHUNK_COUNT / 2).contains(&ahead),
        "{ahead} chunks were generated for a client that read none"
    );
    drop(stream);
    assert!(server.shutdown(TEST_TIMEOUT).await, "a client disconnect must end the response");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_upgrades_to_another_protocol() {
    let echo = Route::new(Method::GET, "/talk", TEST_TIMEOUT, |http_request| {
        let response = http_request.upgrade("echo", |stream, _stop| async move {
            let (mut from, mut to) = tokio::io::split(stream);
            // The client closes the connection.
            let _ = tokio::io::copy(&mut from, &mut to).await;
            let _ = to.shutdown().await;
        });
        std::future::ready(response).boxed()
    });
    let server = start_server(vec![echo], LimitsConfig::default()).await;
    let plain = send_request(server.address(), &get_request("/talk")).await;
    assert!(plain.starts_with("HTTP/1.1 426") && plain.contains("upgrade: echo\r\n"), "{plain}");
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    // Bytes that directly follow the head already belong to the new protocol.
    let request = "GET /talk HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: other, Echo\r\n\r\nfirst";
    stream.write_all(request.as_bytes()).await.unwrap();
    let upgrade_head = read_head(&mut stream).await;
    assert!(
        upgrade_head.starts_with("HTTP/1.1 101") && upgrade_head.contains("upgrade: echo\r\n"),
        "{upgrade_head}"
    );
    let mut received = [0; 5];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"first");
    stream.write_all(b"\0\xff\r\n\r").await.unwrap();
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"\0\xff\r\n\r");
    stream.shutdown().await.unwrap();
    assert_eq!(stream.read(&mut received).await.unwrap(), 0);
    assert!(server.shutdown(TEST_TIMEOUT).await);
}

/// The handler of an upgraded connection can shut down cleanly when its client stops reading. The paused
/// clock advances whenever all tasks are idle.
#[tokio::test(start_paused = true)]
async fn upgrade_handler_gets_time_to_finish_after_client_times_out() {
    let ended = Arc::new(Notify::new());
    let done = ended.clone();
    let endless = Route::new(Method::GET, "/talk", TEST_TIMEOUT, move |http_request| {
        let done = done.clone();
        let response = http_request.upgrade("endless", move |mut stream, stop| async move {
            let writing = async { while stream.write_all(&[0; 1 << 16]).await.is_ok() {} };
            tokio::select! {
                () = writing => {}
                () = stop.cancelled() => {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    done.notify_one();
                }
            }
        });
        std::future::ready(response).boxed()
    });
    let server = start_server(vec![endless], LimitsConfig::default()).await;
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let request = "GET /talk HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: endless\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    tokio::time::timeout(Duration::from_secs(3600), ended.notified()).await.unwrap();
    assert!(server.shutdown(TEST_TIMEOUT).await);
}

/// A keep-alive client is notified before its connection closes, so that no request is lost. The test
/// advances the clock between requests.
#[tokio::test]
async fn old_connection_ends_with_connection_close_header() {
    let route = Route::new(Method::GET, "/", TEST_TIMEOUT, |_| {
        std::future::ready(full_response(StatusCode::OK, OCTET_STREAM, "")).boxed()
    });
    let server = start_server(vec![route], LimitsConfig::default()).await;
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    for is_last in [false, false, true] {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        assert_eq!(read_head(&mut stream).await.contains("connection: close"), is_last);
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(301)).await;
        tokio::time::resume();
    }
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    assert!(server.shutdown(TEST_TIMEOUT).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_route_has_its_own_timeout() {
    let never =
        |method| Route::new(method, "/never", Duration::from_millis(20), |_| std::future::pending().boxed());
    let fast = Route::new(Method::GET, "/soon", TEST_TIMEOUT, |_| {
        std::future::ready(full_response(StatusCode::OK, OCTET_STREAM, "here")).boxed()
    });
    let server =
        start_server(vec![never(Method::GET), never(Method::DELETE), fast], LimitsConfig::default()).await;
    let both = get_request("/never").replace("Connection: close\r\n", "") + &get_request("/soon");
    let responses = send_request(server.address(), &both).await;
    assert!(responses.starts_with("HTTP/1.1 504"), "{responses}");
    assert!(responses.contains("request timed out after 20 ms"), "{responses}");
    assert!(responses.ends_with("here"), "the connection must stay usable: {responses}");
    assert!(responses.contains("\"definite\":true"), "a timed-out read has no effect: {responses}");
    let timed_out = send_request(server.address(), &get_request("/never").replace("GET", "DELETE")).await;
    assert!(
        timed_out.contains("\"definite\":false"),
        "a timed-out delete may have been applied: {timed_out}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_routed_by_method_and_path() {
    let topic_route = |method| {
        Route::new(method, "/topics/{topic}", TEST_TIMEOUT, |http_request| {
            let text = format!("{} {}", http_request.head.method, http_request.path_param("topic"));
            std::future::ready(full_response(StatusCode::OK, OCTET_STREAM, text)).boxed()
        })
    };
    let server = start_server(
        vec![topic_route(Method::GET), topic_route(Method::DELETE).with_body(8)],
        LimitsConfig::default(),
    )
    .await;
    let address = server.address();
    assert!(send_request(address, &get_request("/topics/a%20b")).await.ends_with("\r\n\r\nGET a b"));
    let request = |method: &str, extra_headers: &str| {
        get_request("/topics/t").replace("GET", method).replace("Host", &format!("{extra_headers}Host"))
    };
    assert!(send_request(address, &request("DELETE", "")).await.ends_with("\r\n\r\nDELETE t"));
    let head_only = send_request(address, &request("HEAD", "")).await;
    assert!(head_only.contains("content-length: 6\r\n") && head_only.ends_with("\r\n\r\n"), "{head_only}");
    let rejected = send_request(address, &request("PUT", "")).await;
    assert!(
        rejected.starts_with("HTTP/1.1 405") && rejected.contains("allow: GET, HEAD, DELETE\r\n"),
        "{rejected}"
    );
    assert!(rejected.contains("application/problem+json"), "{rejected}");
    assert!(send_request(address, &get_request("/topics")).await.starts_with("HTTP/1.1 404"));
    assert!(
        send_request(address, &request("DELETE", "Content-Length: 9\r\n")).await.starts_with("HTTP/1.1 413")
    );
    assert!(send_request(address, "GET /topics/t HTTP/1.1\r\n\r\n").await.starts_with("HTTP/1.1 400"));
    assert!(send_request(address, &request("GET", "Host: y\r\n")).await.starts_with("HTTP/1.1 400"));
    assert!(send_request(address, "GET /topics/t HTTP/1.0\r\n\r\n").await.starts_with("HTTP/1.0 200"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_over_per_address_limit_gets_429() {
    let limits = LimitsConfig { connections_per_address: Some(1), ..Default::default() };
    let server = start_server(Vec::new(), limits).await;
    let first = TcpStream::connect(server.address()).await.unwrap();
    let rejected = send_request(server.address(), &get_request("/")).await;
    assert!(rejected.starts_with("HTTP/1.1 429 Too Many Requests\r\n"), "{rejected}");
    assert!(rejected.contains("limits.connections_per_address"), "{rejected}");
    drop(first);
    // The server notices that the first connection is closed when it reads its EOF.
    while !send_request(server.address(), &get_request("/")).await.starts_with("HTTP/1.1 404") {}
}
