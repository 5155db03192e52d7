//! Accepts connections from peers, validates their handshakes and spawns a session for each.

use std::net::SocketAddr;
use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::Semaphore;

use super::identity::Hello;
use super::peer_links::PeerLinks;
use super::transport::channel::Channel;
use super::transport::connection::{self, Incoming, PeerAcceptor, Refusal, TrafficClass};
use super::transport::inbound;
use crate::runtime::{AcceptLoop, BoxStream, Listener};

/// Maximum number of inbound peer connections. Each peer needs two; the rest is headroom for connections that
/// have not completed the handshake.
const CONNECTIONS_MAX: usize = 1024;

/// Accepts peer connections until the task scope is cancelled.
pub(crate) async fn listen(links: Arc<PeerLinks>, listener: Box<dyn Listener>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut accepting = AcceptLoop::new(listener, "peer", links.tasks.token(), Counter::default());
    while let Some((stream, from)) = accepting.next().await {
        take_connection(&links, stream, from, &places);
    }
}

fn take_connection(links: &Arc<PeerLinks>, stream: BoxStream, from: SocketAddr, places: &Arc<Semaphore>) {
    let Ok(place) = places.clone().try_acquire_owned() else {
        tracing::warn!(from = %from, "too many peer connections; closing the new one");
        return;
    };
    let (acceptor, tasks) = (Arc::new(Acceptor(links.clone())), links.tasks.clone());
    links.tasks.spawn("peer-serve", 0, async move {
        connection::serve(stream, acceptor, tasks).await;
        drop(place);
    });
}

/// Validates the handshakes of inbound connections and starts their sessions.
struct Acceptor(Arc<PeerLinks>);

impl PeerAcceptor for Acceptor {
    fn greet(&self, theirs: &Hello) -> Result<Hello, Refusal> {
        let refused = |why: &dyn std::fmt::Display| self.0.note_refusal(theirs, &why.to_string());
        self.0.judge_name(theirs, None).inspect_err(|why| refused(why)).map_err(Refusal::Reason)?;
        let ours = self.0.hello_to(Some((theirs.broker_id, theirs.incarnation)));
        match self.0.judge_directory(theirs, None).inspect_err(|old| refused(old)) {
            Ok(()) => Ok(ours),
            Err(old) if old.is_of(theirs.broker_id) => Err(Refusal::Outdated(Box::new(ours))),
            Err(own) => Err(Refusal::Reason(own.to_string())),
        }
    }

    fn accept(
        self: Arc<Self>,
        class: TrafficClass,
        theirs: Hello,
        incoming: Incoming,
        answers: Arc<Channel>,
    ) {
        let (theirs, links) = (Arc::new(theirs), self.0.clone());
        let shard = u64::from(theirs.broker_id.0);
        let tasks = links.tasks.clone();
        tasks.spawn("peer-session", shard, inbound::serve(links, class, theirs, incoming, answers));
    }
}
