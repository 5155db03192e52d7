//! Information that the host process provides to the broker: its settings, recent log output and unused memory.

use std::fmt;
use std::sync::Arc;

/// One broker setting. The values of secrets are omitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerSetting {
    /// The full configuration key.
    pub key: String,
    /// The value, formatted as in a configuration file.
    pub value: String,
    /// The source of the value.
    pub origin: String,
}

/// Information that only the process hosting the broker has.
#[derive(Clone, Default)]
pub struct HostProcessInfo {
    /// All configuration settings.
    pub settings: Vec<BrokerSetting>,
    /// Returns the most recent log lines; `None` if the process does not retain any.
    pub log: Option<Arc<dyn Fn() -> String + Send + Sync>>,
    /// Returns the anonymous memory that is not in use; `None` if the allocator keeps no statistics.
    pub allocator_overhead_bytes: Option<fn() -> Option<u64>>,
}

impl fmt::Debug for HostProcessInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ProcessInfo({} settings)", self.settings.len())
    }
}
