//! The broker's handle to remote storage: the store, the encryption keys, the health probe and the counters.
//!
//! **Invariant:** a broker uploads or deletes segments only after it has found its URL in the metadata and read the
//! cluster's marker object. A wrong bucket, an unshared directory or a missing mount therefore receives no records.
//! Reads verify checksums instead, so they continue while the cluster moves to another URL.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use encryption::{EncryptedDisk, RandomBytes, RootKeyId, RootKeys, generate_key_line};
use futures::future::BoxFuture;
use object_storage::{ObjectStore, StoreError};
use remote_log::{EncodedObject, RemoteLogReader, SealingKey};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::process_marker::ProcessMarker;
use crate::config::RemoteStorageConfig;
use crate::metadata::Metadata;
use crate::metadata::command::Command;
use crate::metadata::remote_storage::{RemoteLocation, RemoteStorageCommand};
use crate::metadata::secret_text::SecretText;
use crate::runtime::{Env, TaskInterval, TaskScope};

const MARKER_CONTENT: &[u8] =
    b"This object identifies the remote storage of an Altair cluster. Do not delete it.\n";
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
const NOT_CONFIGURED: &str = "remote_storage.url is not set";

/// A broker's handle to remote storage. A broker without remote storage has one too.
pub struct RemoteStorage {
    /// The broker's settings.
    pub config: RemoteStorageConfig,
    pub(crate) env: Env,
    pub(crate) metadata: Metadata,
    pub(super) encrypted_disk: Option<Arc<EncryptedDisk>>,
    /// The key object that this broker has last stored, and when.
    pub(super) stored_keys: Mutex<Option<(String, Instant)>>,
    reader: OnceLock<RemoteLogReader>,
    /// The number of keys in the metadata when they were last parsed, and the result.
    parsed_keys: Mutex<(usize, Option<RootKeys>)>,
    pub(super) status: Mutex<RemoteStorageStatus>,
    /// Why the cluster has not switched to this broker's URL. Only the metadata leader knows.
    switch_blocker: Mutex<Option<String>>,
    pub(super) process_marker: ProcessMarker,
    pub(super) directory_origin: OnceLock<String>,
    /// Held while this broker reads and writes its directory marker.
    pub(super) ownership_check: tokio::sync::Mutex<()>,
    /// The object names of the quarantine marks that are not in the store yet.
    pub(super) unstored_marks: Mutex<BTreeSet<String>>,
}

/// What is needed to read or write the cluster's objects.
#[derive(Clone)]
pub struct RemoteAccess {
    /// The store at `remote_storage.url`.
    pub store: Arc<dyn ObjectStore>,
    /// The cluster ID, which is the first part of every object name.
    pub cluster: Uuid,
    /// The cluster's keys. If there are any, new objects must be encrypted with the first.
    pub keys: Option<RootKeys>,
}

impl RemoteAccess {
    /// Returns the ID of the key that encrypts new objects.
    #[must_use]
    pub fn key_id(&self) -> Option<RootKeyId> {
        self.keys.as_ref().map(|keys| keys.first().id())
    }
}

/// The health of remote storage as seen by one broker, and its counters since the broker started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteStorageStatus {
    /// Why the latest probe failed, or `None` if it succeeded.
    pub problem: Option<String>,
    /// Number of partitions in the cluster that have quarantined segments.
    pub quarantined_partitions: u64,
    /// True if a broker has detected a running copy of the cluster that uses the same objects.
    pub is_shared: bool,
    /// True if a broker has started on a copied data directory, and no operator has confirmed the ownership since.
    pub needs_owner: bool,
    /// Number of errors.
    pub errors_total: u64,
    /// Number of bytes downloaded.
    pub read_bytes_total: u64,
    /// Number of bytes uploaded.
    pub uploaded_bytes_total: u64,
}

impl RemoteStorage {
    /// Creates the handle to the store in `env`, without contacting it.
    pub fn new(
        config: RemoteStorageConfig,
        env: &Env,
        metadata: &Metadata,
        encrypted_disk: Option<Arc<EncryptedDisk>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            metadata: metadata.clone(),
            encrypted_disk,
            stored_keys: Mutex::default(),
            reader: OnceLock::new(),
            parsed_keys: Mutex::default(),
            status: Mutex::default(),
            switch_blocker: Mutex::default(),
            process_marker: ProcessMarker::default(),
            directory_origin: OnceLock::new(),
            ownership_check: tokio::sync::Mutex::default(),
            unstored_marks: Mutex::default(),
            config,
        })
    }

    /// Returns true if `remote_storage.url` is set.
    pub fn is_configured(&self) -> bool {
        !self.config.url.is_empty()
    }

    /// Returns this broker's URL in the form that the metadata stores.
    pub fn url(&self) -> &str {
        self.config.url.trim_end_matches('/')
    }

    /// Returns access for reading, without contacting the store.
    ///
    /// # Errors
    /// `RemoteStorageUnavailable` if this broker has no remote storage.
    pub fn for_reading(&self) -> Result<RemoteAccess, ApiError> {
        let store = self.env.remote_store.clone().filter(|_| self.is_configured());
        let store = store.ok_or_else(|| {
            unavailable(format!("{NOT_CONFIGURED} on broker {}", self.metadata.broker_id()))
        })?;
        let image = self.metadata.image();
        Ok(RemoteAccess {
            store,
            cluster: image.cluster_id,
            keys: self.parse_keys(&image.remote_storage.keys),
        })
    }

    /// Returns the broker's reader, which the first remote read creates.
    pub(crate) fn reader(&self) -> &RemoteLogReader {
        self.reader.get_or_init(|| {
            let tasks = self.env.tasks.clone();
            let spawn = move |download: BoxFuture<'static, ()>| {
                tasks.spawn_until_stopped("remote-download", download);
            };
            RemoteLogReader::new(self.config.cache_bytes, Arc::new(spawn))
        })
    }

    /// Returns the bytes that count against `remote_storage.cache_bytes`.
    pub fn cached_bytes(&self) -> u64 {
        self.reader.get().map_or(0, RemoteLogReader::cached_bytes)
    }

    /// Returns access for one upload or one cleanup pass.
    ///
    /// # Errors
    /// If the broker is read-only, cannot read the marker, or needs an encryption key and cannot create one.
    pub async fn for_writing(&self) -> Result<RemoteAccess, ApiError> {
        self.reject_if_read_only()?;
        // The image from before a restart may have an old URL.
        if !self.metadata.is_joined() {
            return Err(unavailable("the broker has not joined its cluster yet"));
        }
        self.verify().await.inspect_err(|error| self.record_error(&error.message))
    }

    async fn verify(&self) -> Result<RemoteAccess, ApiError> {
        let image = self.metadata.image();
        let location = image.remote_storage.location.as_ref();
        let location = location.ok_or_else(|| unavailable("the cluster has no remote storage"))?;
        self.check_marker(&location.url, location.marker_name(image.cluster_id)).await?;
        if self.encrypted_disk.is_some() && image.remote_storage.keys.is_empty() {
            self.add_key(&[]).await?;
        }
        let access = self.for_reading()?;
        if self.encrypted_disk.is_some() && access.keys.is_none() {
            return Err(unavailable("the key that encrypts remote storage is not available yet"));
        }
        Box::pin(self.store_keys(&access)).await?;
        Ok(access)
    }

    fn reject_if_read_only(&self) -> Result<(), ApiError> {
        if self.config.read_only {
            return Err(ApiError::new(ErrorCode::InvalidConfig, "remote_storage.read_only is set"));
        }
        Ok(())
    }

    /// Checks that this broker is configured with `url` and can read the marker object `name`.
    ///
    /// # Errors
    /// `InvalidConfig` if the store is the wrong one, or `RemoteStorageUnavailable`.
    pub async fn check_marker(&self, url: &str, name: String) -> Result<(), ApiError> {
        let problem = if !self.is_configured() {
            NOT_CONFIGURED.to_owned()
        } else if self.url() != url {
            format!("remote_storage.url is {} instead of {url}", self.url())
        } else {
            let store = self.for_reading()?.store;
            let get = |name| with_timeout(self.env.remote_tuning.probe_interval, store.get(name));
            match get(name.clone()).await {
                Err(StoreError::Missing(_)) => format!("the marker object {url}/{name} does not exist"),
                // An operator may have recreated the marker, or a gateway may respond to every request alike.
                Ok(content) if content != MARKER_CONTENT => {
                    return match get(format!("{name}-absent")).await {
                        Err(StoreError::Missing(_)) => Ok(()),
                        Err(error) => Err(unavailable(error)),
                        Ok(_) => {
                            Err(unavailable(format!("{url} returns content for objects that do not exist")))
                        }
                    };
                }
                result => return result.map(drop).map_err(unavailable),
            }
        };
        Err(ApiError::new(ErrorCode::InvalidConfig, problem)
            .hint("set remote_storage.url on every broker to the same bucket or shared directory"))
    }

    /// Writes a new marker object, and returns the location that it identifies.
    ///
    /// # Errors
    /// If the broker is read-only or the store is unavailable.
    pub async fn write_marker(&self) -> Result<RemoteLocation, ApiError> {
        self.reject_if_read_only()?;
        let RemoteAccess { store, cluster, .. } = self.for_reading()?;
        let location = RemoteLocation { url: self.url().to_owned(), marker: self.env.random.u64() };
        let put = store.put(location.marker_name(cluster), Bytes::from_static(MARKER_CONTENT));
        with_timeout(self.env.remote_tuning.probe_interval, put).await.map_err(unavailable)?;
        Ok(location)
    }

    /// Stores the location in the metadata.
    ///
    /// # Errors
    /// Any error of a metadata change.
    pub async fn register_location(&self, location: RemoteLocation) -> Result<(), ApiError> {
        self.propose(RemoteStorageCommand::SetLocation(location)).await
    }

    /// Switches to a new key for new objects, if the cluster encrypts them.
    ///
    /// # Errors
    /// Any error of a metadata change.
    pub async fn rotate_key(&self) -> Result<(), ApiError> {
        let state = self.metadata.image().remote_storage.clone();
        if state.keys.is_empty() { Ok(()) } else { self.add_key(&state.keys).await }
    }

    async fn add_key(&self, known: &[SecretText]) -> Result<(), ApiError> {
        let (random, existing) = (self.random_bytes(), self.parse_keys(known));
        // Objects name their key by a 32-bit ID, so a new key with the same ID would hide an old one.
        let is_taken =
            |new: RootKeys| existing.as_ref().is_some_and(|keys| keys.get(new.first().id()).is_some());
        let mut key = generate_key_line(&random);
        while RootKeys::parse(key.as_bytes()).is_ok_and(is_taken) {
            key = generate_key_line(&random);
        }
        self.propose(RemoteStorageCommand::AddKey { key: SecretText(key), known_keys: known.len() as u64 })
            .await
    }

    pub(super) fn random_bytes(&self) -> RandomBytes {
        let random = self.env.random.clone();
        Arc::new(move || random.bytes())
    }

    pub(super) fn sealing_key(&self, access: &RemoteAccess) -> Option<SealingKey> {
        access.keys.as_ref().map(|keys| SealingKey { key: keys.first().clone(), random: self.random_bytes() })
    }

    fn parse_keys(&self, keys: &[SecretText]) -> Option<RootKeys> {
        let mut parsed = locked(&self.parsed_keys);
        if parsed.0 < keys.len() {
            let lines: Vec<&str> = keys.iter().map(|key| key.0.as_str()).collect();
            *parsed = (keys.len(), RootKeys::parse(lines.join("\n").as_bytes()).ok());
        }
        parsed.1.clone()
    }

    pub(crate) async fn propose(&self, command: RemoteStorageCommand) -> Result<(), ApiError> {
        self.metadata.propose(Command::RemoteStorage(command), PROPOSAL_TIMEOUT).await.map(drop)
    }

    /// Runs a request to the store with a deadline, and counts its failure.
    pub(super) async fn request<T>(
        &self,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, ApiError> {
        let result = with_timeout(self.env.remote_tuning.request_timeout, request).await;
        result.inspect_err(|error| self.record_error(error)).map_err(unavailable)
    }

    pub(super) async fn get_if_exists(
        &self,
        access: &RemoteAccess,
        name: &str,
    ) -> Result<Option<Bytes>, ApiError> {
        self.request(async {
            match access.store.get(name.to_owned()).await {
                Err(StoreError::Missing(_)) => Ok(None),
                result => result.map(Some),
            }
        })
        .await
    }

    /// Stores an object and reads it back.
    pub(super) async fn put_verified(
        &self,
        access: &RemoteAccess,
        object: EncodedObject,
    ) -> Result<(), ApiError> {
        let EncodedObject { name, content } = object;
        self.request(access.store.put(name.clone(), content.clone())).await?;
        if self.get_if_exists(access, &name).await? != Some(content) {
            return Err(unavailable(format!("remote storage acknowledged {name}, but does not return it")));
        }
        Ok(())
    }

    /// Sets the reason why the cluster does not switch to this broker's URL, which the status then includes.
    pub fn set_switch_blocker(&self, reason: Option<String>) {
        *locked(&self.switch_blocker) = reason;
    }

    /// Logs and counts a failed request.
    pub fn record_error(&self, error: &dyn Display) {
        tracing::debug!(%error, "a request to remote storage failed");
        locked(&self.status).errors_total += 1;
    }

    /// Counts downloaded bytes.
    pub fn record_read(&self, bytes: u64) {
        locked(&self.status).read_bytes_total += bytes;
    }

    /// Counts uploaded bytes.
    pub fn record_upload(&self, bytes: u64) {
        locked(&self.status).uploaded_bytes_total += bytes;
    }

    /// Returns the health and the counters.
    pub fn status(&self) -> RemoteStorageStatus {
        let mut status = locked(&self.status).clone();
        if !self.is_configured() {
            let describe =
                |used: &RemoteLocation| format!("{NOT_CONFIGURED}, but the cluster uses {}", used.url);
            status.problem = self.metadata.image().remote_location_in_use().map(describe);
        }
        if let (Some(problem), Some(reason)) = (&mut status.problem, &*locked(&self.switch_blocker)) {
            *problem = format!("{problem}; the switch to the new URL waits: {reason}");
        }
        status
    }

    /// Spawns the task that probes the store.
    pub(crate) fn spawn_probes(self: &Arc<Self>, tasks: &TaskScope) {
        let interval = TaskInterval::new(self.env.remote_tuning.probe_interval).start_now().cancel_safe();
        tasks.every("probing remote storage", interval, self.clone(), |remote| {
            Box::pin(async move {
                remote.metadata.wait_until_joined().await;
                let problem = remote.probe().await.err().map(|error| error.message);
                problem.iter().for_each(|problem| remote.record_error(problem));
                let previous = std::mem::replace(&mut locked(&remote.status).problem, problem.clone());
                match (previous, problem) {
                    (None, Some(reason)) => tracing::warn!(reason, "remote storage is unavailable"),
                    (Some(_), None) => tracing::info!("remote storage is available again"),
                    _ => {}
                }
                // The status of remote storage reports the problem.
                Ok(())
            })
        });
    }

    async fn probe(&self) -> Result<(), ApiError> {
        if self.metadata.image().remote_location_in_use().is_some() {
            let access = self.verify().await?;
            self.claim_process_marker(&access).await?;
            self.check_ownership(&access).await?;
        }
        self.sync_quarantine(&self.for_reading()?).await
    }
}

/// Fails a request to the store that takes longer than `timeout`. The request may still take effect.
pub(crate) async fn with_timeout<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    tokio::time::timeout(timeout, request).await.unwrap_or_else(|_| {
        let what = "remote storage did not respond".to_owned();
        Err(StoreError::Failed { what, reason: format!("timed out after {timeout:?}") })
    })
}

pub(super) fn unavailable(cause: impl Display) -> ApiError {
    ApiError::new(ErrorCode::RemoteStorageUnavailable, cause.to_string())
}
