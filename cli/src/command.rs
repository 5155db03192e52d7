//! Dispatches a parsed command line. Each top-level command has its own module.

pub(crate) mod acl;
pub(crate) mod apply;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod broker;
pub(crate) mod cluster;
pub(crate) mod consume;
pub(crate) mod cron;
pub(crate) mod data_dir_dump;
pub(crate) mod debug;
pub(crate) mod delayed;
pub(crate) mod delete;
pub(crate) mod dlq;
pub(crate) mod encryption_keys;
pub(crate) mod explain;
mod explain_error_code;
mod export;
mod format_helpers;
pub(crate) mod get;
pub(crate) mod group;
pub(crate) mod job;
mod key_args;
pub(crate) mod keys;
pub(crate) mod message;
pub(crate) mod mirror;
mod offline_commands;
pub(crate) mod partition;
pub(crate) mod produce;
pub(crate) mod queue;
pub(crate) mod quota;
mod record_format;
mod revocation_warning;
pub(crate) mod schema;
pub(crate) mod schema_conversion;
pub(crate) mod scrub;
mod set_by;
pub(crate) mod sub;
pub(crate) mod token;
pub(crate) mod topic;
pub(crate) mod transaction;
mod upgrade;
pub(crate) mod user;
pub(crate) mod verify;

use crate::args::{Cli, Command};
use crate::context::CommandContext;
use crate::error_hints::ErrorHintContext;
use crate::exit_codes::CommandFailure;

/// Runs a parsed command line.
#[expect(clippy::cognitive_complexity, reason = "one match arm per command")]
pub(crate) async fn execute(cli: Cli, hint_context: ErrorHintContext) -> Result<(), CommandFailure> {
    let context = CommandContext::new(cli.global, cli.existence_flag, hint_context);
    let outcome = match cli.command {
        Command::Topic(command) => topic::run(&context, command).await,
        Command::Partition(command) => partition::run(&context, command).await,
        Command::Produce(command) => Box::pin(produce::run(&context, &command)).await,
        Command::Consume(command) => consume::run(&context, &command).await,
        Command::Get(command) => get::run(&context, &command).await,
        Command::Keys(command) => keys::run(&context, &command).await,
        Command::Delete(command) => delete::run(&context, &command).await,
        Command::Group(command) => group::run(&context, command, group::GroupScope::All).await,
        Command::Queue(command) => queue::run(&context, command).await,
        Command::Sub(command) => sub::run(&context, command).await,
        Command::Dlq(command) => dlq::run(&context, command).await,
        Command::Delayed(command) => delayed::run(&context, command).await,
        Command::Cron(command) => Box::pin(cron::run(&context, command)).await,
        Command::Schema(command) => schema::run(&context, command).await,
        Command::Transaction(command) => transaction::run(&context, command).await,
        Command::Message(command) => message::run(&context, command).await,
        Command::Broker(command) => broker::run(&context, command).await,
        Command::Cluster(command) => cluster::run(&context, command).await,
        Command::Apply(command) => apply::run(&context, &command).await,
        Command::Diff(command) => apply::diff(&context, &command).await,
        Command::Export => export::run(&context).await,
        Command::Backup(command) => Box::pin(backup::run(&context, command)).await,
        Command::Mirror(command) => Box::pin(mirror::run(&context, command)).await,
        Command::Job(command) => job::run(&context, command).await,
        Command::User(command) => user::run(&context, command).await,
        Command::Acl(command) => acl::run(&context, command).await,
        Command::Token(command) => token::run(&context, command).await,
        Command::Quota(command) => quota::run(&context, command).await,
        Command::Encryption(command) => encryption_keys::run(&context, command).await,
        Command::Audit(command) => Box::pin(audit::run(&context, command)).await,
        Command::Bench(bench) => Box::pin(bench::run(&context, bench)).await,
        Command::Debug(command) => debug::run(&context, command).await,
        Command::Verify(command) => verify::run(&context, command).await,
        Command::Log(command) => data_dir_dump::run(&context, command),
        Command::Explain(command) => explain::run(&context, command).await,
        Command::Error { code } => explain_error_code::run(&context, code.as_deref()),
        Command::Completion { shell } => offline_commands::completion(&shell),
        Command::Version => offline_commands::run(&context),
    };
    outcome.or_else(|failure| context.show_skipped(failure))
}
