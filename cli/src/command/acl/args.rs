//! Command-line arguments of `acl`.

use clap::{Args, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;

use crate::completion_candidates;

/// Subcommands of `acl`.
#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// Add ACLs. Authorization denies any request that no ACL matches, and a deny ACL overrides all allow
    /// ACLs
    #[command(after_help = "Examples:\n  \
        altair-cli acl add --principal alice --allow read --topic shop. --prefix\n  \
        altair-cli acl add --principal alice --allow read --group billing\n  \
        altair-cli acl add --principal role:ops --allow all --cluster --host 10.1.0.0/16")]
    Add(AclSelectorArgs),
    /// List ACLs
    #[command(after_help = "Example: altair-cli acl list --principal alice")]
    List {
        /// Show only the ACLs of this user or role:NAME
        #[arg(long, value_name = "NAME")]
        principal: Option<String>,
    },
    /// Remove ACLs, by ID or with the same flags that added them
    #[command(after_help = "Example: altair-cli acl remove --principal alice --allow read --group billing")]
    Remove {
        /// ACL IDs, as shown by `acl list`
        ids: Vec<String>,
        #[command(flatten)]
        rules: AclSelectorArgs,
    },
    /// Check whether a user has a permission, and show the ACL that allows or denies it. Exits with code 5 if
    /// access is denied
    #[command(after_help = "Example: altair-cli acl check alice read orders")]
    Check {
        /// User name, or the whole subject of a client certificate, such as CN=carol,OU=shop
        user: String,
        /// Permission to check
        #[arg(value_enum)]
        permission: AclOperationArg,
        /// Topic name, or the name of another resource with --resource
        #[arg(default_value = "*", hide_default_value = true)]
        name: String,
        /// Resource type
        #[arg(long, value_enum, default_value = "topic")]
        resource: AclResourceType,
    },
}

/// An operation that an ACL allows or denies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AclOperationArg {
    /// All permissions
    All,
    /// Read records or offsets, and join a consumer group
    Read,
    /// Write records
    Write,
    /// Create the resource
    Create,
    /// Delete the resource
    Delete,
    /// Modify the resource
    Alter,
    /// View the resource; implied by read, write, delete and alter
    Describe,
}

/// The type of resource that an ACL applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AclResourceType {
    /// Brokers, users and other cluster-wide resources
    Cluster,
    /// Topics
    Topic,
    /// Consumer groups and queues
    Group,
    /// Webhook subscriptions
    Subscription,
    /// Transactional IDs
    TransactionalId,
    /// Subjects of the schema registry
    Subject,
}

/// Flags that select ACLs: one ACL for each combination of principal, permission and resource.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct AclSelectorArgs {
    /// A user name, role:NAME, or '*' for all users; can be repeated. Commas separate principals, except in a
    /// distinguished name or after a backslash
    #[arg(long = "principal", value_name = "NAME")]
    pub(crate) principals: Vec<String>,
    /// Permissions to allow: all, read, write, create, delete, alter, describe; can be repeated
    #[arg(long, value_enum, value_name = "PERMISSION", value_delimiter = ',', hide_possible_values = true)]
    pub(crate) allow: Vec<AclOperationArg>,
    /// Permissions to deny
    #[arg(long, value_enum, value_name = "PERMISSION", value_delimiter = ',', hide_possible_values = true)]
    pub(crate) deny: Vec<AclOperationArg>,
    /// A topic, or '*' for all; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',', add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// A consumer group or queue, or '*' for all; can be repeated
    #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
    pub(crate) groups: Vec<String>,
    /// A webhook subscription; can be repeated
    #[arg(long = "subscription", value_name = "NAME", value_delimiter = ',')]
    pub(crate) subscriptions: Vec<String>,
    /// A transactional ID; can be repeated
    #[arg(long = "transactional-id", value_name = "ID", value_delimiter = ',')]
    pub(crate) transactional_ids: Vec<String>,
    /// A subject of the schema registry, or '*' for all; can be repeated
    #[arg(long = "subject", value_name = "SUBJECT", value_delimiter = ',')]
    pub(crate) subjects: Vec<String>,
    /// The cluster resource: brokers, users and ACLs
    #[arg(long)]
    pub(crate) cluster: bool,
    /// Match the resource names as prefixes
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Apply only to requests from this address or network, such as 10.1.0.0/16
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) host: Option<String>,
}
