//! One broker's connection to the simulated bucket, which applies the latency and the faults. It has no timeout,
//! so a request that hangs returns only if the broker has its own.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use engine::runtime::Random;
use futures::future::BoxFuture;
use object_storage::{FileEntry, ObjectStore, StoreError};
use tokio::time::sleep;

use super::bucket::SimBucket;
use super::plan::REQUEST_TIMEOUT_MS;
use crate::sim::fault_kinds::FaultKind;
use crate::sim::fault_trigger_points::FaultTriggerPoint;
use crate::sim::random::pick;

/// Receives each trigger point that a broker reaches, with the name of the object.
type TriggerPointCallback = Box<dyn Fn(FaultTriggerPoint, &str) + Send + Sync>;

/// The object store of one boot of a broker.
pub(in crate::sim) struct SimStoreClient {
    pub(in crate::sim) bucket: SimBucket,
    pub(in crate::sim) broker: u32,
    pub(in crate::sim) is_encrypted: bool,
    pub(in crate::sim) max_latency_ms: u64,
    pub(in crate::sim) random: Random,
    pub(in crate::sim) on_trigger_point: TriggerPointCallback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseKind {
    Success,
    Error,
    Hang,
}

/// The course of one request.
struct RequestPlan {
    /// When a write takes effect, or `None` if it is lost.
    write_delay: Option<Duration>,
    /// The latency in each direction.
    latency: Duration,
    response: ResponseKind,
}

impl SimStoreClient {
    fn plan_request(&self) -> RequestPlan {
        use ResponseKind::{Error, Hang, Success};
        let fault = self.bucket.fault_for(self.broker);
        let delay_below = |max_ms| Duration::from_millis(self.random.range(1..max_ms));
        let is_slow = fault == Some(FaultKind::StoreSlow);
        let latency = delay_below(if is_slow { REQUEST_TIMEOUT_MS * 2 / 3 } else { self.max_latency_ms });
        let (timely, late) = (Some(latency), Some(delay_below(2 * REQUEST_TIMEOUT_MS)));
        let (write_delay, response) = match fault {
            Some(FaultKind::StoreOutage) => (None, Error),
            Some(FaultKind::StoreHang) => (pick(&self.random, &[None, timely, late]), Hang),
            Some(FaultKind::StoreErrors) if self.random.range(0..3) == 0 => {
                (pick(&self.random, &[None, timely, late]), Error)
            }
            _ => (timely, Success),
        };
        RequestPlan { write_delay, latency, response }
    }

    async fn respond(&self, plan: &RequestPlan, name: &str) -> Result<(), StoreError> {
        if plan.response != ResponseKind::Success {
            self.bucket.state().checker.count("failed_requests");
        }
        sleep(plan.latency).await;
        match plan.response {
            ResponseKind::Success => Ok(()),
            ResponseKind::Hang => std::future::pending().await,
            ResponseKind::Error => Err(StoreError::Failed {
                what: format!("the request for {name} failed"),
                reason: "injected fault".to_owned(),
            }),
        }
    }

    async fn write(&self, name: &str, content: Option<Bytes>) -> Result<(), StoreError> {
        let plan = self.plan_request();
        let loses_writes = self.bucket.fault_for(self.broker) == Some(FaultKind::StoreLostWrites);
        if loses_writes && content.is_some() && self.random.range(0..3) == 0 {
            self.bucket.state().checker.count("lost_writes");
        } else if let Some(delay) = plan.write_delay {
            if plan.response != ResponseKind::Success {
                self.bucket.state().checker.count("unconfirmed_writes");
            }
            self.bucket.write_after(delay, name.to_owned(), content);
        }
        sleep(plan.latency).await;
        self.respond(&plan, name).await
    }

    /// Evaluates `query` when the request arrives, so its result can be stale when the broker receives it.
    async fn read<T>(&self, name: &str, query: impl FnOnce() -> T) -> Result<T, StoreError> {
        let plan = self.plan_request();
        sleep(plan.latency).await;
        let result = query();
        self.respond(&plan, name).await.map(|()| result)
    }

    /// Returns the content with a flipped bit, a prefix of it, or nothing.
    fn corrupt(&self, content: &Bytes) -> Option<Bytes> {
        self.bucket.state().checker.count("corrupt_reads");
        let position = usize::try_from(self.random.range(0..content.len() as u64)).ok()?;
        match self.random.range(0..3) {
            0 => None,
            1 => Some(content.slice(..position)),
            _ => {
                let mut bytes = content.to_vec();
                *bytes.get_mut(position)? ^= 1;
                Some(bytes.into())
            }
        }
    }
}

impl ObjectStore for SimStoreClient {
    fn location(&self) -> String {
        "the simulated bucket".to_owned()
    }

    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            if name.contains("/descriptions/") || name.contains("/keys/") {
                return self.write(&name, Some(content)).await;
            }
            let [before, after] = if name.ends_with("/index") {
                [FaultTriggerPoint::UploadingIndex, FaultTriggerPoint::IndexUploaded]
            } else {
                [FaultTriggerPoint::UploadingChunk, FaultTriggerPoint::ChunkUploaded]
            };
            self.bucket.state().checker.on_put(&name, &content, self.is_encrypted);
            (self.on_trigger_point)(before, &name);
            self.write(&name, Some(content)).await?;
            (self.on_trigger_point)(after, &name);
            Ok(())
        })
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let mut content = self.read(&name, || self.bucket.state().objects.get(&name).cloned()).await?;
            if self.bucket.fault_for(self.broker) == Some(FaultKind::StoreCorruption) {
                content = content.and_then(|content| self.corrupt(&content));
            } else if content.is_some() {
                self.bucket.state().checker.on_read(&name);
            }
            content.ok_or(StoreError::Missing(name))
        })
    }

    fn list_files(&self, dir: String) -> BoxFuture<'_, Result<Vec<FileEntry>, StoreError>> {
        Box::pin(async move {
            let files = self.read(&dir, || self.bucket.list(&dir)).await?;
            (self.on_trigger_point)(FaultTriggerPoint::ObjectsListed, &dir);
            Ok(files)
        })
    }

    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        Box::pin(async move {
            let files = self.list_files(dir).await?;
            let mut dirs: Vec<String> =
                files.iter().filter_map(|file| Some(file.name.split_once('/')?.0.to_owned())).collect();
            dirs.dedup();
            Ok(dirs)
        })
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            (self.on_trigger_point)(FaultTriggerPoint::RemovingObject, &name);
            self.write(&name, None).await
        })
    }
}

impl fmt::Debug for SimStoreClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimStoreClient({})", self.broker)
    }
}
