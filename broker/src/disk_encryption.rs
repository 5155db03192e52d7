//! Connects the encrypted disk to the broker: rotation and status for the API, and the metric.

use std::sync::Arc;
use std::time::Duration;

use api::{DiskEncryption, EncryptionKeyState};
use disk::DiskError;
use encryption::{EncryptedDisk, KeySource, KeyStatus};
use engine::metadata::{Metadata, feature_level};
use engine::runtime::{Env, format_error_chain};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::Mutex;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// How long a status request waits for the key source.
const STATUS_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum interval between two checks that run a key command, which may call a rate-limited service.
const COMMAND_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The encrypted data directory of a running broker, and the source of its root keys.
pub(crate) struct EncryptedDataDir {
    pub(crate) disk: Arc<EncryptedDisk>,
    source: KeySource,
    env: Env,
    /// Each lock is held until its job has finished, even if the request is cancelled. Rotations therefore read
    /// the source and write the keyring in the same order, and requests occupy at most three disk threads.
    rotation_lock: Arc<Mutex<()>>,
    scan_lock: Arc<Mutex<()>>,
    last_check: Arc<Mutex<Option<KeySourceCheck>>>,
}

/// The result of comparing the key source with the keys in use.
struct KeySourceCheck {
    keys: KeyStatus,
    finished: Instant,
    problem: Option<String>,
}

impl EncryptedDataDir {
    pub(crate) fn new(disk: EncryptedDisk, source: KeySource, env: Env) -> Self {
        Self {
            disk: Arc::new(disk),
            source,
            env,
            rotation_lock: Arc::default(),
            scan_lock: Arc::default(),
            last_check: Arc::default(),
        }
    }

    /// Switches to the newest file format as soon as the feature level rules out a rollback.
    pub(crate) fn follow_feature_level(&self, metadata: &Metadata) {
        let (disk, mut images, stop) = (self.disk.clone(), metadata.watch_topology(), self.env.tasks.token());
        self.env.tasks.spawn("encryption-format", async move {
            while images.borrow_and_update().feature_level < feature_level::SECOND_HEADER_BLOCK {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    changed = images.changed() => if changed.is_err() { return },
                }
            }
            disk.enable_second_header_block();
        });
    }
}

impl DiskEncryption for EncryptedDataDir {
    fn state(&self) -> BoxFuture<'_, Result<EncryptionKeyState, ApiError>> {
        async {
            let checked = self.check_key_source(STATUS_CHECK_TIMEOUT).await;
            let key_source_warning = checked.unwrap_or_else(|error| Some(error.message));
            let (guard, disk) = (self.scan_lock.clone().lock_owned().await, self.disk.clone());
            let scan = move || {
                let _guard = guard;
                let KeyStatus { root_key, rotated_ms } = disk.key_status();
                let old_key_bytes = disk
                    .old_key_bytes()
                    .map_err(|error| disk_error("cannot list the data directory", &error))?;
                Ok(EncryptionKeyState {
                    root_key: root_key.to_string(),
                    rotated_ms,
                    old_key_bytes,
                    key_source_warning,
                })
            };
            self.env.io.run(scan).await
        }
        .boxed()
    }

    fn check_key_source(&self, timeout: Duration) -> BoxFuture<'_, Result<Option<String>, ApiError>> {
        let check = async {
            let mut last_check = self.last_check.clone().lock_owned().await;
            let (keys, source) = (self.disk.key_status(), self.source.clone());
            if let (KeySource::Command(_), Some(last)) = (&source, &*last_check)
                && last.keys == keys
                && last.finished.elapsed() < COMMAND_CHECK_INTERVAL
            {
                return last.problem.clone();
            }
            let load = move || {
                let problem = find_key_source_problem(&source, keys);
                *last_check =
                    Some(KeySourceCheck { keys, finished: Instant::now(), problem: problem.clone() });
                problem
            };
            self.env.io.run(load).await
        };
        let message = "the key source did not respond in time, so the root key was not checked";
        tokio::time::timeout(timeout, check)
            .map(move |checked| checked.map_err(|_| ApiError::new(ErrorCode::Timeout, message)))
            .boxed()
    }

    fn rotate(&self) -> BoxFuture<'_, Result<(), ApiError>> {
        async {
            let guard = self.rotation_lock.clone().lock_owned().await;
            let (disk, source) = (self.disk.clone(), self.source.clone());
            let (clock, fatal) = (self.env.clock.clone(), self.env.fatal.clone());
            let rotation = move || {
                let _guard = guard;
                let keys = source.load().map_err(|error| {
                    ApiError::new(ErrorCode::EncryptionKey, error.to_string()).hint(
                        "correct the broker's encryption.keys_file or encryption.keys_command and rotate \
                         again; the broker keeps its current keys",
                    )
                })?;
                disk.rotate(&keys, clock.now_ms()).map_err(|error| {
                    fatal.stop_on_failed_sync(&error);
                    disk_error("cannot write the keyring file", &error).hint(
                        "keep the old root key in the broker's configured keys until a rotation succeeds",
                    )
                })
            };
            self.env
                .io
                .run(rotation)
                .await
                .inspect_err(|error| tracing::warn!(%error, "failed to rotate the encryption keys"))
        }
        .boxed()
    }
}

/// Loads the key source, which blocks, and returns why it would not open the data directory.
fn find_key_source_problem(source: &KeySource, KeyStatus { root_key, .. }: KeyStatus) -> Option<String> {
    // A pipe delivers its keys only once.
    if matches!(source, KeySource::File(path) if path.exists() && !path.is_file() && !path.is_dir()) {
        return None;
    }
    match source.load() {
        Ok(keys) if keys.get(root_key).is_some() => None,
        Ok(_) => Some(format!(
            "the key source lacks root key {root_key}, which is in use; before any restart, restore that key \
             or run `altair-cli encryption rotate`"
        )),
        // The error may quote the output of the key command, which only administrators may see.
        Err(_) => Some(format!(
            "the key source cannot be loaded; before any restart, restore root key {root_key}, or provide a \
             new key and run `altair-cli encryption rotate`"
        )),
    }
}

pub(crate) fn register_metric(registry: &mut Registry, is_encrypted: bool) {
    let help = "1 if the broker's data directory is encrypted, otherwise 0";
    registry.register("altair_encryption_enabled", help, ConstGauge::new(i64::from(is_encrypted)));
}

fn disk_error(message: &str, error: &DiskError) -> ApiError {
    let code = if matches!(error, DiskError::Full { .. }) {
        ErrorCode::StorageFull
    } else {
        ErrorCode::StorageFault
    };
    ApiError::new(code, message).reason(format_error_chain(error))
}
