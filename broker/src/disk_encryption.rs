//! Connects the encrypted disk to the broker: rotation and status for the API, and the metric.

use std::sync::Arc;

use api::{DiskEncryption, EncryptionKeyState};
use disk::DiskError;
use encryption::{EncryptedDisk, KeySource, KeyStatus};
use engine::runtime::{Env, format_error_chain};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::Mutex;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// The encrypted data directory of a running broker, and the source of its root keys.
pub(crate) struct EncryptedDataDir {
    pub(crate) disk: Arc<EncryptedDisk>,
    source: KeySource,
    env: Env,
    /// Each lock is held until its job has finished, even if the request is cancelled. Rotations therefore read
    /// the source and write the keyring in the same order, and requests occupy at most two disk threads.
    rotation_lock: Arc<Mutex<()>>,
    scan_lock: Arc<Mutex<()>>,
}

impl EncryptedDataDir {
    pub(crate) fn new(disk: EncryptedDisk, source: KeySource, env: Env) -> Self {
        Self { disk: Arc::new(disk), source, env, rotation_lock: Arc::default(), scan_lock: Arc::default() }
    }
}

impl DiskEncryption for EncryptedDataDir {
    fn state(&self) -> BoxFuture<'_, Result<EncryptionKeyState, ApiError>> {
        async {
            let (guard, disk) = (self.scan_lock.clone().lock_owned().await, self.disk.clone());
            let scan = move || {
                let _guard = guard;
                let KeyStatus { root_key, rotated_ms } = disk.key_status();
                let old_key_bytes = disk
                    .old_key_bytes()
                    .map_err(|error| disk_error("cannot list the data directory", &error))?;
                Ok(EncryptionKeyState { root_key: root_key.to_string(), rotated_ms, old_key_bytes })
            };
            self.env.io.run(scan).await
        }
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
