//! Goal: a new broker start is recorded when the disk allows it, and running out of disk space or file
//! descriptors does not stop the broker. Method: a broker on a fault-injecting disk, where the test triggers
//! the hourly renewal directly.

use disk::faulty::{FaultyDisk, Verdict};

use super::*;
use crate::metadata::starts::{Due, keep};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_whose_disk_is_full_goes_on_and_counts_its_next_start_later() {
    let (_dir, roots) = roots(1);
    let disk = FaultyDisk::quiet();
    disk::Disk::create_dir_all(&disk, &roots[0]).unwrap();
    let plan = Plan { disk: Arc::new(disk.clone()), ..Plan::new(1, &[], 1) };
    let broker = start(&roots[0], plan).await;
    broker.joined().await;
    until("the broker's start is registered", || !broker.metadata.image().starts.is_empty()).await;
    let core = &broker.metadata.core;
    let begin_another = async || {
        let now = Instant::now();
        keep(core, &core.image(), &mut Due { register: now, renew: now }).await.unwrap();
        broker.identity.borrow().starts.newest().unwrap().number
    };
    for shortage in [Verdict::Full, Verdict::TooManyOpen] {
        disk.set_hook(move |op| match op.path.ends_with("meta.properties.tmp") {
            true => shortage,
            false => Verdict::Proceed,
        });
        assert_eq!(begin_another().await, 1, "{shortage:?}");
    }
    disk.clear_hook();
    assert_eq!(begin_another().await, 2);
}
