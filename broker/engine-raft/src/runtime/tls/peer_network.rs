//! TLS between brokers.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;

use super::context::{BrokerTlsContext, TlsMode, connect_to_broker};
use super::credentials::PEER_ALPN;
use crate::runtime::net::{BoxStream, Listener, Net};

/// The inter-broker network, which wraps every stream in TLS.
pub struct TlsPeerNetwork {
    net: Arc<dyn Net>,
    tls: Arc<BrokerTlsContext>,
}

impl TlsPeerNetwork {
    /// Wraps `net` in TLS.
    #[must_use]
    pub fn new(net: Arc<dyn Net>, tls: Arc<BrokerTlsContext>) -> Self {
        Self { net, tls }
    }
}

impl Net for TlsPeerNetwork {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move {
            let inner = self.net.listen(addr).await?;
            Ok(Box::new(TlsPeerListener { inner, tls: self.tls.clone() }) as Box<dyn Listener>)
        }
        .boxed()
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        async move {
            let secured = async {
                let stream = self.net.connect(addr, deadline).await?;
                let config = self.tls.loaded.load().peer_connector.clone();
                Ok::<_, io::Error>(Box::new(connect_to_broker(config, stream).await?) as BoxStream)
            };
            match timeout(deadline, secured).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                // A broker that does not have TLS enabled yet closes the connection, so retry in plaintext.
                Err(error)
                    if self.tls.mode == TlsMode::Both && error.kind() != io::ErrorKind::ConnectionRefused =>
                {
                    self.net.connect(addr, deadline).await
                }
                secured => secured,
            }
        }
        .boxed()
    }

    fn lookup<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Arc<[SocketAddr]>>> {
        self.net.lookup(addr)
    }
}

struct TlsPeerListener {
    inner: Box<dyn Listener>,
    tls: Arc<BrokerTlsContext>,
}

impl Listener for TlsPeerListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let (stream, from) = self.inner.accept().await?;
            let tls = self.tls.clone();
            // Run the handshake lazily, so that it does not delay accepting the next connection.
            let handshake = async move { Ok(tls.accept(stream, PEER_ALPN, from.ip()).await?.stream) }.boxed();
            Ok((Box::new(HandshakingStream::Handshaking(handshake)) as BoxStream, from))
        }
        .boxed()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// A stream that completes its TLS handshake on first use.
enum HandshakingStream {
    Handshaking(BoxFuture<'static, io::Result<BoxStream>>),
    Open(BoxStream),
}

impl HandshakingStream {
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut BoxStream>>> {
        if let Self::Handshaking(handshake) = self {
            match std::task::ready!(handshake.as_mut().poll(cx)) {
                Ok(stream) => *self = Self::Open(stream),
                Err(error) => {
                    *self = Self::Handshaking(ready(Err(error.kind().into())).boxed());
                    return Poll::Ready(Err(error));
                }
            }
        }
        match self {
            Self::Open(stream) => Poll::Ready(Ok(Pin::new(stream))),
            Self::Handshaking(_) => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncRead for HandshakingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_open(cx))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for HandshakingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        std::task::ready!(self.poll_open(cx))?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_open(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_open(cx))?.poll_shutdown(cx)
    }
}
