//! Opens a broker's storage at startup: locks the data directory, checks its identity and keys, and recovers the
//! write-ahead log.

use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskError, DiskLock, FreeSpaceReserve};
use encryption::{KeySource, unlock_data_dir};
use mutant::Mutant;
use raft_store::{NodeIdentity, Wal, WalConfig, WalRecoveryResult, WalThread, WalWriter, data_dir_layout};
use wire::error_code::ErrorCode;

use super::start_error::BrokerStartError;
use crate::config::{BrokerConfig, StorageMode, open_remote_store};
use crate::disk_encryption::EncryptedDataDir;
use engine::raft::read_last_time;
use engine::runtime::{Env, TaskScope, WalDriver};

/// With `storage.mode: memory`, WAL files occupy RAM, so the broker uses fewer and smaller files.
const MEMORY_WAL_FILE_BYTES: u64 = 32 << 20;
const MEMORY_WAL_POOL_FILES: usize = 1;
/// WAL capacity reserved for votes and internal entries.
const WAL_RESERVE_BYTES: u64 = 64 << 20;
/// Four writes of this size empty the WAL's queue. A leader with slow fsyncs learns of its successor only once its
/// vote has passed that queue.
const MAX_WAL_WRITE_BYTES: u64 = 16 << 20;

/// The opened data directory: its lock, identity and recovered WAL.
pub(super) struct OpenedStorage {
    pub(super) lock: Box<dyn DiskLock>,
    pub(super) encryption: Option<Arc<EncryptedDataDir>>,
    pub(super) identity: NodeIdentity,
    pub(super) wal: Wal,
    /// The WAL writer thread. `None` if the writer runs as a task.
    pub(super) thread: Option<WalThread>,
    pub(super) recovery: WalRecoveryResult,
    /// The last cluster time persisted in this data directory. `None` if there is none, or no Raft group.
    pub(super) last_time: Option<i64>,
    /// See `RemoteStorage::set_directory_origin`.
    pub(super) origin: String,
}

/// A data directory that belongs to this broker and that its keys fit. Its data has not been opened yet.
struct LockedDataDir {
    lock: Box<dyn DiskLock>,
    /// `None` if the directory is new.
    identity: Option<NodeIdentity>,
    /// `None` if the directory is unencrypted.
    encryption: Option<Arc<EncryptedDataDir>>,
}

/// Opens the data directory and remote storage. If the directory is encrypted, replaces the disk of `env` with the
/// encrypting one.
pub(super) async fn open_storage(
    config: &BrokerConfig,
    env: &mut Env,
) -> Result<OpenedStorage, BrokerStartError> {
    if env.remote_store.is_none() {
        let invalid = BrokerStartError::wrap(Some(ErrorCode::InvalidConfig), "cannot use remote_storage.url");
        env.remote_store =
            open_remote_store(&config.remote_storage).map_err(|error| invalid(error.message))?;
    }
    let (root, broker, wal_config) =
        (config.storage.data_dir.clone(), config.node.id, wal_config(config, env));
    let key_source = config.encryption.sources().next().filter(|_| config.storage.mode == StorageMode::Disk);
    let (raw, host) = (env.clone(), configured_host_name(&config.peer.advertise).to_owned());
    let open = move || {
        if mutant::is_active(Mutant::WalBeforeKeyCheck) && key_source.is_some() && has_wal(&*raw.disk, &root)?
        {
            drop(Wal::open(raw.disk.clone(), raw.io.clone(), &root, wal_config.clone(), || 1));
        }
        let LockedDataDir { lock, identity, encryption } = lock_data_dir(&raw, &root, broker, key_source)?;
        let Env { disk, io, random, tasks, wal: driver, .. } = raw;
        let disk = encryption.as_ref().map_or(disk, |encryption| encryption.disk.clone());
        let identity = NodeIdentity::record_start(identity, disk.as_ref(), &root, broker, || random.u64())?;
        let last_time = read_last_time(disk.as_ref(), &root)?;
        let (wal, writer, recovery) =
            Wal::open(disk.clone(), io, &root, wal_config, move || random.u64()).map_err(
                BrokerStartError::wrap(Some(ErrorCode::StorageFault), "cannot open the write-ahead log"),
            )?;
        let last_time = last_time.filter(|_| !recovery.groups.is_empty());
        log_recovery(&recovery);
        let origin = format!("{} {host}", disk.creation_stamp(&data_dir_layout::wal_dir(&root))?);
        let thread = start_wal_writer(&tasks, driver, writer)?;
        Ok::<_, BrokerStartError>(OpenedStorage {
            lock,
            encryption,
            identity,
            wal,
            thread,
            recovery,
            last_time,
            origin,
        })
    };
    let storage = env.io.run(open).await?;
    if let Some(encryption) = &storage.encryption {
        env.disk = encryption.disk.clone();
    }
    Ok(storage)
}

/// Returns the host of an advertised address, unless it is an IP address, which can change with every restart.
fn configured_host_name(address: &str) -> &str {
    if address.parse::<std::net::SocketAddr>().is_ok() {
        ""
    } else {
        address.rsplit_once(':').map_or(address, |(host, _)| host)
    }
}

/// Locks the data directory and checks its identity and keys. This call blocks.
fn lock_data_dir(
    env: &Env,
    root: &Path,
    broker: u32,
    key_source: Option<KeySource>,
) -> Result<LockedDataDir, BrokerStartError> {
    let (disk, random) = (&env.disk, env.random.clone());
    let keys = key_source.as_ref().map(KeySource::load).transpose()?;
    disk::create_dir_durably(disk.as_ref(), root, 1)?;
    if let Some(peculiarity) = disk.filesystem_warning(root) {
        tracing::warn!(data_dir = %root.display(), reason = peculiarity, "data directory is not on a recommended file system; use ext4 or xfs");
    }
    let lock = match disk.lock(&data_dir_layout::lock_file(root)) {
        Err(DiskError::Locked { .. }) => {
            let message = format!(
                "another broker is running in {}: each broker needs its own storage.data_dir",
                root.display()
            );
            return Err(BrokerStartError::new(Some(ErrorCode::DirectoryLocked), message));
        }
        other => other?,
    };
    let stored = match NodeIdentity::load(disk.as_ref(), root)? {
        Some(stored) if stored.broker_id != broker => {
            let message = format!(
                "{} belongs to broker {}, but node.id is {broker}: correct node.id or \
                     storage.data_dir",
                root.display(),
                stored.broker_id
            );
            return Err(BrokerStartError::new(Some(ErrorCode::InvalidDataDirectory), message));
        }
        // `unlock_data_dir` reports an interrupted conversion.
        None if has_wal(disk.as_ref(), root)? && !disk.exists(&data_dir_layout::conversion_marker(root)) => {
            let message = format!(
                "{} has a write-ahead log but no meta.properties, which identifies the broker. Restore \
                 meta.properties. Alternatively, if other brokers hold replicas of all of this broker's \
                 data, move its contents aside so that this broker replicates the data again",
                root.display()
            );
            return Err(BrokerStartError::new(Some(ErrorCode::InvalidDataDirectory), message));
        }
        Some(stored) if stored.cluster_id.is_some() && !stored.outdated && !has_wal(disk.as_ref(), root)? => {
            let message = format!(
                "the write-ahead log in {} is missing, so this broker may have lost writes that it acknowledged. \
                 Restore it, or see \"Replace a disk or a machine\" in docs/recovery.md",
                root.display()
            );
            return Err(BrokerStartError::new(Some(ErrorCode::StorageFault), message));
        }
        stored => stored,
    };
    let encrypted =
        unlock_data_dir(disk, root, keys.as_ref(), Arc::new(move || random.bytes()), env.clock.now_ms())?;
    let encryption = encrypted.zip(key_source).map(|(disk, source)| {
        tracing::info!(root_key = %disk.key_status().root_key, "the data directory is encrypted");
        Arc::new(EncryptedDataDir::new(disk, source, env.clone()))
    });
    Ok(LockedDataDir { lock, identity: stored, encryption })
}

/// Returns true if the data directory contains any WAL files.
fn has_wal(disk: &dyn Disk, root: &Path) -> Result<bool, DiskError> {
    match disk.list(&data_dir_layout::wal_dir(root)) {
        Ok(files) => Ok(files.iter().any(|file| data_dir_layout::parse_wal_name(&file.name).is_some())),
        Err(DiskError::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Starts the WAL writer on a dedicated thread or as a task.
fn start_wal_writer(
    tasks: &TaskScope,
    driver: WalDriver,
    writer: WalWriter,
) -> Result<Option<WalThread>, BrokerStartError> {
    match driver {
        WalDriver::Thread => {
            let message = "cannot spawn the write-ahead log thread";
            raft_store::drive_in_thread(writer).map(Some).map_err(BrokerStartError::wrap(None, message))
        }
        WalDriver::Task => {
            tasks.spawn("wal", raft_store::drive_in_task(writer));
            Ok(None)
        }
    }
}

fn log_recovery(recovery: &WalRecoveryResult) {
    let report = &recovery.report;
    tracing::info!(
        groups = recovery.groups.len(),
        files = report.files,
        frames = report.frames,
        bytes = report.bytes,
        torn_tail = report.torn_tail,
        repaired_frames = report.repaired_frames,
        "recovered the write-ahead log"
    );
    if !report.lost_ranges.is_empty() || report.corrupt_checkpoints > 0 {
        tracing::error!(
            lost = ?report.lost_ranges,
            corrupt_groups = ?report.corrupt_groups,
            corrupt_checkpoints = report.corrupt_checkpoints,
            "synced parts of the write-ahead log are corrupt; the affected replicas will be rebuilt \
                 from other brokers"
        );
    }
}

fn wal_config(config: &BrokerConfig, env: &Env) -> WalConfig {
    let storage = &config.storage;
    let (file_bytes, pool_files) = match storage.mode {
        StorageMode::Disk => {
            (storage.wal_file_bytes, usize::try_from(storage.wal_pool_files).unwrap_or(usize::MAX))
        }
        StorageMode::Memory => (MEMORY_WAL_FILE_BYTES, MEMORY_WAL_POOL_FILES),
    };
    let reserved_bytes = WAL_RESERVE_BYTES.min(storage.wal_outstanding_max / 2);
    // Only a full file can be released, so producers must be able to fill one and to continue in the next.
    let max_file_mib = ((storage.wal_outstanding_max - reserved_bytes) / 2) >> 20;
    WalConfig {
        file_bytes: file_bytes.min(max_file_mib << 20),
        pool_files,
        max_outstanding_bytes: storage.wal_outstanding_max,
        reserved_bytes,
        max_write_bytes: MAX_WAL_WRITE_BYTES,
        fsync: storage.fsync,
        disk_reserve: FreeSpaceReserve {
            bytes: storage.reject_free_bytes,
            percent: u64::from(storage.reject_free_percent),
        },
        observer: env.probe.wal_observer(),
        scheduler: Some(env.disk_scheduler.clone()),
        ..WalConfig::default()
    }
}
