//! Where a consumer continues whose position is from another topic with the same name.

use bytes::Buf as _;

use crate::log_gaps::cli;
use crate::support::kafka::{OFFSET_FOR_LEADER_EPOCH, RawKafkaClient, epoch_end_body};
use crate::support::{TestBroker, poll_until, start};

/// An epoch from before feature level 14, which does not show its topic.
const UNTRANSLATED_EPOCH: i32 = 9;
const OLDER_TOPIC_EPOCH: i32 = 1 << 21;
const CREATE: &str = "topic create t -p 1";
const PRODUCE: &str = "produce t a";
const DELETE: &str = "topic delete t --yes";

async fn run_all(broker: &TestBroker, lines: &[&str]) {
    for line in lines {
        cli(broker, line).await;
    }
}

/// The end offset of `epoch` in the topic `t`, or -1 after an error.
async fn epoch_end(broker: &TestBroker, epoch: i32) -> i64 {
    let mut client = RawKafkaClient::connect(broker).await;
    let response = client.call(OFFSET_FOR_LEADER_EPOCH, 2, &epoch_end_body("t", epoch)).await;
    response.slice(response.len() - 8..).get_i64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreated_or_restored_topic_is_read_from_its_first_record() {
    let (broker, dir) = (start().await, tempfile::tempdir().unwrap());
    let path = dir.path().join("backup").display().to_string();
    for lines in [
        &[CREATE, PRODUCE, &format!("backup create b --to {path}"), DELETE, CREATE, PRODUCE][..],
        &[DELETE, &format!("backup restore b --from {path}"), PRODUCE],
    ] {
        run_all(&broker, lines).await;
        for epoch in [UNTRANSLATED_EPOCH, OLDER_TOPIC_EPOCH] {
            assert_eq!(epoch_end(&broker, epoch).await, 0, "epoch {epoch} after {lines:?}");
        }
    }
}

/// Starts a source with one record, and a target that has copied it.
async fn start_mirror() -> (TestBroker, TestBroker) {
    let (source, target) = (start().await, start().await);
    run_all(&source, &[CREATE, PRODUCE]).await;
    cli(&target, &format!("mirror create m --topic t --from {}", source.node.addresses().grpc)).await;
    poll_until(async || epoch_end(&target, OLDER_TOPIC_EPOCH).await, |end| *end == 1).await;
    (source, target)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn position_from_the_source_is_valid_only_up_to_the_copied_records() {
    let (_source, target) = start_mirror().await;
    run_all(&target, &["mirror failover m --yes", PRODUCE]).await;
    assert_eq!(epoch_end(&target, i32::MAX).await, 2);
    assert_eq!(epoch_end(&target, OLDER_TOPIC_EPOCH).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resynchronized_copy_is_read_from_its_first_record() {
    let (source, target) = start_mirror().await;
    run_all(&source, &[DELETE, CREATE, PRODUCE, PRODUCE]).await;
    poll_until(async || cli(&target, "mirror list -o json").await.0, |list| list.contains(r#""stopped""#))
        .await;
    cli(&target, "mirror resync m --topic t --yes").await;
    poll_until(async || epoch_end(&target, i32::MAX).await, |end| *end == 2).await;
    assert_eq!(epoch_end(&target, OLDER_TOPIC_EPOCH).await, 0);
}
