//! A minimal Kafka client that sends hand-encoded requests, so that tests control every byte.

use std::net::SocketAddr;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kafka_server::codec::{MessageVersion, Reader, WireField, Writer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use wire::record::{Compression, RecordBatchBuilder};

use super::{TEST_TIMEOUT, TestBroker};

pub const PRODUCE: i16 = 0;
pub const FETCH: i16 = 1;
pub const METADATA: i16 = 3;
pub const SASL_HANDSHAKE: i16 = 17;
pub const API_VERSIONS: i16 = 18;
pub const INIT_PRODUCER_ID: i16 = 22;
pub const OFFSET_FOR_LEADER_EPOCH: i16 = 23;
pub const SASL_AUTHENTICATE: i16 = 36;
pub const ALTER_PARTITION_REASSIGNMENTS: i16 = 45;

/// A raw connection to the Kafka listener. Requests are sent without validation.
pub struct RawKafkaClient(TcpStream);

/// Encodes a request frame for a non-flexible API version (no varint lengths).
pub fn request(api_key: i16, version: i16, correlation_id: i32, body: &[u8]) -> Vec<u8> {
    request_from(None, api_key, version, correlation_id, body)
}

pub fn request_from(
    client_id: Option<&str>,
    api_key: i16,
    version: i16,
    correlation_id: i32,
    body: &[u8],
) -> Vec<u8> {
    let client_id = client_id.map_or((-1_i16).to_be_bytes().to_vec(), encode_string);
    let mut frame = BytesMut::new();
    frame.put_i32(i32::try_from(8 + client_id.len() + body.len()).unwrap());
    frame.put_i16(api_key);
    frame.put_i16(version);
    frame.put_i32(correlation_id);
    frame.put_slice(&client_id);
    frame.put_slice(body);
    frame.to_vec()
}

pub fn encode_string(text: &str) -> Vec<u8> {
    [&i16::try_from(text.len()).unwrap().to_be_bytes()[..], text.as_bytes()].concat()
}

impl RawKafkaClient {
    pub async fn connect(broker: &TestBroker) -> Self {
        Self::connect_to(broker.node.address_of("kafka").expect("the Kafka listener should be enabled")).await
    }

    pub async fn connect_to(address: SocketAddr) -> Self {
        Self(TcpStream::connect(address).await.unwrap())
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// Reads the next response and returns its correlation id and body, or `None` if the broker has closed
    /// the connection.
    pub async fn receive(&mut self) -> Option<(i32, Bytes)> {
        let mut response = self.receive_frame().await?;
        Some((response.get_i32(), response))
    }

    /// Reads the next length-prefixed frame and returns its payload.
    pub async fn receive_frame(&mut self) -> Option<Bytes> {
        let read = async {
            let length = self.0.read_u32().await.ok()?;
            let mut response = vec![0; usize::try_from(length).unwrap()];
            self.0.read_exact(&mut response).await.ok()?;
            Some(response)
        };
        timeout(TEST_TIMEOUT, read)
            .await
            .expect("timed out waiting for a response or a disconnect")
            .map(Bytes::from)
    }

    pub async fn call(&mut self, api_key: i16, version: i16, body: &[u8]) -> Bytes {
        self.exchange(&request(api_key, version, 7, body)).await
    }

    pub async fn call_as(&mut self, client_id: &str, api_key: i16, version: i16, body: &[u8]) -> Bytes {
        self.exchange(&request_from(Some(client_id), api_key, version, 7, body)).await
    }

    async fn exchange(&mut self, frame: &[u8]) -> Bytes {
        self.send(frame).await;
        let (correlation_id, response) =
            self.receive().await.expect("the broker closed the connection without responding");
        assert_eq!(correlation_id, 7);
        response
    }

    /// Sends a request of a flexible API version, using the broker's own message declarations.
    pub async fn call_flexible<R: WireField>(
        &mut self,
        api_key: i16,
        number: i16,
        request: &impl WireField,
    ) -> R {
        let version = MessageVersion { number, is_flexible: true };
        let mut writer = Writer::new(version);
        writer.write_tagged_fields(Vec::new());
        request.write(&mut writer);
        let response = self.call(api_key, number, &writer.into_chunks().concat()).await;
        R::read(&mut Reader::new(response.slice(1..), version)).unwrap()
    }

    /// Produces encoded record batches to a partition. Returns the error code and the base offset.
    pub async fn produce(&mut self, topic: &str, partition: i32, acks: i16, records: &[u8]) -> (i16, i64) {
        self.send(&request(PRODUCE, 3, 7, &produce_body(topic, partition, acks, records))).await;
        let (_, mut response) =
            self.receive().await.expect("the broker closed the connection without responding");
        response.advance(4 + 2 + topic.len() + 4 + 4);
        (response.get_i16(), response.get_i64())
    }

    /// Fetches partition 0 from `offset`. Returns the error code and the record batches.
    pub async fn fetch(&mut self, topic: &str, offset: i64) -> (i16, Bytes) {
        let mut body = BytesMut::new();
        body.put_i32(-1);
        body.put_i32(100);
        body.put_i32(1);
        body.put_i32(1 << 20);
        body.put_i8(0);
        body.put_i32(1);
        body.put_slice(&encode_string(topic));
        body.put_i32(1);
        body.put_i32(0);
        body.put_i64(offset);
        body.put_i32(1 << 20);
        let mut response = self.call(FETCH, 4, &body).await;
        response.advance(4 + 4 + 2 + topic.len() + 4 + 4);
        let error = response.get_i16();
        response.advance(8 + 8 + 4 + 4);
        (error, response)
    }
}

/// Encodes the body of an OffsetForLeaderEpoch request, which a consumer uses to detect log truncation.
pub fn epoch_end_body(topic: &str, epoch: i32) -> Vec<u8> {
    fenced_epoch_end_body(topic, -1, epoch)
}

/// Like [`epoch_end_body`], with the leader epoch that the consumer takes for the current one.
pub fn fenced_epoch_end_body(topic: &str, current_epoch: i32, epoch: i32) -> Vec<u8> {
    let mut body = BytesMut::new();
    body.put_i32(1);
    body.put_slice(&encode_string(topic));
    body.put_i32(1);
    body.put_i32(0);
    body.put_i32(current_epoch);
    body.put_i32(epoch);
    body.to_vec()
}

pub fn produce_body(topic: &str, partition: i32, acks: i16, records: &[u8]) -> Vec<u8> {
    let mut body = BytesMut::new();
    body.put_i16(-1);
    body.put_i16(acks);
    body.put_i32(30_000);
    body.put_i32(1);
    body.put_slice(&encode_string(topic));
    body.put_i32(1);
    body.put_i32(partition);
    body.put_i32(i32::try_from(records.len()).unwrap());
    body.put_slice(records);
    body.to_vec()
}

pub fn batch(values: &[&str], compression: Compression) -> Vec<u8> {
    let mut builder = RecordBatchBuilder::new(compression);
    values.iter().for_each(|value| builder.push(1_700_000_000_000, None, Some(value.as_bytes()), &[]));
    builder.build().unwrap().to_vec()
}
