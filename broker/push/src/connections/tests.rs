//! Tests of the connection pool. Endpoints are loopback sockets opened by the tests, and host names are
//! resolved by [`FakeDns`], which only connects to loopback addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use engine::runtime::{BoxStream, Fatal, Listener, Net, TcpNet};
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use super::super::allow::AllowList;
use super::super::proxy::Proxy;
use super::super::tls::Tls;
use super::*;

/// A generous timeout for operations that should complete immediately.
const PATIENCE: Duration = Duration::from_secs(20);
const FINE: &str = "HTTP/1.1 204 No Content\r\n\r\n";

/// A network with scripted DNS: each lookup of a name returns its next set of addresses, and the last set
/// repeats forever.
#[derive(Default)]
struct Names(Mutex<BTreeMap<&'static str, VecDeque<&'static str>>>);

impl Names {
    fn of(names: &[(&'static str, &[&'static str])]) -> Arc<Self> {
        let names = names.iter().map(|(name, found)| (*name, found.iter().copied().collect()));
        Arc::new(Self(Mutex::new(names.collect())))
    }
}

impl Net for Names {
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
        let found =
            names.get_mut(name).map(|all| if all.len() > 1 { all.pop_front() } else { all.front().copied() });
        let found = found.flatten().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such host"));
        let at = |address: &str| SocketAddr::new(address.parse::<IpAddr>().unwrap(), port.parse().unwrap());
        ready(found.map(|all| all.split(' ').filter(|one| !one.is_empty()).map(at).collect())).boxed()
    }
}

/// Creates a pool for `url` with `127.0.0.1` on the allow list.
fn connections(url: &str, net: Arc<Names>, tls: Tls) -> Connections {
    let gate = Gate::new(AllowList::new(&["127.0.0.1".to_owned()]), net, tls);
    Connections::new(Arc::new(gate), url.parse().unwrap(), Tasks::root(Fatal::new()), PATIENCE)
}

fn untrusting() -> Tls {
    Tls::new(|| ready(Vec::new()).boxed())
}

fn request() -> Request<Full<Bytes>> {
    Request::post("/in").header("host", "test").body(Full::from("hello")).unwrap()
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/in", listener.local_addr().unwrap());
    (listener, url)
}

/// Reads one test request to its end. Returns `false` if the connection closes first.
async fn heard(stream: &mut (impl AsyncRead + Unpin)) -> bool {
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
fn serve(listener: TcpListener, answer: &'static str, on_each: usize) -> mpsc::Receiver<usize> {
    let (tell, told) = mpsc::channel(100);
    Tasks::root(Fatal::new()).spawn("endpoint", 0, async move {
        for number in 0.. {
            let (mut stream, _) = listener.accept().await.unwrap();
            for _ in 0..on_each {
                if !heard(&mut stream).await {
                    break;
                }
                let _ = tell.send(number).await;
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        }
    });
    told
}

/// Sends one request to an endpoint that reads it and then runs `endpoint`. Returns the result.
async fn answered<F: Future<Output = ()> + Send + 'static>(
    within: Duration,
    endpoint: impl FnOnce(TcpStream) -> F + Send + 'static,
) -> Result<Answer, Fault> {
    let (listener, url) = listen().await;
    Tasks::root(Fatal::new()).spawn("endpoint", 0, async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        heard(&mut stream).await;
        endpoint(stream).await;
    });
    let connections = connections(&url, Arc::default(), untrusting());
    let exchange = connections.exchange(request(), within);
    tokio::time::timeout(PATIENCE, exchange).await.expect("the request completes")
}

#[tokio::test]
async fn a_connection_is_used_again_and_replaced_when_the_endpoint_closes_it() {
    let (listener, url) = listen().await;
    let mut told = serve(listener, FINE, 3);
    let connections = connections(&url, Arc::default(), untrusting());
    let mut used = Vec::new();
    for _ in 0..7 {
        let answer = connections.exchange(request(), PATIENCE).await.unwrap();
        assert_eq!((answer.status, answer.is_whole), (StatusCode::NO_CONTENT, true));
        used.push(told.recv().await.unwrap());
    }
    assert_eq!(used, [0, 0, 0, 1, 1, 1, 2], "a connection closed while idle is replaced transparently");
}

#[tokio::test]
async fn redirects_are_answers_like_others() {
    let (listener, url) = listen().await;
    let moved = "HTTP/1.1 307 Temporary Redirect\r\nlocation: http://127.0.0.1:1/\r\nretry-after: 7\r\ncontent-length: 4\r\n\r\ngone";
    let mut told = serve(listener, moved, 9);
    let answer = connections(&url, Arc::default(), untrusting()).exchange(request(), PATIENCE).await.unwrap();
    assert_eq!((answer.status, answer.text.as_str()), (StatusCode::TEMPORARY_REDIRECT, "gone"));
    assert_eq!(answer.retry_after.as_deref(), Some("7"));
    assert_eq!(told.recv().await, Some(0));
    assert!(told.try_recv().is_err(), "only one request is sent");
}

#[tokio::test]
async fn an_answer_without_end_is_read_to_a_bound() {
    let answer = answered(PATIENCE, async |mut stream| {
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 1073741824\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        while stream.write_all(&[b'x'; 4_096]).await.is_ok() {}
    });
    let answer = answer.await.unwrap();
    assert_eq!((answer.status, answer.is_whole), (StatusCode::OK, false));
    assert_eq!(answer.text.len(), ANSWER_BYTES_KEPT);
}

/// A response counts once its status has arrived, regardless of what happens to the body.
#[tokio::test]
async fn a_status_counts_without_an_end_of_the_answer() {
    let short = Duration::from_secs(1);
    let says = |head: &'static str, goes_on: bool| {
        answered(short, async move |mut stream| {
            stream.write_all(head.as_bytes()).await.unwrap();
            while goes_on && stream.write_all(b"x").await.is_ok() {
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
        says("HTTP/1.1 200 OK\r\ncontent-length: 60\r\n\r\n", true),
        says("HTTP/1.1 201 Created\r\n\r\n", false),
        says("HTTP/1.1 202 Accepted\r\nx: reset\r\ncontent-length: 60\r\n\r\n", false),
    );
    for (answer, status) in [(trickling, 200), (silent, 201), (reset, 202)] {
        let answer = answer.unwrap();
        assert_eq!((answer.status.as_u16(), answer.is_whole), (status, false));
    }
}

/// A response that arrives before the request was fully read counts, whether the endpoint then closes the
/// connection or keeps it open.
#[tokio::test]
async fn an_answer_is_heard_before_the_request_was_read() {
    let large = || Request::post("/in").body(Full::from(vec![b'x'; 8 << 20])).unwrap();
    for closes in [true, false] {
        let (listener, url) = listen().await;
        Tasks::root(Fatal::new()).spawn("endpoint", 0, async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                stream.read_exact(&mut [0; 100]).await.unwrap();
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
                if !closes {
                    open.push(stream);
                }
            }
        });
        let connections = connections(&url, Arc::default(), untrusting());
        for _ in 0..5 {
            let answer = connections.exchange(large(), PATIENCE).await.unwrap();
            assert_eq!((answer.status, answer.is_whole), (StatusCode::OK, true));
        }
    }
}

#[tokio::test]
async fn no_answer_at_all_is_a_timeout() {
    let silent = answered(Duration::from_millis(300), async |stream| {
        std::future::pending::<()>().await;
        drop(stream);
    });
    assert!(matches!(silent.await, Err(Fault::Silent(_))));
}

#[tokio::test]
async fn what_is_no_http_is_told() {
    for answer in ["SSH-2.0-OpenSSH_9.2\r\n", "", "HTTP/1.1 200 OK\r\nx: "] {
        let said = answered(PATIENCE, async move |mut stream| {
            stream.write_all(answer.as_bytes()).await.unwrap();
        });
        assert!(matches!(said.await, Err(Fault::Broken(_))), "{answer:?}");
    }
    let huge = answered(PATIENCE, async |mut stream| {
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nx: ").await;
        while stream.write_all(&[b'x'; 4_096]).await.is_ok() {}
    });
    assert!(matches!(huge.await, Err(Fault::Broken(_))), "endless response headers are an error");
}

#[tokio::test]
async fn a_name_is_checked_at_each_lookup() {
    let net = Names::of(&[("rebinding.example", &["1.1.1.1", "169.254.169.254"]), ("none.example", &[""])]);
    let gate = Gate::new(AllowList::default(), net, untrusting());
    let url = "http://rebinding.example/".parse().unwrap();
    assert_eq!(gate.addresses(&url).await.unwrap()[0].to_string(), "1.1.1.1:80");
    assert!(matches!(gate.addresses(&url).await, Err(Closed::Forbidden(_))));
    for unknown in ["http://nobody.example/", "http://none.example/"] {
        let error = gate.addresses(&unknown.parse().unwrap()).await.unwrap_err();
        assert!(matches!(error, Closed::Failed(..)), "{error}");
    }
}

/// The broker must not even connect to a forbidden address. A listener at that address would see the
/// connection.
#[tokio::test]
async fn nothing_is_sent_to_an_address_that_nobody_named() {
    let (listener, url) = listen().await;
    let port = listener.local_addr().unwrap().port();
    let net = Names::of(&[("hooks.example", &["127.0.0.1"])]);
    for url in [url, format!("http://hooks.example:{port}/"), format!("http://[::ffff:7f00:1]:{port}/")] {
        let gate = Gate::new(AllowList::new(&["10.0.0.0/8".to_owned()]), net.clone(), untrusting());
        let tasks = Tasks::root(Fatal::new());
        let connections = Connections::new(Arc::new(gate), url.parse().unwrap(), tasks, PATIENCE);
        let refused = connections.exchange(request(), PATIENCE).await;
        assert!(matches!(refused, Err(Fault::Closed(Closed::Forbidden(_)))), "{url}: {refused:?}");
    }
    assert!(listener.accept().now_or_never().is_none());
}

/// Serves one request over TLS with a certificate for `hooks.example`. Returns the port and a TLS client that
/// trusts the certificate.
async fn serve_tls() -> (u16, Tls) {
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
    Tasks::root(Fatal::new()).spawn("endpoint", 0, async move {
        let (stream, _) = listener.accept().await.unwrap();
        // The client may reject the certificate.
        if let Ok(mut stream) = TlsAcceptor::from(Arc::new(config)).accept(stream).await {
            answer(&mut stream).await;
        }
    });
    let root = cert.der().clone();
    (port, Tls::new(move || ready(vec![root.clone()]).boxed()))
}

/// An endpoint that only the proxy can resolve is reached through the proxy, with end-to-end TLS.
#[tokio::test]
async fn the_public_internet_is_reached_through_the_proxy() {
    let (port, trusting) = serve_tls().await;
    let (listener, _) = listen().await;
    let variable = format!("http://{}", listener.local_addr().unwrap());
    let (tell, mut told) = mpsc::channel(9);
    Tasks::root(Fatal::new()).spawn("proxy", 0, async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut asked = Vec::new();
            while !asked.ends_with(b"\r\n\r\n") {
                asked.push(stream.read_u8().await.unwrap());
            }
            let asked = String::from_utf8(asked).unwrap();
            let is_known = asked.starts_with("CONNECT hooks.example:");
            tell.send(asked).await.unwrap();
            if is_known {
                stream.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").await.unwrap();
                let mut endpoint = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut stream, &mut endpoint).await;
            } else {
                stream.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await.unwrap();
            }
        }
    });
    let proxy = || Proxy::named(|name| (name == "https_proxy").then(|| variable.clone()));
    let gate = Gate::new(AllowList::default(), Arc::<Names>::default(), trusting).through(proxy());
    let gate = Arc::new(gate);
    let to =
        |url: &str| Connections::new(gate.clone(), url.parse().unwrap(), Tasks::root(Fatal::new()), PATIENCE);
    let fine = to("https://hooks.example:8443/").exchange(request(), PATIENCE).await.unwrap();
    assert_eq!(fine.status, StatusCode::NO_CONTENT);
    assert_eq!(
        told.recv().await.unwrap(),
        "CONNECT hooks.example:8443 HTTP/1.1\r\nhost: hooks.example:8443\r\n\r\n"
    );
    let refused = to("https://other.example/").exchange(request(), PATIENCE).await.unwrap_err().to_string();
    assert_eq!(
        refused,
        "failed to connect to other.example through the proxy: the proxy responded with 403 Forbidden"
    );
    for near in ["https://127.0.0.1/", "http://hooks.example/"] {
        let closed = to(near).exchange(request(), PATIENCE).await;
        assert!(matches!(closed, Err(Fault::Closed(Closed::Forbidden(_) | Closed::Failed(..)))), "{near}");
    }
}

async fn answer(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    if heard(stream).await {
        stream.write_all(FINE.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        heard(stream).await;
    }
}

#[tokio::test]
async fn over_https_an_endpoint_has_to_prove_its_name() {
    let names = || Names::of(&[("hooks.example", &["127.0.0.1"]), ("other.example", &["127.0.0.1"])]);
    let (port, trusting) = serve_tls().await;
    let fine = connections(&format!("https://hooks.example:{port}/"), names(), trusting);
    assert_eq!(fine.exchange(request(), PATIENCE).await.unwrap().status, StatusCode::NO_CONTENT);
    let (port, trusting) = serve_tls().await;
    let other_name = connections(&format!("https://other.example:{port}/"), names(), trusting);
    let (port, _) = serve_tls().await;
    let without_roots = connections(&format!("https://hooks.example:{port}/"), names(), untrusting());
    let (listener, _) = listen().await;
    let port = listener.local_addr().unwrap().port();
    Tasks::root(Fatal::new()).spawn("endpoint", 0, async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        heard(&mut stream).await;
    });
    let (_, trusting) = serve_tls().await;
    let plain = connections(&format!("https://hooks.example:{port}/"), names(), trusting);
    let (port, _) = serve_tls().await;
    let (_, trusting) = serve_tls().await;
    let by_others = connections(&format!("https://hooks.example:{port}/"), names(), trusting);
    for (connections, said, code) in [
        (other_name, "certificate", "tls_name"),
        (without_roots, "SSL_CERT_FILE", "tls_failed"),
        (plain, "TLS handshake", "tls_failed"),
        (by_others, "certificate", "tls_untrusted"),
    ] {
        let fault = connections.exchange(request(), Duration::from_secs(5)).await.unwrap_err();
        assert_eq!(fault.code(), code);
        let error = fault.to_string();
        assert!(error.contains(said), "{error}");
    }
}

/// A probe checks that the endpoint is reachable, sends no data, and is subject to the same allow list as a
/// request.
#[tokio::test]
async fn a_probe_is_a_connection_without_a_request() {
    let (listener, url) = listen().await;
    let probed = connections(&url, Arc::default(), untrusting());
    let (probe, heard) = tokio::join!(probed.probe(), async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read(&mut [0]).await.unwrap()
    });
    assert_eq!((probe.is_ok(), heard), (true, 0));
    let gate = Gate::new(AllowList::default(), Arc::<Names>::default(), untrusting());
    let near = Connections::new(Arc::new(gate), url.parse().unwrap(), Tasks::root(Fatal::new()), PATIENCE);
    assert_eq!(near.probe().await.unwrap_err().code(), "not_allowed");
    assert!(listener.accept().now_or_never().is_none());
    drop(listener);
    assert_eq!(probed.probe().await.unwrap_err().code(), "refused");
}

/// An endpoint that accepts the connection but never completes the TLS handshake fails after the connect
/// timeout, not the request timeout.
#[tokio::test]
async fn a_connection_has_its_own_time() {
    let (listener, _) = listen().await;
    let url = format!("https://{}/", listener.local_addr().unwrap());
    let (_, trusting) = serve_tls().await;
    let gate = Gate::new(AllowList::new(&["127.0.0.1".to_owned()]), Arc::<Names>::default(), trusting);
    let short = Duration::from_millis(200);
    let silent = Connections::new(Arc::new(gate), url.parse().unwrap(), Tasks::root(Fatal::new()), short);
    let error = silent.exchange(request(), PATIENCE).await.unwrap_err();
    assert_eq!((error.code(), error.to_string().contains("within 200 ms")), ("timeout", true), "{error}");
}
