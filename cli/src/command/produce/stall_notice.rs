//! Tells the user why `produce` is stalled while the cluster is not accepting records.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use client::Producer;
use tokio::time::Instant;

/// How long a stall must last before it is reported. A healthy cluster recovers sooner, even from a broker
/// failure.
const STALL_NOTICE_DELAY: Duration = Duration::from_secs(3);
/// Interval between checks of the producer's state.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `work` and calls `notify` if the producer stalls in the meantime. Each error code is reported only
/// once.
pub(super) async fn with_stall_notices<T>(
    producer: Producer,
    notify: impl Fn(&str),
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    let (mut stalled_since, mut reported) = (None, BTreeSet::new());
    loop {
        tokio::select! {
            biased;
            result = &mut work => return result,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
        let Some(cause) = producer.waits_for() else {
            stalled_since = None;
            continue;
        };
        if stalled_since.get_or_insert_with(Instant::now).elapsed() >= STALL_NOTICE_DELAY
            && reported.insert(cause.code)
        {
            notify(&format!("waiting and retrying: {cause:#}"));
        }
    }
}
