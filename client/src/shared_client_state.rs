//! State shared by all handles of a client: configuration, connection pool and metadata cache.

use std::sync::Arc;

use tokio::runtime::Handle;

use crate::background_task_set::BackgroundTaskSet;
use crate::config::ClientConfig;
use crate::connection_pool::ConnectionPool;
use crate::coordinator_cache::CoordinatorCache;
use crate::error::{ClientError, ConfigProblem, ConfigProblems};
use crate::key_batcher::KeyBatcher;
use crate::metadata::MetadataCache;
use crate::random::Random;

/// State shared by all handles of a client.
#[derive(Debug)]
pub(crate) struct ClientCore {
    pub(crate) config: ClientConfig,
    pub(crate) connections: Arc<ConnectionPool>,
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) coordinator: CoordinatorCache,
    pub(crate) key_batcher: KeyBatcher,
    pub(crate) random: Arc<Random>,
    /// The runtime on which the client was started, and on which all of its tasks run.
    pub(crate) runtime: Handle,
    /// Background tasks shared by all handles.
    pub(crate) tasks: BackgroundTaskSet,
}

impl ClientCore {
    /// Validates the configuration and starts the client without waiting for a broker.
    pub(crate) fn start(config: ClientConfig) -> Result<Arc<Self>, ClientError> {
        config.validate()?;
        let runtime = Handle::try_current().map_err(|error| {
            ConfigProblems(vec![ConfigProblem { key: "runtime".to_owned(), message: error.to_string() }])
        })?;
        let random = Arc::new(Random::new(config.random_seed));
        let connections = Arc::new(ConnectionPool::new(config.clone()));
        let metadata = Arc::new(MetadataCache::new(Arc::clone(&connections), Arc::clone(&random)));
        let tasks = BackgroundTaskSet::new(&runtime);
        tasks.spawn(Arc::clone(&metadata).run(tasks.token()));
        let coordinator = CoordinatorCache::default();
        let key_batcher = KeyBatcher::new(Arc::clone(&connections), &runtime);
        Ok(Arc::new(Self { config, connections, metadata, coordinator, key_batcher, random, runtime, tasks }))
    }
}
