//! The outbound link to one broker: connects, performs the handshake, sends heartbeats and reconnects.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::super::error::PeerError;
use super::super::identity::{Hello, LocalIdentity};
use super::super::peer_state::PeerState;
use super::channel::{Channel, Reply};
use super::connection::{self, DialError, Incoming, TrafficClass};
use super::frame::{FAILED, Frame, FrameError, Kind, REPLY};

/// Maximum total size of in-flight appends to one broker. Larger than the bandwidth-delay product of a fast
/// network, but small enough for the receiver to hold in memory.
pub(crate) const APPEND_WINDOW: usize = 32 << 20;
/// The window is counted in units of this size, so that it also limits the number of appends.
pub(crate) const WINDOW_UNIT: usize = 1 << 10;
const CONNECT_DEADLINE: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// A link to a seed address is closed if it is unused for this long.
const SEED_IDLE: Duration = Duration::from_secs(10);
/// The connection is closed after this many heartbeat intervals without a message from the peer. Every third
/// heartbeat gets a reply, so about six replies are missing by then.
const SILENT_BEATS: u32 = 20;

/// The destination of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    /// A broker of the cluster, at whatever address it currently has.
    Broker(BrokerId),
    /// A seed: whichever broker is listening at this address.
    Address(String),
}

/// An outbound link to a peer, consisting of a control connection and a bulk connection.
pub(crate) struct Link {
    target: Target,
    /// When the link was last used, or `None` once it is no longer needed.
    wanted: Mutex<Option<Instant>>,
    control: Arc<Channel>,
    bulk: Arc<Channel>,
    heard: Heard,
    /// Notified when a call on the bulk connection times out and nothing else was received on that connection
    /// in the meantime.
    bulk_silent: Notify,
    pub(crate) window: Arc<Semaphore>,
    /// Why the last handshake was rejected, by this broker or by the peer.
    refusal: Mutex<Option<String>>,
}

/// Number of reads that delivered frames, per connection. Peer liveness alone does not show that this
/// connection works, because traffic on the peer's own link also counts as contact, and a network failure may
/// affect only one direction.
#[derive(Default)]
struct Heard {
    control: AtomicU64,
    bulk: AtomicU64,
}

impl Heard {
    fn on(&self, class: TrafficClass) -> &AtomicU64 {
        match class {
            TrafficClass::Control => &self.control,
            TrafficClass::Bulk => &self.bulk,
        }
    }
}

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
enum LinkEnd {
    #[error("peer address is unknown")]
    NoAddress,
    #[error("failed to connect to {addr}: {source}")]
    Connect {
        addr: String,
        #[source]
        source: io::Error,
    },
    #[error("{addr}: {source}")]
    Dial {
        addr: String,
        #[source]
        source: DialError,
    },
    #[error("{0}")]
    Stranger(String),
    #[error("connection closed by peer")]
    Closed,
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Connection(String),
    #[error("peer was declared dead")]
    Dead,
    #[error("peer is alive, but this connection has stopped delivering data")]
    Silent,
}

impl Link {
    pub(crate) fn new(target: Target) -> Self {
        Self {
            target,
            wanted: Mutex::new(Some(Instant::now())),
            control: Arc::default(),
            bulk: Arc::default(),
            heard: Heard::default(),
            bulk_silent: Notify::new(),
            window: Arc::new(Semaphore::new(APPEND_WINDOW / WINDOW_UNIT)),
            refusal: Mutex::default(),
        }
    }

    /// Marks the link as used.
    pub(crate) fn use_again(&self) {
        *locked(&self.wanted) = Some(Instant::now());
    }

    /// Closes the link permanently, because its broker has left the cluster.
    pub(crate) fn abandon(&self) {
        *locked(&self.wanted) = None;
    }

    fn is_needed(&self) -> bool {
        let wanted = *locked(&self.wanted);
        wanted.is_some_and(|last| self.broker().is_some() || last.elapsed() < SEED_IDLE)
    }

    /// Returns why the last handshake was rejected by either side, or `None` if it was not rejected.
    pub(crate) fn refusal(&self) -> Option<String> {
        locked(&self.refusal).clone()
    }

    fn channel(&self, class: TrafficClass) -> &Arc<Channel> {
        match class {
            TrafficClass::Control => &self.control,
            TrafficClass::Bulk => &self.bulk,
        }
    }

    /// Sends a request and returns the receiver of its reply.
    pub(crate) fn begin(
        &self,
        class: TrafficClass,
        frame: Frame,
    ) -> Result<oneshot::Receiver<Reply>, PeerError> {
        self.channel(class).call(frame)
    }

    /// Sends a group's commit index to a follower with the next heartbeat. See [`Channel::defer_commit`].
    pub(crate) fn tell_later(&self, commit: Frame) -> Result<(), PeerError> {
        self.control.tell_later(commit)
    }

    /// Sends a request and waits for its reply.
    pub(crate) async fn call(&self, class: TrafficClass, frame: Frame, deadline: Duration) -> Reply {
        let heard = self.heard.on(class).load(Ordering::Relaxed);
        let answer = self.begin(class, frame)?;
        match tokio::time::timeout(deadline, answer).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) => Err(PeerError::Timeout("link closed".into())),
            Err(_) => {
                self.channel(class).forget(oneshot::Sender::is_closed);
                if class == TrafficClass::Bulk && self.heard.bulk.load(Ordering::Relaxed) == heard {
                    self.bulk_silent.notify_waiters();
                }
                Err(PeerError::Timeout(format!("no response within {} ms", deadline.as_millis())))
            }
        }
    }

    /// Keeps the link connected until the task scope is cancelled or the link is no longer needed. Calls
    /// `on_handshake` each time the control connection is established.
    pub(crate) async fn run(
        self: Arc<Self>,
        peers: Arc<PeerState>,
        met: impl Fn(&Hello) + Send + Sync + 'static,
    ) {
        let stop = peers.tasks.token();
        let mut backoff = BACKOFF_MIN;
        let mut said = String::new();
        while !stop.is_cancelled() && self.is_needed() {
            let mut reached = false;
            let end = tokio::select! {
                () = stop.cancelled() => break,
                end = Box::pin(self.connect_and_serve(&peers, &met, &mut reached)) => end,
            };
            self.control.close();
            self.bulk.close();
            let refusal = match &end {
                LinkEnd::Stranger(why) | LinkEnd::Dial { source: DialError::Refused(why), .. } => {
                    Some(why.clone())
                }
                _ => None,
            };
            *locked(&self.refusal) = refusal;
            let why = end.to_string();
            if said != why {
                tracing::info!(peer = ?self.target, reason = %why, "peer link is down");
                said = why;
            }
            if reached {
                backoff = BACKOFF_MIN;
                // Reconnect immediately. If the connection is refused, the peer process is dead, not just the
                // connection.
                continue;
            }
            let jitter = peers.seams.random.range(0..1 + u64::try_from(backoff.as_millis()).unwrap_or(0) / 4);
            tokio::select! {
                () = stop.cancelled() => break,
                () = tokio::time::sleep(backoff + Duration::from_millis(jitter)) => {}
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
        self.control.close();
        self.bulk.close();
    }

    fn broker(&self) -> Option<BrokerId> {
        match self.target {
            Target::Broker(broker) => Some(broker),
            Target::Address(_) => None,
        }
    }

    async fn connect_and_serve(
        &self,
        peers: &Arc<PeerState>,
        met: &(impl Fn(&Hello) + Send + Sync),
        reached: &mut bool,
    ) -> LinkEnd {
        let addr = match self.address(peers) {
            Some(addr) => addr,
            None => return LinkEnd::NoAddress,
        };
        self.control.open();
        // Start watching before the handshake, so that any later identity change is sent to the peer as soon
        // as the link is up.
        let mut identity = peers.identity();
        identity.mark_unchanged();
        let (theirs, incoming) = match self.dial(peers, &addr, TrafficClass::Control).await {
            Ok(opened) => opened,
            Err(end) => {
                if let (Some(broker), LinkEnd::Connect { source, .. }) = (self.broker(), &end)
                    && source.kind() == io::ErrorKind::ConnectionRefused
                {
                    peers.liveness.refused(broker);
                }
                return end;
            }
        };
        let theirs = Arc::new(theirs);
        let session = match peers.greeted(&theirs, Some(&addr)) {
            Ok(session) => session,
            Err(why) => return LinkEnd::Stranger(why),
        };
        *reached = true;
        met(&theirs);
        peers.liveness.linked(theirs.broker_id);
        tracing::info!(broker = %theirs.broker_id, addr = %addr, "connected to peer");
        let end = tokio::select! {
            end = self.read(peers, TrafficClass::Control, incoming, (theirs.broker_id, session)) => end,
            end = self.beat(peers, identity, (theirs.broker_id, session)) => end,
            never = self.keep_bulk(peers, &addr, (theirs.broker_id, session)) => never,
        };
        peers.liveness.unlinked(theirs.broker_id);
        end
    }

    fn address(&self, peers: &PeerState) -> Option<String> {
        match &self.target {
            Target::Broker(broker) => peers.address(*broker),
            Target::Address(addr) => Some(addr.clone()),
        }
    }

    async fn dial(
        &self,
        peers: &Arc<PeerState>,
        addr: &str,
        class: TrafficClass,
    ) -> Result<(Hello, Incoming), LinkEnd> {
        let stream = peers
            .seams
            .net
            .connect(addr, CONNECT_DEADLINE)
            .await
            .map_err(|source| LinkEnd::Connect { addr: addr.to_owned(), source })?;
        let ours = peers.hello_to(self.broker().and_then(|broker| peers.disk_of(broker)));
        let (theirs, incoming) =
            connection::dial(stream, class, &ours, self.channel(class).clone(), &peers.tasks)
                .await
                .map_err(|source| LinkEnd::Dial { addr: addr.to_owned(), source })?;
        peers.judge(&theirs, Some(addr)).map_err(LinkEnd::Stranger)?;
        match self.target {
            Target::Broker(expected) if theirs.broker_id != expected => Err(LinkEnd::Stranger(format!(
                "found broker {} at {addr}, expected broker {expected}",
                theirs.broker_id
            ))),
            _ => {
                self.channel(class).greeted();
                Ok((theirs, incoming))
            }
        }
    }

    /// Keeps the bulk connection open. It reconnects independently, and the link works without it.
    async fn keep_bulk(&self, peers: &Arc<PeerState>, addr: &str, peer: (BrokerId, u64)) -> LinkEnd {
        loop {
            self.bulk.open();
            let end = match self.dial(peers, addr, TrafficClass::Bulk).await {
                Ok((_, incoming)) => tokio::select! {
                    end = self.read(peers, TrafficClass::Bulk, incoming, peer) => end,
                    () = self.bulk_silent.notified() => LinkEnd::Silent,
                },
                Err(end) => end,
            };
            self.bulk.close();
            tracing::debug!(broker = %peer.0, reason = %end, "bulk connection to peer is down");
            tokio::time::sleep(BACKOFF_MIN * 10).await;
        }
    }

    /// Delivers replies to their callers until the connection closes.
    async fn read(
        &self,
        peers: &Arc<PeerState>,
        class: TrafficClass,
        mut incoming: Incoming,
        (broker, session): (BrokerId, u64),
    ) -> LinkEnd {
        let channel = self.channel(class);
        let judged = AtomicU64::default();
        loop {
            let mut bytes = match incoming.next().await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return LinkEnd::Closed,
                Err(error) => return LinkEnd::Connection(error.to_string()),
            };
            if !peers.heard(broker, session) {
                return LinkEnd::Dead;
            }
            if let Err(why) = peers.judge_news(broker, &judged) {
                return LinkEnd::Stranger(why);
            }
            self.heard.on(class).fetch_add(1, Ordering::Relaxed);
            loop {
                match Frame::decode(&mut bytes) {
                    Ok(Some(frame)) if frame.kind == Kind::Beat => {
                        peers.hear_time(broker, &frame.into_body());
                    }
                    Ok(Some(frame)) if frame.kind == Kind::Hello => {
                        if let Err(end) = adopt(peers, frame) {
                            return end;
                        }
                    }
                    Ok(Some(frame)) if frame.is(REPLY) => channel.answer(frame.call, reply_of(frame)),
                    Ok(Some(_)) => {
                        return LinkEnd::Connection(
                            "peer sent a request where a reply was expected".to_owned(),
                        );
                    }
                    Ok(None) => break,
                    Err(error) => return error.into(),
                }
            }
        }
    }

    /// Sends heartbeats, and a new [`Hello`] whenever this broker's identity changes.
    async fn beat(
        &self,
        peers: &Arc<PeerState>,
        mut identity: watch::Receiver<Arc<LocalIdentity>>,
        (broker, session): (BrokerId, u64),
    ) -> LinkEnd {
        let mut every = peers.beats();
        let (mut heard, mut silent) = (self.heard.control.load(Ordering::Relaxed), 0);
        loop {
            tokio::select! {
                _ = every.tick() => {
                    let now = self.heard.control.load(Ordering::Relaxed);
                    silent = if now == heard { silent + 1 } else { 0 };
                    heard = now;
                    if silent >= SILENT_BEATS {
                        return LinkEnd::Silent;
                    }
                    if !peers.current(broker, session) {
                        return LinkEnd::Dead;
                    }
                    if !self.is_needed() {
                        return LinkEnd::Closed;
                    }
                    // A full send queue does not close the link. Only silence from the peer does.
                    let _ = self.control.send(Frame::new(Kind::Beat, 0, vec![peers.time.word()]));
                }
                changed = identity.changed() => {
                    if changed.is_err() {
                        return LinkEnd::Closed;
                    }
                    let hello = peers.hello_to(peers.disk_of(broker)).encode();
                    let _ = self.control.send(Frame::new(Kind::Hello, 0, vec![hello]));
                }
            }
        }
    }
}

/// Validates and records an updated [`Hello`] from the peer.
fn adopt(peers: &Arc<PeerState>, frame: Frame) -> Result<(), LinkEnd> {
    let hello = Hello::decode(&frame.into_body()).map_err(|error| LinkEnd::Stranger(error.to_string()))?;
    peers.judge(&hello, None).map_err(LinkEnd::Stranger)?;
    peers.greeted(&Arc::new(hello), None).map(drop).map_err(LinkEnd::Stranger)
}

fn reply_of(frame: Frame) -> Reply {
    let failed = frame.is(FAILED);
    let body = frame.into_body();
    if failed { Err(PeerError::Refused(String::from_utf8_lossy(&body).into_owned())) } else { Ok(body) }
}

/// Returns the number of window units that a frame occupies. A frame larger than the window occupies all of
/// it.
pub(crate) fn permits(bytes: usize) -> u32 {
    let all = APPEND_WINDOW / WINDOW_UNIT;
    u32::try_from(bytes.div_ceil(WINDOW_UNIT).clamp(1, all)).unwrap_or(u32::MAX)
}

/// Builds the reply that rejects a request.
pub(crate) fn refusal(kind: Kind, group: u64, call: u64, why: &str) -> Frame {
    Frame::reply(kind, group, call, vec![Bytes::copy_from_slice(why.as_bytes())]).with_flags(FAILED)
}
