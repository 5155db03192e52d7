//! Decides which responses may hold memory, and closes connections that hold it for too long.
//!
//! Half of the memory for responses goes to readers in the order of their arrival, however slowly they read. The other
//! half is preemptible: only a connection that is not known to be slow gets it, and is closed if it keeps another such
//! connection waiting. Slow readers therefore wait for each other, but hardly for anyone else.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use engine::runtime::{MemoryBudget, MemoryReservation, MemoryUse};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A reader is slow if a response has waited this long for it. After this time, a preemptible response is overdue.
const SLOW_RESPONSE_TIME: Duration = Duration::from_secs(2);
/// After this time, any response is overdue. HTTP/2 has no timeout of its own for a stream that is not read.
const STALLED_RESPONSE_TIME: Duration = Duration::from_secs(60);
/// How long a reader counts as slow after a slow response.
const SLOW_READER_EXPIRY: Duration = Duration::from_secs(120);
const ESTABLISHED_READER_TIME: Duration = Duration::from_secs(5);
const MAX_SLOW_CLIENTS: usize = 4096;

/// A client's address and client ID, by which it is recognized when it connects again.
pub(crate) type ClientKey = (Option<IpAddr>, Arc<str>);

/// How a connection has read its responses, from the highest priority to the lowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReadSpeed {
    Fast,
    Unknown,
    Slow,
}

/// The speed of a waiting read, its ticket, and an ID, because the concurrent reads of a connection share a ticket.
type WaiterKey = (ReadSpeed, u64, u64);

/// A read whose records did not fit. It keeps its position in the queue when it is repeated.
#[derive(Debug, Clone, Copy)]
pub(super) struct RejectedRead {
    ticket: u64,
    bytes: usize,
    since: Instant,
}

/// The responses of all connections of a broker.
#[derive(Debug)]
pub(crate) struct ResponseLimiter {
    pub(super) budget: MemoryBudget,
    state: Mutex<LimiterState>,
    closed_connections: Counter,
}

#[derive(Debug, Default)]
struct LimiterState {
    /// The last ID of a response or a ticket.
    last_id: u64,
    unsent: BTreeMap<u64, UnsentResponse>,
    /// The size of the unsent responses that are preemptible.
    preemptible_bytes: usize,
    waiters: BTreeMap<WaiterKey, WaitingRead>,
    /// The expiry time of each client that was slow.
    slow_clients: BTreeMap<ClientKey, Instant>,
}

#[derive(Debug)]
struct UnsentResponse {
    since: Instant,
    /// False while the broker is still preparing the response, which says nothing about the client.
    is_ready: bool,
    bytes: usize,
    is_preemptible: bool,
    connection: Arc<ReaderConnection>,
}

#[derive(Debug)]
struct WaitingRead {
    read: RejectedRead,
    connection: Arc<ReaderConnection>,
    grant: oneshot::Sender<ResponseReservation>,
}

/// A connection, and what is known about its speed.
#[derive(Debug)]
pub(super) struct ReaderConnection {
    pub(super) limiter: Arc<ResponseLimiter>,
    close: CancellationToken,
    /// Locked after the limiter's state, if both are needed.
    pub(super) history: Mutex<ReaderHistory>,
}

#[derive(Debug, Default)]
pub(super) struct ReaderHistory {
    pub(super) client: ClientKey,
    first_response_at: Option<Instant>,
    /// True once the connection has read for [`ESTABLISHED_READER_TIME`]. Until then, its responses may only have
    /// filled the socket's buffers.
    pub(super) is_established: bool,
    slow_until: Option<Instant>,
    /// The place in the queue, from a rejected read until the connection gets memory. It outlasts a call that times out.
    ticket: Option<u64>,
}

impl ReaderConnection {
    pub(super) fn new(limiter: Arc<ResponseLimiter>, close: CancellationToken) -> Self {
        Self { limiter, close, history: Mutex::default() }
    }

    /// Records that a read has been served.
    pub(super) fn record_read(&self) {
        let mut history = locked(&self.history);
        if !history.is_established {
            history.is_established = history.first_response_at.get_or_insert_with(Instant::now).elapsed()
                >= ESTABLISHED_READER_TIME;
        }
    }
}

impl LimiterState {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn speed(&self, connection: &ReaderConnection) -> ReadSpeed {
        let (history, now) = (locked(&connection.history), Instant::now());
        let is_current = |until: &Instant| *until > now;
        if history.slow_until.as_ref().is_some_and(is_current) {
            return ReadSpeed::Slow;
        }
        // The connections of one client usually become slow together.
        match (history.is_established, self.slow_clients.get(&history.client).is_some_and(is_current)) {
            (true, false) => ReadSpeed::Fast,
            (true, true) | (false, false) => ReadSpeed::Unknown,
            (false, true) => ReadSpeed::Slow,
        }
    }

    fn mark_slow(&mut self, connection: &ReaderConnection) {
        let (mut history, now) = (locked(&connection.history), Instant::now());
        history.slow_until = Some(now + SLOW_READER_EXPIRY);
        if self.slow_clients.len() >= MAX_SLOW_CLIENTS {
            self.slow_clients.retain(|_, until| *until > now);
        }
        if self.slow_clients.len() < MAX_SLOW_CLIENTS {
            self.slow_clients.insert(history.client.clone(), now + SLOW_READER_EXPIRY);
        }
    }
}

impl ResponseLimiter {
    pub(crate) fn new(budget: MemoryBudget, closed_connections: Counter) -> Arc<Self> {
        Arc::new(Self { budget, state: Mutex::default(), closed_connections })
    }

    /// The number of reads that wait for memory.
    pub(crate) fn waiting_reads(&self) -> usize {
        locked(&self.state).waiters.len()
    }

    /// The time for which the oldest of these reads has waited.
    pub(crate) fn longest_wait(&self) -> Duration {
        locked(&self.state)
            .waiters
            .values()
            .map(|waiter| waiter.read.since.elapsed())
            .max()
            .unwrap_or_default()
    }

    /// The free bytes of the half that is not preemptible.
    pub(super) fn free_bytes(&self) -> usize {
        self.free_bytes_in(&locked(&self.state))
    }

    fn free_bytes_in(&self, state: &LimiterState) -> usize {
        let used = self.budget.used(MemoryUse::Responses).saturating_sub(state.preemptible_bytes);
        (self.budget.limit(MemoryUse::Responses) / 2).saturating_sub(used)
    }

    fn max_preemptible_bytes(&self, speed: ReadSpeed) -> usize {
        match speed {
            ReadSpeed::Fast => self.budget.limit(MemoryUse::Responses) / 2,
            ReadSpeed::Unknown => self.budget.limit(MemoryUse::Responses) / 4,
            ReadSpeed::Slow => 0,
        }
    }

    /// Reserves `bytes` if any memory is free for the connection. One response can thus exceed a limit, so that a
    /// large batch does not wait for longer than a small one.
    pub(super) fn try_reserve(
        &self,
        connection: &Arc<ReaderConnection>,
        bytes: usize,
    ) -> Result<ResponseReservation, RejectedRead> {
        let mut state = locked(&self.state);
        let has_capacity = (self.free_bytes_in(&state) > 0 && state.waiters.is_empty())
            || state.preemptible_bytes < self.max_preemptible_bytes(state.speed(connection));
        if !has_capacity {
            let ticket = *locked(&connection.history).ticket.get_or_insert_with(|| state.next_id());
            return Err(RejectedRead { ticket, bytes, since: Instant::now() });
        }
        Ok(self.reserve_in(&mut state, connection, bytes))
    }

    /// Reserves memory that is already allocated.
    pub(super) fn reserve(&self, connection: &Arc<ReaderConnection>, bytes: usize) -> ResponseReservation {
        self.reserve_in(&mut locked(&self.state), connection, bytes)
    }

    fn reserve_in(
        &self,
        state: &mut LimiterState,
        connection: &Arc<ReaderConnection>,
        bytes: usize,
    ) -> ResponseReservation {
        locked(&connection.history).ticket = None;
        let (id, is_preemptible) = (state.next_id(), self.free_bytes_in(state) == 0);
        let response = UnsentResponse {
            since: Instant::now(),
            is_ready: false,
            bytes,
            is_preemptible,
            connection: connection.clone(),
        };
        state.unsent.insert(id, response);
        state.preemptible_bytes += if is_preemptible { bytes } else { 0 };
        let mut memory = self.budget.reservation(MemoryUse::Responses);
        memory.resize(bytes);
        ResponseReservation { id, memory, limiter: connection.limiter.clone() }
    }

    /// Waits until the bytes of `read` are reserved for the connection, or until `until`. Cancel safe.
    pub(super) async fn wait(
        &self,
        connection: &Arc<ReaderConnection>,
        read: RejectedRead,
        until: Instant,
    ) -> Option<ResponseReservation> {
        let (grant, granted) = oneshot::channel();
        let key = {
            let mut state = locked(&self.state);
            let key = (state.speed(connection), read.ticket, state.next_id());
            state.waiters.insert(key, WaitingRead { read, connection: connection.clone(), grant });
            self.close_overdue(&mut state, key.0);
            key
        };
        let _queued = QueuedRead { limiter: self, key };
        self.grant_waiters();
        tokio::time::timeout_at(until, granted).await.ok()?.ok()
    }

    /// Hands the free memory to waiting reads. It is reserved for them at once, because a caller may poll its read
    /// again only when its client has caught up.
    fn grant_waiters(&self) {
        while let Some((grant, reservation)) = self.next_grant() {
            drop(grant.send(reservation));
        }
    }

    fn next_grant(&self) -> Option<(oneshot::Sender<ResponseReservation>, ResponseReservation)> {
        let mut state = locked(&self.state);
        let highest_priority = *state.waiters.first_key_value()?.0;
        let key = if self.free_bytes_in(&state) > 0 {
            let first_of = |speed| state.waiters.range((speed, 0, 0)..).next().map(|(key, _)| *key);
            let firsts =
                [ReadSpeed::Fast, ReadSpeed::Unknown, ReadSpeed::Slow].into_iter().filter_map(first_of);
            firsts.min_by_key(|(_, ticket, _)| *ticket)?
        } else {
            Some(highest_priority)
                .filter(|(speed, ..)| state.preemptible_bytes < self.max_preemptible_bytes(*speed))?
        };
        let WaitingRead { read, connection, grant } = state.waiters.remove(&key)?;
        Some((grant, self.reserve_in(&mut state, &connection, read.bytes)))
    }

    /// Closes the connections of the oldest overdue responses, until a read of this speed will have memory.
    fn close_overdue(&self, state: &mut LimiterState, speed: ReadSpeed) {
        let (now, max_preemptible_bytes) = (Instant::now(), self.max_preemptible_bytes(speed));
        let (mut preemptible_bytes, mut slow) = (state.preemptible_bytes, Vec::new());
        for UnsentResponse { since, is_ready, bytes, is_preemptible, connection } in state.unsent.values() {
            let age = now.duration_since(*since);
            let is_in_the_way =
                *is_preemptible && speed != ReadSpeed::Slow && preemptible_bytes >= max_preemptible_bytes;
            if age >= STALLED_RESPONSE_TIME || is_in_the_way && *is_ready && age >= SLOW_RESPONSE_TIME {
                preemptible_bytes -= if *is_preemptible { *bytes } else { 0 };
                slow.push(connection.clone());
            }
        }
        for connection in slow {
            state.mark_slow(&connection);
            if !connection.close.is_cancelled() {
                connection.close.cancel();
                self.closed_connections.inc();
            }
        }
    }
}

/// Removes a read from the queue when its wait ends.
struct QueuedRead<'a> {
    limiter: &'a ResponseLimiter,
    key: WaiterKey,
}

impl Drop for QueuedRead<'_> {
    fn drop(&mut self) {
        let waiter = locked(&self.limiter.state).waiters.remove(&self.key);
        drop(waiter);
    }
}

/// The memory of a response that its client has not read yet. Dropping it releases the memory.
#[derive(Debug)]
pub struct ResponseReservation {
    id: u64,
    memory: MemoryReservation,
    limiter: Arc<ResponseLimiter>,
}

impl ResponseReservation {
    pub(super) fn bytes(&self) -> usize {
        self.memory.bytes()
    }

    /// Sets the size, even above the limit.
    pub(super) fn resize(&mut self, bytes: usize) {
        let state = &mut *locked(&self.limiter.state);
        if let Some(response) = state.unsent.get_mut(&self.id) {
            if response.is_preemptible {
                state.preemptible_bytes = state.preemptible_bytes - response.bytes + bytes;
            }
            response.bytes = bytes;
        }
        self.memory.resize(bytes);
    }

    /// Starts the time that the client has to read the response.
    pub(super) fn mark_ready(&self) {
        if let Some(response) = locked(&self.limiter.state).unsent.get_mut(&self.id) {
            (response.since, response.is_ready) = (Instant::now(), true);
        }
    }

    /// Stops that time, because the response waits for the broker again.
    pub(super) fn mark_in_preparation(&self) {
        if let Some(response) = locked(&self.limiter.state).unsent.get_mut(&self.id) {
            response.is_ready = false;
        }
    }
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        let mut state = locked(&self.limiter.state);
        self.memory.resize(0);
        if let Some(response) = state.unsent.remove(&self.id) {
            state.preemptible_bytes -= if response.is_preemptible { response.bytes } else { 0 };
            if response.is_ready && response.since.elapsed() >= SLOW_RESPONSE_TIME {
                state.mark_slow(&response.connection);
            }
        }
        let has_waiters = !state.waiters.is_empty();
        drop(state);
        if has_waiters {
            self.limiter.grant_waiters();
        }
    }
}
