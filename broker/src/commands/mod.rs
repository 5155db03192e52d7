//! The subcommands of the `altair` binary, with one module per subcommand.

mod allocator;
mod certs;
mod check_config;
mod config_args;
mod doctor;
mod encryption_tools;
mod error_report;
mod health_probe;
mod reexec;
mod serve;
mod spare_workers;

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::LazyLock;

use broker::config::ConfigError;
use clap::{Parser, Subcommand};

/// Exit code for an invalid configuration. It is the same as for an invalid command line.
const EXIT_USAGE: u8 = 2;

/// Releases are named by their commits. Only the binary may use the macro, or each commit would rebuild more.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    let (commit, level) = (source_commit::source_commit!(), engine::metadata::feature_level::NEWEST);
    format!("{} (commit {commit}, feature level {level})", env!("CARGO_PKG_VERSION"))
});

/// Altair, a clustered, Kafka-compatible message broker.
#[derive(Debug, Parser)]
#[command(name = "altair", version, long_version = LONG_VERSION.as_str(), propagate_version = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker. Ctrl-C or SIGTERM starts a graceful shutdown; a second signal stops it immediately.
    #[command(after_help = "Example: altair serve --config /etc/altair/altair.yaml")]
    Serve(serve::ServeArgs),
    /// Validate the configuration, and print every value with its source, or all errors.
    #[command(after_help = "Example: altair check-config --config /etc/altair/altair.yaml")]
    CheckConfig(check_config::CheckConfigArgs),
    /// Check that this machine is suitable for the configured broker: disk, resource limits, clock, DNS and
    /// ports.
    #[command(
        after_help = "Example: altair doctor --config /etc/altair/altair.yaml\nWithout --write-test it changes nothing. It is safe to run \
         next to a running broker. Exit codes: 0 no problems, 2 invalid configuration, 10 problems found"
    )]
    Doctor(doctor::DoctorArgs),
    /// Create certificates for TLS and mTLS authentication.
    #[command(subcommand)]
    Certs(certs::CertsCommand),
    /// Create keys for encryption at rest, and encrypt or decrypt an existing data directory.
    #[command(subcommand)]
    Encryption(encryption_tools::EncryptionCommand),
    /// Run a local development cluster with an interactive prompt.
    Dev(local_cluster::dev::DevArgs),
    /// Run a failover demo: kill a leader under load and verify that no record is lost.
    #[command(after_help = "Example: altair demo --brokers 5")]
    Demo(local_cluster::demo::DemoArgs),
    /// Check whether a broker is ready, for example as a container health check or readiness probe.
    #[command(after_help = "Example: altair health --addr 127.0.0.1:8080")]
    Health(health_probe::HealthArgs),
    /// Run the built-in altair-cli: `altair cli topic list` is the same as `altair-cli topic list`.
    #[command(disable_help_flag = true)]
    #[command(after_help = "Example: altair cli topic list")]
    Cli {
        /// Arguments to pass to altair-cli.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
}

/// Runs a subcommand and returns its exit code.
pub(crate) fn run(args: Args) -> ExitCode {
    // Container health checks expect only exit code 0 or 1.
    let is_health = matches!(args.command, Command::Health(_));
    let outcome = match args.command {
        Command::Serve(args) => serve::run(&args),
        Command::CheckConfig(args) => check_config::run(&args),
        Command::Doctor(args) => doctor::run(&args),
        Command::Certs(command) => certs::run(&command),
        Command::Encryption(command) => encryption_tools::run(&command),
        Command::Health(args) => health_probe::run(&args),
        Command::Dev(args) => {
            local_cluster::dev::run(args, cli::dev_cluster_discovery::discovery_file(), certs::create)
        }
        Command::Demo(args) => local_cluster::demo::run(args),
        Command::Cli { args } => return cli::run_as_subcommand(health_probe::local_broker_address(), args),
    };
    outcome.unwrap_or_else(|error| {
        error_report::print_error(&error);
        if error.is::<ConfigError>() && !is_health { ExitCode::from(EXIT_USAGE) } else { ExitCode::FAILURE }
    })
}

#[cfg(test)]
mod tests;
