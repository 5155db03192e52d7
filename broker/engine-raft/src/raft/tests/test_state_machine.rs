//! A test state machine that stores the applied values and transfers its snapshots in small ranges.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use raft_store::{CommittedLeaderId, LogId, Membership, StoredMembership};
use wire::ids::BrokerId;

use crate::raft::{SnapshotExchange, SnapshotMeta, SnapshotRangeFetcher, TypeConfig, TypeErasedValue};

#[derive(Debug, Clone, Default)]
pub(super) struct TestState {
    pub(super) applied: Option<LogId>,
    membership: StoredMembership,
    pub(super) values: Vec<Bytes>,
}

/// Clones share the state, so that one can be the group's state machine and another its snapshot exchange.
#[derive(Debug, Clone, Default)]
pub(super) struct TestStateMachine {
    pub(super) data: Arc<Mutex<TestState>>,
    snapshot: Arc<Mutex<Option<TestState>>>,
    /// Number of ranges read from this replica.
    pub(super) ranges_served: Arc<std::sync::atomic::AtomicUsize>,
}

impl TestStateMachine {
    pub(super) fn values(&self) -> Vec<Bytes> {
        self.data.lock().unwrap().values.clone()
    }
}

type TestSnapshot = Snapshot<CommittedLeaderId, Membership, TestState>;

fn to_snapshot(data: TestState) -> TestSnapshot {
    let meta = SnapshotMeta { last_log_id: data.applied, last_membership: data.membership.clone() };
    Snapshot { meta, snapshot: data }
}

impl RaftSnapshotBuilder<TypeConfig> for TestStateMachine {
    type SnapshotData = TestState;

    async fn build_snapshot(&mut self) -> Result<TestSnapshot, io::Error> {
        let data = self.data.lock().unwrap().clone();
        *self.snapshot.lock().unwrap() = Some(data.clone());
        Ok(to_snapshot(data))
    }
}

impl RaftStateMachine<TypeConfig> for TestStateMachine {
    type SnapshotData = TestState;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let data = self.data.lock().unwrap();
        Ok((data.applied, data.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            {
                let mut data = self.data.lock().unwrap();
                data.applied = Some(entry.log_id);
                match entry.payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Normal(normal) => data.values.push(normal.body),
                    EntryPayload::Membership(members) => {
                        data.membership = StoredMembership::new(Some(entry.log_id), members);
                    }
                }
            }
            if let Some(responder) = responder {
                responder.send(TypeErasedValue::new(entry.log_id.index));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: TestState) -> Result<(), io::Error> {
        assert_eq!(meta.last_log_id, snapshot.applied);
        *self.data.lock().unwrap() = snapshot.clone();
        *self.snapshot.lock().unwrap() = Some(snapshot);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<TestSnapshot>, io::Error> {
        Ok(self.snapshot.lock().unwrap().clone().map(to_snapshot))
    }
}

/// Number of values in a range.
const VALUES_PER_RANGE: u64 = 64;

impl SnapshotExchange for TestStateMachine {
    fn offer(&self, data: TypeErasedValue) -> BoxFuture<'_, crate::raft::OfferedSnapshot> {
        let data: &TestState = data.downcast_ref();
        let manifest = Bytes::copy_from_slice(&u64::try_from(data.values.len()).unwrap().to_le_bytes());
        async { crate::raft::OfferedSnapshot { manifest, pinned: Box::new(()) } }.boxed()
    }

    fn receive(
        &self,
        _from: BrokerId,
        meta: SnapshotMeta,
        mut manifest: Bytes,
        puller: SnapshotRangeFetcher,
    ) -> BoxFuture<'static, io::Result<TypeErasedValue>> {
        async move {
            let count = manifest.get_u64_le();
            let mut values = Vec::new();
            while u64::try_from(values.len()).unwrap() < count {
                let from = u64::try_from(values.len()).unwrap();
                let mut range = puller.pull(Bytes::copy_from_slice(&from.to_le_bytes())).await?;
                while range.has_remaining() && u64::try_from(values.len()).unwrap() < count {
                    let len = usize::from(range.get_u16_le());
                    values.push(range.split_to(len));
                }
            }
            Ok(TypeErasedValue::new(TestState {
                applied: meta.last_log_id,
                membership: meta.last_membership,
                values,
            }))
        }
        .boxed()
    }

    fn read_range(&self, mut request: Bytes) -> BoxFuture<'static, io::Result<Bytes>> {
        let from = usize::try_from(request.get_u64_le()).unwrap();
        let mut range = BytesMut::new();
        for value in self.values().iter().skip(from).take(usize::try_from(VALUES_PER_RANGE).unwrap()) {
            range.put_u16_le(u16::try_from(value.len()).unwrap());
            range.put_slice(value);
        }
        self.ranges_served.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        async move { Ok(range.freeze()) }.boxed()
    }
}
