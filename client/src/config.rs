//! Configuration of the client, producers and consumers.
//!
//! Every setting is a plain field with a default value. [`Settings::from_pairs`](crate::Settings::from_pairs)
//! parses settings from key-value pairs and also accepts the names used by the clients of other brokers, such
//! as Kafka.

use std::ffi::OsString;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::future::BoxFuture;
use wire::limits;
use wire::record::Compression;

use crate::auth::Login;
use crate::error::{ConfigProblem, ConfigProblems};
use crate::producer::partitioner::{KeyHashOrSticky, Partitioner};
use crate::tls::{Tls, TlsConnect};
use crate::transport::{ByteStream, Connect, TcpConnect};

/// Defines a configuration struct. Each field is declared with its default value and, optionally, the numeric
/// range that `validate` accepts.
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
            fn check_ranges(&self, check: &mut crate::config::ConfigValidator) {
                $($(check.range(stringify!($field), self.$field, $range);)?)+
            }
        }
    };
}

pub(crate) use settings;

/// The source of record timestamps. All other timing in the client uses `tokio::time`.
#[derive(Clone)]
pub struct Clock(Arc<dyn Fn() -> i64 + Send + Sync>);

impl Clock {
    /// Returns a clock that reads the system time.
    pub fn system() -> Self {
        Self(Arc::new(system_time_ms))
    }

    /// Returns a clock that calls `now_ms`, which must return Unix time in milliseconds.
    pub fn from_fn(now_ms: impl Fn() -> i64 + Send + Sync + 'static) -> Self {
        Self(Arc::new(now_ms))
    }

    /// Returns the current Unix time in milliseconds.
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
        .map_or(0, |elapsed| i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX))
}

/// Retry settings for failed requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryConfig {
    /// Backoff before the first retry, in milliseconds. Doubles with each further retry. Default: 25. Range:
    /// 1..=60_000.
    pub backoff_ms: u32,
    /// Maximum backoff between attempts, in milliseconds. Default: 200, so that writes resume soon after a
    /// leader election. Range: `backoff_ms`..=600_000.
    pub backoff_max_ms: u32,
    /// Maximum number of retries for one request or batch. Default: unlimited until the deadline expires.
    /// Aliases: `retries`, `maxRetries`.
    pub retries: u32,
}

impl Default for RetryConfig {
    fn default() -> Self {
        Self { backoff_ms: 25, backoff_max_ms: 200, retries: u32::MAX }
    }
}

/// The environment variable from which [`ClientConfig::from_env`] reads the bootstrap addresses.
const ADDR_ENV_VAR: &str = "ALTAIR_ADDR";

settings! {
    /// Configuration of a client's connections to a cluster.
    ClientConfig {
        /// gRPC addresses (`host:port`) of the bootstrap brokers. One reachable broker is enough. Default:
        /// `127.0.0.1:7400`. Alias: `bootstrap.servers`.
        bootstrap: Vec<String> = vec!["127.0.0.1:7400".to_owned()];
        /// The name that identifies this client in broker logs. Default: "altair-client".
        client_id: String = "altair-client".to_owned();
        /// Timeout for establishing a connection, in milliseconds. Default: 1_000. Range: 1..=60_000.
        connect_timeout_ms: u32 = 1_000, in 1..=60_000;
        /// Timeout for one attempt of a request, in milliseconds. Including retries, a request may take three
        /// times as long. Default: 10_000. Range: 1..=600_000.
        request_timeout_ms: u32 = 10_000, in 1..=600_000;
        /// Maximum age of cached metadata, in milliseconds, after which it is refreshed even if no request
        /// has failed. Default: 60_000. Range: 100..=3_600_000.
        metadata_refresh_ms: u32 = 60_000, in 100..=3_600_000;
        /// Idle time after which a connection with a request in flight is pinged, in milliseconds. Also the
        /// timeout for the ping. Default: 3_000. Range: 100..=600_000.
        keep_alive_ms: u32 = 3_000, in 100..=600_000;
        /// Maximum size of a gRPC message that the client sends or accepts, in bytes. Default: 16 MiB, the
        /// same as the broker limit. Range: 64 KiB..=1 GiB.
        message_bytes_max: u32 = u32::try_from(limits::MESSAGE_BYTES_MAX).unwrap_or(u32::MAX), in 64 << 10..=1 << 30;
        /// Retry settings for failed requests.
        retry: RetryConfig = RetryConfig::default();
        /// Seed for backoff jitter and initial random choices, for deterministic simulations. `None` uses a
        /// seed from the operating system.
        random_seed: Option<u64> = None;
        /// The transport used to open connections. Default: TCP.
        connect: Arc<dyn Connect> = Arc::new(TcpConnect);
        /// The source of record timestamps. Default: the system clock.
        clock: Clock = Clock::system();
    }
}

impl ClientConfig {
    /// Creates the default configuration with the given bootstrap brokers.
    pub fn new<S: Into<String>>(bootstrap: impl IntoIterator<Item = S>) -> Self {
        Self { bootstrap: bootstrap.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// Sets the credentials used to authenticate every connection.
    #[must_use]
    pub fn login(mut self, login: Login) -> Self {
        self.connect = Arc::new(ConnectorWithLogin { connect: self.connect, login });
        self
    }

    /// Enables TLS for every connection.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.connect = Arc::new(TlsConnect::new(self.connect, tls));
        self
    }

    /// Creates the default configuration and applies the same environment variables that the CLI uses:
    ///
    /// - `ALTAIR_ADDR`: comma-separated gRPC addresses of the bootstrap brokers. Default: `127.0.0.1:7400`.
    /// - `ALTAIR_USER` and `ALTAIR_PASSWORD`, or `ALTAIR_TOKEN`: credentials for authentication.
    /// - `ALTAIR_CA`: path to the certificate authorities (CAs) to trust. Enables TLS.
    /// - `ALTAIR_TLS`: `true` enables TLS.
    /// - `ALTAIR_CERT` and `ALTAIR_KEY`: paths to a client certificate and its private key, for mTLS.
    ///
    /// # Errors
    /// Fails if a variable has an invalid value. Each reported problem names the variable.
    pub fn from_env() -> Result<Self, ConfigProblems> {
        Self::from_variables(|name| std::env::var_os(name))
    }

    fn from_variables(get_var: impl Fn(&str) -> Option<OsString>) -> Result<Self, ConfigProblems> {
        let with_security = |config: Self| config.with_security_from_vars(&get_var);
        let Some(addresses) = get_var(ADDR_ENV_VAR) else { return with_security(Self::default()) };
        let addresses = addresses.to_string_lossy();
        let mut validator = ConfigValidator::default();
        for address in addresses.split(',').map(str::trim) {
            let message = format!("`{address}` is not host:port, such as 127.0.0.1:7400");
            validator.require(is_host_port(address), ADDR_ENV_VAR, &message);
        }
        validator.finish()?;
        with_security(Self::new(addresses.split(',').map(str::trim)))
    }

    /// Applies the authentication and TLS variables described in [`from_env`](Self::from_env), using the
    /// given function to look up each variable by name.
    ///
    /// # Errors
    /// Fails if a variable has an invalid value. Each reported problem names the variable.
    pub fn with_security_from_vars(
        self,
        get_var: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Self, ConfigProblems> {
        let non_empty_var = |name: &str| {
            let text = get_var(name).map(|value| value.to_string_lossy().into_owned());
            text.filter(|text| !text.is_empty())
        };
        let mut validator = ConfigValidator::default();
        let mut read_file = |name: &'static str| {
            let contents = std::fs::read(non_empty_var(name)?);
            let problem = contents.as_ref().err().map(|error| format!("cannot read the file: {error}"));
            validator.require(contents.is_ok(), name, &problem.unwrap_or_default());
            contents.ok()
        };
        let (roots, certificate, key) =
            (read_file("ALTAIR_CA"), read_file("ALTAIR_CERT"), read_file("ALTAIR_KEY"));
        validator.require(
            certificate.is_some() == key.is_some(),
            "ALTAIR_CERT",
            "must be set together with ALTAIR_KEY",
        );
        let tls_enabled = non_empty_var("ALTAIR_TLS").is_some_and(|text| text == "true" || text == "1");
        let login = match (non_empty_var("ALTAIR_TOKEN"), non_empty_var("ALTAIR_USER")) {
            (Some(token), _) => Some(Login::token(token)),
            (None, Some(user)) => {
                let password = non_empty_var("ALTAIR_PASSWORD");
                validator.require(
                    password.is_some(),
                    "ALTAIR_PASSWORD",
                    "must be set when ALTAIR_USER is set",
                );
                Some(Login::password(user, password.unwrap_or_default()))
            }
            (None, None) => None,
        };
        validator.finish()?;
        let mut config = self;
        if tls_enabled || roots.is_some() || certificate.is_some() {
            let tls = roots.map_or_else(Tls::from_system_roots, Tls::from_ca_pem);
            config = config.tls(match (certificate, key) {
                (Some(certificate), Some(key)) => tls.with_client_cert(certificate, key),
                _ => tls,
            });
        }
        Ok(match login {
            Some(login) => config.login(login),
            None => config,
        })
    }

    /// Deprecated alias of [`with_security_from_vars`](Self::with_security_from_vars).
    ///
    /// # Errors
    /// As [`with_security_from_vars`](Self::with_security_from_vars).
    #[deprecated(note = "use `with_security_from_vars`")]
    pub fn secured_by(self, get_var: &dyn Fn(&str) -> Option<OsString>) -> Result<Self, ConfigProblems> {
        self.with_security_from_vars(get_var)
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns every invalid setting, not only the first.
    pub fn validate(&self) -> Result<(), ConfigProblems> {
        let mut validator = ConfigValidator::default();
        validator.require(
            !self.bootstrap.is_empty(),
            "bootstrap",
            "at least one broker address is required, such as 127.0.0.1:7400",
        );
        for address in &self.bootstrap {
            validator.require(is_host_port(address), "bootstrap", &format!("`{address}` is not host:port"));
        }
        self.check_ranges(&mut validator);
        validator.range("retry.backoff_ms", self.retry.backoff_ms, 1..=60_000);
        validator.range("retry.backoff_max_ms", self.retry.backoff_max_ms, self.retry.backoff_ms..=600_000);
        validator.finish()
    }
}

/// Wraps a transport and supplies the credentials for its connections.
#[derive(Debug)]
struct ConnectorWithLogin {
    connect: Arc<dyn Connect>,
    login: Login,
}

impl Connect for ConnectorWithLogin {
    fn connect(&self, address: &str) -> BoxFuture<'static, std::io::Result<Box<dyn ByteStream>>> {
        self.connect.connect(address)
    }

    fn login(&self) -> Option<&Login> {
        Some(&self.login)
    }
}

/// The acknowledgement level: how durable a record must be before the broker acknowledges it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Acks {
    /// Acknowledged once the leader has queued the record. No durability guarantee.
    None,
    /// Acknowledged once the record is on the leader's disk. It is lost if the leader fails before a quorum
    /// has replicated it. The acknowledgement carries no offset.
    Leader,
    /// Acknowledged once the record is committed (on disk on a quorum of replicas) and applied on the leader.
    #[default]
    All,
}

settings! {
    /// Producer configuration.
    ProducerConfig {
        /// The acknowledgement level. Default: `All`. Values: `0`/`none`, `1`/`leader`, `all`/`-1`.
        acks: Acks = Acks::All;
        /// Whether the producer is idempotent, so that retries never write duplicates. Default: enabled if
        /// and only if `acks` is `All`. The other levels are acknowledged before the broker checks for
        /// duplicates, so combining them with `true` is an error. Alias: `enable.idempotence`.
        idempotent: Option<bool> = None;
        /// Batch size, in bytes, at which a batch is sent without lingering. Reduced for topics whose maximum
        /// batch size is smaller. Default: 16_384. Range: 1..=8 MiB.
        batch_size: u32 = 16_384, in 1..=8 << 20;
        /// How long a batch waits for more records, in milliseconds. Capped at half of `delivery_timeout_ms`.
        /// Default: 5. Range: 0..=60_000.
        ///
        /// An acknowledgement requires a disk sync on a quorum anyway, and 5 ms is enough to fill the batches
        /// of a busy producer without noticeably delaying an interactive one. For bulk loads, 100 is a good
        /// value.
        linger_ms: u32 = 5, in 0..=60_000;
        /// Compression codec for batches. Default: none. Values: `none`, `gzip`, `snappy`, `lz4`, `zstd`.
        compression: Compression = Compression::None;
        /// Maximum total size, in bytes, of buffered records (accepted by `send` but not yet acknowledged or
        /// failed). Default: 32 MiB. Range: 1 KiB..=1 GiB. Alias: `buffer.memory`.
        buffer_bytes: u32 = 32 << 20, in 1 << 10..=1 << 30;
        /// Maximum number of buffered records (accepted by `send` but not yet acknowledged or failed). With
        /// 0, only the size limit applies. Default: 0. Alias: `queueSize`.
        buffer_records: u32 = 0;
        /// How long `send` waits for buffer space or topic metadata, in milliseconds. With 0 it fails
        /// immediately, except that the first lookup of a topic waits for one broker response, for at most 1
        /// s. Default: 60_000. Range: 0..=3_600_000.
        max_block_ms: u32 = 60_000, in 0..=3_600_000;
        /// Maximum time in milliseconds from opening a record's batch until it is acknowledged or fails,
        /// including all retries. It excludes the wait in `send` (`max_block_ms`).
        /// Default: 120_000. Range: 1..=86_400_000.
        delivery_timeout_ms: u32 = 120_000, in 1..=86_400_000;
        /// Timeout for one produce request, in milliseconds. Values below 1_000 are treated as 1_000, because
        /// a disk sync on a quorum can take that long. Default: 10_000. Range: 1..=600_000.
        request_timeout_ms: u32 = 10_000, in 1..=600_000;
        /// Maximum size of a produce request, and therefore of a record, in bytes. Capped at 15/16 of the
        /// client's `message_bytes_max`. Default: 8 MiB. Range: 1 KiB..=15 MiB.
        max_request_bytes: u32 = 8 << 20, in 1 << 10..=15 << 20;
        /// Maximum number of in-flight batches per partition. Default: 16, the number of batches that brokers
        /// remember for deduplication. Range: 1..=16. Without idempotence the limit is always 1, to preserve
        /// ordering across retries.
        max_in_flight: u32 = DEDUP_WINDOW_BATCHES, in 1..=DEDUP_WINDOW_BATCHES;
        /// Maximum number of records per second that `send` accepts, or 0 for no limit. Default: 0.
        rate_limit_per_s: u32 = 0;
        /// Whether to stop the producer when a record fails. Queued records are then not sent, and in-flight
        /// batches are awaited. Use this when the written data must not have gaps. Default: false.
        halt_on_failure: bool = false;
        /// Chooses the partition for records that do not specify one. Default: by key hash, or sticky
        /// partitioning for records without a key.
        partitioner: Arc<dyn Partitioner> = Arc::new(KeyHashOrSticky::default());
    }
}

/// Number of recent batches per producer that a partition remembers for deduplication.
pub(crate) const DEDUP_WINDOW_BATCHES: u32 = 16;

impl ProducerConfig {
    /// Returns whether this configuration enables idempotence, so that retries cannot write duplicates.
    pub fn is_idempotent(&self) -> bool {
        self.idempotent.unwrap_or(self.acks == Acks::All)
    }

    /// Clamps conflicting settings: a batch must be sent well before its delivery timeout, and a request must
    /// fit into a gRPC message.
    pub(crate) fn clamp_to_limits(self, client: &ClientConfig) -> Self {
        // Reserve one sixteenth of the message for topic names and other overhead besides the batches.
        let max_payload_bytes = client.message_bytes_max - client.message_bytes_max / 16;
        let max_request_bytes = self.max_request_bytes.min(max_payload_bytes);
        Self {
            linger_ms: self.linger_ms.min(self.delivery_timeout_ms / 2),
            batch_size: self.batch_size.min(max_request_bytes),
            max_request_bytes,
            ..self
        }
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns every invalid setting, not only the first.
    pub fn validate(&self) -> Result<(), ConfigProblems> {
        let mut validator = ConfigValidator::default();
        validator.require(
            self.idempotent != Some(true) || self.acks == Acks::All,
            "idempotent",
            "requires acks=all: the other levels are acknowledged before the broker checks for \
                 duplicates",
        );
        self.check_ranges(&mut validator);
        validator.require(
            self.batch_size <= self.max_request_bytes,
            "batch_size",
            "must not exceed max_request_bytes",
        );
        validator.finish()
    }
}

/// The offset reset policy: what a consumer does when its position is outside the partition's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OffsetReset {
    /// Resets the position to the oldest available record.
    #[default]
    Earliest,
    /// Resets the position to the end of the log.
    Latest,
    /// Returns `OffsetOutOfRange` from `poll` and stops fetching the partition until the next seek.
    Error,
}

settings! {
    /// Consumer configuration.
    ConsumerConfig {
        /// Where to start in a newly assigned partition, and where to resume when the position is out of
        /// range. Default: `Earliest`. Values: `earliest`, `latest`, `none`. Alias: `auto.offset.reset`.
        offset_reset: OffsetReset = OffsetReset::Earliest;
        /// A broker-side filter expression, such as `header.region ~ "eu-*" and not header.test`. Records
        /// that do not match are skipped and count as consumed. All members of a group should use the same
        /// filter. Default: no filter.
        filter: String = String::new();
        /// Minimum amount of data that a broker waits for before it responds to a fetch, in bytes.
        /// Default: 1. Range: 1..=8 MiB.
        fetch_min_bytes: u32 = 1, in 1..=8 << 20;
        /// Maximum time that a broker waits for `fetch_min_bytes` of data, in milliseconds. Default: 500.
        /// Range: 0..=60_000.
        fetch_max_wait_ms: u32 = 500, in 0..=limits::FETCH_WAIT_MS_MAX;
        /// Maximum size of a fetch response from one broker, in bytes. Capped at three quarters of the
        /// client's `message_bytes_max`. Default: 8 MiB. Range: 1 KiB..=15 MiB.
        fetch_max_bytes: u32 = 8 << 20, in 1 << 10..=15 << 20;
        /// Maximum amount of data per partition in a fetch response, in bytes. A single larger batch is still
        /// returned in full. Default: 1 MiB. Range: 1 KiB..=15 MiB. Alias: `max.partition.fetch.bytes`.
        partition_fetch_bytes: u32 = 1 << 20, in 1 << 10..=15 << 20;
        /// Amount of data to prefetch ahead of `poll`, in bytes. Responses to fetches already in flight may
        /// exceed it. Default: 16 MiB. Range: 1 KiB..=1 GiB.
        prefetch_bytes: u32 = 16 << 20, in 1 << 10..=1 << 30;
        /// Maximum number of records returned by one call to `poll`. Default: 1_000. Range: 1..=1_000_000.
        max_poll_records: u32 = 1_000, in 1..=1_000_000;
        /// Whether to verify the CRC-32C checksum of each batch. Default: true. Alias: `check.crcs`.
        check_crc: bool = true;
        /// Maximum size of one batch after decompression, in bytes. Default: 16 MiB. Range: 1 KiB..=1 GiB.
        inflated_bytes_max: u32 = u32::try_from(limits::INFLATED_BYTES_MAX).unwrap_or(u32::MAX), in 1 << 10..=1 << 30;
    }
}

impl ConsumerConfig {
    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns every invalid setting, not only the first.
    pub fn validate(&self) -> Result<(), ConfigProblems> {
        let mut validator = ConfigValidator::default();
        self.check_ranges(&mut validator);
        validator.finish()
    }
}

fn is_host_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains(['/', ' ']) && port.parse::<u16>().is_ok_and(|port| port != 0)
    })
}

#[derive(Default)]
pub(crate) struct ConfigValidator(Vec<ConfigProblem>);

impl ConfigValidator {
    pub(crate) fn require(&mut self, condition: bool, key: &str, message: &str) {
        if !condition {
            self.0.push(ConfigProblem { key: key.to_owned(), message: message.to_owned() });
        }
    }

    pub(crate) fn range(&mut self, key: &str, value: u32, range: RangeInclusive<u32>) {
        let message = format!("{value} is not between {} and {}", range.start(), range.end());
        self.require(range.contains(&value), key, &message);
    }

    /// Adds the problems from another validation result.
    pub(crate) fn merge(&mut self, result: Result<(), ConfigProblems>) {
        self.0.extend(result.err().into_iter().flat_map(|problems| problems.0));
    }

    pub(crate) fn finish(self) -> Result<(), ConfigProblems> {
        if self.0.is_empty() { Ok(()) } else { Err(ConfigProblems(self.0)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_addresses_are_read_from_environment() {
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
    fn conflicting_producer_settings_are_clamped() {
        let client = ClientConfig { message_bytes_max: 64 << 10, ..ClientConfig::default() };
        let requested = ProducerConfig {
            linger_ms: 60_000,
            delivery_timeout_ms: 10_000,
            batch_size: 1 << 20,
            ..ProducerConfig::default()
        };
        let producer = requested.clamp_to_limits(&client);
        assert_eq!(producer.linger_ms, 5_000);
        assert!(producer.batch_size < 64 << 10 && producer.validate().is_ok());
    }
}
