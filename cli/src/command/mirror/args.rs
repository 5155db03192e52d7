//! Command-line arguments of `mirror`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use wire::pb;

use crate::exit_codes::CommandFailure;
use crate::watch_flag::WatchArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Start copying topics from another Altair cluster or from Kafka to this cluster
    #[command(after_help = "Examples:\n  \
        altair-cli mirror create eu --from eu1:7400,eu2:7400 --topic orders --topic 'shop.*' --schemas\n  \
        altair-cli mirror create old --from kafka://k1:9092,k2:9092 --topic orders")]
    Create(CreateArgs),
    /// List mirrors
    #[command(after_help = "Example: altair-cli mirror list")]
    List {
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show the state, lag and lost records of each topic of a mirror
    #[command(visible_alias = "describe")]
    #[command(after_help = "Example: altair-cli mirror status eu --watch")]
    Status {
        /// Mirror name
        name: String,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Change the addresses or credentials of a mirror, or what it copies
    #[command(after_help = "Example: altair-cli mirror update eu --exclude-group reports")]
    Update {
        /// Mirror name
        name: String,
        /// Replace the source cluster's bootstrap addresses
        #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
        from: Vec<String>,
        /// Replace the topic names and patterns; can be repeated
        #[arg(long = "topic", value_name = "TOPIC")]
        topics: Vec<String>,
        /// Copy the schema registry; --schemas=false stops this and makes this cluster's registry writable
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        schemas: Option<bool>,
        /// Copy users, API tokens, ACLs and quotas; --users=false stops this and keeps the copies
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        users: Option<bool>,
        /// Stop copying a consumer group, queue or subscription; can be repeated
        #[arg(long = "exclude-group", value_name = "GROUP")]
        exclude_groups: Vec<String>,
        /// Copy an excluded consumer group, queue or subscription again; can be repeated
        #[arg(long = "include-group", value_name = "GROUP")]
        include_groups: Vec<String>,
        /// Remove the stored password, token and client certificate; only those in this command remain
        #[arg(long)]
        clear_credentials: bool,
        #[command(flatten)]
        security: SourceSecurityArgs,
    },
    /// Stop copying; the copies stay read-only
    #[command(after_help = "Example: altair-cli mirror pause eu")]
    Pause {
        /// Mirror name
        name: String,
    },
    /// Resume a paused mirror
    #[command(after_help = "Example: altair-cli mirror resume eu")]
    Resume {
        /// Mirror name
        name: String,
    },
    /// Planned move to this cluster: make the source cluster's topics read-only, copy the remaining records,
    /// and make the copies writable
    #[command(after_help = "Example: altair-cli mirror switchover eu")]
    Switchover(SwitchoverArgs),
    /// Make the copies writable immediately, for use when the source cluster is lost. Records that were not
    /// copied yet are missing from the copies
    #[command(after_help = "Example: altair-cli mirror failover eu")]
    Failover {
        /// Mirror name
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Copy topics again from the beginning after their mirroring has stopped. The existing copies are
    /// renamed and stay readable
    #[command(after_help = "Example: altair-cli mirror resync eu --topic orders")]
    Resync {
        /// Mirror name
        name: String,
        /// A topic whose mirroring has stopped; can be repeated [default: all such topics]
        #[arg(long = "topic", value_name = "TOPIC")]
        topics: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Delete a mirror. Topics that a switchover or failover made writable are kept
    #[command(after_help = "Example: altair-cli mirror delete eu")]
    Delete {
        /// Mirror name
        name: String,
        /// Delete a mirror that is not promoted, together with its copies
        #[arg(long)]
        delete_topics: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Make read-only topics writable. Use this for copies that are no longer mirrored (detached), or for
    /// topics sealed by a switchover to a cluster that has since been lost
    #[command(after_help = "Example: altair-cli mirror unseal --topic orders")]
    Unseal {
        /// A read-only (sealed or detached) topic; can be repeated
        #[arg(long = "topic", value_name = "TOPIC", required = true)]
        topics: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Mirror name, for example the name of the source cluster's region
    pub(super) name: String,
    /// Comma-separated bootstrap addresses of the source cluster, which this cluster's brokers must be able
    /// to reach; start with kafka:// for Kafka
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT", required = true)]
    pub(super) from: Vec<String>,
    /// A topic name or pattern, such as 'shop.*'; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", required = true)]
    pub(super) topics: Vec<String>,
    /// Also copy the schema registry with its IDs; this cluster's registry becomes read-only
    #[arg(long)]
    pub(super) schemas: bool,
    /// Also copy users, API tokens, ACLs and quotas from an Altair source; this cluster's own users are kept
    #[arg(long)]
    pub(super) users: bool,
    /// Replication factor of the copies [default: the cluster's default]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) rf: Option<u32>,
    /// Fail back: mirror topics that were moved from this cluster to the source cluster. A local topic with
    /// records that the source cluster lacks is renamed and copied again
    #[arg(long)]
    pub(super) failback: bool,
    /// Do not ask for confirmation before a failback renames a topic
    #[arg(short, long)]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) security: SourceSecurityArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SwitchoverArgs {
    /// Mirror name
    pub(super) name: String,
    /// Switch over even if a named topic is missing, the mirror has no topics, or the source cluster has
    /// pending delayed records, which are not copied
    #[arg(long)]
    pub(super) force: bool,
    /// Return after about ten seconds even if the switchover is unfinished
    #[arg(long)]
    pub(super) no_wait: bool,
    /// Cancel an unfinished switchover and make the source cluster's topics writable again
    #[arg(long, conflicts_with_all = ["force", "no_wait"])]
    pub(super) cancel: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(super) yes: bool,
}

/// The credentials and TLS settings for connections to the source.
#[derive(Debug, Args)]
pub(crate) struct SourceSecurityArgs {
    /// User name with which the mirror authenticates to the source cluster
    #[arg(long, value_name = "NAME", requires = "source_password_file")]
    source_user: Option<String>,
    /// File that contains the password of --source-user
    #[arg(long, value_name = "FILE", requires = "source_user")]
    source_password_file: Option<PathBuf>,
    /// File that contains an API token for an Altair source cluster
    #[arg(long, value_name = "FILE", conflicts_with = "source_user")]
    source_token_file: Option<PathBuf>,
    /// SASL mechanism for a Kafka source [default: SCRAM-SHA-256]
    #[arg(long, value_name = "MECHANISM", requires = "source_user", value_parser = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"])]
    source_mechanism: Option<String>,
    /// Connect to the source cluster with TLS, and trust the system's certificate authorities
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    source_tls: Option<bool>,
    /// Connect to the source cluster with TLS, and trust the certificate authorities in this file
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// Connect to the source cluster with TLS, and authenticate with the client certificate in this PEM file
    #[arg(long, value_name = "FILE", requires = "source_key")]
    source_cert: Option<PathBuf>,
    /// PEM file that contains the unencrypted private key of --source-cert
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
}

impl SourceSecurityArgs {
    /// Reads the client certificate and its key.
    pub(super) fn read_certificate(&self) -> Result<Option<pb::SourceCertificate>, CommandFailure> {
        let cert = read_file("--source-cert", self.source_cert.clone())?;
        let key = read_file("--source-key", self.source_key.clone())?;
        Ok(cert.zip(key).map(|(cert, key)| {
            let mut certificate = pb::SourceCertificate::default();
            certificate.cert = cert;
            certificate.key = key;
            certificate
        }))
    }

    /// Reads the files that the other flags refer to. Returns `None` if none of them is set.
    pub(super) fn read(self) -> Result<Option<pb::SourceSecurity>, CommandFailure> {
        let security = pb::SourceSecurity {
            user: self.source_user.unwrap_or_default(),
            password: read_file("--source-password-file", self.source_password_file)?.unwrap_or_default(),
            token: read_file("--source-token-file", self.source_token_file)?.unwrap_or_default(),
            mechanism: self.source_mechanism.unwrap_or_default(),
            tls: self.source_tls,
            ca: read_file("--source-ca", self.source_ca)?,
        };
        Ok(Some(security).filter(|security| *security != pb::SourceSecurity::default()))
    }
}

/// Returns the text of a file without its final line break, or `None` if there is no path.
fn read_file(flag: &str, path: Option<PathBuf>) -> Result<Option<String>, CommandFailure> {
    let Some(path) = path else { return Ok(None) };
    let unusable = |reason: String| {
        // The message omits the path, which may be the secret itself.
        let message = format!("cannot use the file of {flag}: {reason}");
        CommandFailure::usage(message, format!("pass the path of a text file to {flag}"))
    };
    let text = std::fs::read_to_string(&path).map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidData => {
            unusable("it is binary; convert a keystore to PEM first".to_owned())
        }
        _ => unusable(error.to_string()),
    })?;
    match text.trim_end_matches(['\n', '\r']) {
        "" => Err(unusable("the file is empty".to_owned())),
        text => Ok(Some(text.to_owned())),
    }
}
