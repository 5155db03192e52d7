//! A client's connection, which fails soon once the client's machine is gone, and stays while the client is only slow.
//!
//! Neither setting of the kernel does that. Its keepalive is silent while bytes are on their way, and these it sends again for a
//! quarter of an hour. `TCP_USER_TIMEOUT` ends connections, too, whose client is there and has no room for more. So the kernel is
//! asked what became of bytes that nothing answers: `sock_diag(7)`, which is what `ss` shows.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BufMut as _;
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::sockopt;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

/// An idle connection is probed after this time, then in these intervals, and fails after so many probes without an answer.
const IDLE: Duration = Duration::from_secs(15);
const PROBE_EVERY: Duration = Duration::from_secs(5);
const PROBES: u32 = 3;

/// How long bytes may be on their way, and how often they are looked at meanwhile.
#[derive(Debug, Clone, Copy)]
struct Patience {
    look_every: Duration,
    gone_after: Duration,
}

const PATIENCE: Patience =
    Patience { look_every: Duration::from_secs(5), gone_after: Duration::from_secs(20) };

/// What the kernel knows of the bytes that were written to a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// The other machine has them.
    Arrived,
    /// Some are on their way, or wait until there is room for them.
    Waiting,
    /// Some were sent again and again, or it was asked for room again and again, without an answer.
    Unanswered,
}

/// A client's connection.
pub(super) struct Accepted {
    stream: TcpStream,
    /// Since when nothing shows that the client's machine is there; `None` = there is nothing that it should answer.
    waits: Option<Instant>,
    look: Pin<Box<Sleep>>,
    patience: Patience,
}

impl Accepted {
    /// # Errors
    /// As the operating system says.
    pub(super) fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        sockopt::set_tcp_keepidle(&stream, IDLE)?;
        sockopt::set_tcp_keepintvl(&stream, PROBE_EVERY)?;
        sockopt::set_tcp_keepcnt(&stream, PROBES)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        Ok(Self::with(stream, PATIENCE))
    }

    fn with(stream: TcpStream, patience: Patience) -> Self {
        let look = Box::pin(tokio::time::sleep(patience.look_every));
        Self { stream, waits: None, look, patience }
    }

    /// Fails if the client's machine is gone. Wakes the task when it is time to look again.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while let Some(since) = self.waits
            && self.look.as_mut().poll(cx).is_ready()
        {
            let now = Instant::now();
            self.waits = match standing(&self.stream) {
                Standing::Arrived => None,
                Standing::Waiting => Some(now),
                Standing::Unanswered if now.duration_since(since) < self.patience.gone_after => Some(since),
                Standing::Unanswered => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "the client's host is unreachable"));
                }
            };
            self.look.as_mut().reset(now + self.patience.look_every);
        }
        Ok(())
    }

    /// Notes that the client was sent something.
    fn note(&mut self, written: &Poll<io::Result<usize>>) {
        if self.waits.is_none() && matches!(written, Poll::Ready(Ok(_))) {
            let now = Instant::now();
            self.waits = Some(now);
            if self.look.deadline() <= now {
                self.look.as_mut().reset(now + self.patience.look_every);
            }
        }
    }
}

impl AsyncRead for Accepted {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, buf);
        if polled.is_pending() {
            this.check(cx)?;
        } else if buf.filled().len() > before {
            this.waits = None;
        }
        polled
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.check(cx)?;
        let polled = Pin::new(&mut this.stream).poll_write(cx, buf);
        this.note(&polled);
        polled
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.check(cx)?;
        let polled = Pin::new(&mut this.stream).poll_write_vectored(cx, bufs);
        this.note(&polled);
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

fn standing(stream: &TcpStream) -> Standing {
    /// Timers of a connection: one sends bytes again, the other asks whether there is room by now.
    const AGAIN: u8 = 1;
    const ROOM: u8 = 4;
    /// Once may be a lost packet.
    const LOST: u8 = 2;
    let asked = || diagnose(stream.local_addr()?, stream.peer_addr()?);
    match asked() {
        Ok((AGAIN | ROOM, LOST..)) => Standing::Unanswered,
        Ok((AGAIN | ROOM, _)) => Standing::Waiting,
        // Where it may not be asked, keepalive alone has to do.
        Ok(_) | Err(_) => Standing::Arrived,
    }
}

/// Which timer of a connection runs, and how often it ran out without an answer (`linux/inet_diag.h`):
///
/// | bytes | question | bytes | answer |
/// |---|---|---|---|
/// | 0–15 | header: length, type, flags, two zeros | 0–15 | header |
/// | 16–23 | family, protocol, no more, all states | 16–17 | family, state |
/// | 24–27 | ports | 18 | timer |
/// | 28–59 | addresses | 19 | how often |
/// | 60–71 | interface, no cookie | 20– | more |
fn diagnose(local: SocketAddr, peer: SocketAddr) -> io::Result<(u8, u8)> {
    const LENGTH: u32 = 72;
    const BY_FAMILY: u16 = 20;
    const REQUEST: u16 = 1;
    const TCP: u8 = 6;
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let mut question = Vec::with_capacity(72);
    question.put_u32_ne(LENGTH);
    question.put_u16_ne(BY_FAMILY);
    question.put_u16_ne(REQUEST);
    question.put_u64_ne(0);
    question.put_slice(&[u8::try_from(family.as_raw()).unwrap_or_default(), TCP, 0, 0]);
    question.put_u32_ne(u32::MAX);
    question.put_u16(local.port());
    question.put_u16(peer.port());
    for address in [local.ip(), peer.ip()] {
        match address {
            IpAddr::V4(address) => {
                question.put_slice(&address.octets());
                question.put_bytes(0, 12);
            }
            IpAddr::V6(address) => question.put_slice(&address.octets()),
        }
    }
    question.put_u32_ne(if let SocketAddr::V6(local) = local { local.scope_id() } else { 0 });
    question.put_u64_ne(u64::MAX);
    // The kernel answers before the question is sent.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let kernel =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))?;
    rustix::net::sendto(&kernel, &question, SendFlags::empty(), &SocketAddrNetlink::new(0, 0))?;
    let mut answer = [0; 512];
    rustix::net::recv(&kernel, &mut answer[..], RecvFlags::empty())?;
    let is_error = u16::from_ne_bytes([answer[4], answer[5]]) != BY_FAMILY;
    if is_error { Err(io::ErrorKind::NotFound.into()) } else { Ok((answer[18], answer[19])) }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Connects, and lives on without reading. If it is to be gone, a filter drops whatever comes: nothing is confirmed any more.
    const CLIENT: &str = r#"
import ctypes, socket, struct, sys
client = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
if sys.argv[2] == "gone":
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    client.setsockopt(socket.SOL_SOCKET, 26, struct.pack("HP", 1, ctypes.addressof(drop_all)))
client.send(b"!")
sys.stdin.read()
"#;

    /// Goal: a machine that is gone is told from one that takes nothing. Method: more is written to both than all buffers hold, and
    /// the one that takes nothing was written to first.
    #[tokio::test]
    async fn a_client_whose_machine_is_gone_is_told_from_a_slow_one() {
        let patience =
            Patience { look_every: Duration::from_millis(50), gone_after: Duration::from_millis(700) };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        let mut clients = Vec::new();
        for kind in ["slow", "gone"] {
            let mut python = Command::new("python3");
            python.args(["-c", CLIENT, &port, kind]).stdin(Stdio::piped());
            let process = python.spawn().expect("python3 must be installed");
            let mut stream = Accepted::with(listener.accept().await.unwrap().0, patience);
            let greeted = stream.read_u8().await;
            if greeted.is_err() && kind == "gone" {
                eprintln!("skipped: attaching a socket filter requires root on this system");
                clients.push((process, stream));
                for (mut process, _) in clients {
                    process.kill().unwrap();
                    process.wait().unwrap();
                }
                return;
            }
            greeted.unwrap();
            clients.push((process, stream));
        }
        let [(mut slow_process, mut slow), (mut gone_process, mut gone)] = clients.try_into().ok().unwrap();
        let endless = async |stream: &mut Accepted| loop {
            if let Err(error) = stream.write_all(&[0; 1 << 16]).await {
                return error.kind();
            }
        };
        let found = tokio::select! {
            biased;
            found = endless(&mut slow) => panic!("the slow client's connection failed: {found}"),
            found = endless(&mut gone) => found,
        };
        assert_eq!(found, io::ErrorKind::TimedOut);
        assert_eq!(standing(&slow.stream), Standing::Waiting);
        for process in [&mut slow_process, &mut gone_process] {
            drop(process.stdin.take());
            process.wait().unwrap();
        }
    }

    #[tokio::test]
    async fn what_was_read_has_arrived() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            // Some machines have no IPv6.
            let Ok(listener) = TcpListener::bind(address).await else { continue };
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let mut server = Accepted::new(listener.accept().await.unwrap().0).unwrap();
            server.write_all(b"hello").await.unwrap();
            client.read_exact(&mut [0; 5]).await.unwrap();
            let (local, peer) = (server.stream.local_addr().unwrap(), server.stream.peer_addr().unwrap());
            diagnose(local, peer).expect("sock_diag should find the connection");
            while standing(&server.stream) != Standing::Arrived {}
        }
    }
}
