//! The peer handshake: the [`Hello`] message with which a broker identifies itself on every connection.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft_store::{Era, Start, Starts};
use uuid::Uuid;
use wire::ids::{BrokerId, ReplicaId};

use super::listeners::{GRPC, HTTP, Listeners};

/// The identity and state that a broker advertises to its peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalIdentity {
    /// `node.id`.
    pub broker_id: BrokerId,
    /// ID of the data directory. A broker that lost its disk returns with a new one.
    pub incarnation: Uuid,
    /// The cluster that the data directory belongs to; `None` until it has joined one.
    pub cluster_id: Option<Uuid>,
    /// The metadata group replica of this data directory.
    pub metadata_replica: ReplicaId,
    /// Advertised addresses for clients.
    pub listeners: Listeners,
    /// Address for peers, `host:port`.
    pub peer: String,
    /// Failure domain; empty if not configured.
    pub rack: String,
    /// Software version.
    pub version: String,
    /// Highest feature level that it supports.
    pub level: u32,
    /// `cluster.name`; empty if not reported.
    pub cluster_name: String,
    /// The incarnations (broker starts) recorded in the data directory.
    pub starts: Starts,
    /// The disk is low on space: deleted data may be removed early.
    pub short_of_room: bool,
    /// The broker rejects writes because it is out of disk space or file descriptors, so other replicas
    /// should lead.
    pub refuses_records: bool,
    /// The cluster's recovery epoch, as known to this broker.
    pub era: Era,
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
///
/// Integers are little-endian. A string is at most 1024 bytes long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The sender's identity.
    pub identity: LocalIdentity,
    /// Random ID chosen at process startup. A different value means that the broker restarted.
    pub process: u64,
    /// The receiver's last registered incarnation, as known to the sender.
    pub your_start: Option<KnownStart>,
}

/// A registered incarnation (broker start) of a specific data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownStart {
    /// ID of the data directory.
    pub incarnation: Uuid,
    /// The incarnation's number and token.
    pub start: Start,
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
const TEXT_MAX: usize = 1024;
/// Maximum number of listeners in a [`Hello`].
const LISTENERS_MAX: usize = 16;
/// Feature level of builds that do not report one.
const LEVEL_UNSAID: u32 = 1;
const FIXED_LEN: usize = 59;

/// Why a [`Hello`] could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The bytes are not a valid handshake message.
    #[error("malformed handshake: {0}")]
    Malformed(&'static str),
    /// The peer uses a different protocol version.
    #[error(
        "peer protocol version mismatch: the peer uses version {theirs}, this broker uses version \
         {PROTOCOL_VERSION}"
    )]
    Version {
        /// The peer's version.
        theirs: u16,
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
        out.put_u64_le(self.process);
        out.put_slice(self.incarnation.as_bytes());
        out.put_u8(u8::from(self.cluster_id.is_some()));
        out.put_slice(self.cluster_id.unwrap_or_default().as_bytes());
        out.put_u64_le(self.metadata_replica.0);
        let [grpc, http] = [GRPC, HTTP].map(|name| self.listeners.address(name).unwrap_or_default());
        for text in [grpc, http, &self.peer, &self.rack, &self.version] {
            put_text(&mut out, text);
        }
        out.put_u32_le(self.level);
        put_text(&mut out, &self.cluster_name);
        out.put_u64_le(self.starts.first());
        out.put_u16_le(u16::try_from(self.starts.tokens().len()).unwrap_or_default());
        self.starts.tokens().for_each(|token| out.put_u64_le(token));
        let none = KnownStart { incarnation: Uuid::nil(), start: Start { number: 0, token: 0 } };
        let KnownStart { incarnation, start } = self.your_start.unwrap_or(none);
        out.put_slice(incarnation.as_bytes());
        out.put_u64_le(start.number);
        out.put_u64_le(start.token);
        out.put_u8(u8::from(self.short_of_room));
        let listeners = self.listeners.iter().take(LISTENERS_MAX);
        out.put_u16_le(u16::try_from(listeners.len()).unwrap_or_default());
        for (name, address) in listeners {
            put_text(&mut out, name);
            put_text(&mut out, address);
        }
        out.put_u8(u8::from(self.refuses_records));
        out.put_u64_le(self.era.number);
        out.put_u64_le(self.era.token);
        out.freeze()
    }

    /// Decodes the layout documented on [`Hello`]. Trailing bytes come from later versions and are ignored.
    ///
    /// # Errors
    /// [`HelloError`] if the bytes are malformed or use a different protocol version.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, HelloError> {
        if bytes.len() < FIXED_LEN {
            return Err(HelloError::Malformed("too short"));
        }
        let mut magic = [0; 4];
        bytes.copy_to_slice(&mut magic);
        if magic != MAGIC {
            return Err(HelloError::Malformed("invalid magic bytes"));
        }
        let theirs = bytes.get_u16_le();
        if theirs != PROTOCOL_VERSION {
            return Err(HelloError::Version { theirs });
        }
        let broker_id = BrokerId(bytes.get_u32_le());
        let process = bytes.get_u64_le();
        let incarnation = get_uuid(&mut bytes);
        let cluster_known = bytes.get_u8();
        let cluster = get_uuid(&mut bytes);
        let cluster_id = match cluster_known {
            0 => None,
            1 => Some(cluster),
            _ => return Err(HelloError::Malformed("cluster flag is neither 0 nor 1")),
        };
        let metadata_replica = ReplicaId(bytes.get_u64_le());
        let mut identity = LocalIdentity {
            broker_id,
            incarnation,
            cluster_id,
            metadata_replica,
            listeners: [(GRPC, get_text(&mut bytes)?), (HTTP, get_text(&mut bytes)?)].into_iter().collect(),
            peer: get_text(&mut bytes)?,
            rack: get_text(&mut bytes)?,
            version: get_text(&mut bytes)?,
            level: LEVEL_UNSAID,
            cluster_name: String::new(),
            starts: Starts::default(),
            short_of_room: false,
            refuses_records: false,
            era: Era::default(),
        };
        let your_start = if bytes.is_empty() { None } else { get_rest(&mut identity, bytes)? };
        Ok(Self { identity, process, your_start })
    }
}

/// Decodes the feature level and all later fields into `identity`. Returns the receiver's last known
/// incarnation.
fn get_rest(identity: &mut LocalIdentity, mut bytes: &[u8]) -> Result<Option<KnownStart>, HelloError> {
    let cut = |_| HelloError::Malformed("truncated message");
    identity.level = bytes.try_get_u32_le().map_err(cut)?;
    identity.cluster_name = get_text(&mut bytes)?;
    let first = bytes.try_get_u64_le().map_err(cut)?;
    let count = bytes.try_get_u16_le().map_err(cut)?;
    let tokens: Result<Vec<u64>, _> = (0..count).map(|_| bytes.try_get_u64_le()).collect();
    identity.starts =
        Starts::new(first, tokens.map_err(cut)?).ok_or(HelloError::Malformed("invalid incarnation list"))?;
    let incarnation = Uuid::from_u128(bytes.try_get_u128().map_err(cut)?);
    let number = bytes.try_get_u64_le().map_err(cut)?;
    let start = Start { number, token: bytes.try_get_u64_le().map_err(cut)? };
    identity.short_of_room = bytes.try_get_u8().map_err(cut)? == 1;
    let mut listeners = Vec::new();
    for _ in 0..bytes.try_get_u16_le().map_err(cut)? {
        listeners.push((get_text(&mut bytes)?, get_text(&mut bytes)?));
    }
    identity.listeners = listeners.into_iter().collect();
    identity.refuses_records = bytes.try_get_u8().map_err(cut)? == 1;
    let number = bytes.try_get_u64_le().map_err(cut)?;
    identity.era = Era { number, token: bytes.try_get_u64_le().map_err(cut)? };
    Ok((start.number > 0).then_some(KnownStart { incarnation, start }))
}

fn put_text(out: &mut BytesMut, text: &str) {
    let kept = text.get(..text.floor_char_boundary(TEXT_MAX)).unwrap_or_default();
    out.put_u16_le(u16::try_from(kept.len()).unwrap_or_default());
    out.put_slice(kept.as_bytes());
}

fn get_uuid(bytes: &mut &[u8]) -> Uuid {
    let mut raw = [0; 16];
    bytes.copy_to_slice(&mut raw);
    Uuid::from_bytes(raw)
}

fn get_text(bytes: &mut &[u8]) -> Result<String, HelloError> {
    if bytes.remaining() < 2 {
        return Err(HelloError::Malformed("missing string length"));
    }
    let len = usize::from(bytes.get_u16_le());
    if len > TEXT_MAX {
        return Err(HelloError::Malformed("string is longer than 1024 bytes"));
    }
    let (text, rest) = bytes.split_at_checked(len).ok_or(HelloError::Malformed("truncated string"))?;
    *bytes = rest;
    String::from_utf8(text.to_vec()).map_err(|_| HelloError::Malformed("string is not valid UTF-8"))
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::{
        BrokerId, Era, Hello, HelloError, KnownStart, LocalIdentity, ReplicaId, Start, Starts, Uuid,
    };

    pub(crate) fn hello() -> Hello {
        let identity = LocalIdentity {
            broker_id: BrokerId(3),
            incarnation: Uuid::from_u128(0x11),
            cluster_id: Some(Uuid::from_u128(0x22)),
            metadata_replica: ReplicaId(9),
            listeners: [("grpc", "a:1"), ("http", "b:2"), ("k", "d:4")].into_iter().collect(),
            peer: "c:3".into(),
            rack: String::new(),
            version: "0.1".into(),
            level: 5,
            cluster_name: "n".into(),
            starts: Starts::new(7, [0xa, 0xb]).unwrap(),
            short_of_room: true,
            refuses_records: true,
            era: Era { number: 2, token: 0xd },
        };
        let start = Start { number: 2, token: 0xc };
        let your_start = Some(KnownStart { incarnation: Uuid::from_u128(0x33), start });
        Hello { identity, process: 0x0102, your_start }
    }

    #[test]
    fn greeting_has_these_bytes() {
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
        assert_eq!(hello().encode(), golden);
        assert_eq!(Hello::decode(&golden), Ok(hello()));
    }

    #[test]
    fn another_version_is_named() {
        let mut bytes = hello().encode().to_vec();
        bytes[4] = 7;
        assert_eq!(Hello::decode(&bytes), Err(HelloError::Version { theirs: 7 }));
    }

    #[test]
    fn a_greeting_is_whole_or_ends_before_the_feature_level() {
        let bytes = hello().encode();
        let whole: Vec<usize> =
            (0..bytes.len()).filter(|len| Hello::decode(&bytes[..*len]).is_ok()).collect();
        let (era, refuses, listeners, room, start, starts, name, level) = (16, 1, 32, 1, 32, 26, 3, 4);
        let gained = era + refuses + listeners + room + start + starts + name + level;
        assert_eq!(whole, [bytes.len() - gained]);
        let oldest = Hello::decode(&bytes[..whole[0]]).unwrap();
        assert_eq!((oldest.level, oldest.cluster_name.as_str()), (1, ""));
        assert_eq!((oldest.starts.newest(), oldest.your_start), (None, None));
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
