//! Command-line arguments of `log`.

use std::path::PathBuf;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum DataDirDumpCommand {
    /// List the files of a data directory: write-ahead log, checkpoints and partitions. Nothing is modified
    #[command(after_help = "Example: altair-cli log dump /var/lib/altair --records --topic orders")]
    Dump {
        /// Data directory of the broker (storage.data_dir)
        directory: PathBuf,
        /// File with the root key, if the data directory is encrypted
        #[arg(long, value_name = "FILE")]
        keys_file: Option<PathBuf>,
        /// Also list every frame of the write-ahead log and every batch of records
        #[arg(long)]
        full: bool,
        /// Print the stored records with their topic names instead of the files
        #[arg(long, conflicts_with = "full")]
        records: bool,
        /// Print only the records of this topic
        #[arg(long, value_name = "NAME", requires = "records")]
        topic: Option<String>,
        /// Show only the Raft group with this ID; each partition has its own Raft group
        #[arg(long, value_name = "GROUP")]
        group: Option<u64>,
    },
}
