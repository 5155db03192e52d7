//! An in-memory object store whose requests a test can inspect, fail or suspend.

use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use disk::locked;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use object_storage::{FileEntry, MemoryStore, ObjectStore, StoreError};

pub(super) enum RequestFault {
    Fail,
    Hang,
    /// The request succeeds, but for another name.
    Misdirect,
}

type FaultRule = Box<dyn FnMut(&str, &str) -> Option<RequestFault> + Send>;
type StoreResponse<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

#[derive(Default)]
pub(super) struct ScriptedStore {
    objects: MemoryStore,
    /// An object that appears right after the next listing of its partition.
    pub late_put: Mutex<Option<String>>,
    rule: Mutex<Option<FaultRule>>,
    requests: Mutex<Vec<(&'static str, String)>>,
    hanging: Arc<()>,
}

impl ScriptedStore {
    /// Sets the function that chooses the fault of a request from its operation and its name.
    pub(super) fn set_rule(&self, rule: impl FnMut(&str, &str) -> Option<RequestFault> + Send + 'static) {
        *locked(&self.rule) = Some(Box::new(rule));
    }

    /// Returns the names that start with `prefix` in all requests with this operation.
    pub(super) fn requests(&self, operation: &str, prefix: &str) -> Vec<String> {
        let requests = locked(&self.requests);
        let matching =
            requests.iter().filter(|request| request.0 == operation && request.1.starts_with(prefix));
        matching.map(|request| request.1.clone()).collect()
    }

    pub(super) fn hanging_requests(&self) -> usize {
        Arc::strong_count(&self.hanging) - 1
    }

    pub(super) fn files(&self, dir: &str) -> Vec<String> {
        let files = self.objects.list_files(dir.to_owned()).now_or_never().unwrap().unwrap();
        files.into_iter().map(|file| file.name).collect()
    }

    pub(super) fn insert(&self, name: String) {
        self.objects.put(name, Bytes::new()).now_or_never().unwrap().unwrap();
    }

    async fn admit(&self, operation: &'static str, name: String) -> Result<String, StoreError> {
        let fault = locked(&self.rule).as_mut().and_then(|rule| rule(operation, &name));
        locked(&self.requests).push((operation, name.clone()));
        match fault {
            None => Ok(name),
            Some(RequestFault::Misdirect) => Ok("elsewhere".to_owned()),
            Some(RequestFault::Fail) => Err(StoreError::Failed { what: name, reason: "injected".into() }),
            Some(RequestFault::Hang) => {
                let _counted = self.hanging.clone();
                std::future::pending().await
            }
        }
    }
}

impl ObjectStore for ScriptedStore {
    fn location(&self) -> String {
        self.objects.location()
    }

    fn put(&self, name: String, content: Bytes) -> StoreResponse<'_, ()> {
        async move { self.objects.put(self.admit("put", name).await?, content).await }.boxed()
    }

    fn get(&self, name: String) -> StoreResponse<'_, Bytes> {
        async move { self.objects.get(self.admit("get", name).await?).await }.boxed()
    }

    fn list_files(&self, dir: String) -> StoreResponse<'_, Vec<FileEntry>> {
        async move { self.objects.list_files(self.admit("list_files", dir).await?).await }.boxed()
    }

    fn list_dirs(&self, dir: String) -> StoreResponse<'_, Vec<String>> {
        async move {
            let dirs = self.objects.list_dirs(self.admit("list_dirs", dir.clone()).await?).await;
            if let Some(name) =
                locked(&self.late_put).take_if(|name| name.rsplitn(3, '/').last() == Some(dir.as_str()))
            {
                self.insert(name);
            }
            dirs
        }
        .boxed()
    }

    fn remove(&self, name: String) -> StoreResponse<'_, ()> {
        async move { self.objects.remove(self.admit("remove", name).await?).await }.boxed()
    }
}

impl fmt::Debug for ScriptedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScriptedStore")
    }
}
