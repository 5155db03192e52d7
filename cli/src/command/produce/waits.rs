//! Tells the user why `produce` is stalled while the cluster is not accepting records.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use client::Producer;
use tokio::time::Instant;

/// How long a stall must last before it is reported. A healthy cluster recovers sooner, even from a broker
/// failure.
const SILENT_FOR: Duration = Duration::from_secs(3);
/// Interval between checks of the producer's state.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Runs `work` and calls `notify` if the producer stalls in the meantime. Each error code is reported only
/// once.
pub(super) async fn telling<T>(producer: Producer, tell: impl Fn(&str), work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let (mut since, mut told) = (None, BTreeSet::new());
    loop {
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
        let Some(cause) = producer.waits_for() else {
            since = None;
            continue;
        };
        if since.get_or_insert_with(Instant::now).elapsed() >= SILENT_FOR && told.insert(cause.code) {
            tell(&format!("waiting and retrying: {cause:#}"));
        }
    }
}
