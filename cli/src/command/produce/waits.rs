//! What `produce` says while the cluster does not take its records.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use client::Producer;
use tokio::time::Instant;

/// A cluster that works takes records again sooner, also after one of its brokers died.
const SILENT_FOR: Duration = Duration::from_secs(3);
/// Between two looks at the producer.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Does the work, and tells what holds up the producer's records meanwhile: each kind of cause once.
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
