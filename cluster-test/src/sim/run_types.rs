//! The configuration and the report of a simulation run.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fault_kinds::FaultKind;
use super::liveness::fault::LastingFault;
use super::workload_kind::WorkloadKind;

/// Options for a simulation run. All seeds of a sweep use the same options.
#[derive(Debug, Clone)]
pub struct SimConfig {
    /// Duration of the safety (fault injection) phase, in simulated time.
    pub duration: Duration,
    /// Cluster sizes that a seed can choose from. The supported sizes are 3, and 5 to 200.
    pub cluster_sizes: Vec<u32>,
    /// Fault kinds enabled in every seed, in addition to the randomly selected ones.
    pub forced_faults: Vec<FaultKind>,
    /// Workloads that every seed runs, in addition to the randomly selected ones.
    pub forced_workloads: Vec<WorkloadKind>,
    /// If true, every seed has a queue. Otherwise only some seeds do.
    pub force_queue: bool,
    /// If true, all brokers encrypt their data directories. Otherwise the seed selects none, some or all.
    pub force_encryption: bool,
    /// If true, the cluster has remote storage and its topics are tiered. A forced fault of remote storage implies it.
    pub tiered: bool,
    /// If false, only the faults in `forced_faults` are injected.
    pub random_faults: bool,
    /// The faults from which a seed selects that of its liveness phase. If empty, the phase does not run.
    pub liveness_faults: Vec<LastingFault>,
    /// Whether to keep the trace lines for printing.
    pub keep_trace: bool,
    /// Log level or filter (such as `info,engine::raft=debug`) for including broker logs in the trace. `None`
    /// omits them.
    pub log_filter: Option<String>,
}

/// The summary of one seed's run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SeedReport {
    /// The seed that was run.
    pub seed: u64,
    /// Number of brokers.
    pub nodes: u32,
    /// Hash of the trace, as 16 hex digits.
    pub hash: String,
    /// Number of events in the trace.
    pub events: u64,
    /// Simulated duration of the run, in milliseconds.
    pub sim_ms: u64,
    /// CPU time of the run, in milliseconds. Not part of the determinism check.
    pub cpu_ms: u64,
    /// Number of acknowledged records.
    pub acked: u64,
    /// Number of injected faults.
    pub faults: u64,
    /// Counts of uploads, remote reads and other events of tiered storage.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tiered: BTreeMap<String, u64>,
    /// Violated invariants and failed checks.
    pub violations: Vec<String>,
    /// Liveness failures, such as partitions or clients that made no progress after the faults were healed.
    pub liveness_failures: Vec<String>,
}

impl SeedReport {
    /// Returns true if the run had no violations and no liveness failures.
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.liveness_failures.is_empty()
    }
}
