//! The errors of single records (KIP-467) for the validations that Kafka does not have.

use bytes::Buf as _;
use serde_json::json;
use wire::murmur2::partition_for_key;
use wire::record::{Compression, RecordBatchBuilder};

use crate::support::kafka::{PRODUCE, RawKafkaClient, produce_body};
use crate::support::rest::{http, send};
use crate::support::{self, start_with};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_batch_identifies_schema_violations_and_misplaced_keys() {
    let broker = start_with(support::config()).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let [own, foreign] =
        [0, 1].map(|index| (0..=u8::MAX).find(|key| partition_for_key(&[*key], 2).0 == index).unwrap());
    let mut builder = RecordBatchBuilder::new(Compression::Gzip);
    // Both validations accept every tombstone.
    for (key, value) in [(foreign, None), (own, Some("text")), (own, None), (foreign, Some("text"))] {
        builder.push(1, Some(&[key]), value.map(str::as_bytes), &[]);
    }
    let batch = builder.build().unwrap();
    for (name, config, expected) in [
        ("validated", json!({"value_schema_validation": "id"}), vec![1, 3]),
        ("indexed", json!({"cleanup_policy": "compact", "key_index": "true"}), vec![3]),
    ] {
        let topic = json!({"name": name, "partitions": 2, "config": config});
        assert_eq!(send(http(&broker), "POST /api/v1/topics", topic).await.0, 201);
        let mut response = client.call(PRODUCE, 8, &produce_body(name, 0, -1, &batch)).await;
        response.advance(4 + 2 + name.len() + 4 + 4);
        assert_eq!(response.get_i16(), 87, "{name}");
        response.advance(8 + 8 + 8);
        let indexes = (0..response.get_i32()).map(|_| {
            let (index, message_length) = (response.get_i32(), response.get_u16());
            response.advance(message_length.into());
            index
        });
        assert_eq!(indexes.collect::<Vec<_>>(), expected, "{name}");
    }
}
