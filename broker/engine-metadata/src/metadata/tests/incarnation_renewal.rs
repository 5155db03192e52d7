//! Goal: a new broker start is recorded when the disk allows it, and running out of disk space or file
//! descriptors does not stop the broker. Method: a broker on a fault-injecting disk, where the test triggers
//! the hourly renewal directly.

use disk::faulty::{FaultAction, FaultyDisk};

use super::*;
use crate::metadata::bootstrap::stale_data_dir_check::{IncarnationRenewalSchedule, register_or_renew};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_with_full_disk_keeps_running_and_records_its_start_later() {
    let (_dir, roots) = data_dirs(1);
    let disk = FaultyDisk::without_crashes();
    disk::Disk::create_dir_all(&disk, &roots[0]).unwrap();
    let plan = TestBrokerOptions { disk: Arc::new(disk.clone()), ..TestBrokerOptions::new(1, &[], 1) };
    let broker = start_broker(&roots[0], plan).await;
    broker.wait_joined().await;
    wait_until("the broker's start is registered", || !broker.metadata.image().starts.is_empty()).await;
    let core = &broker.metadata.core;
    let renew_start = async || {
        let now = Instant::now();
        register_or_renew(
            core,
            &core.image(),
            &mut IncarnationRenewalSchedule { register_at: now, renew_at: now },
        )
        .await
        .unwrap();
        broker.identity.borrow().incarnations.newest().unwrap().number
    };
    for fault in [FaultAction::Full, FaultAction::TooManyOpenFiles] {
        disk.set_hook(move |op| match op.path.ends_with("meta.properties.tmp") {
            true => fault,
            false => FaultAction::Proceed,
        });
        assert_eq!(renew_start().await, 1, "{fault:?}");
    }
    disk.clear_hook();
    assert_eq!(renew_start().await, 2);
}
