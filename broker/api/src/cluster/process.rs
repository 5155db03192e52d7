//! What only the program knows in which the core of a broker runs.

use std::fmt;
use std::sync::Arc;

/// A setting of a broker. The value of a secret is not in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownSetting {
    /// Full name of the key.
    pub key: String,
    /// Its value, as it could be written in a file.
    pub value: String,
    /// Where it was set.
    pub origin: String,
}

/// What only the program knows in which the engine runs.
#[derive(Clone, Default)]
pub struct Process {
    /// Every key of the configuration.
    pub settings: Vec<KnownSetting>,
    /// The last lines of the log, if the program keeps any.
    pub log: Option<Arc<dyn Fn() -> String + Send + Sync>>,
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ProcessInfo({} settings)", self.settings.len())
    }
}
