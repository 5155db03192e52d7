//! Limits the blocking threads that wait for an external system.

use std::io;
use std::sync::Arc;

use tokio::sync::Semaphore;

/// Runs calls that can hang, such as DNS lookups, on a limited number of the runtime's blocking threads. A broker
/// needs the other threads to write its logs. Clones share the limit.
#[derive(Debug, Clone)]
pub struct BlockingLimiter(Arc<Semaphore>);

impl BlockingLimiter {
    /// Allows `threads` concurrent calls.
    pub fn new(threads: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads)))
    }

    /// Waits for a thread and runs `call`. If the future is dropped, a call that has started counts towards the
    /// limit until it returns.
    ///
    /// # Errors
    /// Fails if the call fails or panics.
    pub async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let permit = self.0.clone().acquire_owned().await.map_err(io::Error::other)?;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            call()
        });
        task.await?
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn abandoned_call_counts_until_it_returns() {
        let limiter = BlockingLimiter::new(1);
        let (release, released) = std::sync::mpsc::channel::<()>();
        assert!(limiter.run(move || Ok(released.recv())).now_or_never().is_none());
        assert_eq!(limiter.0.available_permits(), 0);
        drop(release);
        assert_eq!(limiter.run(|| Ok(7)).await.unwrap(), 7);
    }
}
