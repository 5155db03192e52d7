//! Command-line arguments of `schema`.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use wire::pb;

/// Subcommands of `schema`.
#[derive(Debug, Subcommand)]
pub(crate) enum SchemaCommand {
    /// Register a schema as the next version of a subject, and print its ID and version
    #[command(after_help = "Example: altair-cli schema register orders-value --file order.avsc")]
    Register(SchemaFileArgs),
    /// Check whether a subject would accept a schema. Exits with code 4 and lists the reasons if it is
    /// incompatible
    #[command(after_help = "Example: altair-cli schema check orders-value --file order.avsc")]
    Check {
        #[command(flatten)]
        schema: SchemaFileArgs,
        /// Compare with this version only [default: the versions that the compatibility level covers]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        version: Option<u32>,
    },
    /// List subjects
    #[command(after_help = "Example: altair-cli schema list orders")]
    List {
        /// Only subjects whose name starts with this text
        prefix: Option<String>,
        /// Include soft-deleted subjects and versions
        #[arg(long)]
        deleted: bool,
    },
    /// Print the schema of a subject's version, or the schema with an ID
    #[command(
        after_help = "Examples:\n  altair-cli schema get orders-value --version 2\n  altair-cli schema get --id 7"
    )]
    Get {
        /// Subject name
        #[arg(required_unless_present = "id", value_parser = NonEmptyStringValueParser::new())]
        subject: Option<String>,
        /// Version number [default: latest]
        #[arg(long, value_name = "N", value_parser = parse_version)]
        version: Option<u32>,
        /// Also find a soft-deleted version
        #[arg(long)]
        deleted: bool,
        /// Schema ID, as carried by records
        #[arg(long, conflicts_with_all = ["subject", "version"])]
        id: Option<u32>,
    },
    /// Show or change the compatibility level and the mode of a subject, or the global ones
    #[command(after_help = "Example: altair-cli schema config orders-value --compatibility FULL")]
    Config(ConfigArgs),
    /// Delete a subject or one version. By default this is a soft delete, after which the schemas can still
    /// be fetched by ID
    #[command(after_help = "Example: altair-cli schema delete orders-value --version 2")]
    Delete {
        /// Subject name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        subject: String,
        /// Delete only this version: a number, or latest
        #[arg(long, value_name = "N", value_parser = parse_version)]
        version: Option<u32>,
        /// Remove versions that are already soft-deleted. Records with their schema IDs can no longer be decoded
        #[arg(long)]
        permanent: bool,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Copy the schemas of another registry with their IDs, versions and compatibility levels
    #[command(
        after_help = "Run the command again to copy versions that were added since. For Basic authentication, \
        set ALTAIR_IMPORT_USER_INFO to USER:PASSWORD.\n\nExample: altair-cli schema import --from http://old-registry:8081"
    )]
    Import {
        /// URL of a registry that serves Confluent's API
        #[arg(long, value_name = "URL")]
        from: String,
        /// Show how many versions would be imported, and every problem, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

/// A subject and a schema file.
#[derive(Debug, Args)]
pub(crate) struct SchemaFileArgs {
    /// Subject name. By default, serializers use TOPIC-value and TOPIC-key
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) subject: String,
    /// File with the schema, or - for standard input
    #[arg(long, short = 'f', value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Schema format [default: from the extension .avsc, .proto or .json]
    #[arg(long = "type", value_enum, ignore_case = true, value_name = "TYPE")]
    pub(crate) schema_type: Option<SchemaTypeArg>,
    /// A schema reference: a schema that this one uses, by type name, import path or $ref; can be repeated
    #[arg(long = "reference", value_name = "NAME=SUBJECT:VERSION", value_parser = parse_reference)]
    pub(crate) references: Vec<pb::SchemaReference>,
}

/// The format of a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SchemaTypeArg {
    /// Apache Avro
    Avro,
    /// Protocol Buffers
    Protobuf,
    /// JSON Schema
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Subject name [default: the global settings]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) subject: Option<String>,
    /// BACKWARD, FORWARD, FULL, one of these with _TRANSITIVE, or NONE
    #[arg(long, value_name = "LEVEL", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) compatibility: Option<String>,
    /// Compatibility policy: STRICT, LENIENT (allows adding properties to JSON objects that accept additional
    /// properties), CONFLUENT (allows what Confluent's registry allows) or CONFLUENT_LENIENT
    #[arg(long, value_name = "POLICY", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) policy: Option<String>,
    /// READWRITE, READONLY, READONLY_OVERRIDE or IMPORT
    #[arg(long, value_name = "MODE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) mode: Option<String>,
    /// Remove the explicit settings first, so that the global ones or the defaults apply
    #[arg(long)]
    pub(crate) reset: bool,
    /// Enter IMPORT mode although there are versions
    #[arg(long, requires = "mode")]
    pub(crate) force: bool,
}

/// Parses a version number. The protocol represents `latest` as 0.
fn parse_version(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(number @ 1..) => Ok(number),
        _ if text == "latest" => Ok(0),
        _ => Err("expected a version number from 1, or latest".to_owned()),
    }
}

fn parse_reference(text: &str) -> Result<pb::SchemaReference, String> {
    let parts = text.rsplit_once(':').and_then(|(rest, version)| Some((rest.rsplit_once('=')?, version)));
    let ((name, subject), version) =
        parts.ok_or("expected NAME=SUBJECT:VERSION, such as common.proto=common:1")?;
    Ok(pb::SchemaReference {
        name: name.to_owned(),
        subject: subject.to_owned(),
        version: parse_version(version)?,
    })
}
