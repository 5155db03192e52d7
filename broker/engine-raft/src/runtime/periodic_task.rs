//! Runs background work at a fixed interval, and reports its failures to the health checks.

use std::time::Duration;

use futures::future::BoxFuture;

use super::{TaskScope, TaskSubject};

/// The timing of a task that [`TaskScope::every`] runs.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct TaskInterval {
    delay: Duration,
    starts_now: bool,
    is_cancel_safe: bool,
}

impl TaskInterval {
    /// Waits for `delay` before the first pass and after the end of each pass. A shutdown waits for the
    /// running pass.
    pub fn new(delay: Duration) -> Self {
        Self { delay, starts_now: false, is_cancel_safe: false }
    }

    /// Runs the first pass without a delay.
    pub fn start_now(self) -> Self {
        Self { starts_now: true, ..self }
    }

    /// Lets a shutdown drop the running pass.
    pub fn cancel_safe(self) -> Self {
        Self { is_cancel_safe: true, ..self }
    }
}

impl TaskScope {
    /// Spawns a task that calls `pass` with `state` repeatedly, until the scope is asked to stop.
    ///
    /// The health checks report a lasting error as "`name` has been failing", until a pass succeeds or the
    /// scope stops. A pass must therefore return `Ok` if it has no work, as on a broker that is not the leader,
    /// or if its problem has another health report.
    pub fn every<S: Send + 'static>(
        &self,
        name: &'static str,
        interval: TaskInterval,
        mut state: S,
        mut pass: impl FnMut(&mut S) -> BoxFuture<'_, Result<(), String>> + Send + 'static,
    ) {
        let (scope, stop) = (self.clone(), self.token());
        self.spawn(name, async move {
            let (mut skips_delay, mut is_failing) = (interval.starts_now, false);
            loop {
                if !std::mem::take(&mut skips_delay) {
                    stop.run_until_cancelled(tokio::time::sleep(interval.delay)).await;
                }
                if stop.is_cancelled() {
                    break;
                }
                let result = tokio::select! {
                    biased;
                    () = stop.cancelled(), if interval.is_cancel_safe => break,
                    result = pass(&mut state) => result,
                };
                if is_failing || result.is_err() {
                    scope.failures().record_until_success(name, TaskSubject::Broker, &result);
                }
                is_failing = result.is_err();
            }
            if is_failing {
                scope.failures().clear(name, TaskSubject::Broker);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::sync::mpsc;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::runtime::FatalShutdown;

    const SECOND: Duration = Duration::from_secs(1);

    /// Spawns passes that take three seconds. Each sends the second in which it starts.
    fn spawn_slow_passes(interval: TaskInterval) -> (TaskScope, mpsc::Receiver<u64>) {
        let (tasks, started) = (TaskScope::root(FatalShutdown::new()), Instant::now());
        let (sender, starts) = mpsc::channel(8);
        tasks.every("work", interval, sender, move |sender| {
            Box::pin(async move {
                sender.try_send(started.elapsed().as_secs()).unwrap();
                sleep(SECOND * 3).await;
                Ok(())
            })
        });
        (tasks, starts)
    }

    #[tokio::test(start_paused = true)]
    async fn delay_counts_from_the_end_of_a_pass() {
        let interval = TaskInterval::new(SECOND * 10);
        for (interval, expected) in [(interval, [10, 23, 36]), (interval.start_now(), [0, 13, 26])] {
            let (tasks, mut starts) = spawn_slow_passes(interval);
            for second in expected {
                assert_eq!(starts.recv().await, Some(second));
            }
            tasks.kill();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_waits_only_for_a_pass_that_is_not_cancel_safe() {
        let interval = TaskInterval::new(SECOND * 10);
        for (interval, stop_at, wait) in [(interval, 1, 2), (interval.cancel_safe(), 1, 0), (interval, 5, 0)]
        {
            let (tasks, mut starts) = spawn_slow_passes(interval);
            starts.recv().await.unwrap();
            sleep(SECOND * stop_at).await;
            let stopped = Instant::now();
            assert!(tasks.shutdown(SECOND * 60).await);
            assert_eq!((stopped.elapsed().as_secs(), starts.recv().await), (wait, None));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_failure_is_reported_until_a_success_or_the_shutdown() {
        let tasks = TaskScope::root(FatalShutdown::new());
        tasks.every("work", TaskInterval::new(SECOND * 15), 0, |count| {
            *count += 1;
            Box::pin(ready(if *count == 4 { Ok(()) } else { Err(format!("pass {count}")) }))
        });
        sleep(SECOND).await;
        for expected in [None, None, Some("pass 3"), None, None, None, Some("pass 7")] {
            sleep(SECOND * 15).await;
            let failing = tasks.failures().lasting();
            let reported = failing.first().map(|failing| (failing.task, failing.error.as_str()));
            assert_eq!(reported, expected.map(|error| ("work", error)));
        }
        assert!(tasks.shutdown(SECOND).await);
        assert!(tasks.failures().lasting().is_empty());
    }
}
