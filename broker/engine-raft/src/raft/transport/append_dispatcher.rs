//! Reserves WAL space for a peer's appends, passes them to their groups and sends the responses.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, SelectAll};
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId};

use super::super::running_group::{FollowerAppendStream, RunningGroup};
use super::frame::{Frame, FrameKind};
use super::outbound_link::{APPEND_WINDOW, WINDOW_UNIT, rejection_frame};
use super::outbound_queue::OutboundFrameQueue;
use super::raft_message_codec::{
    ACCEPTED_WITH_BACKLOG, AppendRejection, AppendRequestBody, encode_append_reply,
};
use crate::raft::peer::disk_status::DiskStatus;
use crate::raft::peer::peer_registry::{PeerTransportState, WalReservation};

/// Maximum number of queued appends per peer. This is several times the append window in its smallest units,
/// because the peer may have abandoned and restarted streams.
pub(super) const MAX_QUEUED_APPENDS: usize = 4 * APPEND_WINDOW / WINDOW_UNIT;
/// Maximum time that an append waits for WAL space. Longer than a flush that frees space takes.
const WAL_SPACE_TIMEOUT: Duration = Duration::from_secs(3);
const WAL_FULL_REASON: &str = "the follower's write-ahead log is full";
/// An append stream without traffic is closed after this long to free its memory.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// An append that is waiting to be processed.
pub(super) struct QueuedAppend {
    pub(super) group: u64,
    pub(super) call_id: u64,
    /// The target replica.
    pub(super) target: u64,
    pub(super) append: AppendRequestBody,
}

/// The start of the rejection of a request for a replica that has been replaced. Other versions compare this text.
pub(super) const WRONG_REPLICA_PREFIX: &str = "this broker hosts replica";

pub(super) fn wrong_replica_reason(group: u64, replica_id: u64, target: u64) -> String {
    format!("{WRONG_REPLICA_PREFIX} {replica_id} of raft group {group}, not replica {target}")
}

pub(super) fn send_response(responses: &OutboundFrameQueue, frame: Frame) {
    // Call ID 0 means that the sender does not expect a response.
    if frame.kind == FrameKind::Append && frame.call_id == 0 {
        return;
    }
    // Sending fails if the peer has disconnected or is not reading responses. Either way, its calls fail
    // on its side.
    let _ = responses.send(frame);
}

/// Rejects Raft requests while the disk hangs, because they would accumulate until no RPC is served either.
/// Also rejects those on a one-way link, so that a leader that cannot be called does not keep its lease.
pub(super) fn check_accepts_raft(links: &PeerTransportState, peer: BrokerId) -> Result<(), String> {
    if links.local_disk_status() == DiskStatus::Hung {
        return Err("the broker's disk hangs".to_owned());
    }
    if links.failure_detector.has_one_way_link(peer) {
        return Err("the link works in only one direction".to_owned());
    }
    Ok(())
}

/// An item from a group's append stream: the group ID, the stream ID, and a response (`None` at the end of
/// the stream).
type AppendStreamItem = (u64, u64, Option<Result<Result<(), AppendRejection>, String>>);

/// A group's stream of appends from this peer.
struct GroupAppendStream {
    stream_id: u64,
    /// The local replica that handles the appends.
    replica_id: u64,
    requests: mpsc::Sender<AppendRequestBody>,
    /// IDs of the pending calls in response order, each with its WAL reservation.
    pending_calls: VecDeque<(u64, Option<WalReservation>)>,
    last_used: Instant,
}

enum SpaceReservation {
    /// `None` if the append needs no reservation.
    Granted(Option<WalReservation>),
    Pending(BoxFuture<'static, WalReservation>),
}

/// Dispatches a peer's appends to their groups, keeping each group's appends ordered and pipelined.
pub(super) struct AppendDispatcher {
    links: Arc<PeerTransportState>,
    peer: BrokerId,
    outbound: Arc<OutboundFrameQueue>,
    groups: BTreeMap<u64, GroupAppendStream>,
    responses: SelectAll<BoxStream<'static, AppendStreamItem>>,
    last_stream_id: u64,
    /// The pending WAL reservation of an append that timed out waiting for space. Until it is granted, there
    /// is no space for later appends either, so they are rejected immediately. If each of them waited in
    /// turn, they would delay the metadata appends queued behind them.
    blocked_reservation: Option<BoxFuture<'static, WalReservation>>,
    /// The appends that arrived while another one waited for space, and could not pass it.
    parked: VecDeque<QueuedAppend>,
    /// The number of parked appends of each group. Its later ones must stay behind them.
    parked_groups: BTreeMap<u64, usize>,
}

impl AppendDispatcher {
    pub(super) fn new(
        links: Arc<PeerTransportState>,
        peer: BrokerId,
        outbound: Arc<OutboundFrameQueue>,
    ) -> Self {
        Self {
            links,
            peer,
            outbound,
            groups: BTreeMap::new(),
            responses: SelectAll::new(),
            last_stream_id: 0,
            blocked_reservation: None,
            parked: VecDeque::new(),
            parked_groups: BTreeMap::new(),
        }
    }

    pub(super) async fn run(mut self, mut queue: mpsc::Receiver<QueuedAppend>) {
        let mut idle_timer = tokio::time::interval(STREAM_IDLE_TIMEOUT / 3);
        loop {
            tokio::select! {
                biased;
                Some(response) = self.responses.next(), if !self.responses.is_empty() => self.on_stream_item(response),
                () = wait_for_wal_space(&mut self.blocked_reservation), if self.blocked_reservation.is_some() => self.blocked_reservation = None,
                () = std::future::ready(()), if !self.parked.is_empty() => {
                    let Some(queued) = self.parked.pop_front() else { continue };
                    let remaining = self.parked_groups.remove(&queued.group).filter(|count| *count > 1);
                    self.parked_groups.extend(remaining.map(|count| (queued.group, count - 1)));
                    self.handle(queued, &mut queue).await;
                }
                next = queue.recv() => match next {
                    Some(queued) => self.handle(queued, &mut queue).await,
                    None => return,
                },
                _ = idle_timer.tick() => self.close_idle(),
            }
        }
    }

    async fn handle(&mut self, queued: QueuedAppend, queue: &mut mpsc::Receiver<QueuedAppend>) {
        let reservation = match self.try_reserve_space(&queued) {
            Ok(SpaceReservation::Granted(reservation)) => Ok(reservation),
            Ok(SpaceReservation::Pending(pending)) => {
                self.wait_for_space(queued.group, pending, queue).await.map(Some)
            }
            Err(reason) => Err(reason),
        };
        match reservation {
            Ok(reservation) => self.dispatch(queued, reservation),
            Err(reason) => {
                send_response(
                    &self.outbound,
                    rejection_frame(FrameKind::Append, queued.group, queued.call_id, &reason),
                );
            }
        }
    }

    /// Starts to reserve WAL space for an append.
    ///
    /// # Errors
    /// Returns the rejection reason if the replica has no disk space for the append, or if the WAL is full.
    fn try_reserve_space(&self, queued: &QueuedAppend) -> Result<SpaceReservation, String> {
        check_accepts_raft(&self.links, self.peer)?;
        let bytes = queued.append.payload_bytes();
        // Metadata entries need no reservation: they are small, and may be the entries that free space.
        if bytes == 0 || queued.group == RaftGroupId::METADATA.0 {
            return Ok(SpaceReservation::Granted(None));
        }
        if let Some(running) = self.links.groups.get(queued.group) {
            running.check_space(bytes)?;
        }
        if self.blocked_reservation.is_some() {
            return Err(WAL_FULL_REASON.to_owned());
        }
        let mut reservation = (self.links.reserve_wal)(bytes);
        Ok(match (&mut reservation).now_or_never() {
            Some(granted) => SpaceReservation::Granted(Some(granted)),
            None => SpaceReservation::Pending(reservation),
        })
    }

    /// Waits for the reservation of an append of `group`. Meanwhile it sends the responses to earlier appends, and lets
    /// those of other groups pass that need not wait, such as small ones while the writer has a backlog.
    ///
    /// # Errors
    /// Returns the rejection reason after `WAL_SPACE_TIMEOUT`, because the request that frees space may be parked.
    async fn wait_for_space(
        &mut self,
        group: u64,
        mut reservation: BoxFuture<'static, WalReservation>,
        queue: &mut mpsc::Receiver<QueuedAppend>,
    ) -> Result<WalReservation, String> {
        let timeout = tokio::time::sleep(WAL_SPACE_TIMEOUT);
        tokio::pin!(timeout);
        loop {
            tokio::select! {
                biased;
                reservation = &mut reservation => return Ok(reservation),
                () = &mut timeout => break,
                Some(response) = self.responses.next(), if !self.responses.is_empty() => self.on_stream_item(response),
                Some(next) = queue.recv(), if self.parked.len() < MAX_QUEUED_APPENDS => self.pass_or_park(next, group),
            }
        }
        self.blocked_reservation = Some(reservation);
        Err(WAL_FULL_REASON.to_owned())
    }

    fn pass_or_park(&mut self, queued: QueuedAppend, waiting_group: u64) {
        if queued.group != waiting_group
            && !self.parked_groups.contains_key(&queued.group)
            && let Ok(SpaceReservation::Granted(reservation)) = self.try_reserve_space(&queued)
        {
            return self.dispatch(queued, reservation);
        }
        *self.parked_groups.entry(queued.group).or_default() += 1;
        self.parked.push_back(queued);
    }

    fn dispatch(&mut self, queued: QueuedAppend, reservation: Option<WalReservation>) {
        let QueuedAppend { group, call_id, target, append } = queued;
        let stream = match self.get_or_open_stream(group, target) {
            Ok(stream) => stream,
            Err(reason) => {
                return send_response(
                    &self.outbound,
                    rejection_frame(FrameKind::Append, group, call_id, &reason),
                );
            }
        };
        stream.last_used = Instant::now();
        match stream.requests.try_send(append) {
            Ok(()) => stream.pending_calls.push_back((call_id, reservation)),
            // A full queue means that the leader ignores its window. A closed queue means that the stream
            // ended with a rejection that is already being sent.
            Err(_) => send_response(
                &self.outbound,
                rejection_frame(FrameKind::Append, group, call_id, "the append stream ended"),
            ),
        }
    }

    /// Returns the append stream of a replica, opening it if necessary. If the group's local replica has been
    /// replaced, the old replica's stream is ended here, because nothing else would end it while it receives
    /// no writes.
    fn get_or_open_stream(&mut self, group: u64, target: u64) -> Result<&mut GroupAppendStream, String> {
        if self.groups.get(&group).is_none_or(|stream| stream.replica_id != target) {
            let running = self.links.groups.get(group);
            let running =
                running.ok_or_else(|| format!("raft group {group} is not running on this broker"))?;
            if running.replica_id() != target {
                return Err(wrong_replica_reason(group, running.replica_id(), target));
            }
            self.end_stream(group, "the replica was replaced by another one");
            self.open_stream(group, &running);
        }
        self.groups.get_mut(&group).ok_or_else(|| "the append stream ended".to_owned())
    }

    fn open_stream(&mut self, group: u64, running: &RunningGroup) {
        self.last_stream_id += 1;
        let stream_id = self.last_stream_id;
        let FollowerAppendStream { requests, responses } = running.append_session();
        let tagged = responses.map(move |response| (group, stream_id, Some(response)));
        let end = futures::stream::once(async move { (group, stream_id, None) });
        self.responses.push(tagged.chain(end).boxed());
        let (replica_id, pending_calls, last_used) = (running.replica_id(), VecDeque::new(), Instant::now());
        self.groups
            .insert(group, GroupAppendStream { stream_id, replica_id, requests, pending_calls, last_used });
    }

    fn on_stream_item(&mut self, (group, stream_id, response): AppendStreamItem) {
        let Some(stream) = self.groups.get_mut(&group).filter(|stream| stream.stream_id == stream_id) else {
            return;
        };
        match response {
            Some(Ok(reply)) => {
                if let Some((call_id, _)) = stream.pending_calls.pop_front() {
                    let body = match reply {
                        Ok(()) if self.links.reports_wal_backlog() => {
                            Bytes::from_static(ACCEPTED_WITH_BACKLOG)
                        }
                        _ => encode_append_reply(&reply),
                    };
                    send_response(
                        &self.outbound,
                        Frame::reply(FrameKind::Append, group, call_id, vec![body]),
                    );
                }
            }
            Some(Err(reason)) => self.end_stream(group, &reason),
            None => self.end_stream(group, "the append stream ended"),
        }
    }

    fn end_stream(&mut self, group: u64, reason: &str) {
        let Some(stream) = self.groups.remove(&group) else { return };
        for (call_id, _) in stream.pending_calls {
            send_response(&self.outbound, rejection_frame(FrameKind::Append, group, call_id, reason));
        }
    }

    fn close_idle(&mut self) {
        let now = Instant::now();
        self.groups.retain(|_, stream| {
            !stream.pending_calls.is_empty()
                || now.saturating_duration_since(stream.last_used) < STREAM_IDLE_TIMEOUT
        });
    }
}

/// Completes when the WAL has space again. The reservation is released immediately, because the append that
/// requested it was already rejected.
async fn wait_for_wal_space(blocked_reservation: &mut Option<BoxFuture<'static, WalReservation>>) {
    if let Some(reservation) = blocked_reservation {
        drop(reservation.await);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use disk::locked;
    use openraft::EntryPayload;
    use raft_store::{CommittedLeaderId, Entry, EntryData, LeaderId, LogId, Vote};
    use tokio::sync::watch;
    use tokio::time::sleep;

    use super::*;
    use crate::raft::PeerHeartbeatConfig;
    use crate::raft::test_hello;
    use crate::raft::tests::harness::test_env;
    use crate::runtime::{Clock, TcpNet};

    /// A running dispatcher whose groups do not exist. Each append has another size, by which the test knows it.
    struct DispatcherFixture {
        appends: mpsc::Sender<QueuedAppend>,
        /// The largest append for which the WAL has space.
        free_bytes: watch::Sender<usize>,
        granted: Arc<Mutex<Vec<usize>>>,
    }

    impl DispatcherFixture {
        fn start(free_bytes: usize) -> Self {
            let ((appends, queue), free_bytes) = (mpsc::channel(100), watch::Sender::new(free_bytes));
            let granted = Arc::<Mutex<Vec<usize>>>::default();
            let (free, recorded) = (free_bytes.subscribe(), granted.clone());
            let reserve = move |bytes| {
                let (mut free, recorded) = (free.clone(), recorded.clone());
                async move {
                    drop(free.wait_for(|free| bytes <= *free).await);
                    locked(&recorded).push(bytes / 1_000);
                    Box::new(()) as WalReservation
                }
                .boxed()
            };
            let (env, identity) = (
                test_env(Arc::new(TcpNet), Clock::system()),
                watch::channel(Arc::new(test_hello().identity)).1,
            );
            let config = PeerHeartbeatConfig::default();
            let links = PeerTransportState::new(env, identity, config, Arc::new(reserve), mpsc::channel(1).0);
            let dispatcher =
                AppendDispatcher::new(links.clone(), BrokerId(2), Arc::new(OutboundFrameQueue::new_open()));
            links.tasks.spawn("dispatcher", dispatcher.run(queue));
            Self { appends, free_bytes, granted }
        }

        fn send(&self, group: u64, kilobytes: usize) {
            let vote = Vote { leader_id: LeaderId { term: 1, voted_for: 2 }, committed: true };
            let payload = EntryPayload::Normal(EntryData::new(Bytes::from(vec![0; kilobytes * 1_000])));
            let entries = vec![Entry { log_id: LogId::new(CommittedLeaderId { term: 1 }, 0), payload }];
            let append = AppendRequestBody { vote, prev_log_id: None, leader_commit: None, entries };
            self.appends.try_send(QueuedAppend { group, call_id: 1, target: 1, append }).unwrap();
        }

        /// Returns the kilobytes of the appends that get space until the dispatcher is idle.
        async fn take_granted(&self) -> Vec<usize> {
            sleep(Duration::from_millis(1)).await;
            std::mem::take(&mut *locked(&self.granted))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn small_appends_pass_those_of_other_groups_that_wait_for_space() {
        let fixture = DispatcherFixture::start(50_000);
        for (group, kilobytes) in [(7, 100), (8, 200), (7, 1), (8, 2), (9, 3), (9, 4)] {
            fixture.send(group, kilobytes);
        }
        assert_eq!(fixture.take_granted().await, [3, 4]);
        fixture.free_bytes.send_replace(usize::MAX);
        assert_eq!(fixture.take_granted().await, [100, 200, 1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn appends_fail_fast_after_one_times_out_waiting_for_wal_space() {
        let fixture = DispatcherFixture::start(0);
        fixture.send(7, 1);
        sleep(WAL_SPACE_TIMEOUT * 2).await;
        (8..20).for_each(|group| fixture.send(group, 2));
        assert!(fixture.take_granted().await.is_empty());
        fixture.free_bytes.send_replace(usize::MAX);
        assert_eq!(fixture.take_granted().await, [1], "the others were rejected, and no longer wait");
        fixture.send(7, 3);
        assert_eq!(fixture.take_granted().await, [3]);
    }
}
