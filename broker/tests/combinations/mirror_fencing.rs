//! A mirror's writes that are interrupted or delayed must not undo anything.

use api::{
    KafkaCommitRequest, PartitionAckProgress, PartitionCommit, PauseQueueRequest, SetAckProgressRequest,
    UpdateTopicRequest,
};
use engine::metadata::mirror::MirrorFence;
use futures::future::join;
use serde_json::json;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::pb;

use super::mirror_checks::{commit, committed_offset, two_clusters};
use super::mirror_cluster::{MIRROR, TestCluster, context, mirror_request};
use crate::support::poll_until;

/// Starts two clusters, and mirrors the queue `work` with five records, of which the second is acknowledged.
async fn mirrored_queue() -> (TestCluster, TestCluster, MirrorFence) {
    let (source, target) = two_clusters(&["jobs"]).await;
    source.write("jobs", "abcde").await;
    source.send("POST queues", json!({ "name": "work", "topics": ["jobs"] })).await;
    acknowledge(&source, 1).await;
    let mut request = mirror_request(&source.0[0], &["jobs"]);
    request.spec.schemas = true;
    target.create_mirror(request).await.unwrap();
    poll_until(async || progress(&target).await.acked, |acked| *acked == [(1, 2)]).await;
    let mirror = target.api().mirrors.watch().borrow().mirrors.get(MIRROR).unwrap().clone();
    (source, target, MirrorFence { mirror: mirror.id, state: mirror.state })
}

async fn progress(cluster: &TestCluster) -> PartitionAckProgress {
    let read = async || cluster.api().queues.queue_progress(&context(), "work".to_owned()).await;
    poll_until(read, Result::is_ok).await.unwrap().remove(0)
}

async fn acknowledge(cluster: &TestCluster, offset: u64) {
    let progress = PartitionAckProgress { acked: vec![(offset, offset + 1)], ..progress(cluster).await };
    let request = SetAckProgressRequest { name: "work".to_owned(), progress, add: true };
    cluster.api().queues.set_queue_progress(&context(), request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_or_outdated_copy_keeps_the_acknowledgements() {
    let (source, target, fence) = mirrored_queue().await;
    target.expect_values("jobs", 0, "abcde").await;
    // Without a source, the test is the only controller.
    source.stop().await;
    let observed = progress(&target).await;
    let copy = |acked_end| {
        let source =
            pb::PartitionProgress { topic: "jobs".into(), done: vec![1, acked_end], ..Default::default() };
        target.api().queues.copy_queue_progress(
            (fence.mirror, "work".into()),
            Some(observed.clone()),
            source,
            5,
        )
    };
    // A failover can cancel the copy at any of its await points.
    let mut running = copy(4);
    while futures::poll!(&mut running).is_pending() {
        assert!(!progress(&target).await.acked.is_empty(), "the copy removed an acknowledgement");
    }
    drop(running);
    assert_eq!(copy(3).await.unwrap_err().code, ErrorCode::NotReady);
    target.send("POST mirrors/m/failover", json!({})).await;
    assert_eq!(copy(5).await.unwrap_err().code, ErrorCode::NotReady);
    assert_eq!(progress(&target).await.acked, [(1, 4)]);
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_of_the_source_queue_is_copied() {
    let (source, target, _) = mirrored_queue().await;
    source.send("POST queues/work/seek", json!({ "to": "earliest" })).await;
    acknowledge(&source, 3).await;
    target.switchover().await;
    assert_eq!(progress(&target).await.acked, [(3, 4)]);
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_that_resumes_after_a_failover_changes_nothing() {
    let (source, target, fence) = mirrored_queue().await;
    target.send("POST mirrors/m/failover", json!({})).await;
    commit(&target, "billing", "jobs", 2).await;
    let (api, context) = (target.api(), context());
    let set = [("retention_ms".to_owned(), "60000".to_owned())].into();
    let update = UpdateTopicRequest { name: "jobs".into(), set, ..Default::default() };
    let topic_partition = TopicPartition { topic: "jobs".into(), partition: PartitionIndex(0) };
    let offsets = vec![PartitionCommit {
        topic_partition,
        offset: Offset(0),
        leader_epoch: None,
        metadata: String::new(),
    }];
    let rewind = KafkaCommitRequest { group: "billing".into(), offsets, ..Default::default() };
    let pause = PauseQueueRequest { name: "work".into(), paused: true };
    let errors = [
        fence.scope(api.topics.update_topic(&context, update)).await.err(),
        fence.scope(api.groups.commit_kafka_offsets(&context, rewind)).await.err(),
        fence.scope(api.queues.pause_queue(&context, pause)).await.err(),
        fence.scope(api.schemas.import_schemas(&context, Vec::new(), 50_000)).await.err(),
    ];
    assert_eq!(errors.map(|error| error.map(|error| error.code)), [Some(ErrorCode::NotReady); 4]);
    assert_eq!(committed_offset(&target, "billing", "jobs"), Some(2));
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_leader_without_a_quorum_stops_controlling_mirrors() {
    let mut cluster = TestCluster::start(3).await;
    let find = async || cluster.0.iter().position(|broker| broker.node.api().mirrors.is_controller());
    let position = poll_until(find, Option::is_some).await.unwrap();
    let leader = cluster.0.remove(position);
    cluster.stop().await;
    poll_until(async || leader.node.api().mirrors.is_controller(), |is_controller| !is_controller).await;
    leader.stop().await;
}
