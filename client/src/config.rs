//! Settings of the client, its producers and its consumers.
//!
//! Every setting is a plain field with a default. [`Settings::from_pairs`](crate::Settings::from_pairs) reads
//! them from names and values, and also accepts the names that other brokers' clients use.

use std::ffi::OsString;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::future::BoxFuture;
use wire::limits;
use wire::record::Compression;

use crate::connect::{ByteStream, Connect, TcpConnect};
use crate::error::{ConfigProblem, ConfigProblems};
use crate::login::Login;
use crate::producer::partitioner::{KeyHashOrSticky, Partitioner};
use crate::tls::{Tls, TlsConnect};

/// Makes a type of settings: each stands with its default, and a number with the range that `validate` accepts.
macro_rules! settings {
    (
        $(#[$doc:meta])*
        $name:ident {
            $($(#[$field_doc:meta])* $field:ident: $type:ty = $default:expr $(, in $range:expr)?;)+
        }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)+
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        impl $name {
            fn check_ranges(&self, check: &mut crate::config::Check) {
                $($(check.range(stringify!($field), self.$field, $range);)?)+
            }
        }
    };
}

pub(crate) use settings;

/// Source of record timestamps. Everything else in the client runs on `tokio::time`.
#[derive(Clone)]
pub struct Clock(Arc<dyn Fn() -> i64 + Send + Sync>);

impl Clock {
    /// The wall clock of the machine.
    pub fn system() -> Self {
        Self(Arc::new(system_time_ms))
    }

    /// A clock controlled by the caller; returns ms since the Unix epoch.
    pub fn from_fn(now_ms: impl Fn() -> i64 + Send + Sync + 'static) -> Self {
        Self(Arc::new(now_ms))
    }

    /// Milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> i64 {
        (self.0)()
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the client's only access to the system time, wrapped by Clock"
)]
fn system_time_ms() -> i64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// How failed calls are repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryConfig {
    /// Wait before the first repetition; doubles from there. Unit: ms. Default 25. Range 1..=60_000.
    pub backoff_ms: u32,
    /// Longest wait between two attempts. Unit: ms. Default 200, so that writes resume soon after an
    /// election. Range `backoff_ms`..=600_000.
    pub backoff_max_ms: u32,
    /// Repetitions of one call or batch. Default: no limit but its deadline. Aliases `retries`, `maxRetries`.
    pub retries: u32,
}

impl Default for RetryConfig {
    fn default() -> Self {
        Self { backoff_ms: 25, backoff_max_ms: 200, retries: u32::MAX }
    }
}

/// The variable in which [`ClientConfig::from_env`] finds the brokers' addresses.
const ADDRESSES: &str = "ALTAIR_ADDR";

settings! {
    /// Settings of the connections to a cluster.
    ClientConfig {
        /// gRPC addresses (`host:port`) of some brokers; one that answers is enough. Default `127.0.0.1:7400`.
        /// Alias `bootstrap.servers`.
        bootstrap: Vec<String> = vec!["127.0.0.1:7400".to_owned()];
        /// Name of this client in the brokers' logs. Default "altair-client".
        client_id: String = "altair-client".to_owned();
        /// Time to establish a connection. Unit: ms. Default 1_000. Range 1..=60_000.
        connect_timeout_ms: u32 = 1_000, in 1..=60_000;
        /// Time limit for one attempt of a call; the call with all its repetitions may take three times as long.
        /// Unit: ms. Default 10_000. Range 1..=600_000.
        request_timeout_ms: u32 = 10_000, in 1..=600_000;
        /// Age at which metadata is fetched again even if nothing failed. Unit: ms. Default 60_000. Range
        /// 100..=3_600_000.
        metadata_refresh_ms: u32 = 60_000, in 100..=3_600_000;
        /// Time without traffic, while a call is in progress, after which a connection is probed; also the time
        /// limit for the probe. Unit: ms. Default 3_000. Range 100..=600_000.
        keep_alive_ms: u32 = 3_000, in 100..=600_000;
        /// Largest message sent or accepted. Unit: bytes. Default 16 MiB, the brokers' own limit. Range 64
        /// KiB..=1 GiB.
        message_bytes_max: u32 = u32::try_from(limits::MESSAGE_BYTES_MAX).unwrap_or(u32::MAX), in 64 << 10..=1 << 30;
        /// How failed calls are repeated.
        retry: RetryConfig = RetryConfig::default();
        /// Seed for jitter and initial random choices; `None` takes one from the system. Set by simulations.
        random_seed: Option<u64> = None;
        /// How connections are opened. Default: TCP.
        connect: Arc<dyn Connect> = Arc::new(TcpConnect);
        /// Where record timestamps come from. Default: the wall clock.
        clock: Clock = Clock::system();
    }
}

impl ClientConfig {
    /// The defaults with these bootstrap brokers.
    pub fn new<S: Into<String>>(bootstrap: impl IntoIterator<Item = S>) -> Self {
        Self { bootstrap: bootstrap.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// Logs in with every connection.
    #[must_use]
    pub fn login(mut self, login: Login) -> Self {
        self.connect = Arc::new(LoggedIn { connect: self.connect, login });
        self
    }

    /// Has every connection use TLS.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.connect = Arc::new(TlsConnect::new(self.connect, tls));
        self
    }

    /// The defaults with the settings from the environment, which are those of the command line. `ALTAIR_ADDR` contains the gRPC
    /// addresses of some brokers, separated by commas; its default is `127.0.0.1:7400`. `ALTAIR_USER` and `ALTAIR_PASSWORD`, or
    /// `ALTAIR_TOKEN`, log in. `ALTAIR_CA` names a file with the certificate authorities to trust, and with it, or with
    /// `ALTAIR_TLS=true`, connections use TLS; `ALTAIR_CERT` and `ALTAIR_KEY` name the files of an own certificate.
    ///
    /// # Errors
    /// A variable has an invalid value; the problem names the variable.
    pub fn from_env() -> Result<Self, ConfigProblems> {
        Self::from_variables(|name| std::env::var_os(name))
    }

    fn from_variables(value_of: impl Fn(&str) -> Option<OsString>) -> Result<Self, ConfigProblems> {
        let secured = |config: Self| config.secured_by(&value_of);
        let Some(addresses) = value_of(ADDRESSES) else { return secured(Self::default()) };
        let addresses = addresses.to_string_lossy();
        let mut check = Check::default();
        for address in addresses.split(',').map(str::trim) {
            let message = format!("`{address}` is not host:port, such as 127.0.0.1:7400");
            check.that(is_address(address), ADDRESSES, &message);
        }
        check.done()?;
        secured(Self::new(addresses.split(',').map(str::trim)))
    }

    /// Takes login and TLS from variables of these names, as [`from_env`](Self::from_env) does.
    ///
    /// # Errors
    /// A variable has an invalid value; the problem names the variable.
    pub fn secured_by(self, value_of: &dyn Fn(&str) -> Option<OsString>) -> Result<Self, ConfigProblems> {
        let text = |name: &str| {
            let text = value_of(name).map(|value| value.to_string_lossy().into_owned());
            text.filter(|text| !text.is_empty())
        };
        let mut check = Check::default();
        let mut file = |name: &'static str| {
            let read = std::fs::read(text(name)?);
            let problem = read.as_ref().err().map(|error| format!("cannot read the file: {error}"));
            check.that(read.is_ok(), name, &problem.unwrap_or_default());
            read.ok()
        };
        let (roots, own, key) = (file("ALTAIR_CA"), file("ALTAIR_CERT"), file("ALTAIR_KEY"));
        check.that(own.is_some() == key.is_some(), "ALTAIR_CERT", "must be set together with ALTAIR_KEY");
        let is_wanted = text("ALTAIR_TLS").is_some_and(|text| text == "true" || text == "1");
        let login = match (text("ALTAIR_TOKEN"), text("ALTAIR_USER")) {
            (Some(token), _) => Some(Login::token(token)),
            (None, Some(user)) => {
                let password = text("ALTAIR_PASSWORD");
                check.that(password.is_some(), "ALTAIR_PASSWORD", "must be set when ALTAIR_USER is set");
                Some(Login::password(user, password.unwrap_or_default()))
            }
            (None, None) => None,
        };
        check.done()?;
        let mut config = self;
        if is_wanted || roots.is_some() || own.is_some() {
            let tls = roots.map_or_else(Tls::of_system, Tls::trusting);
            config = config.tls(match (own, key) {
                (Some(own), Some(key)) => tls.showing(own, key),
                _ => tls,
            });
        }
        Ok(match login {
            Some(login) => config.login(login),
            None => config,
        })
    }

    /// Finds all invalid settings.
    ///
    /// # Errors
    /// All problems at once.
    pub fn validate(&self) -> Result<(), ConfigProblems> {
        let mut check = Check::default();
        check.that(
            !self.bootstrap.is_empty(),
            "bootstrap",
            "at least one broker address is required, such as 127.0.0.1:7400",
        );
        for address in &self.bootstrap {
            check.that(is_address(address), "bootstrap", &format!("`{address}` is not host:port"));
        }
        self.check_ranges(&mut check);
        check.range("retry.backoff_ms", self.retry.backoff_ms, 1..=60_000);
        check.range("retry.backoff_max_ms", self.retry.backoff_max_ms, self.retry.backoff_ms..=600_000);
        check.done()
    }
}

/// Connections whose calls carry a login.
#[derive(Debug)]
struct LoggedIn {
    connect: Arc<dyn Connect>,
    login: Login,
}

impl Connect for LoggedIn {
    fn connect(&self, address: &str) -> BoxFuture<'static, std::io::Result<Box<dyn ByteStream>>> {
        self.connect.connect(address)
    }

    fn login(&self) -> Option<&Login> {
        Some(&self.login)
    }
}

/// When a record is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Acks {
    /// When it is in the leader's queue; nothing is guaranteed.
    None,
    /// When it is on the leader's own disk; lost if the leader dies before a quorum has it. Receipts have no
    /// offset.
    Leader,
    /// When it is committed, on disk on a quorum, and applied on the leader.
    #[default]
    All,
}

settings! {
    /// Settings of a producer.
    ProducerConfig {
        /// What a receipt guarantees. Default `All`. Values: `0`/`none`, `1`/`leader`, `all`/`-1`.
        acks: Acks = Acks::All;
        /// True if a retry must never write a record twice. Default: true exactly if `acks` is `All`. The other
        /// levels are acknowledged before the broker checks for duplicates, so combining them with `true` is an
        /// error. Alias `enable.idempotence`.
        idempotent: Option<bool> = None;
        /// Size at which a batch is sent without waiting; smaller for topics that do not accept batches of this
        /// size. Unit: bytes. Default 16_384. Range 1..=8 MiB.
        batch_size: u32 = 16_384, in 1..=8 << 20;
        /// How long a batch waits for more records, at most half of `delivery_timeout_ms`. Unit: ms. Default 5:
        /// an ack takes a disk sync on a quorum anyway, and 5 ms are enough to fill the batches of busy producers
        /// without a noticeable delay for interactive ones. For bulk loads, 100 is a good value. Range
        /// 0..=60_000.
        linger_ms: u32 = 5, in 0..=60_000;
        /// Compression of batches. Default none. Values: `none`, `gzip`, `snappy`, `lz4`, `zstd`.
        compression: Compression = Compression::None;
        /// Size of records that are accepted but have no outcome yet. Unit: bytes. Default 32 MiB. Range 1
        /// KiB..=1 GiB. Alias `buffer.memory`.
        buffer_bytes: u32 = 32 << 20, in 1 << 10..=1 << 30;
        /// Number of records that are accepted but have no outcome yet; 0 = limited only by size. Default 0.
        /// Alias `queueSize`.
        buffer_records: u32 = 0;
        /// How long `send` waits for buffer space or for a topic's metadata; 0 = fail at once, except for the
        /// first lookup of a topic, which takes one answer of a broker and at most 1 s. Unit: ms. Default 60_000.
        /// Range 0..=3_600_000.
        max_block_ms: u32 = 60_000, in 0..=3_600_000;
        /// Time from `send` to the final outcome, all retries included. Unit: ms. Default 120_000. Range
        /// 1..=86_400_000.
        delivery_timeout_ms: u32 = 120_000, in 1..=86_400_000;
        /// Time limit for one produce request; values below 1_000 count as 1_000, because a quorum's disks may
        /// need that long. Unit: ms. Default 10_000. Range 1..=600_000.
        request_timeout_ms: u32 = 10_000, in 1..=600_000;
        /// Largest request, and so the largest record; must be below the client's `message_bytes_max`. Unit:
        /// bytes. Default 8 MiB. Range 1 KiB..=15 MiB.
        max_request_bytes: u32 = 8 << 20, in 1 << 10..=15 << 20;
        /// Batches of one partition in flight. Default 16, the number that brokers remember to recognise
        /// duplicates. Range 1..=16. Without idempotence it is 1, which keeps the order when batches are retried.
        max_in_flight: u32 = BATCHES_REMEMBERED, in 1..=BATCHES_REMEMBERED;
        /// Maximum number of records per second that `send` accepts; 0 = no limit. Default 0.
        rate_limit_per_s: u32 = 0;
        /// Stops the producer at the first record that fails: waiting records are not sent, and batches in flight
        /// are waited for. For input that must not have gaps. Default false.
        halt_on_failure: bool = false;
        /// Chooses the partition of records that do not name one. Default: by hash of the key, or sticky without
        /// a key.
        partitioner: Arc<dyn Partitioner> = Arc::new(KeyHashOrSticky::default());
    }
}

/// Number of batches per producer that a partition remembers to recognise duplicates.
pub(crate) const BATCHES_REMEMBERED: u32 = 16;

impl ProducerConfig {
    /// Whether retries cannot write duplicates with these settings.
    pub fn is_idempotent(&self) -> bool {
        self.idempotent.unwrap_or(self.acks == Acks::All)
    }

    /// Adjusts settings that would conflict: batches must leave in time to be delivered, and requests must
    /// fit into messages.
    pub(crate) fn within(self, client: &ClientConfig) -> Self {
        // A sixteenth is reserved for the names besides the batches.
        let message = client.message_bytes_max - client.message_bytes_max / 16;
        let max_request_bytes = self.max_request_bytes.min(message);
        Self {
            linger_ms: self.linger_ms.min(self.delivery_timeout_ms / 2),
            batch_size: self.batch_size.min(max_request_bytes),
            max_request_bytes,
            ..self
        }
    }

    /// Finds all invalid settings.
    ///
    /// # Errors
    /// All problems at once.
    pub fn validate(&self) -> Result<(), ConfigProblems> {
        let mut check = Check::default();
        check.that(
            self.idempotent != Some(true) || self.acks == Acks::All,
            "idempotent",
            "requires acks=all: the other levels are acknowledged before the broker checks for \
                 duplicates",
        );
        self.check_ranges(&mut check);
        check.that(
            self.batch_size <= self.max_request_bytes,
            "batch_size",
            "must not exceed max_request_bytes",
        );
        check.done()
    }
}

/// What a consumer does when its position is no longer (or not yet) in the partition's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OffsetReset {
    /// Continues at the oldest record.
    #[default]
    Earliest,
    /// Continues after the newest record.
    Latest,
    /// Reports `OffsetOutOfRange` from `poll` and stops reading the partition until a seek.
    Error,
}

settings! {
    /// Settings of a consumer.
    ConsumerConfig {
        /// Where an assigned partition starts, and where it continues when its position is out of range. Default
        /// `Earliest`. Values: `earliest`, `latest`, `none`. Alias `auto.offset.reset`.
        offset_reset: OffsetReset = OffsetReset::Earliest;
        /// Only records that pass are returned: brokers leave out the others, which count as read. For example
        /// `header.region ~ "eu-*" and not header.test`. All members of a group should have the same one. Default:
        /// none.
        filter: String = String::new();
        /// Minimum size of an answer, for which a broker waits. Unit: bytes. Default 1. Range 1..=8 MiB.
        fetch_min_bytes: u32 = 1, in 1..=8 << 20;
        /// Maximum time of that wait. Unit: ms. Default 500. Range 0..=60_000.
        fetch_max_wait_ms: u32 = 500, in 0..=limits::FETCH_WAIT_MS_MAX;
        /// Largest answer of one broker; must be below the client's `message_bytes_max`. Unit: bytes. Default 8
        /// MiB. Range 1 KiB..=15 MiB.
        fetch_max_bytes: u32 = 8 << 20, in 1 << 10..=15 << 20;
        /// Maximum part of an answer for one partition; a larger batch is still returned completely. Unit: bytes.
        /// Default 1 MiB. Range 1 KiB..=15 MiB. Alias `max.partition.fetch.bytes`.
        partition_fetch_bytes: u32 = 1 << 20, in 1 << 10..=15 << 20;
        /// Size of records fetched ahead of `poll`; the last answers may exceed it. Unit: bytes. Default 16 MiB.
        /// Range 1 KiB..=1 GiB.
        prefetch_bytes: u32 = 16 << 20, in 1 << 10..=1 << 30;
        /// Maximum number of records returned by one `poll`. Default 1_000. Range 1..=1_000_000.
        max_poll_records: u32 = 1_000, in 1..=1_000_000;
        /// Checks the CRC-32C of each batch. Default true. Alias `check.crcs`.
        check_crc: bool = true;
        /// Maximum size of one batch after decompression. Unit: bytes. Default 16 MiB. Range 1 KiB..=1 GiB.
        inflated_bytes_max: u32 = u32::try_from(limits::INFLATED_BYTES_MAX).unwrap_or(u32::MAX), in 1 << 10..=1 << 30;
    }
}

impl ConsumerConfig {
    /// Finds all invalid settings.
    ///
    /// # Errors
    /// All problems at once.
    pub fn validate(&self) -> Result<(), ConfigProblems> {
        let mut check = Check::default();
        self.check_ranges(&mut check);
        check.done()
    }
}

fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains(['/', ' ']) && port.parse::<u16>().is_ok_and(|port| port != 0)
    })
}

#[derive(Default)]
pub(crate) struct Check(Vec<ConfigProblem>);

impl Check {
    pub(crate) fn that(&mut self, holds: bool, key: &str, message: &str) {
        if !holds {
            self.0.push(ConfigProblem { key: key.to_owned(), message: message.to_owned() });
        }
    }

    pub(crate) fn range(&mut self, key: &str, value: u32, range: RangeInclusive<u32>) {
        let message = format!("{value} is not between {} and {}", range.start(), range.end());
        self.that(range.contains(&value), key, &message);
    }

    /// Adds the problems found by another part.
    pub(crate) fn and(&mut self, part: Result<(), ConfigProblems>) {
        self.0.extend(part.err().into_iter().flat_map(|found| found.0));
    }

    pub(crate) fn done(self) -> Result<(), ConfigProblems> {
        if self.0.is_empty() { Ok(()) } else { Err(ConfigProblems(self.0)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_says_where_the_brokers_are() {
        let config = |value: Option<&str>| {
            ClientConfig::from_variables(|name| value.filter(|_| name == "ALTAIR_ADDR").map(OsString::from))
        };
        assert_eq!(config(None).unwrap().bootstrap, ["127.0.0.1:7400"]);
        assert_eq!(config(Some("a:1, b:2")).unwrap().bootstrap, ["a:1", "b:2"]);
        let problems = config(Some("a:1,nowhere,")).unwrap_err();
        assert_eq!(
            problems.to_string(),
            "ALTAIR_ADDR: `nowhere` is not host:port, such as 127.0.0.1:7400; \
             ALTAIR_ADDR: `` is not host:port, such as 127.0.0.1:7400"
        );
    }

    #[test]
    fn settings_that_would_defeat_each_other_give_way() {
        let client = ClientConfig { message_bytes_max: 64 << 10, ..ClientConfig::default() };
        let wanted = ProducerConfig {
            linger_ms: 60_000,
            delivery_timeout_ms: 10_000,
            batch_size: 1 << 20,
            ..ProducerConfig::default()
        };
        let producer = wanted.within(&client);
        assert_eq!(producer.linger_ms, 5_000);
        assert!(producer.batch_size < 64 << 10 && producer.validate().is_ok());
    }
}
