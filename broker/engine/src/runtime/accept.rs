//! The accept loop that every listener of a broker uses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::net::{BoxStream, Listener};

/// Pause after an accept that failed because a resource ran out, usually file descriptors. The connection
/// stays in the operating system's queue, so an immediate retry would fail again.
const PAUSE: Duration = Duration::from_millis(50);
/// Interval between log lines about failing accepts.
const REPORTED_EVERY: Duration = Duration::from_secs(10);

/// Takes connections from a listener until the broker stops.
pub struct AcceptLoop {
    listener: Box<dyn Listener>,
    /// Name of the listener in the log.
    name: &'static str,
    stop: CancellationToken,
    /// Counts accepts that failed.
    errors: Counter,
    reported: Option<Instant>,
}

impl AcceptLoop {
    /// Takes connections of a listener until `stop`; `name` is that of the listener.
    pub fn new(
        listener: Box<dyn Listener>,
        name: &'static str,
        stop: CancellationToken,
        errors: Counter,
    ) -> Self {
        Self { listener, name, stop, errors, reported: None }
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
            self.report(&error);
            if !is_of_one_connection(&error) {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    fn report(&mut self, error: &io::Error) {
        if self.reported.is_none_or(|at| at.elapsed() >= REPORTED_EVERY) {
            self.reported = Some(Instant::now());
            tracing::warn!(listener = self.name, %error, "failed to accept connection");
        }
    }
}

/// True if only the connection being accepted failed; the next one may be fine.
fn is_of_one_connection(error: &io::Error) -> bool {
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

    /// Answers from a list, starting at its end; after that it has no connections.
    struct Scripted(Mutex<Vec<io::Result<()>>>);

    impl Listener for Scripted {
        fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
            let next = self.0.lock().unwrap().pop();
            async move {
                let Some(answer) = next else { return std::future::pending().await };
                answer.map(|()| (Box::new(tokio::io::duplex(1).0) as BoxStream, ([127, 0, 0, 1], 1).into()))
            }
            .boxed()
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Ok(([127, 0, 0, 1], 2).into())
        }
    }

    /// Goal: a broker without free descriptors pauses between attempts, but not after a client that
    /// disconnected. Method: the test's clock advances only while the loop sleeps.
    #[tokio::test(start_paused = true)]
    async fn accepting_pauses_when_descriptors_run_out_and_goes_on_after_an_aborted_connection() {
        let no_descriptor = || Err(io::Error::from_raw_os_error(24));
        let aborted = || Err(io::ErrorKind::ConnectionAborted.into());
        let script = vec![Ok(()), no_descriptor(), no_descriptor(), Ok(()), aborted(), aborted()];
        let (stop, errors) = (CancellationToken::new(), Counter::default());
        let listener = Box::new(Scripted(Mutex::new(script)));
        let mut accepting = AcceptLoop::new(listener, "test", stop.clone(), errors.clone());
        let began = Instant::now();
        assert!(accepting.next().await.is_some());
        assert_eq!((errors.get(), began.elapsed()), (2, Duration::ZERO));
        assert!(accepting.next().await.is_some());
        assert!(began.elapsed() >= 2 * PAUSE, "{:?}", began.elapsed());
        assert_eq!(errors.get(), 4);
        stop.cancel();
        assert!(accepting.next().await.is_none());
    }
}
