//! The injectable network interface, for listening and connecting. No other module opens a socket.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::dns::DnsResolver;
use super::liveness_checked_stream::LivenessCheckedStream;

/// The DNS resolver. It is shared by all brokers in the process, because they share the system resolver.
static RESOLVER: LazyLock<DnsResolver> = LazyLock::new(DnsResolver::default);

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
        async move { Ok(Box::new(TcpListener::bind(addr).await?) as Box<dyn Listener>) }.boxed()
    }

    fn listen_with_quick_acks(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move { Ok(Box::new(QuickAckListener(TcpListener::bind(addr).await?)) as Box<dyn Listener>) }
            .boxed()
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

impl Listener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let (stream, peer_addr) = TcpListener::accept(self).await?;
            Ok((Box::new(LivenessCheckedStream::new(stream)?) as BoxStream, peer_addr))
        }
        .boxed()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }
}

/// The listener of [`Net::listen_with_quick_acks`].
struct QuickAckListener(TcpListener);

impl Listener for QuickAckListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let (stream, peer_addr) = TcpListener::accept(&self.0).await?;
            Ok((Box::new(LivenessCheckedStream::new(stream)?.with_quick_acks()) as BoxStream, peer_addr))
        }
        .boxed()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::{Net, TcpNet};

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
