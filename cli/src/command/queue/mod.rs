//! The `queue` command: worker operations (receive and settle) from a shell. The subcommands that manage
//! queues are those of `group`, restricted to queues.

pub(crate) mod args;
pub(crate) mod delivery_policy_args;
pub(crate) mod extended_properties;
mod job_actions;
mod jobs;
pub(crate) mod lookups;
pub(crate) mod output_format;
mod receive;
mod settle;

use wire::pb::settlement::Outcome;

use self::args::{QueueSubcommand, SettleLeasesArgs};
use super::group::args::GroupSubcommand;
use super::group::{self, GroupScope};
use crate::context::{CommandContext, millis};
use crate::exit_codes::CommandFailure;

pub(crate) async fn run(context: &CommandContext, command: QueueSubcommand) -> Result<(), CommandFailure> {
    let settle =
        async |leases: SettleLeasesArgs, outcome: Outcome| settle::run(context, &leases, &outcome).await;
    let command = match command {
        QueueSubcommand::Create(args) => GroupSubcommand::Create(args),
        QueueSubcommand::List { filter, watch } => GroupSubcommand::List { filter, watch },
        QueueSubcommand::Describe { names, watch } => GroupSubcommand::Describe { names, watch },
        QueueSubcommand::Update(args) => GroupSubcommand::Update(args),
        QueueSubcommand::Delete { names, yes, dry_run } => GroupSubcommand::Delete { names, yes, dry_run },
        QueueSubcommand::Pause { names } => GroupSubcommand::Pause { names },
        QueueSubcommand::Resume { names } => GroupSubcommand::Resume { names },
        QueueSubcommand::Receive(args) => return receive::run(context, &args).await,
        QueueSubcommand::Jobs(args) => return jobs::run(context, &args).await,
        QueueSubcommand::Retry { jobs, unfinished_only } => {
            return Box::pin(job_actions::retry(context, jobs, unfinished_only)).await;
        }
        QueueSubcommand::Cancel { jobs, waiting_only } => {
            return Box::pin(job_actions::cancel(context, jobs, waiting_only)).await;
        }
        QueueSubcommand::Ack { leases } => return settle(leases, Outcome::Done(true)).await,
        QueueSubcommand::Release { leases, after } => {
            return settle(leases, Outcome::ReleaseAfterMs(u64::from(millis(after)))).await;
        }
        QueueSubcommand::Fail { leases, reason } => return settle(leases, Outcome::Failed(reason)).await,
        QueueSubcommand::Reject { leases, reason } => return settle(leases, Outcome::Rejected(reason)).await,
        QueueSubcommand::Extend { leases, lease } => {
            return settle(leases, Outcome::ExtendMs(millis(lease))).await;
        }
    };
    Box::pin(group::run(context, command, GroupScope::Queues)).await
}
