//! Passes a group's messages to the other replicas by function call.

use std::future::ready;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use raft_store::{ReplicaHostBroker, Vote};

use crate::memory_storage::{DiscardingStateMachine, Snapshot, TypeConfig};

pub(crate) type RaftHandle = openraft::Raft<TypeConfig, DiscardingStateMachine>;
type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// The replicas of a group, in the order of their IDs.
#[derive(Clone, Default)]
pub(crate) struct DirectNetwork(Arc<OnceLock<Vec<RaftHandle>>>);

impl DirectNetwork {
    pub(crate) fn connect(&self, replicas: Vec<RaftHandle>) {
        self.0.get_or_init(|| replicas);
    }
}

impl RaftNetworkFactory<TypeConfig> for DirectNetwork {
    type Network = DirectConnection;

    async fn new_client(&mut self, target: u64, _: &ReplicaHostBroker) -> DirectConnection {
        DirectConnection(self.0.wait()[usize::try_from(target).unwrap_or(usize::MAX)].clone())
    }
}

pub(crate) struct DirectConnection(RaftHandle);

fn to_rpc_error(error: impl std::error::Error + 'static) -> RPCError<TypeConfig> {
    NetworkError::new(&error).into()
}

impl RaftNetworkV2<TypeConfig> for DirectConnection {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        self.0.append_entries(request).await.map_err(to_rpc_error)
    }

    /// Like a broker, this omits requests that only carry the commit index. The next entry carries it too.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let needed = input.enumerate().filter_map(|(number, request)| {
            ready((number == 0 || !request.entries.is_empty()).then_some(request))
        });
        ready(Ok(self.0.stream_append(needed).map_err(to_rpc_error).boxed())).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.0.vote(request).await.map_err(to_rpc_error)
    }

    async fn full_snapshot(
        &mut self,
        _: Vote,
        _: Snapshot,
        _: impl Future<Output = ReplicationClosed>,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        Err(StreamingError::Network(NetworkError::from_string("the log is never purged")))
    }
}
