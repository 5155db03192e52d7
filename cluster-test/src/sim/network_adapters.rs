//! Adapters that connect brokers and clients to the simulated network.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{ByteStream, Connect};
use disk::locked;
use engine::runtime::{BoxStream, Listener, Net};
use futures::FutureExt;
use futures::future::BoxFuture;
use turmoil::net::{TcpListener, TcpStream};

use super::firewall::OutboundFirewall;

/// The brokers' network implementation. Sockets belong to the simulated host whose runtime uses them.
#[derive(Debug)]
pub(super) struct SimNet(pub(super) Arc<OutboundFirewall>);

struct SimListener {
    address: SocketAddr,
    /// `None` while the listener is suspended.
    socket: Mutex<Option<Arc<TcpListener>>>,
}

impl Net for SimNet {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port())).await?;
            let (address, socket) = (listener.local_addr()?, Mutex::new(Some(Arc::new(listener))));
            Ok(Box::new(SimListener { address, socket }) as Box<dyn Listener>)
        }
        .boxed()
    }

    fn connect<'a>(&'a self, addr: &'a str, deadline: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        async move {
            let stream =
                tokio::time::timeout(deadline, self.0.clone().connect(addr)).await.map_err(|_| {
                    io::Error::new(io::ErrorKind::TimedOut, format!("timed out connecting to {addr}"))
                })??;
            Ok(Box::new(stream) as BoxStream)
        }
        .boxed()
    }

    fn lookup<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Arc<[SocketAddr]>>> {
        async move { Ok(turmoil::net::lookup_host(addr).await?.collect()) }.boxed()
    }
}

impl Listener for SimListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let open = locked(&self.socket).clone();
            let socket = match open {
                Some(socket) => socket,
                None => Arc::new(TcpListener::bind(self.address).await?),
            };
            *locked(&self.socket) = Some(socket.clone());
            let (stream, peer_addr) = socket.accept().await?;
            Ok((Box::new(stream) as BoxStream, peer_addr))
        }
        .boxed()
    }

    fn suspend(&self) {
        *locked(&self.socket) = None;
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// The connector that SDK clients use inside the simulation.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SimConnector;

impl Connect for SimConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let address = address.to_owned();
        async move { Ok(Box::new(TcpStream::connect(address).await?) as Box<dyn ByteStream>) }.boxed()
    }
}

/// A connector that sends all requests of a client to the broker at this address.
#[derive(Debug)]
pub(super) struct SingleBrokerConnector(pub(super) String);

impl Connect for SingleBrokerConnector {
    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        SimConnector.connect(&self.0)
    }
}
