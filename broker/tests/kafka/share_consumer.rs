//! A minimal share consumer that encodes its requests by hand.

use bytes::{Buf as _, BufMut as _, Bytes};
use tokio::time::timeout;
use wire::record::{decode_records, split_batches};

use crate::support::kafka::RawKafkaClient;
use crate::support::{TEST_TIMEOUT, TestBroker};

pub const ACCEPT: u8 = 1;
pub const RELEASE: u8 = 2;
pub const REJECT: u8 = 3;
pub const RENEW: u8 = 4;

/// An acknowledgement batch: first offset, last offset and types.
pub type Acknowledgement<'a> = (i64, i64, &'a [u8]);
/// A delivered record: offset, value and delivery count.
pub type Delivery = (i64, String, i16);

/// A member of a share group that reads one partition of topic `t`.
pub struct ShareConsumer {
    pub client: RawKafkaClient,
    pub partition: i32,
    /// The epoch of the next request in the share session.
    pub epoch: i32,
    pub max_bytes: i32,
    group: &'static str,
    pub member: String,
    topic_id: [u8; 16],
}

/// The parts of a `ShareFetch` response that the tests check.
#[derive(Debug, Default, PartialEq)]
pub struct FetchResponse {
    pub error: i16,
    pub partition_error: i16,
    pub acknowledge_error: i16,
    pub records: Vec<Delivery>,
}

pub fn put_string(body: &mut Vec<u8>, text: &str) {
    body.put_u8(u8::try_from(text.len() + 1).unwrap());
    body.put_slice(text.as_bytes());
}

/// Reads the length of a compact array or string. Null counts as empty.
fn get_length(response: &mut Bytes) -> usize {
    let (mut value, mut shift) = (0_usize, 0);
    loop {
        let byte = response.get_u8();
        value |= usize::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            return value.saturating_sub(1);
        }
    }
}

fn get_bytes(response: &mut Bytes) -> Bytes {
    let length = get_length(response);
    response.split_to(length)
}

/// Reads an error code and skips its message.
fn get_error(response: &mut Bytes) -> i16 {
    let code = response.get_i16();
    get_bytes(response);
    code
}

impl ShareConsumer {
    /// Connects without joining the group.
    pub async fn connect(broker: &TestBroker, group: &'static str, member: &'static str) -> Self {
        let client = RawKafkaClient::connect(broker).await;
        Self {
            client,
            partition: 0,
            epoch: 0,
            max_bytes: 1 << 20,
            group,
            member: member.to_owned(),
            topic_id: [0; 16],
        }
    }

    pub async fn join(broker: &TestBroker, group: &'static str, member: &'static str) -> Self {
        let mut consumer = Self::connect(broker, group, member).await;
        assert_eq!(consumer.heartbeat(0, Some("t")).await, 0);
        consumer
    }

    /// Sends a flexible request that starts with the group and member. Returns the response after its
    /// throttle time.
    async fn call(&mut self, key: i16, version: i16, rest: &[u8]) -> Bytes {
        let mut body = vec![0];
        put_string(&mut body, self.group);
        put_string(&mut body, &self.member);
        self.client.call(key, version, &[&body[..], rest, &[0]].concat()).await.slice(5..)
    }

    /// Sends a heartbeat and returns its error code.
    pub async fn heartbeat(&mut self, epoch: i32, topic: Option<&str>) -> i16 {
        let mut body = epoch.to_be_bytes().to_vec();
        body.extend([0, if topic.is_some() { 2 } else { 0 }]);
        topic.into_iter().for_each(|topic| put_string(&mut body, topic));
        let mut response = self.call(76, 1, &body).await;
        let error = get_error(&mut response);
        get_bytes(&mut response);
        response.advance(8);
        if response.get_i8() == 1 && get_length(&mut response) > 0 {
            response.copy_to_slice(&mut self.topic_id);
        }
        error
    }

    fn put_partition(&self, body: &mut Vec<u8>, acknowledgements: &[Acknowledgement<'_>]) {
        body.put_u8(acknowledgements.iter().any(|(.., types)| types.contains(&RENEW)).into());
        body.put_u8(2);
        body.put_slice(&self.topic_id);
        body.put_u8(2);
        body.put_i32(self.partition);
        body.put_u8(u8::try_from(acknowledgements.len() + 1).unwrap());
        for (first, last, types) in acknowledgements {
            body.put_i64(*first);
            body.put_i64(*last);
            body.put_u8(u8::try_from(types.len() + 1).unwrap());
            body.put_slice(types);
            body.put_u8(0);
        }
        body.extend([0, 0]);
    }

    /// Sends one `ShareFetch` for up to 100 records.
    pub async fn fetch(&mut self, wait_ms: i32, acknowledgements: &[Acknowledgement<'_>]) -> FetchResponse {
        let mut body: Vec<u8> =
            [self.epoch, wait_ms, 1, self.max_bytes, 100, 100].map(i32::to_be_bytes).concat();
        self.epoch += 1;
        body.put_u8(0);
        self.put_partition(&mut body, acknowledgements);
        body.put_u8(1);
        let mut response = self.call(78, 2, &body).await;
        let mut fetched = FetchResponse { error: get_error(&mut response), ..FetchResponse::default() };
        response.advance(4);
        if get_length(&mut response) == 0 {
            return fetched;
        }
        response.advance(16 + 1 + 4);
        (fetched.partition_error, fetched.acknowledge_error) =
            (get_error(&mut response), get_error(&mut response));
        response.advance(9);
        let mut records = split_batches(get_bytes(&mut response))
            .flat_map(|batch| decode_records(&batch.unwrap().1, 1 << 20).unwrap());
        for _ in 0..get_length(&mut response) {
            let (first, last, count) = (response.get_i64(), response.get_i64(), response.get_i16());
            response.advance(1);
            for offset in first..=last {
                let record = records.next().expect("every acquired offset should have a record");
                assert_eq!(record.offset.0.cast_signed(), offset);
                fetched.records.push((
                    offset,
                    String::from_utf8(record.value.unwrap_or_default().to_vec()).unwrap(),
                    count,
                ));
            }
        }
        assert_eq!(records.next(), None, "every record should be acquired");
        fetched
    }

    /// Fetches until a response has records.
    pub async fn poll(&mut self) -> Vec<Delivery> {
        let polling = async {
            loop {
                let fetched = self.fetch(1_000, &[]).await;
                assert_eq!((fetched.error, fetched.partition_error), (0, 0));
                if !fetched.records.is_empty() {
                    return fetched.records;
                }
            }
        };
        timeout(TEST_TIMEOUT, polling).await.expect("timed out waiting for records")
    }

    /// Sends one `ShareAcknowledge`, and returns the error code of the request or else of the partition.
    pub async fn acknowledge(&mut self, acknowledgements: &[Acknowledgement<'_>]) -> i16 {
        let mut body = self.epoch.to_be_bytes().to_vec();
        self.epoch += 1;
        self.put_partition(&mut body, acknowledgements);
        let mut response = self.call(79, 2, &body).await;
        match get_error(&mut response) {
            0 if !acknowledgements.is_empty() => response.slice(4 + 1 + 16 + 1 + 4..).get_i16(),
            error => error,
        }
    }
}
