//! Upkeep of the files of a replica: flushing, retention, compaction, erasure and disk space limits.

mod compaction_delay;
pub(crate) mod compaction_scheduler;
pub(crate) mod compaction_state;
pub(crate) mod deleted_prefix;
pub(crate) mod disk_guard;
pub(crate) mod disk_health;
pub(crate) mod disk_watchdog;
pub(crate) mod erasure;
pub(crate) mod erasure_state;
pub(crate) mod flush;
pub(crate) mod log_config;
pub(crate) mod manifest;
pub(crate) mod page_cache_limiter;
pub(crate) mod remote_segments;
pub(crate) mod retention;
pub(crate) mod schedule_compaction;
pub(crate) mod segment_quarantine;
pub(crate) mod state_file;
pub(crate) mod wait_for_disk_space;
pub(crate) mod wal_file_cleaner;
pub(crate) mod write_back;
