//! The `version` and `completion` commands, which need no broker.

use std::io::Write;

use serde_json::json;

use crate::completion;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};

kind! {
    VERSION = "versions" []
    program: "string", "altair-cli";
    version: "string", "version of altair-cli";
    api: "string", "version of the gRPC API that altair-cli uses";
}

pub(crate) fn run(context: &CommandContext) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&VERSION)?;
    let (program, version, api) = ("altair-cli", env!("CARGO_PKG_VERSION"), "altair.v1");
    let row = Row::without_cells(version, json!({"program": program, "version": version, "api": api}));
    context.out.show(CommandOutput::single(&VERSION, row).detail(format!("{program} {version} ({api})")))
}

/// Prints a shell completion script. The output format (`-o`) is ignored.
pub(crate) fn completion(shell: &str) -> Result<(), CommandFailure> {
    std::io::stdout().lock().write_all(&completion::script(shell)?)?;
    Ok(())
}
