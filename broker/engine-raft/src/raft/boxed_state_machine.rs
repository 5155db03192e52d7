//! A type-erased state machine. All groups give openraft the same state machine type, so that openraft is
//! instantiated only once. Calls are forwarded to the concrete metadata or partition state machine.

use std::io;
use std::pin::pin;

use futures::future::BoxFuture;
use futures::stream::try_unfold;
use futures::{FutureExt, Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use raft_store::{
    CommittedLeaderId, LogId, Membership, PlaceholderLoader, RaftGroupLogStore, StoredMembership,
};

use super::openraft_config::{SnapshotMeta, TypeConfig};
use super::type_erased_value::TypeErasedValue;

type Snapshot<T = TypeErasedValue> = openraft::storage::Snapshot<CommittedLeaderId, Membership, T>;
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
pub struct BoxedStateMachine {
    machine: Box<dyn DynStateMachine>,
    /// The group's log, once it has been opened.
    log: Option<RaftGroupLogStore<TypeConfig>>,
}

impl BoxedStateMachine {
    /// Wraps a concrete state machine.
    #[must_use]
    pub fn new(machine: impl RaftStateMachine<TypeConfig, SnapshotData: Send + Sync>) -> Self {
        Self { machine: Box::new(machine), log: None }
    }

    /// Makes the state machine load entries from `log` as it applies them. Returns the handle for openraft.
    pub(super) fn attach_log(&mut self, log: RaftGroupLogStore<TypeConfig>) -> RaftGroupLogStore<TypeConfig> {
        self.log = Some(log.clone());
        log.with_placeholders()
    }
}

impl RaftStateMachine<TypeConfig> for BoxedStateMachine {
    type SnapshotData = TypeErasedValue;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.machine.applied().await
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let Some(log) = &self.log else { return self.machine.apply_entries(&mut entries).await };
        let loaded = try_unfold((entries, PlaceholderLoader::new(log)), async |(mut entries, mut loader)| {
            let Some((entry, responder)) = entries.try_next().await? else { return Ok(None) };
            Ok(Some(((loader.load(entry).await?, responder), (entries, loader))))
        });
        self.machine.apply_entries(&mut pin!(loaded)).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        self.machine.builder(force).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let builder = self.try_create_snapshot_builder(true).await;
        builder.unwrap_or_else(|| unreachable!("a snapshot builder is always created when forced"))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: TypeErasedValue) -> io::Result<()> {
        self.machine.install(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.machine.snapshot().await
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
