use engine::runtime::MemoryBudget;
use futures::FutureExt as _;
use prometheus_client::metrics::counter::Counter;

use super::*;
use crate::RequestContext;

const MIB: usize = 1 << 20;
const LONG_WAIT: Duration = Duration::from_secs(3600);

/// A connection of a broker that has 64 MiB for responses.
struct Reader {
    memory: ResponseMemory,
    context: RequestContext,
    closed: CancellationToken,
}

fn limiter() -> Arc<ResponseLimiter> {
    ResponseLimiter::new(MemoryBudget::new(512 << 20, 0), Counter::default())
}

impl Reader {
    fn new(limiter: &Arc<ResponseLimiter>, client_id: &str) -> Self {
        let closed = CancellationToken::new();
        let memory = limiter.add_connection(closed.clone());
        let context = RequestContext {
            client_id: client_id.into(),
            response_memory: Some(memory.clone()),
            ..RequestContext::anonymous("test", Instant::now() + LONG_WAIT)
        };
        Self { memory, context, closed }
    }

    /// Returns a response, which holds its memory until it is dropped.
    async fn read(&self, bytes: usize) -> Option<ResponseReservation> {
        self.context.read_within_memory(|| async { Ok(bytes) }, |bytes| *bytes).await.unwrap();
        self.memory.charge_message(bytes)
    }
}

/// Adds readers that never read their response of 1 MiB, until the next one has to wait.
fn stall_readers(limiter: &Arc<ResponseLimiter>) -> Vec<(Reader, Option<ResponseReservation>)> {
    let stall = || {
        let reader = Reader::new(limiter, "slow");
        let response = reader.read(MIB).now_or_never()?;
        Some((reader, response))
    };
    std::iter::from_fn(stall).collect()
}

#[tokio::test(start_paused = true)]
async fn stalled_readers_leave_memory_for_a_fast_one_and_never_delay_a_small_response() {
    let limiter = limiter();
    let fast = Reader::new(&limiter, "fast");
    drop(fast.read(MIB).await);
    tokio::time::advance(Duration::from_secs(5)).await;
    drop(fast.read(MIB).await);
    let stalled = stall_readers(&limiter);
    assert_eq!(stalled.len(), 48);
    let slow = Reader::new(&limiter, "slow");
    assert!(
        slow.read(MIB).now_or_never().is_none() && slow.read(SMALL_RESPONSE_BYTES).now_or_never().is_some()
    );
    assert!(fast.read(11 * MIB).now_or_never().is_some());
    assert_eq!(fast.memory.allowance(), MIN_READ_BYTES);
    assert!(stalled.iter().all(|(reader, _)| !reader.closed.is_cancelled()));
    drop(stalled);
    assert_eq!((limiter.budget.used(MemoryUse::Responses), fast.memory.allowance()), (0, 8 * MIB));
}

#[tokio::test(start_paused = true)]
async fn new_reader_displaces_one_overdue_response_whose_client_then_waits_for_the_other_slow_ones() {
    let limiter = limiter();
    let mut stalled = stall_readers(&limiter);
    let new = Reader::new(&limiter, "new");
    let close = async {
        stalled[32].0.closed.cancelled().await;
        drop(stalled.remove(32));
    };
    drop(tokio::join!(new.read(MIB), close));
    let reconnected = Reader::new(&limiter, "slow");
    drop(reconnected.read(SMALL_RESPONSE_BYTES).await);
    assert!(tokio::time::timeout(Duration::from_secs(30), reconnected.read(MIB)).await.is_err());
    assert!(stalled.iter().all(|(reader, _)| !reader.closed.is_cancelled()));
    drop(stalled.remove(0));
    assert!(reconnected.read(MIB).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn slow_readers_are_served_in_order_even_if_their_requests_time_out() {
    let limiter = limiter();
    let mut stalled = stall_readers(&limiter);
    tokio::time::advance(Duration::from_secs(5)).await;
    stalled.truncate(32);
    let readers = [(); 2].map(|()| Reader::new(&limiter, "slow"));
    for reader in &readers {
        assert!(reader.read(MIB).now_or_never().is_none());
    }
    let [mut second, mut first] = [1, 0].map(|index| readers[index].read(MIB).boxed());
    assert!((&mut second).now_or_never().is_none() && (&mut first).now_or_never().is_none());
    assert_eq!(limiter.waiting_reads(), 2);
    drop(stalled.pop());
    assert!((&mut second).now_or_never().is_none() && (&mut first).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn call_that_replaces_a_timed_out_one_keeps_its_place_for_one_response() {
    let limiter = limiter();
    let mut stalled = stall_readers(&limiter);
    tokio::time::advance(Duration::from_secs(5)).await;
    stalled.truncate(32);
    let [caller, stream] = [(); 2].map(|()| Reader::new(&limiter, "slow"));
    let call = async || {
        let memory = caller.memory.for_next_request();
        let context = RequestContext { response_memory: Some(memory.clone()), ..caller.context.clone() };
        Reader { memory, context, closed: caller.closed.clone() }.read(MIB).await
    };
    assert!(call().now_or_never().is_none());
    let (mut later, mut repeated) = (stream.read(MIB).boxed_local(), call().boxed_local());
    assert!((&mut later).now_or_never().is_none() && (&mut repeated).now_or_never().is_none());
    drop(stalled.pop());
    let response = repeated.now_or_never().unwrap();
    let mut next = call().boxed_local();
    assert!((&mut next).now_or_never().is_none());
    drop(response);
    assert!((&mut next).now_or_never().is_none() && later.now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn reader_that_never_reads_is_closed_for_a_slow_one_after_a_minute() {
    let limiter = limiter();
    let stalled = stall_readers(&limiter);
    let slow = Reader::new(&limiter, "other");
    let response = slow.memory.charge_message(MIB);
    tokio::time::advance(Duration::from_secs(5)).await;
    drop(response);
    let started = Instant::now();
    tokio::select! {
        _ = slow.read(MIB) => panic!("no memory was released"),
        () = stalled[0].0.closed.cancelled() => assert_eq!(started.elapsed().as_secs(), 55),
    }
    assert_eq!(limiter.waiting_reads(), 0);
}

#[tokio::test(start_paused = true)]
async fn connection_is_not_closed_for_the_time_that_the_broker_takes() {
    let limiter = limiter();
    let mut stalled = stall_readers(&limiter);
    stalled.truncate(32);
    let worker = Reader::new(&limiter, "worker");
    assert!(worker.memory.try_charge(16 * MIB));
    let other = Reader::new(&limiter, "other");
    assert!(tokio::time::timeout(Duration::from_secs(30), other.read(MIB)).await.is_err());
    assert!(!worker.closed.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn read_that_gets_no_memory_fails_before_its_deadline() {
    let limiter = limiter();
    let _stalled = stall_readers(&limiter);
    let context =
        Reader::new(&limiter, "new").context.with_deadline(Instant::now() + Duration::from_secs(10));
    let error = context.read_within_memory(|| async { Ok(MIB) }, |bytes| *bytes).await.unwrap_err();
    assert!(error.code == ErrorCode::Overloaded && Instant::now() < context.deadline);
}

#[tokio::test(start_paused = true)]
async fn rejected_call_delays_no_other_call_on_its_connection() {
    let limiter = limiter();
    let _stalled = stall_readers(&limiter);
    let Reader { memory, context, .. } = Reader::new(&limiter, "slow");
    assert!(
        !memory.try_charge(MIB)
            && memory.begin_read(&context.client_key(), context.deadline).now_or_never().is_none()
    );
    assert_eq!(
        memory.for_next_request().begin_read(&context.client_key(), context.deadline).now_or_never(),
        Some(true)
    );
}

#[test]
fn concurrent_reads_get_ever_less_but_at_least_the_minimum() {
    let limiter = limiter();
    let mut reservations: Vec<_> = (0..100).map(|_| limiter.read_reservation()).collect();
    let limits: Vec<_> = reservations.iter_mut().map(|memory| limiter.limit_read(memory, 16 * MIB)).collect();
    assert_eq!([limits[0], limits[1], limits[99]], [8 * MIB, 6 * MIB, MIN_READ_BYTES]);
    assert!(limiter.budget.used(MemoryUse::Responses) <= 32 * MIB);
}
