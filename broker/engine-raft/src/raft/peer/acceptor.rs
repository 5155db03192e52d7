//! Accepts connections from peers, validates their handshakes and spawns a session for each.

use std::net::SocketAddr;
use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::Semaphore;

use super::handshake::Hello;
use super::peer_registry::PeerTransportState;
use crate::raft::transport::connection;
use crate::raft::transport::connection::{FrameReader, HandshakeRejection, PeerAcceptor, TrafficClass};
use crate::raft::transport::inbound_session;
use crate::raft::transport::outbound_queue::OutboundFrameQueue;
use crate::runtime::{AcceptLoop, BoxStream, Listener};

/// Maximum number of inbound peer connections. Each peer needs two; the rest is headroom for connections that
/// have not completed the handshake.
const MAX_CONNECTIONS: usize = 1024;

/// Accepts peer connections until the task scope is cancelled.
pub(crate) async fn listen(links: Arc<PeerTransportState>, listener: Box<dyn Listener>) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut accept_loop = AcceptLoop::new(listener, "peer", links.tasks.token(), Counter::default());
    while let Some((stream, remote_addr)) = accept_loop.next().await {
        spawn_connection(&links, stream, remote_addr, &permits);
    }
}

fn spawn_connection(
    links: &Arc<PeerTransportState>,
    stream: BoxStream,
    remote_addr: SocketAddr,
    permits: &Arc<Semaphore>,
) {
    let Ok(permit) = permits.clone().try_acquire_owned() else {
        tracing::warn!(from = %remote_addr, "too many peer connections; closing the new one");
        return;
    };
    let (acceptor, tasks) = (Arc::new(InboundAcceptor(links.clone())), links.tasks.clone());
    links.tasks.spawn("peer-serve", async move {
        connection::serve(stream, acceptor, tasks).await;
        drop(permit);
    });
}

/// Validates the handshakes of inbound connections and starts their sessions.
struct InboundAcceptor(Arc<PeerTransportState>);

impl PeerAcceptor for InboundAcceptor {
    fn validate_hello(&self, peer_hello: &Hello) -> Result<Hello, HandshakeRejection> {
        let log_rejection =
            |reason: &dyn std::fmt::Display| self.0.log_rejection(peer_hello, &reason.to_string());
        self.0
            .validate_identity(peer_hello, None)
            .inspect_err(|reason| log_rejection(reason))
            .map_err(HandshakeRejection::Reason)?;
        let local_hello = self.0.hello_to(Some((peer_hello.broker_id, peer_hello.directory_id)));
        match self.0.validate_directory(peer_hello, None).inspect_err(|error| log_rejection(error)) {
            Ok(()) => Ok(local_hello),
            Err(error) if error.applies_to(peer_hello.broker_id) => {
                Err(HandshakeRejection::Outdated(Box::new(local_hello)))
            }
            Err(error) => Err(HandshakeRejection::Reason(error.to_string())),
        }
    }

    fn accept(
        self: Arc<Self>,
        class: TrafficClass,
        peer_hello: Hello,
        incoming: FrameReader,
        responses: Arc<OutboundFrameQueue>,
    ) {
        let (peer_hello, links) = (Arc::new(peer_hello), self.0.clone());
        let tasks = links.tasks.clone();
        tasks.spawn("peer-session", inbound_session::serve(links, class, peer_hello, incoming, responses));
    }
}
