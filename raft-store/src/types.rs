//! Types shared by all Raft groups of a broker: entry data, node IDs and aliases for openraft's generic
//! types.

use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use disk::locked;
use openraft::RaftTypeConfig;
use openraft::impls::leader_id_std;
use openraft::vote::RaftLeaderId;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// The ID of one replica of a Raft group, used as openraft's node ID. It is unique in the cluster and never
/// reused (I4).
pub type ReplicaId = u64;

/// openraft's leader ID, in the standard Raft variant that allows one leader per term.
pub type LeaderId = leader_id_std::LeaderId<u64, u64>;

/// The part of a leader ID that is stored in a log ID: the term.
pub type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;

/// openraft's log ID: the term and index of an entry.
pub type LogId = openraft::LogId<CommittedLeaderId>;

/// The Raft vote of a replica.
pub type Vote = openraft::impls::Vote<LeaderId>;

/// The membership configuration of a Raft group.
pub type Membership = openraft::Membership<u64, ReplicaHostBroker>;

/// A membership configuration together with the log ID of the entry that introduced it.
pub type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;

/// The payload of a Raft entry: blank, state machine data, or a membership change.
pub type Payload = openraft::EntryPayload<EntryData, Membership>;

/// One entry of a Raft log.
pub type Entry = openraft::Entry<CommittedLeaderId, Payload>;

/// The broker that hosts a replica. Used as openraft's `Node` type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ReplicaHostBroker {
    /// The broker ID (`node.id`).
    pub broker: u32,
}

impl fmt::Display for ReplicaHostBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {}", self.broker)
    }
}

/// The term and index of an entry: a plain equivalent of openraft's log ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogPosition {
    /// Term of the leader that proposed the entry.
    pub term: u64,
    /// The index of the entry in the Raft log.
    pub index: u64,
}

impl LogPosition {
    /// Extracts the term and index from an openraft log ID.
    #[must_use]
    pub fn from_log_id(log_id: &LogId) -> Self {
        Self { term: log_id.leader_id.term, index: log_id.index }
    }

    /// Converts this position into an openraft log ID.
    #[must_use]
    pub fn log_id(self) -> LogId {
        LogId::new(LeaderId { term: self.term, voted_for: 0 }.to_committed(), self.index)
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// The state machine data in a Raft entry. The proposer encodes it once, and it is never re-encoded.
#[derive(Clone, Default)]
pub struct EntryData {
    /// The encoded command or record batches.
    pub body: Bytes,
    /// The CRC-32C of the body, if the proposer has already computed it. Otherwise the log computes it.
    pub crc: Option<u32>,
    /// Fired when the entry is durable in the proposer's local log. The token is not part of the entry: it is
    /// never encoded, so entries that were read back or replicated have none. The log also uses its presence
    /// to recognize locally proposed entries, which it keeps in the page cache.
    pub durable_token: Option<Arc<LocalDurabilityNotifier>>,
}

impl EntryData {
    /// Creates entry data without a durability token.
    #[must_use]
    pub fn new(body: Bytes) -> Self {
        Self { body, crc: None, durable_token: None }
    }

    /// Creates entry data that notifies the receiver of `token` once the entry is durable on this broker.
    #[must_use]
    pub fn with_token(body: Bytes, token: Arc<LocalDurabilityNotifier>) -> Self {
        Self { durable_token: Some(token), ..Self::new(body) }
    }
}

impl PartialEq for EntryData {
    fn eq(&self, other: &Self) -> bool {
        self.body == other.body
    }
}

impl Eq for EntryData {}

impl fmt::Debug for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EntryData").field("bytes", &self.body.len()).finish_non_exhaustive()
    }
}

impl fmt::Display for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.body.len())
    }
}

/// A place in the WAL's window for large proposals, until it is dropped. The default takes no room.
#[derive(Debug, Default)]
pub struct ProposalWindowPermit(pub(crate) Option<OwnedSemaphorePermit>);

impl ProposalWindowPermit {
    /// Returns the part that an entry of this size does not need to the window.
    pub fn shrink_to(&mut self, bytes: usize) {
        if let Some(permit) = &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }
}

/// Notifies one waiter that an entry is durable in the leader's local log (`acks=leader`).
///
/// The token is passed along with the entry from the proposer to the log store in the same process. The WAL
/// fires it after the `fdatasync` that covers the entry. If the entry is never written, the receiver sees a
/// closed channel.
pub struct LocalDurabilityNotifier {
    pending: Mutex<Option<(oneshot::Sender<LogPosition>, ProposalWindowPermit)>>,
}

impl LocalDurabilityNotifier {
    /// Creates a token and the receiver that gets the entry's position once it is durable.
    #[must_use]
    pub fn new() -> (Arc<Self>, oneshot::Receiver<LogPosition>) {
        Self::holding(ProposalWindowPermit::default())
    }

    /// Like [`LocalDurabilityNotifier::new`]. The token holds `permit` until the entry is durable or discarded.
    #[must_use]
    pub fn holding(permit: ProposalWindowPermit) -> (Arc<Self>, oneshot::Receiver<LogPosition>) {
        let (sender, receiver) = oneshot::channel();
        (Arc::new(Self { pending: Mutex::new(Some((sender, permit))) }), receiver)
    }

    /// Notifies the receiver. Called by the WAL; only the first call has an effect.
    pub fn fire(&self, position: LogPosition) {
        let pending = locked(&self.pending).take();
        if let Some((sender, _permit)) = pending {
            // The receiver may have been dropped, which is not an error.
            let _ = sender.send(position);
        }
    }
}

impl fmt::Debug for LocalDurabilityNotifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DurableToken")
    }
}

/// The openraft type configurations that this crate supports. They may differ only in their response,
/// responder and runtime types.
pub trait SupportedRaftTypeConfig:
    RaftTypeConfig<
        D = EntryData,
        NodeId = u64,
        Node = ReplicaHostBroker,
        Term = u64,
        LeaderId = LeaderId,
        Vote = Vote,
        Membership = Membership,
        Payload = Payload,
        Entry = Entry,
    >
{
}

impl<C> SupportedRaftTypeConfig for C where
    C: RaftTypeConfig<
            D = EntryData,
            NodeId = u64,
            Node = ReplicaHostBroker,
            Term = u64,
            LeaderId = LeaderId,
            Vote = Vote,
            Membership = Membership,
            Payload = Payload,
            Entry = Entry,
        >
{
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_fires_once_with_the_entry_position() {
        let (token, mut receiver) = LocalDurabilityNotifier::new();
        token.fire(LogPosition { term: 3, index: 7 });
        token.fire(LogPosition { term: 4, index: 8 });
        assert_eq!(receiver.try_recv(), Ok(LogPosition { term: 3, index: 7 }));
    }

    #[test]
    fn dropped_token_closes_its_receiver() {
        let (token, mut receiver) = LocalDurabilityNotifier::new();
        drop(token);
        assert!(receiver.try_recv().is_err());
    }

    #[test]
    fn log_position_round_trips_through_openraft() {
        let position = LogPosition { term: 9, index: 4 };
        assert_eq!(LogPosition::from_log_id(&position.log_id()), position);
    }
}
