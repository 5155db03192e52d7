//! Tests of the connection pool. Endpoints are loopback sockets opened by the tests, and host names are
//! resolved by [`FakeDns`], which only connects to loopback addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use engine::runtime::{BoxStream, FatalShutdown, Listener, Net, TcpNet};
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use outbound_http::{HttpProxy, TrustStore};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use super::super::allow_list::AllowList;
use super::super::tls::TlsClient;
use super::*;

/// A generous timeout for operations that should complete immediately.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);
const NO_CONTENT_RESPONSE: &str = "HTTP/1.1 204 No Content\r\n\r\n";

/// A network with scripted DNS: each lookup of a name returns its next set of addresses, and the last set
/// repeats forever.
#[derive(Default)]
struct FakeDns(Mutex<BTreeMap<&'static str, VecDeque<&'static str>>>);

impl FakeDns {
    fn new(names: &[(&'static str, &[&'static str])]) -> Arc<Self> {
        let names = names.iter().map(|(name, addresses)| (*name, addresses.iter().copied().collect()));
        Arc::new(Self(Mutex::new(names.collect())))
    }
}

impl Net for FakeDns {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        TcpNet.listen(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        async move {
            let address: SocketAddr =
                addr.parse().expect("connections must use a validated address, not a host name");
            assert!(address.ip().is_loopback(), "tests may only connect to loopback, not to {address}");
            TcpNet.connect(addr, deadline).await
        }
        .boxed()
    }

    fn lookup<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Arc<[SocketAddr]>>> {
        let (name, port) = addr.rsplit_once(':').unwrap();
        let mut names = self.0.lock().unwrap();
        let addresses = names
            .get_mut(name)
            .map(|entries| if entries.len() > 1 { entries.pop_front() } else { entries.front().copied() });
        let addresses =
            addresses.flatten().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such host"));
        let socket_addr =
            |address: &str| SocketAddr::new(address.parse::<IpAddr>().unwrap(), port.parse().unwrap());
        ready(addresses.map(|entries| {
            entries.split(' ').filter(|address| !address.is_empty()).map(socket_addr).collect()
        }))
        .boxed()
    }
}

/// Creates a pool for `url` with `127.0.0.1` on the allow list.
fn new_pool(url: &str, net: Arc<FakeDns>, tls: TlsClient) -> ConnectionPool {
    let egress = EgressConnector::new(AllowList::new(&["127.0.0.1".to_owned()]), net, tls);
    ConnectionPool::new(
        Arc::new(egress),
        url.parse().unwrap(),
        TaskScope::root(FatalShutdown::new()),
        TEST_TIMEOUT,
    )
}

fn tls_without_roots() -> TlsClient {
    TlsClient::new(|| ready(TrustStore::new([])).boxed())
}

fn request() -> Request<Full<Bytes>> {
    Request::post("/in").header("host", "test").body(Full::from("hello")).unwrap()
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind(test_support::free_address()).await.unwrap();
    let url = format!("http://{}/in", listener.local_addr().unwrap());
    (listener, url)
}

/// Reads one test request to its end. Returns `false` if the connection closes first.
async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> bool {
    let mut text = Vec::new();
    while !text.ends_with(b"hello") {
        let mut byte = [0];
        if stream.read(&mut byte).await.unwrap_or(0) == 0 {
            return false;
        }
        text.push(byte[0]);
    }
    true
}

/// Serves `requests_per_connection` requests on each connection, and reports the connection's index for each
/// request.
fn serve(
    listener: TcpListener,
    response: &'static str,
    requests_per_connection: usize,
) -> mpsc::Receiver<usize> {
    let (sender, receiver) = mpsc::channel(100);
    TaskScope::root(FatalShutdown::new()).spawn("endpoint", async move {
        for index in 0..=usize::MAX {
            let (mut stream, _) = listener.accept().await.unwrap();
            for _ in 0..requests_per_connection {
                if !read_request(&mut stream).await {
                    break;
                }
                let _ = sender.send(index).await;
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        }
    });
    receiver
}

/// Sends one request to an endpoint that reads it and then runs `endpoint`. Returns the result.
async fn send_to_endpoint<F: Future<Output = ()> + Send + 'static>(
    timeout: Duration,
    endpoint: impl FnOnce(TcpStream) -> F + Send + 'static,
) -> Result<EndpointResponse, RequestError> {
    let (listener, url) = listen().await;
    TaskScope::root(FatalShutdown::new()).spawn("endpoint", async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        read_request(&mut stream).await;
        endpoint(stream).await;
    });
    let pool = new_pool(&url, Arc::default(), tls_without_roots());
    let sending = pool.send(request(), timeout);
    tokio::time::timeout(TEST_TIMEOUT, sending).await.expect("the request completes")
}

#[tokio::test]
async fn connection_is_reused_and_replaced_when_endpoint_closes_it() {
    let (listener, url) = listen().await;
    let mut receiver = serve(listener, NO_CONTENT_RESPONSE, 3);
    let pool = new_pool(&url, Arc::default(), tls_without_roots());
    let mut used = Vec::new();
    for _ in 0..7 {
        let response = pool.send(request(), TEST_TIMEOUT).await.unwrap();
        assert_eq!((response.status, response.is_complete), (StatusCode::NO_CONTENT, true));
        used.push(receiver.recv().await.unwrap());
    }
    assert_eq!(used, [0, 0, 0, 1, 1, 1, 2], "a connection closed while idle is replaced transparently");
}

#[tokio::test]
async fn redirects_are_returned_and_not_followed() {
    let (listener, url) = listen().await;
    let redirect = "HTTP/1.1 307 Temporary Redirect\r\nlocation: http://127.0.0.1:1/\r\nretry-after: 7\r\ncontent-length: 4\r\n\r\ngone";
    let mut receiver = serve(listener, redirect, 9);
    let response =
        new_pool(&url, Arc::default(), tls_without_roots()).send(request(), TEST_TIMEOUT).await.unwrap();
    assert_eq!((response.status, response.body_prefix.as_str()), (StatusCode::TEMPORARY_REDIRECT, "gone"));
    assert_eq!(response.retry_after.as_deref(), Some("7"));
    assert_eq!(receiver.recv().await, Some(0));
    assert!(receiver.try_recv().is_err(), "only one request is sent");
}

#[tokio::test]
async fn endless_response_body_is_read_up_to_limit() {
    let response = send_to_endpoint(TEST_TIMEOUT, async |mut stream| {
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 1073741824\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        while stream.write_all(&[b'x'; 4_096]).await.is_ok() {}
    });
    let response = response.await.unwrap();
    assert_eq!((response.status, response.is_complete), (StatusCode::OK, false));
    assert_eq!(response.body_prefix.len(), BODY_PREFIX_BYTES);
}

/// A response counts once its status has arrived, regardless of what happens to the body.
#[tokio::test]
async fn status_is_returned_even_if_body_is_incomplete() {
    let short = Duration::from_secs(1);
    let respond_with = |head: &'static str, trickles: bool| {
        send_to_endpoint(short, async move |mut stream| {
            stream.write_all(head.as_bytes()).await.unwrap();
            while trickles && stream.write_all(b"x").await.is_ok() {
                tokio::time::sleep(short / 3).await;
            }
            if head.contains("reset") {
                stream.set_zero_linger().unwrap();
            } else {
                let _ = stream.read(&mut [0]).await;
            }
        })
    };
    let (trickling, silent, reset) = tokio::join!(
        respond_with("HTTP/1.1 200 OK\r\ncontent-length: 60\r\n\r\n", true),
        respond_with("HTTP/1.1 201 Created\r\n\r\n", false),
        respond_with("HTTP/1.1 202 Accepted\r\nx: reset\r\ncontent-length: 60\r\n\r\n", false),
    );
    for (response, status) in [(trickling, 200), (silent, 201), (reset, 202)] {
        let response = response.unwrap();
        assert_eq!((response.status.as_u16(), response.is_complete), (status, false));
    }
}

/// A response that arrives before the request was fully read counts, whether the endpoint then closes the
/// connection or keeps it open.
#[tokio::test]
async fn early_response_is_received() {
    let large = || Request::post("/in").body(Full::from(vec![b'x'; 8 << 20])).unwrap();
    for closes in [true, false] {
        let (listener, url) = listen().await;
        TaskScope::root(FatalShutdown::new()).spawn("endpoint", async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                stream.read_exact(&mut [0; 100]).await.unwrap();
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
                if !closes {
                    open.push(stream);
                }
            }
        });
        let pool = new_pool(&url, Arc::default(), tls_without_roots());
        for _ in 0..5 {
            let response = pool.send(large(), TEST_TIMEOUT).await.unwrap();
            assert_eq!((response.status, response.is_complete), (StatusCode::OK, true));
        }
    }
}

#[tokio::test]
async fn missing_response_times_out() {
    let silent = send_to_endpoint(Duration::from_millis(300), async |stream| {
        std::future::pending::<()>().await;
        drop(stream);
    });
    assert!(matches!(silent.await, Err(RequestError::Timeout(_))));
}

#[tokio::test]
async fn invalid_http_response_is_an_error() {
    for response in ["SSH-2.0-OpenSSH_9.2\r\n", "", "HTTP/1.1 200 OK\r\nx: "] {
        let result = send_to_endpoint(TEST_TIMEOUT, async move |mut stream| {
            stream.write_all(response.as_bytes()).await.unwrap();
        });
        assert!(matches!(result.await, Err(RequestError::ConnectionLost(_))), "{response:?}");
    }
    let huge = send_to_endpoint(TEST_TIMEOUT, async |mut stream| {
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nx: ").await;
        while stream.write_all(&[b'x'; 4_096]).await.is_ok() {}
    });
    assert!(
        matches!(huge.await, Err(RequestError::ConnectionLost(_))),
        "endless response headers are an error"
    );
}

#[tokio::test]
async fn addresses_are_validated_on_every_lookup() {
    let net =
        FakeDns::new(&[("rebinding.example", &["1.1.1.1", "169.254.169.254"]), ("none.example", &[""])]);
    let egress = EgressConnector::new(AllowList::default(), net, tls_without_roots());
    let url = "http://rebinding.example/".parse().unwrap();
    assert_eq!(egress.resolve(&url).await.unwrap()[0].to_string(), "1.1.1.1:80");
    assert!(matches!(egress.resolve(&url).await, Err(ConnectError::Forbidden(_))));
    for unknown in ["http://nobody.example/", "http://none.example/"] {
        let error = egress.resolve(&unknown.parse().unwrap()).await.unwrap_err();
        assert!(matches!(error, ConnectError::Failed(..)), "{error}");
    }
}

/// The broker must not even connect to a forbidden address. A listener at that address would see the
/// connection.
#[tokio::test]
async fn forbidden_address_is_never_connected_to() {
    let (listener, url) = listen().await;
    let port = listener.local_addr().unwrap().port();
    let net = FakeDns::new(&[("hooks.example", &["127.0.0.1"])]);
    for url in [url, format!("http://hooks.example:{port}/"), format!("http://[::ffff:7f00:1]:{port}/")] {
        let egress = EgressConnector::new(
            AllowList::new(&["10.0.0.0/8".to_owned()]),
            net.clone(),
            tls_without_roots(),
        );
        let tasks = TaskScope::root(FatalShutdown::new());
        let pool = ConnectionPool::new(Arc::new(egress), url.parse().unwrap(), tasks, TEST_TIMEOUT);
        let result = pool.send(request(), TEST_TIMEOUT).await;
        assert!(
            matches!(result, Err(RequestError::Connect(ConnectError::Forbidden(_)))),
            "{url}: {result:?}"
        );
    }
    assert!(listener.accept().now_or_never().is_none());
}

/// Serves one request over TLS with a certificate for `hooks.example`. Returns the port and a TLS client that
/// trusts the certificate.
async fn serve_tls() -> (u16, TlsClient) {
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(["hooks.example".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key)
        .unwrap();
    let (listener, _) = listen().await;
    let port = listener.local_addr().unwrap().port();
    TaskScope::root(FatalShutdown::new()).spawn("endpoint", async move {
        let (stream, _) = listener.accept().await.unwrap();
        // The client may reject the certificate.
        if let Ok(mut stream) = TlsAcceptor::from(Arc::new(config)).accept(stream).await {
            serve_one_request(&mut stream).await;
        }
    });
    let root = cert.der().clone();
    (port, TlsClient::new(move || ready(TrustStore::new([root.clone()])).boxed()))
}

/// An endpoint that only the proxy can resolve is reached through the proxy, with end-to-end TLS.
#[tokio::test]
async fn public_endpoint_is_reached_through_proxy() {
    let (port, trusting_tls) = serve_tls().await;
    let (listener, _) = listen().await;
    let proxy_url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, mut receiver) = mpsc::channel(9);
    TaskScope::root(FatalShutdown::new()).spawn("proxy", async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut connect_request = Vec::new();
            while !connect_request.ends_with(b"\r\n\r\n") {
                connect_request.push(stream.read_u8().await.unwrap());
            }
            let connect_request = String::from_utf8(connect_request).unwrap();
            let is_known = connect_request.starts_with("CONNECT hooks.example:");
            sender.send(connect_request).await.unwrap();
            if is_known {
                stream.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").await.unwrap();
                let mut endpoint = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut stream, &mut endpoint).await;
            } else {
                stream.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await.unwrap();
            }
        }
    });
    let proxy = || HttpProxy::from_env(|name| (name == "https_proxy").then(|| proxy_url.clone())).unwrap();
    let egress = EgressConnector::new(AllowList::default(), Arc::<FakeDns>::default(), trusting_tls)
        .with_proxy(proxy());
    let egress = Arc::new(egress);
    let pool_for = |url: &str| {
        ConnectionPool::new(
            egress.clone(),
            url.parse().unwrap(),
            TaskScope::root(FatalShutdown::new()),
            TEST_TIMEOUT,
        )
    };
    let response = pool_for("https://hooks.example:8443/").send(request(), TEST_TIMEOUT).await.unwrap();
    assert_eq!(response.status, StatusCode::NO_CONTENT);
    assert_eq!(
        receiver.recv().await.unwrap(),
        "CONNECT hooks.example:8443 HTTP/1.1\r\nhost: hooks.example:8443\r\n\r\n"
    );
    let error =
        pool_for("https://other.example/").send(request(), TEST_TIMEOUT).await.unwrap_err().to_string();
    assert_eq!(
        error,
        "failed to connect to other.example through the proxy: the proxy responded with 403 Forbidden"
    );
    for unproxied_url in ["https://127.0.0.1/", "http://hooks.example/"] {
        let result = pool_for(unproxied_url).send(request(), TEST_TIMEOUT).await;
        assert!(
            matches!(
                result,
                Err(RequestError::Connect(ConnectError::Forbidden(_) | ConnectError::Failed(..)))
            ),
            "{unproxied_url}"
        );
    }
}

async fn serve_one_request(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    if read_request(stream).await {
        stream.write_all(NO_CONTENT_RESPONSE.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        read_request(stream).await;
    }
}

#[tokio::test]
async fn https_endpoint_certificate_is_verified() {
    let names = || FakeDns::new(&[("hooks.example", &["127.0.0.1"]), ("other.example", &["127.0.0.1"])]);
    let (port, trusting_tls) = serve_tls().await;
    let valid = new_pool(&format!("https://hooks.example:{port}/"), names(), trusting_tls);
    assert_eq!(valid.send(request(), TEST_TIMEOUT).await.unwrap().status, StatusCode::NO_CONTENT);
    let (port, trusting_tls) = serve_tls().await;
    let other_name = new_pool(&format!("https://other.example:{port}/"), names(), trusting_tls);
    let (port, _) = serve_tls().await;
    let without_roots = new_pool(&format!("https://hooks.example:{port}/"), names(), tls_without_roots());
    let (listener, _) = listen().await;
    let port = listener.local_addr().unwrap().port();
    TaskScope::root(FatalShutdown::new()).spawn("endpoint", async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        read_request(&mut stream).await;
    });
    let (_, trusting_tls) = serve_tls().await;
    let plain = new_pool(&format!("https://hooks.example:{port}/"), names(), trusting_tls);
    let (port, _) = serve_tls().await;
    let (_, trusting_tls) = serve_tls().await;
    let untrusted = new_pool(&format!("https://hooks.example:{port}/"), names(), trusting_tls);
    for (pool, expected_text, code) in [
        (other_name, "certificate", "tls_name"),
        (without_roots, "SSL_CERT_FILE", "tls_failed"),
        (plain, "TLS handshake", "tls_failed"),
        (untrusted, "certificate", "tls_untrusted"),
    ] {
        let fault = pool.send(request(), Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(fault.code(), code);
        let error = fault.to_string();
        assert!(error.contains(expected_text), "{error}");
    }
}

/// A probe checks that the endpoint is reachable, sends no data, and is subject to the same allow list as a
/// request.
#[tokio::test]
async fn probe_connects_without_sending_request() {
    let (listener, url) = listen().await;
    let allowed = new_pool(&url, Arc::default(), tls_without_roots());
    let (probe, bytes_read) = tokio::join!(allowed.probe(), async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read(&mut [0]).await.unwrap()
    });
    assert_eq!((probe.is_ok(), bytes_read), (true, 0));
    let egress = EgressConnector::new(AllowList::default(), Arc::<FakeDns>::default(), tls_without_roots());
    let forbidden = ConnectionPool::new(
        Arc::new(egress),
        url.parse().unwrap(),
        TaskScope::root(FatalShutdown::new()),
        TEST_TIMEOUT,
    );
    assert_eq!(forbidden.probe().await.unwrap_err().code(), "not_allowed");
    assert!(listener.accept().now_or_never().is_none());
    drop(listener);
    assert_eq!(allowed.probe().await.unwrap_err().code(), "refused");
}

/// An endpoint that accepts the connection but never completes the TLS handshake fails after the connect
/// timeout, not the request timeout.
#[tokio::test]
async fn connect_timeout_applies_to_tls_handshake() {
    let (listener, _) = listen().await;
    let url = format!("https://{}/", listener.local_addr().unwrap());
    let (_, trusting_tls) = serve_tls().await;
    let egress = EgressConnector::new(
        AllowList::new(&["127.0.0.1".to_owned()]),
        Arc::<FakeDns>::default(),
        trusting_tls,
    );
    let short = Duration::from_millis(200);
    let silent = ConnectionPool::new(
        Arc::new(egress),
        url.parse().unwrap(),
        TaskScope::root(FatalShutdown::new()),
        short,
    );
    let error = silent.send(request(), TEST_TIMEOUT).await.unwrap_err();
    assert_eq!((error.code(), error.to_string().contains("within 200 ms")), ("timeout", true), "{error}");
}
