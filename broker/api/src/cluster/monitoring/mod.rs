//! Cluster monitoring: health checks, `explain`, throughput and time series.

pub(super) mod explain;
pub(super) mod health;
mod memory_metrics;
pub(super) mod throughput_history;
mod throughput_sampler;
mod tiering_report;
pub(super) mod timeseries;
pub(super) mod timeseries_sampler;
mod topic_metrics;
