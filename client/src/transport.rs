//! The transport abstraction that opens byte streams to brokers, and its TCP implementation.

use std::{fmt, io};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::auth::Login;

/// A bidirectional byte stream to a broker.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// A transport that opens connections to brokers.
// Production uses TCP, and simulations inject a simulated network.
pub trait Connect: fmt::Debug + Send + Sync + 'static {
    /// Opens a stream to `address` (`host:port`).
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;

    /// Returns the credentials for connections opened by this transport, or `None` for anonymous access.
    fn login(&self) -> Option<&Login> {
        None
    }
}

/// Opens plain TCP connections with Nagle's algorithm disabled.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpConnect;

impl Connect for TcpConnect {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let address = address.to_owned();
        async move {
            let stream = TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn ByteStream>)
        }
        .boxed()
    }
}
