//! Tests when a follower may apply its committed entries in batches.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_delays_apply_only_while_no_reader_waits() {
    let brokers = start_all(&cluster_specs(|| Arc::new(FaultyDisk::without_crashes()))).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    wait_until("all replicas are open", || brokers.iter().all(|broker| broker.replica().is_some())).await;
    wait_for_leader(&brokers).await;
    let follower = brokers.iter().find(|broker| !broker.is_leader()).unwrap();
    let replica = follower.replica().unwrap();
    let (group, log) = (follower.groups.running_group(replica.group()).unwrap(), &replica.core().log);
    for watermark in [&log.high_watermark, &log.last_stable_offset] {
        wait_until("no reader waits", || group.snapshots.can_delay_apply()).await;
        let _reader = watermark.watch_past(Offset(0));
        assert!(!group.snapshots.can_delay_apply());
    }
}
