//! Command-line arguments of `apply` and `diff`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct ResourceFileArgs {
    /// A YAML or JSON file, a directory of such files, or - for standard input; can be repeated
    #[arg(long = "file", short = 'f', value_name = "PATH", required = true)]
    pub(crate) files: Vec<PathBuf>,
    /// Include the deletion of resources that the owner applied earlier, but that the files do not declare
    #[arg(long)]
    pub(crate) prune: bool,
    /// Like --prune, but keep those resources and only release their ownership
    #[arg(long, conflicts_with = "prune")]
    pub(crate) release: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    pub(crate) input: ResourceFileArgs,
    /// Do not ask for confirmation before changes that lose data
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Validate the files and show the plan without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}
