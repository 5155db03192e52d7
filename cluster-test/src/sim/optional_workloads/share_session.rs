//! The Kafka requests of a share consumer that reads one partition. They use the flexible encoding, in which a
//! length is a varint of the length plus one, and every structure ends with a list of tagged fields.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};
use verify::workload::decode_value;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{decode_records, split_batches};

use crate::sim::kafka_client::KafkaConnection;
use crate::sim::sim_cluster::SimCluster;

/// API key and version of each request.
const SHARE_GROUP_HEARTBEAT: (i16, i16) = (76, 1);
const SHARE_FETCH: (i16, i16) = (78, 1);
const SHARE_ACKNOWLEDGE: (i16, i16) = (79, 1);
/// `max_wait_ms`, `min_bytes`, `max_bytes`, `max_records` and `batch_size` of a fetch.
const FETCH_LIMITS: [i32; 5] = [500, 1, 1 << 20, 10, 10];
const NO_TAGS: u8 = 0;
const NULL: u8 = 0;
const EMPTY_LIST: u8 = 1;
const LIST_OF_ONE: u8 = 2;

/// An acknowledgement type, with its code in the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Acknowledgement {
    Accept = 1,
    Release = 2,
    Reject = 3,
}

/// A member of a share group.
pub(super) struct ShareMember {
    /// The encoded group ID and member ID, which every request starts with.
    ids: Vec<u8>,
    epoch: i32,
    /// The ID of the assigned topic.
    topic_id: Option<u128>,
}

/// A share session. It cannot be used after an error. Dropping it releases its records.
pub(super) struct ShareSession {
    connection: KafkaConnection,
    ids: Vec<u8>,
    topic_id: u128,
    partition: u32,
    epoch: i32,
}

impl ShareMember {
    pub(super) fn new(group: &str, member: &str) -> Result<Self> {
        Ok(Self { ids: [encode_string(group)?, encode_string(member)?].concat(), epoch: 0, topic_id: None })
    }

    /// Sends a heartbeat. After an error, the member keeps its assignment, and its next heartbeat rejoins.
    pub(super) async fn heartbeat(&mut self, coordinator: u32, topic: &str) -> Result<()> {
        let epoch = std::mem::take(&mut self.epoch).to_be_bytes();
        let body = [&self.ids[..], &epoch, &[NULL, LIST_OF_ONE], &encode_string(topic)?].concat();
        let mut connection = KafkaConnection::open(&SimCluster::Original.host_name(coordinator)).await?;
        let mut response = call(&mut connection, SHARE_GROUP_HEARTBEAT, &body).await?;
        let _member_id = read_bytes(&mut response)?;
        self.epoch = response.try_get_i32()?;
        let _heartbeat_interval_ms = response.try_get_i32()?;
        ensure!(response.try_get_i8()? == 1 && read_length(&mut response)? == 1, "the topic is not assigned");
        self.topic_id = Some(response.try_get_u128()?);
        Ok(())
    }

    pub(super) async fn open_session(&self, leader: u32, partition: u32) -> Result<ShareSession> {
        let topic_id = self.topic_id.context("the member has no assignment")?;
        let connection = KafkaConnection::open(&SimCluster::Original.host_name(leader)).await?;
        Ok(ShareSession { connection, ids: self.ids.clone(), topic_id, partition, epoch: 0 })
    }
}

impl ShareSession {
    /// Returns the values of the acquired records, by offset.
    pub(super) async fn fetch(&mut self) -> Result<BTreeMap<u64, u64>> {
        let mut body = self.encode_request(&FETCH_LIMITS, &BTreeMap::new())?;
        // The forgotten topics.
        body.put_u8(EMPTY_LIST);
        let mut response = call(&mut self.connection, SHARE_FETCH, &body).await?;
        let _lock_timeout_ms = response.try_get_i32()?;
        let (mut values, mut acquired) = (BTreeMap::new(), BTreeMap::new());
        if !read_partition_header(&mut response)? {
            return Ok(acquired);
        }
        read_error(&mut response)?;
        let _current_leader = take(&mut response, 4 + 4 + 1)?;
        for batch in split_batches(read_bytes(&mut response)?) {
            for record in decode_records(&batch?.1, INFLATED_BYTES_MAX)? {
                values.insert(record.offset.0, decode_value(record.value.as_deref()));
            }
        }
        for _ in 0..read_length(&mut response)? {
            let offsets = response.try_get_u64()?..=response.try_get_u64()?;
            acquired.extend(values.range(offsets).map(|(offset, value)| (*offset, *value)));
            let _delivery_count_and_tags = take(&mut response, 2 + 1)?;
        }
        Ok(acquired)
    }

    /// Acknowledges records by offset. After an error, the outcome of each is unknown.
    pub(super) async fn acknowledge(&mut self, offsets: &BTreeMap<u64, Acknowledgement>) -> Result<()> {
        let body = self.encode_request(&[], offsets)?;
        let mut response = call(&mut self.connection, SHARE_ACKNOWLEDGE, &body).await?;
        ensure!(read_partition_header(&mut response)?, "the response has no partition");
        Ok(())
    }

    /// Encodes a request up to the end of its topic list, and advances the session epoch.
    fn encode_request(
        &mut self,
        limits: &[i32],
        offsets: &BTreeMap<u64, Acknowledgement>,
    ) -> Result<Vec<u8>> {
        let mut body = self.ids.clone();
        body.put_i32(self.epoch);
        self.epoch += 1;
        limits.iter().for_each(|limit| body.put_i32(*limit));
        body.put_u8(LIST_OF_ONE);
        body.put_u128(self.topic_id);
        body.put_u8(LIST_OF_ONE);
        body.put_u32(self.partition);
        body.put_u8(encode_length(offsets.len())?);
        for (offset, acknowledgement) in offsets {
            body.put_u64(*offset);
            body.put_u64(*offset);
            body.put_slice(&[LIST_OF_ONE, *acknowledgement as u8, NO_TAGS]);
        }
        body.put_slice(&[NO_TAGS, NO_TAGS]);
        Ok(body)
    }
}

fn encode_string(text: &str) -> Result<Vec<u8>> {
    Ok([&[encode_length(text.len())?][..], text.as_bytes()].concat())
}

/// Fails unless the length fits a varint of one byte.
fn encode_length(length: usize) -> Result<u8> {
    Ok(i8::try_from(length + 1)?.cast_unsigned())
}

/// Sends a request, checks the error code of the response, and returns the fields after the error message.
async fn call(connection: &mut KafkaConnection, api: (i16, i16), body: &[u8]) -> Result<Bytes> {
    let mut response = connection.exchange(api, &[&[NO_TAGS][..], body, &[NO_TAGS]].concat()).await?;
    let _tags_and_throttle_time = take(&mut response, 1 + 4)?;
    read_error(&mut response)?;
    Ok(response)
}

/// Reads a topic list up to the error message of its only partition. Returns false if the list is empty.
fn read_partition_header(response: &mut Bytes) -> Result<bool> {
    if read_length(response)? == 0 {
        return Ok(false);
    }
    let _topic_id_count_and_partition = take(response, 16 + 1 + 4)?;
    read_error(response).map(|()| true)
}

fn read_error(response: &mut Bytes) -> Result<()> {
    let (code, message) = (response.try_get_i16()?, read_bytes(response)?);
    ensure!(code == 0, "error code {code}: {}", String::from_utf8_lossy(&message));
    Ok(())
}

fn read_bytes(response: &mut Bytes) -> Result<Bytes> {
    let length = read_length(response)?;
    take(response, length)
}

/// Returns 0 for null.
fn read_length(response: &mut Bytes) -> Result<usize> {
    let mut encoded = 0_usize;
    for shift in (0..32_u32).step_by(7) {
        let byte = response.try_get_u8()?;
        encoded |= usize::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            break;
        }
    }
    Ok(encoded.saturating_sub(1))
}

fn take(response: &mut Bytes, length: usize) -> Result<Bytes> {
    ensure!(length <= response.len(), "the response is truncated");
    Ok(response.split_to(length))
}
