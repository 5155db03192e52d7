//! The flags that every command accepts, and the connection settings that follow from them.

use std::time::Duration;

use clap::Args;
use client::{ClientConfig, ConfigProblems};

use crate::output::OutputFormat;
use crate::value_syntax;

/// Flags that every command accepts.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalArgs {
    /// Comma-separated bootstrap broker addresses; one reachable broker is enough [default: 127.0.0.1:7400,
    /// and the other brokers of `altair dev`]
    #[arg(
        long,
        global = true,
        env = ADDR_ENV_VAR,
        value_delimiter = ',',
        value_name = "HOST:PORT",
        hide_env_values = true
    )]
    pub(crate) addr: Vec<String>,
    /// User name for authentication; the password is read from ALTAIR_PASSWORD. Applications can set an API
    /// token in ALTAIR_TOKEN instead
    #[arg(
        id = "login",
        long = "user",
        global = true,
        env = "ALTAIR_USER",
        value_name = "NAME",
        hide_env_values = true
    )]
    pub(crate) user: Option<String>,
    /// Use TLS and trust the certificate authorities (CAs) in this file
    #[arg(long, global = true, env = "ALTAIR_CA", value_name = "FILE", hide_env_values = true)]
    pub(crate) ca: Option<String>,
    /// Use TLS and trust the system's certificate authorities, unless --ca is given
    #[arg(long, global = true, env = "ALTAIR_TLS")]
    pub(crate) tls: bool,
    /// Output format; `-o help` lists the JSON fields of a command [default: table]
    #[arg(
        short,
        long,
        global = true,
        env = "ALTAIR_OUTPUT",
        value_enum,
        hide_possible_values = true,
        value_name = "table|wide|json|yaml|ndjson|name|value|help"
    )]
    pub(crate) output: Option<OutputFormat>,
    /// Print only the names of the listed resources, without hints
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Show the requests that are sent to brokers
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    /// Request timeout; `consume` also uses it as the maximum wait for the next record. Backups and restores
    /// default to 2m
    #[arg(long, global = true, value_parser = value_syntax::parse_duration, value_name = "DURATION", default_value = "10s")]
    pub(crate) timeout: Duration,
}

/// The environment variable that holds the broker addresses.
const ADDR_ENV_VAR: &str = "ALTAIR_ADDR";

impl GlobalArgs {
    /// The bootstrap addresses, trimmed and without empty entries.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let given = self.addr.iter().map(|address| address.trim());
        given.filter(|address| !address.is_empty()).map(str::to_owned).collect()
    }

    /// Adds the credentials and TLS settings from the flags and the environment to a client configuration.
    ///
    /// # Errors
    /// Fails if a referenced file cannot be read.
    pub(crate) fn apply_security(&self, config: ClientConfig) -> Result<ClientConfig, ConfigProblems> {
        let user = self.user.clone().filter(|user| !user.is_empty());
        config.with_security_from_vars(&|name| match name {
            "ALTAIR_USER" => user.clone().map(Into::into),
            "ALTAIR_CA" => self.ca.clone().map(Into::into),
            "ALTAIR_TLS" => self.tls.then(|| "true".into()),
            // An explicit user takes precedence over a token in the environment.
            "ALTAIR_TOKEN" if user.is_some() => None,
            other => std::env::var_os(other),
        })
    }

    /// Returns the flags that a suggested command needs to reach the same cluster as the same user, each with
    /// a leading space. Values that come from the environment are omitted.
    pub(crate) fn connection_flags(&self, env: impl Fn(&str) -> Option<String>) -> String {
        self.flags_for(self.user.as_deref(), env)
    }

    /// The connection flags without `--user`, for a command that an administrator has to run.
    pub(crate) fn admin_flags(&self, env: impl Fn(&str) -> Option<String>) -> String {
        self.flags_for(None, env)
    }

    fn flags_for(&self, user: Option<&str>, env: impl Fn(&str) -> Option<String>) -> String {
        let mut flags = String::new();
        for (flag, variable, value) in [
            ("--addr", ADDR_ENV_VAR, self.addr.join(",")),
            ("--ca", "ALTAIR_CA", self.ca.clone().unwrap_or_default()),
            ("--user", "ALTAIR_USER", user.unwrap_or_default().to_owned()),
        ] {
            if value.is_empty() || env(variable).as_ref() == Some(&value) {
                continue;
            }
            let is_plain = value.chars().all(|c| c.is_ascii_alphanumeric() || "_@%+:,./=-".contains(c));
            let separator = if value.starts_with('-') { "=" } else { " " };
            let value = if is_plain { value } else { format!("'{}'", value.replace('\'', r"'\''")) };
            flags.extend([" ", flag, separator, value.as_str()]);
        }
        if self.tls && env("ALTAIR_TLS").is_none_or(|value| value != "true") {
            flags.push_str(" --tls");
        }
        flags
    }
}
