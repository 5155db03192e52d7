//! The commands of `altair`, one file each.

mod certs;
mod check_config;
mod coded;
mod config_args;
mod doctor;
mod health;
mod serve;

use std::ffi::OsString;
use std::process::ExitCode;

use broker::config::ConfigError;
use clap::{Parser, Subcommand};

/// Exit code of a configuration that is wrong, as of a command line.
const EXIT_USAGE: u8 = 2;

/// Altair, a clustered message broker.
#[derive(Debug, Parser)]
#[command(name = "altair", version, propagate_version = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker. Ctrl-C or SIGTERM stops it, a second one stops it at once.
    Serve(serve::ServeArgs),
    /// Check the configuration: print every value and where it was set, or everything that is wrong.
    CheckConfig(check_config::CheckConfigArgs),
    /// Check whether this machine is fit for the broker of the configuration: disk, limits, clock, names, ports.
    #[command(
        after_help = "Example: altair doctor --config /etc/altair/altair.yaml\nIt changes nothing and is safe to run \
         next to a running broker. Exit codes: 0 no problems, 2 invalid configuration, 10 problems found"
    )]
    Doctor(doctor::DoctorArgs),
    /// Make certificates for encrypted connections.
    #[command(subcommand)]
    Certs(certs::Certs),
    /// Start a cluster on this machine to try things out, with a console to control it.
    Dev(local_cluster::dev::DevArgs),
    /// Show that no record is lost: write many, kill a leader meanwhile, and count them all.
    Demo(local_cluster::demo::DemoArgs),
    /// Check whether a broker is ready, for example in the health check of a container.
    Health(health::HealthArgs),
    /// Use this program as altair-cli: `altair cli topic list` is the same as `altair-cli topic list`.
    #[command(disable_help_flag = true)]
    Cli {
        /// What follows goes to altair-cli.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
}

/// Runs one command and tells its exit code.
pub(crate) fn run(args: Args) -> ExitCode {
    // Whoever asks for health knows two answers.
    let is_health = matches!(args.command, Command::Health(_));
    let outcome = match args.command {
        Command::Serve(args) => serve::run(&args),
        Command::CheckConfig(args) => check_config::run(&args),
        Command::Doctor(args) => doctor::run(&args),
        Command::Certs(command) => certs::run(&command),
        Command::Health(args) => health::run(&args),
        Command::Dev(args) => local_cluster::dev::run(args, cli::dev_cluster::file(), certs::create),
        Command::Demo(args) => local_cluster::demo::run(args),
        Command::Cli { args } => return cli::run_beside(health::own_broker(), args),
    };
    outcome.unwrap_or_else(|error| {
        coded::report(&error);
        if error.is::<ConfigError>() && !is_health { ExitCode::from(EXIT_USAGE) } else { ExitCode::FAILURE }
    })
}
