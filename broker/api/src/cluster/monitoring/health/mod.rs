//! The broker's health: the `/health` report, the checks behind the health probes, and the `/metrics` output.

mod broken_links;
mod catch_up;
mod catch_up_progress;
mod certificates;
mod clock;
mod component_checks;
mod component_status;
mod history;
mod key_index_build;
mod last_minute_checks;
mod limits;
mod metrics_output;
mod monitor;
mod probes;
mod remote_storage;
mod report;
mod storage_sample;
mod stored_data;

pub(crate) use catch_up::CatchUpWait;
pub use certificates::check_certificate_expiry;
pub use component_status::{ComponentHealth, HealthChange};
pub(crate) use history::HealthHistory;
pub(crate) use last_minute_checks::HealthCounterSnapshots;
pub use report::HealthReport;
pub(crate) use storage_sample::StorageSampler;
