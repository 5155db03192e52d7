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

use super::super::error::PeerRpcError;
use super::connection::{self, DialError, FrameReader, TrafficClass};
use super::frame::{FAILED, Frame, FrameError, FrameKind, REPLY};
use super::learner_pacer::LearnerPacer;
use super::outbound_queue::{OutboundFrameQueue, PROGRESS_CALL_ID, PeerCallResult};
use crate::raft::peer::handshake::{Hello, LocalIdentity};
use crate::raft::peer::link_direction::LinkDirection;
use crate::raft::peer::state::SharedPeerContext;

/// Maximum total size of in-flight appends to one broker. Larger than the bandwidth-delay product of a fast
/// network, but small enough for the receiver to hold in memory.
pub(crate) const APPEND_WINDOW: usize = 32 << 20;
/// A further window, with which a group that has little in flight passes those that wait for [`APPEND_WINDOW`].
const LIGHT_APPEND_WINDOW: usize = 4 << 20;
/// The window is counted in units of this size, so that it also limits the number of appends.
pub(crate) const WINDOW_UNIT: usize = 1 << 10;
const LARGE_REPLY_BYTES: usize = 256 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const MIN_RECONNECT_BACKOFF: Duration = Duration::from_millis(20);
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(1);
/// The limit while a member's host refuses connections. If that broker starts with an empty disk and without seeds, it
/// waits only briefly for this contact before it forms a cluster of its own.
const MAX_BACKOFF_WHILE_REFUSED: Duration = Duration::from_millis(100);
/// A link to a seed address is closed if it is unused for this long.
const SEED_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The connection is closed after this many heartbeat intervals without a message from the peer. Every third
/// heartbeat gets a reply, so about six replies are missing by then.
const MAX_SILENT_HEARTBEATS: u32 = 20;
/// A transfer gets at most this many of its timeouts, because the slow frames on its connection may be those of others.
const MAX_TRANSFER_TIMEOUTS: u32 = 20;

/// The call ID of the heartbeats on a seed link to a member of the cluster. Raft only uses that member's advertised
/// address, so a seed link says nothing about the directions in which two members can replicate.
pub(super) const SEED_LINK_CALL_ID: u64 = 1;

/// The destination of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LinkTarget {
    /// A broker of the cluster, at whatever address it currently has.
    Broker(BrokerId),
    /// A seed: whichever broker is listening at this address.
    Address(String),
}

/// An outbound link to a peer, consisting of a control connection and a bulk connection.
pub(crate) struct OutboundPeerLink {
    target: LinkTarget,
    /// When the link was last used, or `None` once it is no longer needed.
    last_used: Mutex<Option<Instant>>,
    control: Arc<OutboundFrameQueue>,
    bulk: Arc<OutboundFrameQueue>,
    received: ConnectionReadCounters,
    /// Counts the reads which showed that a slow frame is in transit, in either direction.
    slow_frames: ConnectionReadCounters,
    /// Notified when a call on the bulk connection times out and nothing else was received on that connection
    /// in the meantime.
    bulk_silent: Notify,
    /// Notified when a call is queued for the bulk connection.
    bulk_used: Notify,
    /// Notified when a handshake shows that the peer is running.
    peer_seen: Notify,
    pub(crate) learner_pacer: LearnerPacer,
    pub(crate) window: Arc<Semaphore>,
    pub(crate) light_window: Arc<Semaphore>,
    /// Why the last handshake was rejected, by this broker or by the peer.
    rejection: Mutex<Option<String>>,
}

/// Number of reads, per connection. Peer liveness alone does not show that this
/// connection works, because traffic on the peer's own link also counts as contact, and a network failure may
/// affect only one direction.
#[derive(Default)]
struct ConnectionReadCounters {
    control: AtomicU64,
    bulk: AtomicU64,
}

impl ConnectionReadCounters {
    fn for_class(&self, class: TrafficClass) -> &AtomicU64 {
        match class {
            TrafficClass::Control => &self.control,
            TrafficClass::Bulk => &self.bulk,
        }
    }
}

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
enum LinkCloseReason {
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
    PeerRejected(String),
    #[error("connection closed by peer")]
    Closed,
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Connection(String),
    #[error("peer was declared dead")]
    Dead,
    #[error("peer has a hung disk, or cannot connect to this broker")]
    Unusable,
    #[error("peer is alive, but this connection has stopped delivering data")]
    Silent,
}

impl OutboundPeerLink {
    pub(crate) fn new(target: LinkTarget) -> Self {
        Self {
            target,
            last_used: Mutex::new(Some(Instant::now())),
            control: Arc::default(),
            bulk: Arc::default(),
            received: ConnectionReadCounters::default(),
            slow_frames: ConnectionReadCounters::default(),
            bulk_silent: Notify::new(),
            bulk_used: Notify::new(),
            peer_seen: Notify::new(),
            learner_pacer: LearnerPacer::new(),
            window: Arc::new(Semaphore::new(APPEND_WINDOW / WINDOW_UNIT)),
            light_window: Arc::new(Semaphore::new(LIGHT_APPEND_WINDOW / WINDOW_UNIT)),
            rejection: Mutex::default(),
        }
    }

    /// Marks the link as used.
    pub(crate) fn mark_used(&self) {
        *locked(&self.last_used) = Some(Instant::now());
    }

    /// Ends the current or next backoff, so that both directions of a link recover together.
    pub(crate) fn skip_backoff(&self) {
        self.peer_seen.notify_one();
    }

    /// Closes the link permanently, because its broker has left the cluster.
    pub(crate) fn close(&self) {
        *locked(&self.last_used) = None;
    }

    fn is_needed(&self) -> bool {
        let last_used = *locked(&self.last_used);
        last_used.is_some_and(|last| self.broker().is_some() || last.elapsed() < SEED_IDLE_TIMEOUT)
    }

    /// Returns why the last handshake was rejected by either side, or `None` if it was not rejected.
    pub(crate) fn rejection(&self) -> Option<String> {
        locked(&self.rejection).clone()
    }

    fn channel(&self, class: TrafficClass) -> &Arc<OutboundFrameQueue> {
        match class {
            TrafficClass::Control => &self.control,
            TrafficClass::Bulk => &self.bulk,
        }
    }

    /// Sends a request and returns the receiver of its reply.
    pub(crate) fn start_call(
        &self,
        class: TrafficClass,
        frame: Frame,
    ) -> Result<oneshot::Receiver<PeerCallResult>, PeerRpcError> {
        if class == TrafficClass::Bulk {
            self.bulk_used.notify_one();
        }
        self.channel(class).call(frame)
    }

    /// Sends a group's commit index to a follower with the next heartbeat. See [`OutboundFrameQueue::defer_commit`].
    pub(crate) fn defer_commit(&self, commit: Frame) -> Result<(), PeerRpcError> {
        self.control.defer_commit(commit)
    }

    /// Returns true if the link is still delivering the group's appends, or has been busy with a slow frame since the
    /// call that last updated `slow_frames`.
    pub(crate) fn check_progress(&self, group: u64, slow_frames: &mut u64) -> bool {
        let current = self.slow_frames.control.load(Ordering::Relaxed);
        std::mem::replace(slow_frames, current) != current || self.control.has_unsent_append(group)
    }

    /// Sends a request and waits for its reply.
    pub(crate) async fn call(&self, class: TrafficClass, frame: Frame, timeout: Duration) -> PeerCallResult {
        self.call_within(class, frame, timeout, 1).await
    }

    /// Like [`OutboundPeerLink::call`] on the bulk connection, but the timeout starts again while slow frames make progress.
    pub(crate) async fn transfer(&self, frame: Frame, timeout: Duration) -> PeerCallResult {
        self.call_within(TrafficClass::Bulk, frame, timeout, MAX_TRANSFER_TIMEOUTS).await
    }

    async fn call_within(
        &self,
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
        max_timeouts: u32,
    ) -> PeerCallResult {
        let (started_at, received) = (Instant::now(), self.received.for_class(class).load(Ordering::Relaxed));
        let mut receiver = self.start_call(class, frame)?;
        let slow_frames = || self.slow_frames.for_class(class).load(Ordering::Relaxed);
        for _ in 0..max_timeouts {
            let before = slow_frames();
            if let Ok(reply) = tokio::time::timeout(timeout, &mut receiver).await {
                return reply.unwrap_or_else(|_| Err(PeerRpcError::Timeout("link closed".into())));
            }
            if slow_frames() == before {
                break;
            }
        }
        drop(receiver);
        self.channel(class).on_call_timeout();
        if class == TrafficClass::Bulk && self.received.bulk.load(Ordering::Relaxed) == received {
            self.bulk_silent.notify_waiters();
        }
        let waited = if max_timeouts == 1 { timeout } else { started_at.elapsed() };
        Err(PeerRpcError::Timeout(format!("no response within {} ms", waited.as_millis())))
    }

    /// Keeps the link connected until the task scope is cancelled or the link is no longer needed. Calls
    /// `on_handshake` each time the control connection is established.
    pub(crate) async fn run(
        self: Arc<Self>,
        peers: Arc<SharedPeerContext>,
        on_handshake: impl Fn(&Hello) + Send + Sync + 'static,
    ) {
        let stop = peers.tasks.token();
        let mut backoff = MIN_RECONNECT_BACKOFF;
        let mut logged_reason = String::new();
        while !stop.is_cancelled() && self.is_needed() {
            let mut connected = false;
            let end = tokio::select! {
                () = stop.cancelled() => break,
                end = Box::pin(self.connect_and_serve(&peers, &on_handshake, &mut connected)) => end,
            };
            self.control.close();
            self.bulk.close();
            let rejection = match &end {
                LinkCloseReason::PeerRejected(reason)
                | LinkCloseReason::Dial { source: DialError::Rejected(reason), .. } => Some(reason.clone()),
                _ => None,
            };
            *locked(&self.rejection) = rejection;
            let reason = end.to_string();
            if logged_reason != reason {
                tracing::info!(peer = ?self.target, reason = %reason, "peer link is down");
                logged_reason = reason;
            }
            if connected {
                backoff = MIN_RECONNECT_BACKOFF;
                // Reconnect immediately. If the connection is refused, the peer process is dead, not just the
                // connection.
                continue;
            }
            if self.broker().is_some()
                && matches!(&end, LinkCloseReason::Connect { source, .. } if source.kind() == io::ErrorKind::ConnectionRefused)
            {
                backoff = backoff.min(MAX_BACKOFF_WHILE_REFUSED);
            }
            let jitter = peers.env.random.range(0..1 + u64::try_from(backoff.as_millis()).unwrap_or(0) / 4);
            tokio::select! {
                () = stop.cancelled() => break,
                () = self.peer_seen.notified() => {}
                () = tokio::time::sleep(backoff + Duration::from_millis(jitter)) => {}
            }
            backoff = (backoff * 2).min(MAX_RECONNECT_BACKOFF);
        }
        self.control.close();
        self.bulk.close();
    }

    fn broker(&self) -> Option<BrokerId> {
        match self.target {
            LinkTarget::Broker(broker) => Some(broker),
            LinkTarget::Address(_) => None,
        }
    }

    /// See [`SEED_LINK_CALL_ID`].
    fn is_seed_link_to_member(&self, peers: &SharedPeerContext, broker: BrokerId) -> bool {
        self.broker().is_none() && peers.directory_of(broker).is_some()
    }

    async fn connect_and_serve(
        &self,
        peers: &Arc<SharedPeerContext>,
        on_handshake: &(impl Fn(&Hello) + Send + Sync),
        connected: &mut bool,
    ) -> LinkCloseReason {
        let addr = match self.address(peers) {
            Some(addr) => addr,
            None => return LinkCloseReason::NoAddress,
        };
        self.control.open();
        // Start watching before the handshake, so that any later identity change is sent to the peer as soon
        // as the link is up.
        let mut identity = peers.identity();
        identity.mark_unchanged();
        let (peer_hello, incoming) = match self.dial(peers, &addr, TrafficClass::Control).await {
            Ok(opened) => opened,
            Err(end) => {
                if let (Some(broker), LinkCloseReason::Connect { source, .. }) = (self.broker(), &end)
                    && source.kind() == io::ErrorKind::ConnectionRefused
                {
                    peers.failure_detector.on_connection_refused(broker);
                }
                return end;
            }
        };
        let peer_hello = Arc::new(peer_hello);
        let session = match peers.record_handshake(&peer_hello, Some(&addr)) {
            Ok(session) => session,
            Err(reason) => return LinkCloseReason::PeerRejected(reason),
        };
        *connected = true;
        on_handshake(&peer_hello);
        peers.failure_detector.on_link_opened(peer_hello.broker_id);
        tracing::info!(broker = %peer_hello.broker_id, addr = %addr, "connected to peer");
        let end = tokio::select! {
            end = self.read_replies(peers, TrafficClass::Control, incoming, (peer_hello.broker_id, session)) => end,
            end = self.send_heartbeats(peers, identity, peer_hello.broker_id, session) => end,
            never = self.run_bulk(peers, &addr, (peer_hello.broker_id, session)) => never,
        };
        peers.failure_detector.on_link_closed(peer_hello.broker_id);
        end
    }

    fn address(&self, peers: &SharedPeerContext) -> Option<String> {
        match &self.target {
            LinkTarget::Broker(broker) => peers.address(*broker),
            LinkTarget::Address(addr) => Some(addr.clone()),
        }
    }

    async fn dial(
        &self,
        peers: &Arc<SharedPeerContext>,
        addr: &str,
        class: TrafficClass,
    ) -> Result<(Hello, FrameReader), LinkCloseReason> {
        let stream = peers
            .env
            .net
            .connect(addr, CONNECT_TIMEOUT)
            .await
            .map_err(|source| LinkCloseReason::Connect { addr: addr.to_owned(), source })?;
        let local_hello = peers.hello_to(self.broker().and_then(|broker| peers.directory_of(broker)));
        let (peer_hello, incoming) =
            connection::dial(stream, class, &local_hello, self.channel(class).clone(), &peers.tasks)
                .await
                .map_err(|source| LinkCloseReason::Dial { addr: addr.to_owned(), source })?;
        peers.validate_peer(&peer_hello, Some(addr)).map_err(LinkCloseReason::PeerRejected)?;
        match self.target {
            LinkTarget::Broker(expected) if peer_hello.broker_id != expected => {
                Err(LinkCloseReason::PeerRejected(format!(
                    "found broker {} at {addr}, expected broker {expected}",
                    peer_hello.broker_id
                )))
            }
            _ => {
                self.channel(class).complete_handshake();
                Ok((peer_hello, incoming))
            }
        }
    }

    /// Opens the bulk connection once this broker depends on the peer or has a call for it, and keeps it open.
    /// It reconnects independently, and the link works without it.
    async fn run_bulk(
        &self,
        peers: &Arc<SharedPeerContext>,
        addr: &str,
        peer: (BrokerId, u64),
    ) -> LinkCloseReason {
        self.bulk.open();
        let mut pace = peers.failure_detector.subscribe_pace(peer.0);
        tokio::select! {
            biased;
            () = self.bulk_used.notified() => {}
            true = async { pace.wait_for(|pace| pace.needs_fast).await.is_ok() } => {}
        }
        loop {
            let end = match self.dial(peers, addr, TrafficClass::Bulk).await {
                Ok((_, incoming)) => tokio::select! {
                    end = self.read_replies(peers, TrafficClass::Bulk, incoming, peer) => end,
                    () = self.bulk_silent.notified() => LinkCloseReason::Silent,
                },
                Err(end) => end,
            };
            self.bulk.close();
            tracing::debug!(broker = %peer.0, reason = %end, "bulk connection to peer is down");
            tokio::time::sleep(MIN_RECONNECT_BACKOFF * 10).await;
            self.bulk.open();
        }
    }

    /// Delivers replies to their callers until the connection closes.
    async fn read_replies(
        &self,
        peers: &Arc<SharedPeerContext>,
        class: TrafficClass,
        mut incoming: FrameReader,
        (broker, session): (BrokerId, u64),
    ) -> LinkCloseReason {
        let channel = self.channel(class);
        let validated_version = AtomicU64::default();
        let mut last_len = 0;
        loop {
            if last_len >= LARGE_REPLY_BYTES {
                // A reply is charged to the memory budget when its caller runs, so the callers must keep up.
                tokio::task::yield_now().await;
            }
            let mut bytes = match incoming.next().await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return LinkCloseReason::Closed,
                Err(error) => return LinkCloseReason::Connection(error.to_string()),
            };
            last_len = bytes.len();
            let direction = (!self.is_seed_link_to_member(peers, broker)).then_some(LinkDirection::Outbound);
            if !peers.record_contact(broker, session, direction) {
                return LinkCloseReason::Dead;
            }
            if let Err(reason) = peers.revalidate_if_changed(broker, &validated_version) {
                return LinkCloseReason::PeerRejected(reason);
            }
            self.received.for_class(class).fetch_add(1, Ordering::Relaxed);
            self.slow_frames.for_class(class).fetch_add(u64::from(bytes.is_empty()), Ordering::Relaxed);
            loop {
                match Frame::decode(&mut bytes) {
                    Ok(Some(frame)) if frame.kind == FrameKind::Heartbeat => {
                        if self.broker().is_some() {
                            peers.failure_detector.confirm_direction(broker, LinkDirection::Outbound);
                        }
                        peers.observe_heartbeat_reply(broker, frame.group);
                        peers.observe_heartbeat(broker, &frame.into_body());
                    }
                    Ok(Some(frame)) if frame.kind == FrameKind::Hello => {
                        if let Err(end) = handle_hello_update(peers, frame) {
                            return end;
                        }
                    }
                    Ok(Some(frame)) if frame.kind == FrameKind::Call && frame.call_id == PROGRESS_CALL_ID => {
                        self.slow_frames.for_class(class).fetch_add(1, Ordering::Relaxed);
                    }
                    Ok(Some(frame)) if frame.has_flag(REPLY) => {
                        channel.complete_call(frame.call_id, into_reply(frame))
                    }
                    Ok(Some(_)) => {
                        return LinkCloseReason::Connection(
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
    async fn send_heartbeats(
        &self,
        peers: &Arc<SharedPeerContext>,
        mut identity: watch::Receiver<Arc<LocalIdentity>>,
        broker: BrokerId,
        session: u64,
    ) -> LinkCloseReason {
        let mut pace = peers.failure_detector.subscribe_pace(broker);
        let mut timer = peers.heartbeat_timer(pace.borrow_and_update().is_slow);
        // A full send queue does not close the link. Only silence from the peer does.
        let send = || {
            // A link to a seed address can lead to the same broker, which counts the heartbeats of each link.
            if self.broker().is_some() {
                peers.performance.record_sent_heartbeat(broker);
            }
            let call_id = if self.is_seed_link_to_member(peers, broker) { SEED_LINK_CALL_ID } else { 0 };
            let frame =
                Frame::new(FrameKind::Heartbeat, peers.heartbeat_timestamp(), peers.heartbeat_body(broker));
            drop(self.control.send(Frame { call_id, ..frame }))
        };
        if pace.borrow().is_slow {
            send();
        }
        let mut was_dead = peers.is_dead(broker);
        let (mut received, mut silent_ticks) = (self.received.control.load(Ordering::Relaxed), 0);
        loop {
            tokio::select! {
                _ = timer.tick() => {
                    let current = self.received.control.load(Ordering::Relaxed);
                    silent_ticks = if current == received { silent_ticks + 1 } else { 0 };
                    received = current;
                    if silent_ticks >= MAX_SILENT_HEARTBEATS {
                        return LinkCloseReason::Silent;
                    }
                    if !peers.is_session_current(broker, session) {
                        return LinkCloseReason::Dead;
                    }
                    // The calls that the peer has accepted may never get a response.
                    let is_dead = peers.is_dead(broker);
                    if !std::mem::replace(&mut was_dead, is_dead) && is_dead {
                        return LinkCloseReason::Unusable;
                    }
                    if !self.is_needed() {
                        return LinkCloseReason::Closed;
                    }
                    send();
                }
                Ok(()) = pace.changed() => {
                    timer = peers.heartbeat_timer(pace.borrow_and_update().is_slow);
                    // The peer must learn of the new pace before a timeout expires.
                    send();
                }
                changed = identity.changed() => {
                    if changed.is_err() {
                        return LinkCloseReason::Closed;
                    }
                    let hello = peers.hello_to(peers.directory_of(broker)).encode();
                    let _ = self.control.send(Frame::new(FrameKind::Hello, 0, vec![hello]));
                }
            }
        }
    }
}

/// Validates and records an updated [`Hello`] from the peer.
fn handle_hello_update(peers: &Arc<SharedPeerContext>, frame: Frame) -> Result<(), LinkCloseReason> {
    let hello = Hello::decode(&frame.into_body())
        .map_err(|error| LinkCloseReason::PeerRejected(error.to_string()))?;
    peers.validate_peer(&hello, None).map_err(LinkCloseReason::PeerRejected)?;
    peers.record_handshake(&Arc::new(hello), None).map(drop).map_err(LinkCloseReason::PeerRejected)
}

fn into_reply(frame: Frame) -> PeerCallResult {
    let failed = frame.has_flag(FAILED);
    let body = frame.into_body();
    if failed { Err(PeerRpcError::Rejected(String::from_utf8_lossy(&body).into_owned())) } else { Ok(body) }
}

/// Returns the number of window units that a frame occupies. A frame larger than the window occupies all of
/// it.
pub(crate) fn window_units(bytes: usize) -> u32 {
    let max_units = APPEND_WINDOW / WINDOW_UNIT;
    u32::try_from(bytes.div_ceil(WINDOW_UNIT).clamp(1, max_units)).unwrap_or(u32::MAX)
}

/// Builds the reply that rejects a request.
pub(crate) fn rejection_frame(kind: FrameKind, group: u64, call_id: u64, reason: &str) -> Frame {
    Frame::reply(kind, group, call_id, vec![Bytes::copy_from_slice(reason.as_bytes())]).with_flags(FAILED)
}
