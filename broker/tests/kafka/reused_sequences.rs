//! Tests what follows after a producer that cannot bump its epoch has reused sequence numbers.

use bytes::Buf as _;
use wire::ids::ProducerId;
use wire::record::{Compression, RecordBatchBuilder, set_producer, set_transaction};

use crate::support::kafka::{INIT_PRODUCER_ID, PRODUCE, RawKafkaClient, encode_string, produce_body};
use crate::support::{self, start_with};

const ADD_PARTITIONS_TO_TXN: i16 = 24;
const END_TXN: i16 = 26;
const OUT_OF_ORDER: (i16, i64) = (45, -1);
const CONCURRENT_TRANSACTIONS: (i16, i64) = (51, -1);

/// Builds a batch with one record per letter, and the leader epoch of KafkaJS's batches.
fn batch(letters: &str, delay_ms: i64) -> Vec<u8> {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    letters.bytes().for_each(|letter| builder.push(1_700_000_000_000 + delay_ms, None, Some(&[letter]), &[]));
    let mut batch = builder.build().unwrap().to_vec();
    batch[12..16].fill(0);
    batch
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_and_deduplication_resume_after_a_conflict() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let id =
        ProducerId(client.call(INIT_PRODUCER_ID, 0, &[0xff, 0xff, 0, 0, 0, 0]).await.slice(6..).get_u64());
    for (step, sequence, letters, expected) in [
        ("first batch", 0, "a", (0, 0)),
        ("conflict", 0, "ab", (0, 1)),
        ("next in sequence", 2, "c", (0, 3)),
        ("retry of the conflicting batch", 0, "ab", (0, 1)),
        ("overtaking batch", 4, "e", OUT_OF_ORDER),
        ("overtaken batch", 3, "d", (0, 4)),
        ("retry", 3, "d", (0, 4)),
        ("resent in order", 4, "e", (0, 5)),
        ("second conflict", 2, "x", (0, 6)),
        ("new send that equals a batch before the conflict", 3, "d", (0, 7)),
        ("another such send", 4, "e", (0, 8)),
        ("its retry", 4, "e", (0, 8)),
    ] {
        let mut records = batch(letters, 0);
        set_producer(&mut records, id, 0, sequence);
        assert_eq!(client.produce("orders", 0, -1, &records).await, expected, "{step}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_copy_of_an_aborted_batch_is_not_stored() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let name = encode_string("writer");
    let response = client.call(INIT_PRODUCER_ID, 0, &[&name[..], &60_000_i32.to_be_bytes()].concat()).await;
    assert_eq!(response[4..6], [0, 0]);
    let (id, epoch) = (ProducerId(response.slice(6..).get_u64()), response.slice(14..).get_u16());
    let producer = [&name, &response[6..]].concat();
    let add = [&producer[..], &[0, 0, 0, 1], &encode_string("orders"), &[0, 0, 0, 1, 0, 0, 0, 0]].concat();
    for transaction in [
        vec![("first attempt", 0, "x", 1, (0, 0)), ("retry", 0, "x", 2, (0, 0))],
        vec![
            ("identical copy", 0, "x", 1, CONCURRENT_TRANSACTIONS),
            ("copy of the retry", 0, "x", 2, CONCURRENT_TRANSACTIONS),
            ("overtaken attempt", 0, "x", 0, CONCURRENT_TRANSACTIONS),
            ("new send of the same records", 0, "x", 3, (0, 2)),
        ],
        vec![("other records with an old timestamp", 0, "z", 0, (0, 4))],
        vec![
            ("copy after the sequence has restarted", 0, "x", 3, CONCURRENT_TRANSACTIONS),
            ("next in sequence", 1, "y", 0, (0, 6)),
        ],
    ] {
        let add_partition =
            async || RawKafkaClient::connect(&broker).await.call(ADD_PARTITIONS_TO_TXN, 0, &add).await;
        support::poll_until(add_partition, |response| response.ends_with(&[0, 0])).await;
        for (step, sequence, letters, delay_ms, expected) in transaction {
            let mut records = batch(letters, delay_ms);
            set_transaction(&mut records, id, epoch, sequence);
            let body = [&name, &produce_body("orders", 0, -1, &records)[2..]].concat();
            let mut response = client.call(PRODUCE, 3, &body).await;
            response.advance(4 + 2 + "orders".len() + 4 + 4);
            assert_eq!((response.get_i16(), response.get_i64()), expected, "{step}");
        }
        let abort = [&producer[..], &[0]].concat();
        assert_eq!(client.call(END_TXN, 0, &abort).await[4..], [0, 0]);
    }
}
