//! Tests that a request for a broker's settings does not run the health checks, which visit every replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use api::RequestContext;
use disk::faulty::{FaultAction, FaultyDisk};
use tokio::time::Instant;

use crate::support::{TEST_TIMEOUT, config, start_on};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_are_described_without_health_checks() {
    let (disk, checks) = (FaultyDisk::without_crashes(), Arc::new(AtomicUsize::new(0)));
    let broker = start_on(config(), Arc::new(disk.clone())).await.unwrap();
    let (api, counted) = (broker.node.api(), checks.clone());
    // Each run of the checks lists this directory.
    disk.set_hook(move |op| {
        counted.fetch_add(op.path.ends_with("lost+quarantine").into(), Ordering::Relaxed);
        FaultAction::Proceed
    });
    let context = RequestContext::internal("test", Instant::now() + TEST_TIMEOUT);
    let id = wire::ids::BrokerId(1);
    api.inspect_broker(&context, id).await.unwrap();
    assert!(checks.swap(0, Ordering::Relaxed) > 0);
    for _ in 0..100 {
        api.describe_broker_settings(&context, id).await.unwrap();
    }
    assert!(checks.load(Ordering::Relaxed) < 50, "only the health monitor runs the checks");
    broker.stop().await;
}
