//! A client connection that fails quickly if the client's host becomes unreachable, but stays open if the
//! client is only slow.
//!
//! No socket option provides this. TCP keepalive is inactive while data is unacknowledged, and the kernel
//! retransmits that data for about 15 minutes. `TCP_USER_TIMEOUT` also closes connections to live clients
//! whose receive window is full. This module therefore queries the state of unacknowledged data with
//! `sock_diag(7)`, the interface that `ss` uses.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BufMut as _;
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::sockopt;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

/// TCP keepalive settings: the idle time before the first probe, the interval between probes, and the number
/// of unanswered probes after which the connection fails.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;

/// The kernel accepts this much beyond what the client's window admits. By default it takes up to 4 MiB for each slow
/// reader, which counts toward the limit of a container.
const MAX_UNSENT_BYTES: u32 = 128 << 10;

/// With quick ACKs, this many received bytes are acknowledged without delay. Smaller requests are left to the
/// sender's Nagle algorithm, which combines them.
const QUICK_ACK_MIN_BYTES: usize = 4 << 10;

/// How often to check on unacknowledged data, and how long the client may be unresponsive before the
/// connection fails.
#[derive(Debug, Clone, Copy)]
struct TcpLivenessConfig {
    check_interval: Duration,
    timeout: Duration,
}

const DEFAULT_LIVENESS: TcpLivenessConfig =
    TcpLivenessConfig { check_interval: Duration::from_secs(5), timeout: Duration::from_secs(20) };

/// The kernel's delivery state for the data written to a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TcpDeliveryState {
    /// The client's host has acknowledged all data.
    Acknowledged,
    /// Some data is in flight, or is waiting for the client's receive window to open.
    Pending,
    /// Repeated retransmissions or zero-window probes have not been acknowledged.
    Unresponsive,
}

/// An accepted TCP connection that detects when the client's host becomes unreachable.
pub(super) struct LivenessCheckedStream {
    stream: TcpStream,
    /// The time since which there has been no evidence that the client's host is reachable. `None` if no data
    /// is awaiting acknowledgement.
    waiting_since: Option<Instant>,
    check_timer: Pin<Box<Sleep>>,
    liveness: TcpLivenessConfig,
    /// Bytes read since the last write or quick ACK. `None` if quick ACKs are disabled.
    unacknowledged_bytes: Option<usize>,
}

impl LivenessCheckedStream {
    /// # Errors
    /// Returns the operating system's error if a socket option cannot be set.
    pub(super) fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        sockopt::set_tcp_keepidle(&stream, KEEPALIVE_IDLE)?;
        sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(&stream, KEEPALIVE_PROBES)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;
        Ok(Self::with_liveness(stream, DEFAULT_LIVENESS))
    }

    fn with_liveness(stream: TcpStream, liveness: TcpLivenessConfig) -> Self {
        let check_timer = Box::pin(tokio::time::sleep(liveness.check_interval));
        Self { stream, waiting_since: None, check_timer, liveness, unacknowledged_bytes: None }
    }

    /// Enables quick ACKs: see [`super::Net::listen_with_quick_acks`].
    pub(super) fn with_quick_acks(self) -> Self {
        Self { unacknowledged_bytes: Some(0), ..self }
    }

    /// Sends the TCP acknowledgement that the kernel is delaying. Called when there is nothing more to read.
    fn send_quick_ack(&mut self) {
        if self.unacknowledged_bytes >= Some(QUICK_ACK_MIN_BYTES) {
            self.unacknowledged_bytes = Some(0);
            // The option is not permanent: the kernel resumes delaying after the next response. If
            // the call fails, the acknowledgement is only late.
            let _ = sockopt::set_tcp_quickack(&self.stream, true);
        }
    }

    /// Fails if the client's host is unreachable. Schedules the task to be woken for the next check.
    fn check_liveness(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while let Some(since) = self.waiting_since
            && self.check_timer.as_mut().poll(cx).is_ready()
        {
            let now = Instant::now();
            self.waiting_since = match send_state(&self.stream) {
                TcpDeliveryState::Acknowledged => None,
                TcpDeliveryState::Pending => Some(now),
                TcpDeliveryState::Unresponsive if now.duration_since(since) < self.liveness.timeout => {
                    Some(since)
                }
                TcpDeliveryState::Unresponsive => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "the client's host is unreachable"));
                }
            };
            self.check_timer.as_mut().reset(now + self.liveness.check_interval);
        }
        Ok(())
    }

    /// Starts monitoring after data was written to the client.
    fn on_write(&mut self, written: &Poll<io::Result<usize>>) {
        // The data carries the acknowledgement.
        self.unacknowledged_bytes = self.unacknowledged_bytes.map(|_| 0);
        if self.waiting_since.is_none() && matches!(written, Poll::Ready(Ok(_))) {
            let now = Instant::now();
            self.waiting_since = Some(now);
            if self.check_timer.deadline() <= now {
                self.check_timer.as_mut().reset(now + self.liveness.check_interval);
            }
        }
    }
}

impl AsyncRead for LivenessCheckedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, buf);
        if polled.is_pending() {
            this.send_quick_ack();
            this.check_liveness(cx)?;
        } else if buf.filled().len() > before {
            this.waiting_since = None;
            let read = buf.filled().len() - before;
            this.unacknowledged_bytes = this.unacknowledged_bytes.map(|bytes| bytes.saturating_add(read));
        }
        polled
    }
}

impl AsyncWrite for LivenessCheckedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.check_liveness(cx)?;
        let polled = Pin::new(&mut this.stream).poll_write(cx, buf);
        this.on_write(&polled);
        polled
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.check_liveness(cx)?;
        let polled = Pin::new(&mut this.stream).poll_write_vectored(cx, bufs);
        this.on_write(&polled);
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

fn send_state(stream: &TcpStream) -> TcpDeliveryState {
    /// Values of `idiag_timer`: the retransmission timer and the zero-window probe timer.
    const RETRANSMIT_TIMER: u8 = 1;
    const ZERO_WINDOW_TIMER: u8 = 4;
    /// A single unacknowledged attempt may be ordinary packet loss.
    const MIN_FAILED_ATTEMPTS: u8 = 2;
    let query = || query_tcp_timer(stream.local_addr()?, stream.peer_addr()?);
    match query() {
        Ok((RETRANSMIT_TIMER | ZERO_WINDOW_TIMER, MIN_FAILED_ATTEMPTS..)) => TcpDeliveryState::Unresponsive,
        Ok((RETRANSMIT_TIMER | ZERO_WINDOW_TIMER, _)) => TcpDeliveryState::Pending,
        // If `sock_diag` is unavailable, rely on TCP keepalive alone.
        Ok(_) | Err(_) => TcpDeliveryState::Acknowledged,
    }
}

/// Returns the connection's active TCP timer and the number of times it has expired without an
/// acknowledgement. Message layout (see `linux/inet_diag.h`):
///
/// | bytes | request | bytes | response |
/// |---|---|---|---|
/// | 0–15 | header: length, type, flags, two zeros | 0–15 | header |
/// | 16–23 | family, protocol, no extensions, all states | 16–17 | family, state |
/// | 24–27 | ports | 18 | timer |
/// | 28–59 | addresses | 19 | retransmit count |
/// | 60–71 | interface, no cookie | 20– | unused here |
fn query_tcp_timer(local: SocketAddr, peer: SocketAddr) -> io::Result<(u8, u8)> {
    const REQUEST_LEN: u32 = 72;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let mut request = Vec::with_capacity(72);
    request.put_u32_ne(REQUEST_LEN);
    request.put_u16_ne(SOCK_DIAG_BY_FAMILY);
    request.put_u16_ne(NLM_F_REQUEST);
    request.put_u64_ne(0);
    request.put_slice(&[u8::try_from(family.as_raw()).unwrap_or_default(), IPPROTO_TCP, 0, 0]);
    request.put_u32_ne(u32::MAX);
    request.put_u16(local.port());
    request.put_u16(peer.port());
    for address in [local.ip(), peer.ip()] {
        match address {
            IpAddr::V4(address) => {
                request.put_slice(&address.octets());
                request.put_bytes(0, 12);
            }
            IpAddr::V6(address) => request.put_slice(&address.octets()),
        }
    }
    request.put_u32_ne(if let SocketAddr::V6(local) = local { local.scope_id() } else { 0 });
    request.put_u64_ne(u64::MAX);
    // The kernel queues the response before `sendto` returns, so a non-blocking receive is enough.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))?;
    rustix::net::sendto(&socket, &request, SendFlags::empty(), &SocketAddrNetlink::new(0, 0))?;
    let mut response = [0; 512];
    rustix::net::recv(&socket, &mut response[..], RecvFlags::empty())?;
    let is_error = u16::from_ne_bytes([response[4], response[5]]) != SOCK_DIAG_BY_FAMILY;
    if is_error { Err(io::ErrorKind::NotFound.into()) } else { Ok((response[18], response[19])) }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// A Python client that connects and then never reads. In `gone` mode, a socket filter drops all incoming
    /// packets, so nothing is acknowledged.
    const CLIENT_SCRIPT: &str = r#"
import ctypes, socket, struct, sys
client = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
if sys.argv[2] == "gone":
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    client.setsockopt(socket.SOL_SOCKET, 26, struct.pack("HP", 1, ctypes.addressof(drop_all)))
client.send(b"!")
sys.stdin.read()
"#;

    /// Goal: an unreachable client is distinguished from one that does not read. Method: write more to both
    /// than the socket buffers hold, starting with the slow client.
    #[tokio::test]
    async fn unreachable_client_times_out_but_slow_client_does_not() {
        let liveness = TcpLivenessConfig {
            check_interval: Duration::from_millis(50),
            timeout: Duration::from_millis(700),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        let mut clients = Vec::new();
        for kind in ["slow", "gone"] {
            let mut python = Command::new("python3");
            python.args(["-c", CLIENT_SCRIPT, &port, kind]).stdin(Stdio::piped());
            let process = python.spawn().expect("python3 must be installed");
            let mut stream =
                LivenessCheckedStream::with_liveness(listener.accept().await.unwrap().0, liveness);
            let first_byte = stream.read_u8().await;
            if first_byte.is_err() && kind == "gone" {
                test_support::skip("attaching a socket filter requires root on this system");
                clients.push((process, stream));
                for (mut process, _) in clients {
                    process.kill().unwrap();
                    process.wait().unwrap();
                }
                return;
            }
            first_byte.unwrap();
            clients.push((process, stream));
        }
        let [(mut slow_process, mut slow), (mut gone_process, mut gone)] = clients.try_into().ok().unwrap();
        let write_until_error = async |stream: &mut LivenessCheckedStream| loop {
            if let Err(error) = stream.write_all(&[0; 1 << 16]).await {
                return error.kind();
            }
        };
        let error_kind = tokio::select! {
            biased;
            error_kind = write_until_error(&mut slow) => panic!("the slow client's connection failed: {error_kind}"),
            error_kind = write_until_error(&mut gone) => error_kind,
        };
        assert_eq!(error_kind, io::ErrorKind::TimedOut);
        assert_eq!(send_state(&slow.stream), TcpDeliveryState::Pending);
        for process in [&mut slow_process, &mut gone_process] {
            drop(process.stdin.take());
            process.wait().unwrap();
        }
    }

    #[tokio::test]
    async fn large_request_is_acknowledged_before_its_response() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut server =
            LivenessCheckedStream::new(listener.accept().await.unwrap().0).unwrap().with_quick_acks();
        for (length, unacknowledged) in [(100, 100), (QUICK_ACK_MIN_BYTES, 0)] {
            let mut request = vec![0; length];
            client.write_all(&request).await.unwrap();
            server.read_exact(&mut request).await.unwrap();
            sockopt::set_tcp_quickack(&server.stream, false).unwrap();
            assert!(server.read_u8().now_or_never().is_none());
            assert_eq!(server.unacknowledged_bytes, Some(unacknowledged));
        }
        assert!(sockopt::tcp_quickack(&server.stream).unwrap());
    }

    #[tokio::test]
    async fn data_read_by_client_is_reported_as_acknowledged() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(address).await else {
                return test_support::skip(format!("this machine cannot listen on {address}"));
            };
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let mut server = LivenessCheckedStream::new(listener.accept().await.unwrap().0).unwrap();
            server.write_all(b"hello").await.unwrap();
            client.read_exact(&mut [0; 5]).await.unwrap();
            let (local, peer) = (server.stream.local_addr().unwrap(), server.stream.peer_addr().unwrap());
            query_tcp_timer(local, peer).expect("sock_diag should find the connection");
            while send_state(&server.stream) != TcpDeliveryState::Acknowledged {}
        }
    }
}
