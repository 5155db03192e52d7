//! Helpers for the integration tests: an openraft type configuration, a minimal state machine, and functions
//! that open and drive a WAL.
#![allow(
    dead_code,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "test helpers; each benchmark uses only some of them"
)]

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use disk::{BlockingIoRunner, Disk};
use futures::{Stream, StreamExt, TryStreamExt};
use openraft::storage::{
    EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine, Snapshot, SnapshotMeta,
};
use openraft::type_config::TypeConfigExt;
use openraft::{OptionalSend, RaftSnapshotBuilder, RaftTypeConfig};
use raft_store::{
    CommittedLeaderId, Entry, EntryData, GroupLogSpec, LeaderId, LogId, LogPosition, Membership, Payload,
    RaftGroupLogStore, ReplicaHostBroker, StoredMembership, Vote, Wal, WalConfig, WalError,
    WalRecoveryResult, WalThread, WalWriter, drive_in_thread,
};

/// The openraft type configuration used by the tests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TestTypeConfig;

impl RaftTypeConfig for TestTypeConfig {
    type D = EntryData;
    type R = u64;
    type NodeId = u64;
    type Node = ReplicaHostBroker;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, ReplicaHostBroker>;
    type Payload = Payload;
    type Entry = Entry;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub type TestLog = RaftGroupLogStore<TestTypeConfig>;

/// A minimal state machine that only tracks the last applied log ID, the membership and the snapshot
/// metadata.
#[derive(Debug, Clone, Default)]
pub struct TestStateMachine {
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    pub snapshot: Arc<Mutex<Option<SnapshotMeta<CommittedLeaderId, Membership>>>>,
}

type TestSnapshot = Snapshot<CommittedLeaderId, Membership, ()>;

impl RaftSnapshotBuilder<TestTypeConfig> for TestStateMachine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> Result<TestSnapshot, io::Error> {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        *self.snapshot.lock().unwrap() = Some(meta.clone());
        Ok(Snapshot { meta, snapshot: () })
    }
}

impl RaftStateMachine<TestTypeConfig> for TestStateMachine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TestTypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            if let Payload::Membership(membership) = &entry.payload {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            if let Some(responder) = responder {
                responder.send(entry.log_id.index);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<CommittedLeaderId, Membership>,
        (): (),
    ) -> Result<(), io::Error> {
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        *self.snapshot.lock().unwrap() = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<TestSnapshot>, io::Error> {
        Ok(self.snapshot.lock().unwrap().clone().map(|meta| Snapshot { meta, snapshot: () }))
    }
}

/// Returns a seeded pseudo-random number generator (`SplitMix64`) that is good enough for file salts.
pub fn seeded_rng(seed: u64) -> impl FnMut() -> u64 + Send + 'static {
    let mut state = seed;
    move || {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

pub fn small_config() -> WalConfig {
    WalConfig {
        file_bytes: 128 << 10,
        pool_files: 3,
        max_outstanding_bytes: 64 << 20,
        reserved_bytes: 1 << 20,
        ..WalConfig::default()
    }
}

pub fn open(
    disk: Arc<dyn Disk>,
    root: &Path,
    config: WalConfig,
    seed: u64,
) -> Result<(Wal, WalWriter, WalRecoveryResult), WalError> {
    disk.create_dir_all(root)?;
    // The caller of `Wal::open` is responsible for making the root's own directory entry durable.
    disk.sync_dir(root.parent().unwrap())?;
    Wal::open(disk, BlockingIoRunner::inline(), root, config, seeded_rng(seed))
}

pub fn open_with_thread(
    disk: Arc<dyn Disk>,
    root: &Path,
    config: WalConfig,
) -> (Wal, WalThread, WalRecoveryResult) {
    let (wal, writer, recovery) = open(disk, root, config, 7).unwrap();
    (wal, drive_in_thread(writer).unwrap(), recovery)
}

pub fn group_spec(group: u64) -> GroupLogSpec {
    GroupLogSpec { group, replica: group + 100, topic: uuid::Uuid::from_u128(group.into()), partition: 0 }
}

pub fn entry(term: u64, index: u64, body: &[u8]) -> Entry {
    Entry {
        log_id: LogPosition { term, index }.log_id(),
        payload: Payload::Normal(EntryData::new(bytes::Bytes::copy_from_slice(body))),
    }
}

/// Builds an entry as its leader proposes it, with a durability token.
pub fn leader_entry(term: u64, index: u64, body: &[u8]) -> Entry {
    let data = EntryData::with_token(
        bytes::Bytes::copy_from_slice(body),
        raft_store::LocalDurabilityNotifier::new().0,
    );
    Entry { payload: Payload::Normal(data), ..entry(term, index, &[]) }
}

/// Appends and waits until the entries are durable.
pub async fn append(log: &mut TestLog, entries: Vec<Entry>) -> io::Result<()> {
    let (sender, receiver) = TestTypeConfig::oneshot();
    let callback = IOFlushed::<TestTypeConfig>::signal(sender);
    log.append(entries, callback).await?;
    receiver.await.map_err(io::Error::other)?
}

pub async fn collect<S: Stream<Item = io::Result<Entry>>>(stream: S) -> Vec<Entry> {
    stream.map(Result::unwrap).collect().await
}
