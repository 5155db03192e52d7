//! The peer handshake: the [`Hello`] message with which a broker identifies itself on every connection.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft_store::{BrokerStart, RecoveryEpoch, StartHistory};
use uuid::Uuid;
use wire::ids::{BrokerId, ReplicaId};

use super::advertised_listeners::{AdvertisedListeners, GRPC_LISTENER, HTTP_LISTENER};
use crate::raft::peer::disk_status::DiskStatus;

/// The identity and state that a broker advertises to its peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalIdentity {
    /// `node.id`.
    pub broker_id: BrokerId,
    /// ID of the data directory. A broker that lost its disk returns with a new one.
    pub directory_id: Uuid,
    /// The cluster that the data directory belongs to; `None` until it has joined one.
    pub cluster_id: Option<Uuid>,
    /// The metadata group replica of this data directory.
    pub metadata_replica: ReplicaId,
    /// Advertised addresses for clients.
    pub listeners: AdvertisedListeners,
    /// Address for peers, `host:port`.
    pub peer_addr: String,
    /// Failure domain; empty if not configured.
    pub rack: String,
    /// Software version.
    pub version: String,
    /// Highest feature level that it supports.
    pub feature_level: u32,
    /// `cluster.name`; empty if not reported.
    pub cluster_name: String,
    /// The incarnations (broker starts) recorded in the data directory.
    pub incarnations: StartHistory,
    /// The disk is low on space: deleted data may be removed early.
    pub low_on_disk: bool,
    /// The broker rejects writes because it is out of disk space or file descriptors, so other replicas
    /// should lead.
    pub rejects_writes: bool,
    /// Whether the disk is slow, hangs or cannot be read.
    pub disk_status: DiskStatus,
    /// The cluster's recovery epoch, as known to this broker.
    pub recovery_epoch: RecoveryEpoch,
}

/// The handshake message, sent first on every connection. It identifies the sending broker and its process.
///
/// | offset | bytes | field                                             |
/// |-------:|------:|---------------------------------------------------|
/// |      0 |     4 | magic `ALTP`                                      |
/// |      4 |     2 | peer protocol version, 1                          |
/// |      6 |     4 | broker ID                                         |
/// |     10 |     8 | process ID: random, chosen at startup             |
/// |     18 |    16 | data directory ID                                 |
/// |     34 |     1 | 1 if the cluster ID is known, else 0              |
/// |     35 |    16 | cluster ID, zero if unknown                       |
/// |     51 |     8 | replica ID in the metadata group                  |
/// |     59 |     … | gRPC, HTTP and peer address, rack, version: strings (u16 length, then UTF-8) |
/// |      … |     4 | feature level; a broker that supports only level 1 omits this and all later fields |
/// |      … |     … | cluster name, a string                            |
/// |      … |     8 | number of the first incarnation recorded in the data directory |
/// |      … |     2 | count of recorded incarnations                    |
/// |      … | 8 each | their tokens                                     |
/// |      … |    32 | the receiver's last known incarnation: directory ID, number, token; zero if none |
/// |      … |     1 | 1 if the disk is low on space                     |
/// |      … |     2 | count of client listeners, including the two above |
/// |      … |     … | name and address of each listener, as strings     |
/// |      … |     1 | 1 if the broker rejects writes                    |
/// |      … |    16 | recovery epoch: number and token                  |
/// |      … |     8 | last LSN that the sender's WAL recovery found; a broker below level 14 omits this and the next fields |
/// |      … |     8 | version of the sender's identity                  |
/// |      … |    32 | the receiver's last announced WAL end: directory ID, process ID, LSN; omitted if unknown |
/// |      … |     1 | the disk status; omitted if it is normal          |
///
/// Integers are little-endian. A string is at most 1024 bytes long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The sender's identity.
    pub identity: LocalIdentity,
    /// Increases whenever the identity of this process changes. Always 0 from a broker below feature level 14.
    pub identity_version: u64,
    /// Random ID chosen at process startup. A different value means that the broker restarted.
    pub process_id: u64,
    /// The receiver's last registered incarnation, as known to the sender.
    pub receiver_incarnation: Option<RegisteredIncarnation>,
    /// The last LSN that the sender found in its WAL when its process started.
    pub recovered_lsn: Option<u64>,
    /// The durable end of the receiver's WAL, as the receiver last announced it to the sender.
    pub receiver_wal_end: Option<WitnessedWalEnd>,
}

/// A position up to which a broker has announced that its WAL is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WitnessedWalEnd {
    /// ID of the broker's data directory.
    pub directory_id: Uuid,
    /// ID of the process that announced the position.
    pub process_id: u64,
    /// The last durable LSN.
    pub lsn: u64,
}

/// A registered incarnation (broker start) of a specific data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegisteredIncarnation {
    /// ID of the data directory.
    pub directory_id: Uuid,
    /// The incarnation's number and token.
    pub start: BrokerStart,
}

impl LocalIdentity {
    /// Returns true if the broker cannot store or cannot read records.
    pub(crate) fn has_storage_fault(&self) -> bool {
        self.rejects_writes || !matches!(self.disk_status, DiskStatus::Normal | DiskStatus::Slow)
    }
}

impl std::ops::Deref for Hello {
    type Target = LocalIdentity;
    fn deref(&self) -> &LocalIdentity {
        &self.identity
    }
}

/// First bytes of a [`Hello`].
const MAGIC: [u8; 4] = *b"ALTP";
/// Version of the peer protocol that this broker speaks.
pub const PROTOCOL_VERSION: u16 = 1;
const MAX_STRING_LEN: usize = 1024;
/// Maximum number of listeners in a [`Hello`].
const MAX_LISTENERS: usize = 16;
/// Feature level of builds that do not report one.
const DEFAULT_FEATURE_LEVEL: u32 = 1;
const FIXED_LEN: usize = 59;

/// Why a [`Hello`] could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HelloDecodeError {
    /// The bytes are not a valid handshake message.
    #[error("malformed handshake: {0}")]
    Malformed(&'static str),
    /// The peer uses a different protocol version.
    #[error(
        "peer protocol version mismatch: the peer uses version {peer_version}, this broker uses version \
         {PROTOCOL_VERSION}"
    )]
    Version {
        /// The peer's version.
        peer_version: u16,
    },
}

impl Hello {
    /// Encodes the message in the layout documented on [`Hello`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(256);
        out.put_slice(&MAGIC);
        out.put_u16_le(PROTOCOL_VERSION);
        out.put_u32_le(self.broker_id.0);
        out.put_u64_le(self.process_id);
        out.put_slice(self.directory_id.as_bytes());
        out.put_u8(u8::from(self.cluster_id.is_some()));
        out.put_slice(self.cluster_id.unwrap_or_default().as_bytes());
        out.put_u64_le(self.metadata_replica.0);
        let [grpc, http] =
            [GRPC_LISTENER, HTTP_LISTENER].map(|name| self.listeners.address(name).unwrap_or_default());
        for text in [grpc, http, &self.peer_addr, &self.rack, &self.version] {
            put_string(&mut out, text);
        }
        out.put_u32_le(self.feature_level);
        put_string(&mut out, &self.cluster_name);
        out.put_u64_le(self.incarnations.first());
        out.put_u16_le(u16::try_from(self.incarnations.tokens().len()).unwrap_or_default());
        self.incarnations.tokens().for_each(|token| out.put_u64_le(token));
        let none =
            RegisteredIncarnation { directory_id: Uuid::nil(), start: BrokerStart { number: 0, token: 0 } };
        let RegisteredIncarnation { directory_id, start } = self.receiver_incarnation.unwrap_or(none);
        out.put_slice(directory_id.as_bytes());
        out.put_u64_le(start.number);
        out.put_u64_le(start.token);
        out.put_u8(u8::from(self.low_on_disk));
        let listeners = self.listeners.iter().take(MAX_LISTENERS);
        out.put_u16_le(u16::try_from(listeners.len()).unwrap_or_default());
        for (name, address) in listeners {
            put_string(&mut out, name);
            put_string(&mut out, address);
        }
        out.put_u8(u8::from(self.rejects_writes));
        out.put_u64_le(self.recovery_epoch.number);
        out.put_u64_le(self.recovery_epoch.token);
        if let Some(recovered_lsn) = self.recovered_lsn {
            out.put_u64_le(recovered_lsn);
            out.put_u64_le(self.identity_version);
            if let Some(end) = self.receiver_wal_end {
                out.put_slice(end.directory_id.as_bytes());
                out.put_u64_le(end.process_id);
                out.put_u64_le(end.lsn);
            }
            if self.disk_status != DiskStatus::Normal {
                out.put_u8(self.disk_status as u8);
            }
        }
        out.freeze()
    }

    /// Decodes the layout documented on [`Hello`]. Trailing bytes come from later versions and are ignored.
    ///
    /// # Errors
    /// [`HelloDecodeError`] if the bytes are malformed or use a different protocol version.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, HelloDecodeError> {
        if bytes.len() < FIXED_LEN {
            return Err(HelloDecodeError::Malformed("too short"));
        }
        let mut magic = [0; 4];
        bytes.copy_to_slice(&mut magic);
        if magic != MAGIC {
            return Err(HelloDecodeError::Malformed("invalid magic bytes"));
        }
        let peer_version = bytes.get_u16_le();
        if peer_version != PROTOCOL_VERSION {
            return Err(HelloDecodeError::Version { peer_version });
        }
        let broker_id = BrokerId(bytes.get_u32_le());
        let process_id = bytes.get_u64_le();
        let directory_id = get_uuid(&mut bytes);
        let cluster_known = bytes.get_u8();
        let cluster = get_uuid(&mut bytes);
        let cluster_id = match cluster_known {
            0 => None,
            1 => Some(cluster),
            _ => return Err(HelloDecodeError::Malformed("cluster flag is neither 0 nor 1")),
        };
        let metadata_replica = ReplicaId(bytes.get_u64_le());
        let mut identity = LocalIdentity {
            broker_id,
            directory_id,
            cluster_id,
            metadata_replica,
            listeners: [(GRPC_LISTENER, get_string(&mut bytes)?), (HTTP_LISTENER, get_string(&mut bytes)?)]
                .into_iter()
                .collect(),
            peer_addr: get_string(&mut bytes)?,
            rack: get_string(&mut bytes)?,
            version: get_string(&mut bytes)?,
            feature_level: DEFAULT_FEATURE_LEVEL,
            cluster_name: String::new(),
            incarnations: StartHistory::default(),
            low_on_disk: false,
            rejects_writes: false,
            disk_status: DiskStatus::Normal,
            recovery_epoch: RecoveryEpoch::default(),
        };
        let receiver_incarnation =
            if bytes.is_empty() { None } else { decode_extended_fields(&mut identity, &mut bytes)? };
        let recovered_lsn = bytes.try_get_u64_le().ok();
        let identity_version = bytes.try_get_u64_le().unwrap_or(0);
        let receiver_wal_end = get_wal_end(&mut bytes);
        identity.disk_status = DiskStatus::from_code(bytes.try_get_u8().unwrap_or(0));
        Ok(Self {
            identity,
            identity_version,
            process_id,
            receiver_incarnation,
            recovered_lsn,
            receiver_wal_end,
        })
    }
}

/// Decodes the fields from the feature level to the recovery epoch into `identity`. Returns the receiver's last known
/// incarnation.
fn decode_extended_fields(
    identity: &mut LocalIdentity,
    bytes: &mut &[u8],
) -> Result<Option<RegisteredIncarnation>, HelloDecodeError> {
    let truncated = |_| HelloDecodeError::Malformed("truncated message");
    identity.feature_level = bytes.try_get_u32_le().map_err(truncated)?;
    identity.cluster_name = get_string(bytes)?;
    let first = bytes.try_get_u64_le().map_err(truncated)?;
    let count = bytes.try_get_u16_le().map_err(truncated)?;
    let tokens: Result<Vec<u64>, _> = (0..count).map(|_| bytes.try_get_u64_le()).collect();
    identity.incarnations = StartHistory::new(first, tokens.map_err(truncated)?)
        .ok_or(HelloDecodeError::Malformed("invalid incarnation list"))?;
    let directory_id = Uuid::from_u128(bytes.try_get_u128().map_err(truncated)?);
    let number = bytes.try_get_u64_le().map_err(truncated)?;
    let start = BrokerStart { number, token: bytes.try_get_u64_le().map_err(truncated)? };
    identity.low_on_disk = bytes.try_get_u8().map_err(truncated)? == 1;
    let mut listeners = Vec::new();
    for _ in 0..bytes.try_get_u16_le().map_err(truncated)? {
        listeners.push((get_string(bytes)?, get_string(bytes)?));
    }
    identity.listeners = listeners.into_iter().collect();
    identity.rejects_writes = bytes.try_get_u8().map_err(truncated)? == 1;
    let number = bytes.try_get_u64_le().map_err(truncated)?;
    identity.recovery_epoch = RecoveryEpoch { number, token: bytes.try_get_u64_le().map_err(truncated)? };
    Ok((start.number > 0).then_some(RegisteredIncarnation { directory_id, start }))
}

fn get_wal_end(bytes: &mut &[u8]) -> Option<WitnessedWalEnd> {
    Some(WitnessedWalEnd {
        directory_id: Uuid::from_u128(bytes.try_get_u128().ok()?),
        process_id: bytes.try_get_u64_le().ok()?,
        lsn: bytes.try_get_u64_le().ok()?,
    })
}

fn put_string(out: &mut BytesMut, text: &str) {
    let clipped = text.get(..text.floor_char_boundary(MAX_STRING_LEN)).unwrap_or_default();
    out.put_u16_le(u16::try_from(clipped.len()).unwrap_or_default());
    out.put_slice(clipped.as_bytes());
}

fn get_uuid(bytes: &mut &[u8]) -> Uuid {
    let mut raw = [0; 16];
    bytes.copy_to_slice(&mut raw);
    Uuid::from_bytes(raw)
}

fn get_string(bytes: &mut &[u8]) -> Result<String, HelloDecodeError> {
    if bytes.remaining() < 2 {
        return Err(HelloDecodeError::Malformed("missing string length"));
    }
    let len = usize::from(bytes.get_u16_le());
    if len > MAX_STRING_LEN {
        return Err(HelloDecodeError::Malformed("string is longer than 1024 bytes"));
    }
    let (text, rest) = bytes.split_at_checked(len).ok_or(HelloDecodeError::Malformed("truncated string"))?;
    *bytes = rest;
    String::from_utf8(text.to_vec()).map_err(|_| HelloDecodeError::Malformed("string is not valid UTF-8"))
}

/// Returns a handshake with fixed values.
#[cfg(any(test, feature = "testing"))]
#[must_use]
pub fn test_hello() -> Hello {
    let identity = LocalIdentity {
        broker_id: BrokerId(3),
        directory_id: Uuid::from_u128(0x11),
        cluster_id: Some(Uuid::from_u128(0x22)),
        metadata_replica: ReplicaId(9),
        listeners: [("grpc", "a:1"), ("http", "b:2"), ("k", "d:4")].into_iter().collect(),
        peer_addr: "c:3".into(),
        rack: String::new(),
        version: "0.1".into(),
        feature_level: 5,
        cluster_name: "n".into(),
        incarnations: StartHistory::new(7, [0xa, 0xb]).unwrap_or_default(),
        low_on_disk: true,
        rejects_writes: true,
        disk_status: DiskStatus::Normal,
        recovery_epoch: RecoveryEpoch { number: 2, token: 0xd },
    };
    let start = BrokerStart { number: 2, token: 0xc };
    let receiver_incarnation = Some(RegisteredIncarnation { directory_id: Uuid::from_u128(0x33), start });
    Hello {
        identity,
        identity_version: 0,
        process_id: 0x0102,
        receiver_incarnation,
        recovered_lsn: None,
        receiver_wal_end: None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Hello, HelloDecodeError, Uuid, test_hello};

    #[test]
    fn hello_encoding_matches_golden_bytes() {
        let golden = [
            &b"ALTP\x01\x00\x03\x00\x00\x00\x02\x01\x00\x00\x00\x00\x00\x00"[..],
            &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x11, 1],
            &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x22],
            &b"\x09\x00\x00\x00\x00\x00\x00\x00\x03\x00a:1\x03\x00b:2\x03\x00c:3\x00\x00\x03\x000.1"[..],
            &b"\x05\x00\x00\x00\x01\x00n"[..],
            &[7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0xa, 0, 0, 0, 0, 0, 0, 0, 0xb, 0, 0, 0, 0, 0, 0, 0],
            &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x33],
            &[2, 0, 0, 0, 0, 0, 0, 0, 0xc, 0, 0, 0, 0, 0, 0, 0],
            &[1],
            &b"\x03\x00\x04\x00grpc\x03\x00a:1\x04\x00http\x03\x00b:2\x01\x00k\x03\x00d:4"[..],
            &[1],
            &[2, 0, 0, 0, 0, 0, 0, 0, 0xd, 0, 0, 0, 0, 0, 0, 0],
        ]
        .concat();
        assert_eq!(test_hello().encode(), golden);
        assert_eq!(Hello::decode(&golden), Ok(test_hello()));

        let end = super::WitnessedWalEnd { directory_id: Uuid::from_u128(0x44), process_id: 5, lsn: 6 };
        let with_wal_ends = Hello {
            recovered_lsn: Some(4),
            identity_version: 3,
            receiver_wal_end: Some(end),
            ..test_hello()
        };
        let golden = [
            &golden[..],
            &4_u64.to_le_bytes(),
            &3_u64.to_le_bytes(),
            &0x44_u128.to_be_bytes(),
            &5_u64.to_le_bytes(),
            &6_u64.to_le_bytes(),
        ]
        .concat();
        assert_eq!(with_wal_ends.encode(), golden);
        assert_eq!(Hello::decode(&golden), Ok(with_wal_ends.clone()));

        for receiver_wal_end in [None, Some(end)] {
            let mut hung = Hello { receiver_wal_end, ..with_wal_ends.clone() };
            let golden = [&hung.encode()[..], &[3]].concat();
            hung.identity.disk_status = super::DiskStatus::Hung;
            assert_eq!(hung.encode(), golden);
            assert_eq!(Hello::decode(&golden), Ok(hung));
        }
    }

    #[test]
    fn version_mismatch_reports_the_peer_version() {
        let mut bytes = test_hello().encode().to_vec();
        bytes[4] = 7;
        assert_eq!(Hello::decode(&bytes), Err(HelloDecodeError::Version { peer_version: 7 }));
    }

    #[test]
    fn truncated_hello_decodes_only_if_it_ends_before_the_feature_level() {
        let bytes = test_hello().encode();
        let valid_lens: Vec<usize> =
            (0..bytes.len()).filter(|len| Hello::decode(&bytes[..*len]).is_ok()).collect();
        let (recovery_epoch, rejects, listeners, low_disk, start, incarnations, name, feature_level) =
            (16, 1, 32, 1, 32, 26, 3, 4);
        let extended_len =
            recovery_epoch + rejects + listeners + low_disk + start + incarnations + name + feature_level;
        assert_eq!(valid_lens, [bytes.len() - extended_len]);
        let oldest = Hello::decode(&bytes[..valid_lens[0]]).unwrap();
        assert_eq!((oldest.feature_level, oldest.cluster_name.as_str()), (1, ""));
        assert_eq!((oldest.incarnations.newest(), oldest.receiver_incarnation), (None, None));
        assert_eq!(oldest.listeners, [("grpc", "a:1"), ("http", "b:2")].into_iter().collect());
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = Hello::decode(&bytes);
            let mut framed = b"ALTP\x01\x00".to_vec();
            framed.extend(bytes);
            let _ = Hello::decode(&framed);
        }
    }
}
