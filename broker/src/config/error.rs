//! Configuration errors. All problems are reported together, each with the place where the value was set.

use std::fmt;
use std::path::PathBuf;

/// One error in the configuration, and where the offending value was set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigProblem {
    /// Full name of the key; empty if the problem is not about one key.
    pub key: String,
    /// Where the value was set.
    pub origin: ConfigOrigin,
    /// Description of the error.
    pub message: String,
    /// A suggested fix. May be empty.
    pub hint: String,
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.origin)?;
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.message)?;
        if !self.hint.is_empty() {
            write!(f, "\n  try: {}", self.hint)?;
        }
        Ok(())
    }
}

/// The source of a configuration value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigOrigin {
    /// The key was not set and has its default value.
    Default,
    /// Set in the configuration file.
    File {
        /// Path of the file.
        path: PathBuf,
        /// Line number, starting at 1, or 0 if the position is unknown.
        line: u64,
        /// Column number, starting at 1.
        column: u64,
    },
    /// Set by the named environment variable.
    Env(String),
    /// Set by the named flag.
    Flag(String),
}

impl ConfigOrigin {
    /// Returns the machine-readable name of the layer: `default`, `file`, `env` or `flag`.
    pub fn layer(&self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::File { .. } => "file",
            Self::Env(_) => "env",
            Self::Flag(_) => "flag",
        }
    }
}

impl fmt::Display for ConfigOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line: 0, .. } => write!(f, "{}", path.display()),
            Self::File { path, line, column } => write!(f, "{}:{line}:{column}", path.display()),
            Self::Env(name) => write!(f, "env {name}"),
            Self::Flag(name) => write!(f, "flag {name}"),
        }
    }
}

/// An error from loading the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The config file cannot be read.
    #[error("cannot read configuration file {path}")]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The configuration was read but is invalid.
    #[error("{}", list(.0))]
    Invalid(Vec<ConfigProblem>),
}

fn list(problems: &[ConfigProblem]) -> String {
    let head = match problems.len() {
        1 => "the configuration has 1 problem".to_owned(),
        count => format!("the configuration has {count} problems"),
    };
    problems.iter().fold(head, |text, problem| format!("{text}\n{problem}"))
}
