//! The accept loop that every listener of a broker uses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::net::{BoxStream, Listener};

/// Backoff after an accept fails from resource exhaustion, usually of file descriptors. The connection stays
/// in the kernel's accept queue, so an immediate retry would fail again.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Minimum interval between log messages about failed accepts.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Accepts connections from a listener until the broker stops.
pub struct AcceptLoop {
    listener: Box<dyn Listener>,
    /// The listener's name, for log messages.
    name: &'static str,
    stop: CancellationToken,
    /// Counts accepts that failed.
    errors: Counter,
    last_logged: Option<Instant>,
}

impl AcceptLoop {
    /// Creates a loop that accepts from `listener` until `stop` is cancelled. `name` identifies the listener
    /// in log messages.
    pub fn new(
        listener: Box<dyn Listener>,
        name: &'static str,
        stop: CancellationToken,
        errors: Counter,
    ) -> Self {
        Self { listener, name, stop, errors, last_logged: None }
    }

    /// The next connection; `None` once the broker stops.
    ///
    /// # Cancel safety
    /// Safe: no connection is lost.
    pub async fn next(&mut self) -> Option<(BoxStream, SocketAddr)> {
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.stop.cancelled() => return None,
                accepted = self.listener.accept() => accepted,
            };
            let error = match accepted {
                Ok(connection) => return Some(connection),
                Err(error) => error,
            };
            self.errors.inc();
            self.log_error(&error);
            if !is_connection_error(&error) {
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }

    /// Refuses connections until `resumed` completes or the broker stops.
    pub async fn suspend_until(&mut self, resumed: impl Future<Output = ()>) {
        self.listener.suspend();
        self.stop.run_until_cancelled(resumed).await;
    }

    fn log_error(&mut self, error: &io::Error) {
        if self.last_logged.is_none_or(|logged_at| logged_at.elapsed() >= ERROR_LOG_INTERVAL) {
            self.last_logged = Some(Instant::now());
            tracing::warn!(listener = self.name, %error, "failed to accept connection");
        }
    }
}

/// Returns true if the error affects only the connection being accepted, so the next accept may succeed.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use futures::FutureExt as _;
    use futures::future::BoxFuture;

    use super::*;

    /// A listener that returns scripted results, last element first, and then never completes another accept.
    struct ScriptedListener(Mutex<Vec<io::Result<()>>>);

    impl Listener for ScriptedListener {
        fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
            let next = self.0.lock().unwrap().pop();
            async move {
                let Some(result) = next else { return std::future::pending().await };
                result.map(|()| (Box::new(tokio::io::duplex(1).0) as BoxStream, ([127, 0, 0, 1], 1).into()))
            }
            .boxed()
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Ok(([127, 0, 0, 1], 2).into())
        }
    }

    /// Goal: the loop backs off when file descriptors are exhausted, but not after a client disconnects.
    /// Method: the test's clock advances only while the loop sleeps.
    #[tokio::test(start_paused = true)]
    async fn accept_backs_off_on_fd_exhaustion_but_not_on_aborted_connection() {
        let no_descriptor = || Err(io::Error::from_raw_os_error(24));
        let aborted = || Err(io::ErrorKind::ConnectionAborted.into());
        let script = vec![Ok(()), no_descriptor(), no_descriptor(), Ok(()), aborted(), aborted()];
        let (stop, errors) = (CancellationToken::new(), Counter::default());
        let listener = Box::new(ScriptedListener(Mutex::new(script)));
        let mut accept_loop = AcceptLoop::new(listener, "test", stop.clone(), errors.clone());
        let start = Instant::now();
        assert!(accept_loop.next().await.is_some());
        assert_eq!((errors.get(), start.elapsed()), (2, Duration::ZERO));
        assert!(accept_loop.next().await.is_some());
        assert!(start.elapsed() >= 2 * ACCEPT_BACKOFF, "{:?}", start.elapsed());
        assert_eq!(errors.get(), 4);
        stop.cancel();
        assert!(accept_loop.next().await.is_none());
    }
}
