//! The async runtime for openraft: its tasks belong to a scope, its randomness is seeded, and its timers are
//! tokio's.

use std::cell::RefCell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::OptionalSend;
use openraft::impls::TokioRuntime;
use rand::SeedableRng;
use rand::rngs::{SmallRng, SysRng};
use tokio::task::JoinHandle;

use super::TaskScope;
use super::openraft_queue_channel::RaftQueueChannel;
use super::openraft_watch_channel::RaftWatchChannel;
use super::task_scope::panic_message;

/// The runtime that every Raft group runs on. Its tasks belong to the [`TaskScope`] in
/// which the group was opened; random numbers come from this thread's seeded stream.
#[derive(Debug)]
pub struct RaftRuntime(TokioRuntime);

/// Why a task of a Raft group returned no result.
#[derive(Debug, thiserror::Error)]
pub enum RaftTaskError {
    /// The group's scope was killed.
    #[error("the task was aborted")]
    Aborted,
    /// The task panicked; the broker is stopping.
    #[error("the task panicked: {0}")]
    Panicked(String),
}

/// Handle of a task that openraft spawned.
pub struct RaftTaskHandle<T>(JoinHandle<Result<T, String>>);

impl<T> Future for RaftTaskHandle<T> {
    type Output = Result<T, RaftTaskError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|joined| match joined {
            Ok(result) => result.map_err(RaftTaskError::Panicked),
            Err(error) => Err(error.try_into_panic().map_or(RaftTaskError::Aborted, |panic| {
                RaftTaskError::Panicked(panic_message(panic.as_ref()))
            })),
        })
    }
}

impl<T> fmt::Debug for RaftTaskHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RaftTask")
    }
}

thread_local! {
    /// The source of openraft's random numbers on this thread. Raft's safety does not depend on them.
    static RANDOM: RefCell<SmallRng> = RefCell::new(
        SmallRng::try_from_rng(&mut SysRng).unwrap_or_else(|_| SmallRng::seed_from_u64(0x5EED)),
    );
}

/// Seeds the random numbers that openraft uses on this thread (election timeouts, jitter). A simulation calls
/// this before it starts a broker.
pub fn set_raft_seed(seed: u64) {
    RANDOM.set(SmallRng::seed_from_u64(seed));
}

impl AsyncRuntime for RaftRuntime {
    type JoinError = RaftTaskError;
    type JoinHandle<T: OptionalSend + 'static> = RaftTaskHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = RaftQueueChannel;
    type Watch = RaftWatchChannel;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        RaftTaskHandle(match TaskScope::current() {
            Some(owner) => owner.spawn_owned("raft", future),
            // No current scope: happens only in openraft's own test suites.
            None => TokioRuntime::spawn(async move { Ok(future.await) }),
        })
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        matches!(join_error, RaftTaskError::Panicked(_))
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        RANDOM.with_borrow_mut(SmallRng::fork)
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use rand::Rng;

    use super::{AsyncRuntime, RaftRuntime, set_raft_seed};

    #[test]
    fn same_seed_gives_openraft_same_random_sequence() {
        let draw = || -> [u64; 3] { std::array::from_fn(|_| RaftRuntime::thread_rng().next_u64()) };
        set_raft_seed(5);
        let first = draw();
        set_raft_seed(5);
        assert_eq!(first, draw());
    }

    #[test]
    fn openraft_runtime_suite_passes() {
        openraft::testing::runtime::Suite::<RaftRuntime>::test_all();
    }
}
