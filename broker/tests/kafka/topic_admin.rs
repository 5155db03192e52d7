//! Effects of `CreateTopics` that its response does not show, and the size limits of admin requests.

use bytes::Buf as _;
use futures::future::join;
use wire::record::Compression;

use crate::support::kafka::{RawKafkaClient, batch, encode_string};
use crate::support::{config, poll_until, start, start_with};

const CREATE_TOPICS: i16 = 19;
const DESCRIBE_CONFIGS: i16 = 32;
const OFFSET_OUT_OF_RANGE: i16 = 1;

// With one thread, the handler submits all of its commands before the proposer runs.
#[tokio::test]
async fn topics_of_a_request_are_created_together_and_zero_retention_empties_them() {
    let broker = start().await;
    broker.topic("first", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    // Each topic is named after the config that it sets to 0.
    let names = ["retention.ms", "retention.bytes"];
    let (one, zero) = (1_i32.to_be_bytes(), [0; 4]);
    let topics = names
        .map(encode_string)
        .map(|name| [&name[..], &one, &[0, 1], &zero, &one, &name, &encode_string("0")].concat());
    let request = [&2_i32.to_be_bytes()[..], &topics.concat(), &60_000_i32.to_be_bytes(), &[0]].concat();

    let mut images = broker.node.api().mirrors.watch();
    let created_together = async {
        let image = images.wait_for(|image| image.topic(names[0]).is_some()).await.unwrap();
        assert!(image.topic(names[1]).is_some(), "both topics must be in one metadata entry");
    };
    let create = async {
        let response = client.call(CREATE_TOPICS, 2, &request).await;
        assert!(!String::from_utf8_lossy(&response).contains("ALT-"), "{response:?}");
    };
    join(created_together, create).await;

    for name in names {
        assert_eq!(client.produce(name, 0, -1, &batch(&["a"], Compression::None)).await, (0, 0));
    }
    for name in names {
        poll_until(async || client.fetch(name, 0).await.0, |code| *code == OFFSET_OUT_OF_RANGE).await;
    }
}

#[tokio::test]
async fn requests_with_oversized_responses_are_rejected() {
    let broker = start().await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let (name, defaults, empty) = (encode_string("a"), [0xff; 6], [0; 4]);
    let topic = [&name[..], &defaults, &empty, &empty].concat();
    let group = [&[32][..], &name, &empty].concat();
    for (api, element, count, trailer, expected) in [
        (CREATE_TOPICS, topic, 10_001_u16, vec![0; 5], "at most 10000 topics"),
        (DESCRIBE_CONFIGS, group, 20_001, vec![0], "at most 20000 groups"),
    ] {
        let request = [&i32::from(count).to_be_bytes()[..], &element.repeat(count.into()), &trailer].concat();
        assert!(String::from_utf8_lossy(&client.call(api, 2, &request).await).contains(expected));
    }
}

/// Creates the topic `t` with one replica on `broker`, and returns the error code.
pub async fn create_on_broker(client: &mut RawKafkaClient, broker: i32) -> i16 {
    let (one, zero, defaults) = (1_i32.to_be_bytes(), [0; 4], [0xff; 6]);
    let topic =
        [&encode_string("t")[..], &defaults, &one, &zero, &one, &broker.to_be_bytes(), &zero].concat();
    let request = [&one[..], &topic, &60_000_i32.to_be_bytes(), &[0]].concat();
    client.call(CREATE_TOPICS, 2, &request).await.slice(4 + 4 + 3..).get_i16()
}

#[tokio::test]
async fn assignment_to_an_unknown_broker_is_rejected_unless_assignments_are_ignored() {
    const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
    for (is_ignored, expected) in [(false, INVALID_REPLICA_ASSIGNMENT), (true, 0)] {
        let mut settings = config();
        settings.topics.ignore_replica_assignments = is_ignored;
        let broker = start_with(settings).await;
        broker.topic("first", 1).await;
        assert_eq!(create_on_broker(&mut RawKafkaClient::connect(&broker).await, 7).await, expected);
    }
}
