//! The column of the test matrix that runs other columns on a mirror's copy of the log.

use super::mirror_cluster::{TestCluster, mirror_request};
use super::scripted_log::ScriptedPartition;
use super::{delivery_checks, read_checks, tiered_log};
use crate::support::poll_until;

/// Every protocol reads the standby copy like the source. After a switchover, the copy serves share consumers
/// and key lookups. The copy of a tiered topic is read from the target's own remote storage.
pub async fn mirrored_copy(mut log: ScriptedPartition<'_>) {
    let (broker, bucket) = tiered_log::start_broker(log.local_start.is_some()).await;
    let target = TestCluster(vec![broker]);
    target.create_mirror(mirror_request(log.broker, &[&log.topic])).await.unwrap();
    log.finish().await;
    let copied = async || target.records(&log.topic, 0, log.start).await.map(|records| records.len());
    poll_until(copied, |count| *count == Some(log.visible().len())).await;

    let mut copy = log.clone();
    copy.broker = &target.0[0];
    if bucket.is_some() {
        copy.move_to_remote_storage().await;
    }
    read_checks::grpc_fetch(copy.clone()).await;
    read_checks::kafka_fetch(copy.clone()).await;
    read_checks::rest_read(copy.clone()).await;
    read_checks::seek_by_time(copy.clone()).await;
    target.switchover().await;
    delivery_checks::consume_as_share_group(&mut copy).await;
    read_checks::key_lookup(copy).await;
    target.stop().await;
}
