//! The injectable network interface, for listening and connecting. No other module opens a socket.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use disk::locked;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::dns::DnsResolver;
use super::liveness_checked_stream::LivenessCheckedStream;

/// The DNS resolver. It is shared by all brokers in the process, because they share the system resolver.
static RESOLVER: LazyLock<DnsResolver> = LazyLock::new(DnsResolver::default);

/// The length of a listener's queue of connections that have not been accepted yet.
const LISTEN_BACKLOG: u32 = 1024;

/// A two-way byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A connection of any kind.
pub type BoxStream = Box<dyn Duplex>;

/// Accepts connections on one address.
pub trait Listener: Send + Sync {
    /// Waits for the next connection.
    ///
    /// # Cancel safety
    /// Safe: no connection is lost.
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>>;

    /// Refuses connections until the next call of [`Listener::accept`]. A listener that cannot do so lets them wait.
    fn suspend(&self) {}

    /// The actual address, with the port that was assigned if port 0 was requested.
    ///
    /// # Errors
    /// Returns the operating system's error.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// The network as seen by one host: real sockets in production, a simulated network in the simulator.
pub trait Net: Send + Sync {
    /// Listens on an address.
    ///
    /// # Errors
    /// Returns the operating system's error, for example if the port is in use.
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>>;

    /// Like [`Net::listen`], for a protocol whose clients pipeline requests. The connections acknowledge a
    /// large request as soon as it has been read. By default, TCP delays the acknowledgement until the
    /// response, and a client that uses Nagle's algorithm holds back its next requests for that long.
    ///
    /// # Errors
    /// As [`Net::listen`].
    fn listen_with_quick_acks(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.listen(addr)
    }

    /// Connects to `host:port` within a deadline.
    ///
    /// # Errors
    /// Returns `TimedOut` after the deadline, and otherwise the operating system's error. `ConnectionRefused`
    /// means that the host is up but nothing is listening on the port.
    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>>;

    /// Resolves `host:port`, for callers that must know the addresses before they connect. The default
    /// implementation accepts only IP addresses.
    ///
    /// # Errors
    /// Returns the resolver's error, which can take a long time to arrive.
    fn lookup<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Arc<[SocketAddr]>>> {
        let parsed = addr.parse::<SocketAddr>().map(|address| Arc::from([address]));
        ready(
            parsed.map_err(|_| {
                io::Error::new(io::ErrorKind::NotFound, "this network does not resolve host names")
            }),
        )
        .boxed()
    }
}

/// TCP sockets of the operating system, with `TCP_NODELAY`.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNet;

impl Net for TcpNet {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move { SuspendableListener::bind(addr, false) }.boxed()
    }

    fn listen_with_quick_acks(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move { SuspendableListener::bind(addr, true) }.boxed()
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        async move {
            let connecting = async { TcpStream::connect(&*RESOLVER.addresses(addr).await?).await };
            let stream = tokio::time::timeout(deadline, connecting).await.map_err(|_| {
                io::Error::new(io::ErrorKind::TimedOut, format!("timed out connecting to {addr}"))
            })??;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as BoxStream)
        }
        .boxed()
    }

    fn lookup<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Arc<[SocketAddr]>>> {
        RESOLVER.addresses(addr).boxed()
    }
}

/// The listener of [`TcpNet`].
struct SuspendableListener {
    address: SocketAddr,
    has_quick_acks: bool,
    state: Mutex<ListenerState>,
}

enum ListenerState {
    Listening(Arc<TcpListener>),
    /// The socket reserves the port. If it could not be opened, each accept tries again and reports the error.
    Suspended(Option<TcpSocket>),
}

impl SuspendableListener {
    fn bind(address: SocketAddr, has_quick_acks: bool) -> io::Result<Box<dyn Listener>> {
        let listener = listen_on(reserve_port(address)?)?;
        let address = listener.local_addr()?;
        Ok(Box::new(Self { address, has_quick_acks, state: Mutex::new(ListenerState::Listening(listener)) }))
    }

    fn resume(&self) -> io::Result<Arc<TcpListener>> {
        let mut state = locked(&self.state);
        let socket = match &mut *state {
            ListenerState::Listening(listener) => return Ok(listener.clone()),
            ListenerState::Suspended(socket) => {
                socket.take().map_or_else(|| reserve_port(self.address), Ok)?
            }
        };
        let listener = listen_on(socket)?;
        *state = ListenerState::Listening(listener.clone());
        Ok(listener)
    }
}

/// Binds a socket despite earlier connections on the port, and then keeps other processes from doing the same.
fn reserve_port(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.set_reuseaddr(false)?;
    Ok(socket)
}

fn listen_on(socket: TcpSocket) -> io::Result<Arc<TcpListener>> {
    socket.set_reuseaddr(true)?;
    socket.listen(LISTEN_BACKLOG).map(Arc::new)
}

impl Listener for SuspendableListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let (stream, peer_addr) = self.resume()?.accept().await?;
            let stream = LivenessCheckedStream::new(stream)?;
            let stream = if self.has_quick_acks { stream.with_quick_acks() } else { stream };
            Ok((Box::new(stream) as BoxStream, peer_addr))
        }
        .boxed()
    }

    fn suspend(&self) {
        let mut state = locked(&self.state);
        // The previous socket must be closed before the next one is bound.
        *state = ListenerState::Suspended(None);
        *state = ListenerState::Suspended(reserve_port(self.address).ok());
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::{Net, TcpNet};

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn suspended_listener_refuses_connections_and_keeps_its_port() {
        let address = test_support::free_address();
        let listener = TcpNet.listen(address).await.unwrap();
        let connect = async || TcpNet.connect(&address.to_string(), Duration::from_secs(5)).await;
        for _ in 0..2 {
            let _open = futures::future::try_join(listener.accept(), connect()).await.unwrap();
            listener.suspend();
            assert_eq!(connect().await.err().unwrap().kind(), std::io::ErrorKind::ConnectionRefused);
            assert_eq!(TcpNet.listen(address).await.err().unwrap().kind(), std::io::ErrorKind::AddrInUse);
        }
    }

    #[tokio::test]
    async fn loopback_transfers_bytes_and_closed_port_refuses_connections() {
        let listener = TcpNet.listen(test_support::free_address()).await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let mut client = TcpNet.connect(&addr, Duration::from_secs(5)).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        client.write_all(b"hello").await.unwrap();
        let mut received = [0; 5];
        server.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"hello");
        drop(listener);
        let refused = TcpNet.connect(&addr, Duration::from_secs(5)).await.err().unwrap();
        assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
    }
}
