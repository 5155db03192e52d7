//! Tests that ACLs apply to the oldest Kafka request versions, and that `explain` reports unsupported ones.

use api::{CreateTopicRequest, DiagnosisSubject, SubjectKind};
use bytes::Buf as _;

use super::kafka::{array, log_in, log_in_with_scram};
use super::sample_requests::TOPIC;
use super::{PASSWORD, broker_context, create_user, start};
use crate::support::TEST_TIMEOUT;
use crate::support::kafka::{PRODUCE, RawKafkaClient, encode_string, request_from};

const TOPIC_DENIED: i16 = 29;
const GROUP_DENIED: i16 = 30;
const CLUSTER_DENIED: i16 = 31;

/// Encodes a topic list with partition 0 of [`TOPIC`], whose index is followed by `fields`.
fn one_partition(fields: &[u8]) -> Vec<u8> {
    let partition = [&[0; 4][..], fields].concat();
    array(&[&[encode_string(TOPIC), array(&[&partition])].concat()])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acls_apply_to_the_oldest_versions() {
    const DESCRIBE_LOG_DIRS: i16 = 35;
    let broker = start().await;
    let (api, wait) = (broker.node.api(), Some(TEST_TIMEOUT));
    let topic = CreateTopicRequest { name: TOPIC.into(), partitions: 1, wait, ..Default::default() };
    api.topics.create_topic(&broker_context(), topic).await.unwrap();
    create_user(api, "anna", "pencil").await;
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let (mut anna, _) = log_in_with_scram(&broker, "anna", "pencil").await;

    let (group, timeout, minus_one) =
        (encode_string("g"), 30_000_i32.to_be_bytes().to_vec(), vec![0xff_u8; 4]);
    let latest = |count: u8| {
        [minus_one.clone(), one_partition(&[&[0xff; 8][..], &[0, 0, 0, count]].concat())].concat()
    };
    let commit_v0 = [group.clone(), one_partition(&[0; 8 + 2])].concat();
    let commit_v1 =
        [group.clone(), minus_one.clone(), encode_string(""), one_partition(&[0; 8 + 8 + 2])].concat();
    let new_topic =
        |name: &str| array(&[&[encode_string(name), vec![0, 0, 0, 1, 0, 1], vec![0; 8]].concat()]);
    let acl =
        [vec![2], encode_string("x"), encode_string("User:anna"), encode_string("*"), vec![4, 3]].concat();
    let configs = array(&[&[vec![2], encode_string(TOPIC), minus_one.clone()].concat()]);
    let log_dirs = array(&[&[encode_string("data"), one_partition(&[])].concat()]);
    let after_index = one_partition(&[]).len();
    // The API, its key, the version, the request, the position of the response's error code, and the denial.
    let cases = [
        ("ListOffsets", 2, 0, latest(1), after_index, TOPIC_DENIED),
        ("ListOffsets for no offsets", 2, 0, latest(0), after_index, TOPIC_DENIED),
        ("OffsetCommit", 8, 0, commit_v0, after_index, GROUP_DENIED),
        ("OffsetCommit", 8, 1, commit_v1, after_index, GROUP_DENIED),
        ("OffsetFetch", 9, 0, [group, one_partition(&[])].concat(), after_index + 8 + 2, GROUP_DENIED),
        ("CreateTopics", 19, 0, [new_topic("a"), timeout.clone()].concat(), 7, TOPIC_DENIED),
        ("CreateTopics", 19, 1, [new_topic("b"), timeout.clone(), vec![0]].concat(), 7, TOPIC_DENIED),
        ("DeleteTopics", 20, 0, [array(&[&encode_string("a")]), timeout].concat(), 7, TOPIC_DENIED),
        ("OffsetForLeaderEpoch", 23, 0, one_partition(&[0; 4]), after_index - 4, TOPIC_DENIED),
        ("OffsetForLeaderEpoch", 23, 1, one_partition(&[0; 4]), after_index - 4, TOPIC_DENIED),
        ("CreateAcls", 30, 0, array(&[&acl]), 8, CLUSTER_DENIED),
        ("DescribeAcls", 29, 0, acl.clone(), 4, CLUSTER_DENIED),
        ("DeleteAcls", 31, 0, array(&[&acl]), 8, CLUSTER_DENIED),
        ("DescribeConfigs", 32, 0, configs, 8, TOPIC_DENIED),
        ("AlterReplicaLogDirs", 34, 0, log_dirs, 4 + after_index, TOPIC_DENIED),
    ];
    for (name, key, version, body, position, denial) in cases {
        for (client, expected) in [(&mut anna, denial), (&mut admin, 0)] {
            let response = client.call(key, version, &body).await;
            assert_eq!(response.slice(position..).get_i16(), expected, "{name} v{version}: {response:?}");
        }
    }
    // This version has no error code for a denial.
    for (client, sees_topic) in [(&mut anna, false), (&mut admin, true)] {
        let response = client.call(DESCRIBE_LOG_DIRS, 0, &minus_one).await;
        assert_eq!(String::from_utf8_lossy(&response).contains(TOPIC), sees_topic, "{response:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_names_an_authenticated_client_with_an_unsupported_version() {
    let broker = start().await;
    let unauthenticated = RawKafkaClient::connect(&broker).await;
    let (admin, _) = log_in(&broker, PASSWORD).await;
    for (mut client, client_id) in [(unauthenticated, "unauthenticated"), (admin, "billing")] {
        client.send(&request_from(Some(client_id), PRODUCE, 2, 1, &[])).await;
        assert_eq!(client.receive().await, None);
    }
    let subject = DiagnosisSubject { kind: SubjectKind::Cluster, name: String::new() };
    let mut causes = broker.node.api().explain(&broker_context(), subject).await.unwrap().diagnosis.causes;
    causes.retain(|cause| cause.kind == "unsupported-version");
    assert_eq!(causes.len(), 1, "{causes:?}");
    let text = &causes[0].text;
    assert!(text.starts_with("client billing of user admin (127.0.0.1)"), "{text}");
    assert!(text.contains("unsupported version 2 of Produce (supported: 3 to "), "{text}");
}
