//! The `verify` command: runs a workload against a cluster and checks the recorded client history for
//! anomalies, or checks a saved history again.

pub(crate) mod args;
mod history_check;
mod history_files;
mod leader_transfers;
mod progress_display;
mod run;
mod temporary_topic;

use std::path::PathBuf;

use serde_json::Map;

use self::args::VerifyCommand;
use self::history_check::{VERDICTS, check_history, exit_status, show};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

pub(crate) async fn run(context: &CommandContext, command: VerifyCommand) -> Result<(), CommandFailure> {
    if context.out.print_field_help(&VERDICTS)? {
        return Ok(());
    }
    match command {
        VerifyCommand::Run(args) => run::run(context, &args).await,
        VerifyCommand::Report { files } => report(context, &files),
    }
}

fn report(context: &CommandContext, files: &[PathBuf]) -> Result<(), CommandFailure> {
    let report = check_history(files)?;
    show(context, &report, Map::new(), None)?;
    exit_status(&report)
}
