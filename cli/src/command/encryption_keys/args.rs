//! Command-line arguments of `encryption`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum EncryptionCommand {
    /// Show which brokers encrypt their data directory, and with which root key (master key)
    #[command(after_help = "Example: altair-cli encryption status")]
    Status,
    /// Rotate the keys: each broker reloads its root keys, re-encrypts its data encryption keys with the
    /// first root key, and generates a new data encryption key
    #[command(after_help = "Add the new root key as the first line of each broker's keys (for example, in \
        encryption.keys_file), run this command, and then remove the old key. No data is rewritten. The \
        exit code is 6 if a broker was unreachable.\n\nExample: altair-cli encryption rotate --broker 2")]
    Rotate {
        /// Rotate only the keys of this broker [default: all brokers]
        #[arg(long, value_name = "ID")]
        broker: Option<u32>,
    },
}
