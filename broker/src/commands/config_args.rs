//! The flags that set config keys, shared by every command that reads a configuration.

use std::path::PathBuf;

use broker::config::{self, ConfigError, ConfigLoadInputs, LoadedConfig};
use clap::{Args, ValueEnum};

/// Output format of a command's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum CommandOutputFormat {
    Table,
    Json,
}

/// Flags that select the configuration file and override its keys.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ConfigArgs {
    /// Configuration file, YAML or JSON [default: ./altair.yaml or /etc/altair/altair.yaml, if one exists].
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set any configuration key, for example topics.retention_ms=3d; can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    set: Vec<(String, String)>,
    /// Numeric ID of this broker, unique in the cluster (node.id).
    #[arg(long, value_name = "NUMBER")]
    id: Option<String>,
    /// Data directory of this broker (storage.data_dir).
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Comma-separated peer addresses of the seed brokers used to find the cluster (cluster.seeds).
    #[arg(long, value_name = "HOST:PORT,…")]
    seeds: Option<String>,
    /// Number of brokers to wait for before bootstrapping a new cluster (cluster.bootstrap_expect).
    #[arg(long, value_name = "NUMBER")]
    bootstrap_expect: Option<String>,
    /// Address to listen on for gRPC clients (grpc.addr).
    #[arg(long, value_name = "HOST:PORT")]
    grpc_addr: Option<String>,
    /// Address to listen on for the web console, REST, health checks and metrics (http.addr).
    #[arg(long, value_name = "HOST:PORT")]
    http_addr: Option<String>,
    /// Address to listen on for other brokers (peer.addr).
    #[arg(long, value_name = "HOST:PORT")]
    peer_addr: Option<String>,
    /// Storage mode: disk, or memory, which loses all data when the broker exits (storage.mode).
    #[arg(long, value_name = "MODE")]
    storage: Option<String>,
    /// Log level: error, warn, info or debug (telemetry.log_level).
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .map(|(key, value)| (key.trim().to_owned(), value.to_owned()))
        .ok_or_else(|| "expected KEY=VALUE, for example node.id=2".to_owned())
}

impl ConfigArgs {
    /// Loads the configuration from all layers. Dedicated flags such as `--id` take precedence over `--set`.
    ///
    /// # Errors
    /// See [`config::load`].
    pub(crate) fn load(&self) -> Result<LoadedConfig, ConfigError> {
        let mut flags: Vec<_> = self
            .set
            .iter()
            .map(|(key, value)| (key.clone(), value.clone(), format!("--set {key}")))
            .collect();
        let dedicated = [
            ("node.id", "--id", &self.id),
            ("storage.data_dir", "--data-dir", &self.data_dir),
            ("cluster.seeds", "--seeds", &self.seeds),
            ("cluster.bootstrap_expect", "--bootstrap-expect", &self.bootstrap_expect),
            ("grpc.addr", "--grpc-addr", &self.grpc_addr),
            ("http.addr", "--http-addr", &self.http_addr),
            ("peer.addr", "--peer-addr", &self.peer_addr),
            ("storage.mode", "--storage", &self.storage),
            ("telemetry.log_level", "--log-level", &self.log_level),
        ];
        flags.extend(dedicated.iter().filter_map(|(key, flag, value)| {
            value.as_ref().map(|value| ((*key).to_owned(), value.clone(), (*flag).to_owned()))
        }));
        // Invalid UTF-8 in a value becomes replacement characters, which the configuration loader rejects.
        let env = std::env::vars_os()
            .filter_map(|(name, value)| {
                Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
            })
            .collect();
        config::load(&ConfigLoadInputs { file: self.config.clone(), env, flags })
    }
}
