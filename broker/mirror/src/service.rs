//! [`MirrorService`], which runs the tasks of each mirror and serves the API layer's queries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::{
    Api, Mirror, MirrorId, MirrorProgress, MirrorRunner, MirrorSpec, MirrorState, SourceCheck,
    SourceCredentials,
};
use engine::runtime::{Env, TaskScope};
use futures::FutureExt as _;
use futures::future::{AbortHandle, BoxFuture, abortable, join, join5, try_join_all};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;

use crate::context::{MirrorContext, SourceClient, call_source};
use crate::fetch_queue::FetchQueue;
use crate::metrics::{MirrorMetrics, TopicSample};
use crate::mirror_memory::MirrorMemory;
use crate::progress::ProgressTable;
use crate::source::OpenSource;
use crate::{controller, copier, fetcher, schemas, source_listing, users};

/// Handle to the running mirror service, which owns all of its tasks.
#[derive(Debug)]
pub struct MirrorService(TaskScope);

impl MirrorService {
    /// Starts running the mirrors of this cluster. `open_kafka` creates the client for a Kafka source.
    pub fn start(api: Api, env: Env, open_kafka: OpenSource, metrics: &MirrorMetrics) -> Self {
        let tasks = env.tasks.child("mirror");
        let supervisor =
            Arc::new(Supervisor { api, env, tasks: tasks.clone(), open_kafka, running: Mutex::default() });
        let weak = Arc::downgrade(&supervisor);
        supervisor.api.mirrors.set_runner(weak.clone());
        metrics.set_sampler(move || {
            weak.upgrade().map(|supervisor| supervisor.sample_topics()).unwrap_or_default()
        });
        tasks.spawn("mirrors", supervisor.run());
        Self(tasks)
    }

    /// Stops all mirror tasks. Other brokers continue from the replicated state.
    pub fn shutdown(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        self.0.shutdown(timeout).boxed()
    }
}

struct Supervisor {
    api: Api,
    env: Env,
    tasks: TaskScope,
    open_kafka: OpenSource,
    running: Mutex<BTreeMap<MirrorId, RunningMirror>>,
}

/// The task of one mirror. Dropping it stops the task.
struct RunningMirror {
    /// The mirror as it was when the task started.
    mirror: Arc<Mirror>,
    progress: Arc<ProgressTable>,
    task: AbortHandle,
}

impl Drop for RunningMirror {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Supervisor {
    fn running(&self) -> MutexGuard<'_, BTreeMap<MirrorId, RunningMirror>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(self: Arc<Self>) {
        let (stop, mut images) = (self.tasks.token(), self.api.mirrors.watch());
        loop {
            let image = images.borrow_and_update().clone();
            self.reconcile(image.mirrors.all().filter(|mirror| mirror.state != MirrorState::Promoted));
            drop(image);
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                changed = images.changed() => if changed.is_err() { break },
            }
        }
        self.running().clear();
    }

    /// Runs a task for each of `mirrors`, and restarts it when the mirror is updated, paused or resumed.
    fn reconcile<'a>(&self, mirrors: impl Iterator<Item = &'a Arc<Mirror>>) {
        let mut running = self.running();
        let mut previous = std::mem::take(&mut *running);
        for mirror in mirrors {
            let current = match previous.remove(&mirror.id) {
                Some(old)
                    if old.mirror.spec == mirror.spec
                        && old.mirror.copies_users == mirror.copies_users
                        && old.mirror.state.is_copying() == mirror.state.is_copying() =>
                {
                    old
                }
                old => self.spawn(mirror, old.map(|old| old.progress.clone()).unwrap_or_default()),
            };
            running.insert(mirror.id, current);
        }
    }

    fn spawn(&self, mirror: &Arc<Mirror>, progress: Arc<ProgressTable>) -> RunningMirror {
        let (fetches, queue) = FetchQueue::new();
        let context =
            SourceClient::open(&mirror.spec, &self.env, self.open_kafka).map(|source| MirrorContext {
                api: self.api.clone(),
                random: self.env.random.clone(),
                memory: MirrorMemory::new(self.env.memory.clone()),
                images: self.api.mirrors.watch(),
                id: mirror.id,
                spec: mirror.spec.clone(),
                source_cluster: mirror.source_cluster.clone(),
                source,
                progress: progress.clone(),
                fetches,
                schemas: tokio::sync::Mutex::default(),
            });
        progress.set_warnings(context.as_ref().err().map(|error| format!("{error:#}")).into_iter().collect());
        let (task, handle) = abortable(async move {
            let Ok(context) = &context else { return };
            // The copier is polled before the fetcher, so that its fetches are combined.
            let (copier, checkpoints) =
                (copier::run(context).boxed(), copier::store_checkpoints(context).boxed());
            join5(
                copier,
                join(checkpoints, copier::watch_tombstone_retention(context).boxed()),
                controller::run(context).boxed(),
                source_listing::run(context).boxed(),
                fetcher::run(context, queue).boxed(),
            )
            .await;
        });
        self.tasks.spawn("mirror", task.map(drop));
        RunningMirror { mirror: mirror.clone(), progress, task: handle }
    }

    async fn check_source(&self, spec: &MirrorSpec, with_users: bool) -> Result<SourceCheck, ApiError> {
        let source = SourceClient::open(spec, &self.env, self.open_kafka)?;
        let metadata = call_source(source.reader.metadata()).await?;
        let image = self.api.mirrors.watch().borrow().clone();
        let mut origins = Vec::new();
        if let Some(altair) = &source.altair {
            let cluster = image.cluster_id.to_string();
            origins = call_source(altair.describe(true)).await?.topics;
            if let Some(info) = origins.iter().find(|info| info.upstream_clusters.contains(&cluster)) {
                let name = info.topic.clone().unwrap_or_default().name;
                let message = format!(
                    "the mirror would create a cycle: the source cluster mirrors topic {name:?} from this \
                     cluster"
                );
                return Err(ApiError::new(ErrorCode::MirrorSource, message).hint(
                    "switch over or fail over the source cluster's mirror first, or exclude the topic",
                ));
            }
            if with_users {
                let export = users::read(&altair.client, &cluster, String::new()).await?;
                self.api.mirrors.check_revocations(&export)?;
            }
            // A conflict must not prevent other changes to the mirror that already copies the schemas.
            if spec.schemas && image.mirrors.schema_owner().is_none() {
                schemas::check_conflicts(&altair.client, &image.schemas).await?;
            }
        }
        let topics = metadata.topics.into_keys().filter(|name| spec.covers(name)).collect();
        let origins = origins.into_iter().filter_map(source_listing::summarize).collect_map();
        Ok(SourceCheck { cluster_id: metadata.cluster_id, topics, origins })
    }

    /// Returns the metrics of the partitions that this broker leads, summed by topic.
    fn sample_topics(&self) -> Vec<TopicSample> {
        let (image, mut samples) = (self.api.mirrors.watch().borrow().clone(), Vec::new());
        for mirror in image.mirrors.all().filter(|mirror| mirror.state != MirrorState::Promoted) {
            let topics = self.api.mirrors.local_topic_statuses(mirror).into_iter();
            samples.extend(topics.map(|status| TopicSample { mirror: mirror.name.clone(), status }));
        }
        samples
    }
}

impl MirrorRunner for Supervisor {
    fn check(
        &self,
        spec: MirrorSpec,
        users: bool,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<SourceCheck, ApiError>> {
        Box::pin(async move {
            let reason = match timeout_at(deadline, self.check_source(&spec, users).boxed()).await {
                Ok(Ok(check)) => return Ok(check),
                Ok(Err(error)) if error.code == ErrorCode::MirrorSource => return Err(error),
                // Replace the source's error code, which the client would attribute to its request to this
                // cluster.
                Ok(Err(error)) => format!("{error:#}"),
                Err(_) => "the source cluster did not respond in time".to_owned(),
            };
            let message =
                format!("cannot read from the source cluster at {}", spec.source.addresses.join(","));
            Err(ApiError::new(ErrorCode::MirrorSource, message).reason(reason))
        })
    }

    fn verify_addresses(
        &self,
        mut spec: MirrorSpec,
        cluster_id: String,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        spec.source.credentials = SourceCredentials::None;
        Box::pin(async move {
            // A SASL listener of Kafka reports its cluster ID only after authentication.
            let Some(altair) = SourceClient::open(&spec, &self.env, self.open_kafka)?.altair else {
                return Ok(());
            };
            let mut checks = Vec::new();
            for address in &spec.source.addresses {
                checks.push(altair.verify_address(address, &cluster_id).boxed());
            }
            let error = match timeout_at(deadline, try_join_all(checks)).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) => error,
                Err(_) => {
                    ApiError::new(ErrorCode::MirrorSource, "a new source address did not respond in time")
                }
            };
            Err(error
                .hint("check the addresses; to use them without this check, specify the credentials again"))
        })
    }

    fn progress(&self, mirror: MirrorId) -> MirrorProgress {
        let progress = self.running().get(&mirror).map(|running| running.progress.clone());
        progress.map(|progress| progress.report(self.api.access.now_ms())).unwrap_or_default()
    }
}
