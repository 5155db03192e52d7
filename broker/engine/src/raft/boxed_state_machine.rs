//! A type-erased state machine. All groups give openraft the same state machine type, so that openraft is
//! instantiated only once. Calls are forwarded to the concrete metadata or partition state machine.

use std::io;

use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use raft_store::{CommittedLeaderId, LogId, ReplicaHostBroker, StoredMembership};

use super::openraft_config::{SnapshotMeta, TypeConfig};
use super::type_erased_value::TypeErasedValue;

type Snapshot<T = TypeErasedValue> =
    openraft::storage::Snapshot<CommittedLeaderId, u64, ReplicaHostBroker, T>;
type EntryStream<'a> =
    &'a mut (dyn Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send + 'a);

fn erase_snapshot<T: Send + Sync + 'static>(snapshot: Snapshot<T>) -> Snapshot {
    Snapshot { meta: snapshot.meta, snapshot: TypeErasedValue::new(snapshot.snapshot) }
}

/// Object-safe version of openraft's `RaftStateMachine`, with type-erased snapshot data.
trait DynStateMachine: Send + Sync {
    fn applied(&mut self) -> BoxFuture<'_, io::Result<(Option<LogId>, StoredMembership)>>;
    fn apply_entries<'a>(&'a mut self, entries: EntryStream<'a>) -> BoxFuture<'a, io::Result<()>>;
    fn builder(&mut self, force: bool) -> BoxFuture<'_, Option<SnapshotBuilder>>;
    fn install<'a>(
        &'a mut self,
        meta: &'a SnapshotMeta,
        data: TypeErasedValue,
    ) -> BoxFuture<'a, io::Result<()>>;
    fn snapshot(&mut self) -> BoxFuture<'_, io::Result<Option<Snapshot>>>;
}

impl<SM: RaftStateMachine<TypeConfig, SnapshotData: Send + Sync>> DynStateMachine for SM {
    fn applied(&mut self) -> BoxFuture<'_, io::Result<(Option<LogId>, StoredMembership)>> {
        self.applied_state().boxed()
    }

    fn apply_entries<'a>(&'a mut self, entries: EntryStream<'a>) -> BoxFuture<'a, io::Result<()>> {
        self.apply(entries).boxed()
    }

    fn builder(&mut self, force: bool) -> BoxFuture<'_, Option<SnapshotBuilder>> {
        async move {
            let builder = self.try_create_snapshot_builder(force).await?;
            Some(SnapshotBuilder(Box::new(builder)))
        }
        .boxed()
    }

    fn install<'a>(
        &'a mut self,
        meta: &'a SnapshotMeta,
        data: TypeErasedValue,
    ) -> BoxFuture<'a, io::Result<()>> {
        self.install_snapshot(meta, data.downcast()).boxed()
    }

    fn snapshot(&mut self) -> BoxFuture<'_, io::Result<Option<Snapshot>>> {
        async move { Ok(self.get_current_snapshot().await?.map(erase_snapshot)) }.boxed()
    }
}

/// openraft's handle to a running Raft group.
pub type RaftHandle = openraft::Raft<TypeConfig, BoxedStateMachine>;

/// The type-erased state machine of a Raft group.
pub struct BoxedStateMachine(Box<dyn DynStateMachine>);

impl BoxedStateMachine {
    /// Wraps a concrete state machine.
    #[must_use]
    pub fn new(machine: impl RaftStateMachine<TypeConfig, SnapshotData: Send + Sync>) -> Self {
        Self(Box::new(machine))
    }
}

impl RaftStateMachine<TypeConfig> for BoxedStateMachine {
    type SnapshotData = TypeErasedValue;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied().await
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        self.0.apply_entries(&mut entries).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        self.0.builder(force).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let builder = self.try_create_snapshot_builder(true).await;
        builder.unwrap_or_else(|| unreachable!("a snapshot builder is always created when forced"))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: TypeErasedValue) -> io::Result<()> {
        self.0.install(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.0.snapshot().await
    }
}

/// Object-safe version of openraft's `RaftSnapshotBuilder`, with type-erased snapshot data.
trait DynSnapshotBuilder: Send + Sync {
    fn build(&mut self) -> BoxFuture<'_, io::Result<Snapshot>>;
}

impl<B: RaftSnapshotBuilder<TypeConfig, SnapshotData: Send + Sync>> DynSnapshotBuilder for B {
    fn build(&mut self) -> BoxFuture<'_, io::Result<Snapshot>> {
        async move { self.build_snapshot().await.map(erase_snapshot) }.boxed()
    }
}

/// The type-erased snapshot builder of a Raft group.
pub struct SnapshotBuilder(Box<dyn DynSnapshotBuilder>);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = TypeErasedValue;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.0.build().await
    }
}
