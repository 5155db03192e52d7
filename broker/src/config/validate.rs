//! Validates a parsed configuration: value ranges, formats, and constraints between keys.

use api::HostPattern;
use engine::runtime::TlsMode;
use object_storage::{BucketSettings, StoreLocation};
use settings::ConfigKeyInfo;
use settings::address_validation::{validate_advertised, validate_host_port};
use tracing::level_filters::STATIC_MAX_LEVEL;

use super::remote_store::bucket_settings;
use super::{BrokerConfig, RemoteStorageConfig};
use crate::http_client::is_http_url;
use crate::logging;
use crate::tls_cert_reloading::is_server_only;

/// Maximum length, in bytes, of a string that a broker announces to its peers.
const MAX_ANNOUNCED_BYTES: usize = 1024;

/// A validation error, as `(key, message, hint)`.
type ConfigViolation = (&'static str, String, String);

/// Collects the validation errors of a configuration whose values were all parsed successfully.
struct ConfigViolationCollector(Vec<ConfigViolation>);

impl ConfigViolationCollector {
    fn add(&mut self, key: &'static str, message: impl Into<String>, hint: impl Into<String>) {
        self.0.push((key, message.into(), hint.into()));
    }

    fn add_if(
        &mut self,
        is_invalid: bool,
        key: &'static str,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        if is_invalid {
            self.add(key, message, hint);
        }
    }
}

impl BrokerConfig {
    /// Returns true if `cluster.seeds` names another broker.
    #[must_use]
    pub fn has_peer_seeds(&self) -> bool {
        bootstrap_broker_count(self) > 1
    }
}

pub(super) fn problems(config: &BrokerConfig) -> Vec<ConfigViolation> {
    let range_violation = |key: ConfigKeyInfo| Some((key.path, key.range_error?, String::new()));
    let mut violations =
        ConfigViolationCollector(config.keys().into_iter().filter_map(range_violation).collect());
    check_cluster(config, &mut violations);
    let needs_peer_tls = config.tls.mode == TlsMode::Required && config.has_peer_seeds();
    violations.add_if(
        needs_peer_tls && is_server_only(&config.tls),
        "tls.cert",
        SERVER_ONLY_MESSAGE,
        "create a broker certificate (altair certs create) for tls.cert; to keep presenting the current \
         certificate to clients, move the current certificate to tls.clients_cert",
    );
    violations.add_if(
        config.encryption.sources().count() > 1,
        if config.encryption.keys.is_set() { "encryption.keys" } else { "encryption.keys_command" },
        "only one of encryption.keys_file, encryption.keys and encryption.keys_command may be set",
        "",
    );
    check_addresses(config, &mut violations);
    check_strings(config, &mut violations);
    check_limits(config, &mut violations);
    check_sso(config, &mut violations);
    check_remote_storage(&config.remote_storage, &mut violations);
    violations.0
}

/// Returns warnings about settings that are valid but probably unintended.
pub(super) fn warnings(config: &BrokerConfig) -> Vec<String> {
    let directory = config.storage.data_dir.to_string_lossy();
    let is_peer_port_exposed = !config.peer.addr.ip().is_loopback() && config.tls.mode != TlsMode::Required;
    let level_warning = logging::unavailable_level_warning(&config.telemetry.log_level, STATIC_MAX_LEVEL);
    let candidates = [
        // This is only a warning, because an existing broker may already have its data in such a directory.
        has_control_char(&directory).then(|| {
            format!(
                "storage.data_dir {directory:?} contains a control character; it may have been set \
                     from a file with Windows line endings"
            )
        }),
        (config.security.enabled && is_peer_port_exposed).then(|| {
            "security.enabled is true, but any client that can reach peer.addr is trusted as a broker: \
                 set tls.mode to required, or restrict that port to brokers"
                .to_owned()
        }),
        is_server_only(&config.tls)
            .then(|| format!("tls.cert {SERVER_ONLY_MESSAGE}: no other broker can join this one over TLS")),
        (config.tls.mode == TlsMode::Off && !config.tls.cert.is_empty())
            .then(|| "tls.cert is set, but nothing is encrypted while tls.mode is off".to_owned()),
        level_warning.map(|warning| format!("telemetry.log_level: {warning}")),
    ];
    candidates.into_iter().flatten().collect()
}

/// Error for a certificate that does not permit client authentication, as public CAs typically issue. Brokers
/// with such certificates cannot connect to each other.
const SERVER_ONLY_MESSAGE: &str =
    "permits only server authentication, but brokers also connect to each other as TLS clients";

fn check_remote_storage(config: &RemoteStorageConfig, violations: &mut ConfigViolationCollector) {
    let RemoteStorageConfig { url, endpoint, .. } = config;
    violations.add_if(
        !url.is_empty() && (StoreLocation::parse_url(url).is_err() || has_control_char(url)),
        "remote_storage.url",
        "must be s3://bucket/prefix or file:///directory",
        "remote_storage.url: s3://altair-data/prod",
    );
    let is_valid_endpoint = is_http_url(endpoint) && !endpoint.contains('@') && url.starts_with("s3://");
    violations.add_if(
        !endpoint.is_empty() && !is_valid_endpoint,
        "remote_storage.endpoint",
        "must be an HTTP or HTTPS URL without credentials, and requires a bucket in remote_storage.url",
        "remote_storage.endpoint: https://minio.example.com:9000",
    );
    let (settings, is_bucket) = (bucket_settings(config), url.starts_with("s3://"));
    for (key, value, allowed) in [
        (
            "remote_storage.addressing_style",
            settings.addressing_style,
            BucketSettings::ADDRESSING_STYLES.as_slice(),
        ),
        (
            "remote_storage.server_side_encryption",
            settings.server_side_encryption,
            BucketSettings::ENCRYPTION_ALGORITHMS.as_slice(),
        ),
    ] {
        violations.add_if(
            value.is_some_and(|value| !(is_bucket && allowed.contains(&value))),
            key,
            format!("must be {}, and requires a bucket in remote_storage.url", allowed.join(" or ")),
            "",
        );
    }
    violations.add_if(
        settings.kms_key_id.is_some() && !(is_bucket && settings.is_kms_key_valid()),
        "remote_storage.kms_key_id",
        "must be an ID, an alias or an ARN, cannot be used with AES256, and requires a bucket in remote_storage.url",
        "remote_storage.kms_key_id: alias/altair",
    );
}

fn check_sso(config: &BrokerConfig, violations: &mut ConfigViolationCollector) {
    let sso = &config.sso;
    if sso.client_id.is_empty() {
        let is_intended = sso.client_secret.is_set() || !sso.console_url.is_empty();
        violations.add_if(is_intended, "security.sso.client_id", "is required for single sign-on", "");
        return;
    }
    violations.add_if(
        !is_http_url(&config.oidc.issuer),
        "security.oidc.issuer",
        "must be the identity provider's HTTP or HTTPS URL for single sign-on",
        "security.oidc.issuer: https://login.example.com/realms/shop",
    );
    violations.add_if(
        !sso.discovery_url.is_empty() && !is_http_url(&sso.discovery_url),
        "security.sso.discovery_url",
        "must be an HTTP or HTTPS URL",
        "security.sso.discovery_url: https://login.internal/.well-known/openid-configuration",
    );
    let url = &sso.console_url;
    violations.add_if(
        !is_http_url(url) || !url.ends_with('/') || url.contains(['?', '#', '@']),
        "security.sso.console_url",
        "must be the console's HTTP or HTTPS URL, with a trailing slash and no query or fragment",
        "security.sso.console_url: https://altair.example.com/",
    );
    violations.add_if(
        !sso.scope.split(' ').any(|scope| scope == "openid"),
        "security.sso.scope",
        "must include openid, and be separated by spaces",
        "security.sso.scope: openid profile email",
    );
}

fn check_cluster(config: &BrokerConfig, violations: &mut ConfigViolationCollector) {
    let cluster = &config.cluster;
    let (name, seeds, voters) = (&cluster.name, &cluster.seeds, cluster.metadata_voters);
    violations.add_if(
        name.is_empty() || name.len() > 100 || has_control_char(name),
        "cluster.name",
        "must be 1 to 100 bytes long and contain no control characters",
        "",
    );
    violations.add_if(
        seeds.is_empty() && cluster.bootstrap_size() > 1,
        "cluster.bootstrap_expect",
        format!("expects {} brokers, but cluster.seeds is empty", cluster.bootstrap_size()),
        "set cluster.seeds to the peer addresses of the initial brokers",
    );
    violations.add_if(
        !seeds.is_empty() && cluster.bootstrap_expect.is_none(),
        "cluster.bootstrap_expect",
        "is required when cluster.seeds is set: specify the number of brokers that bootstrap a new cluster, \
         and use the same number on each of those brokers",
        format!("cluster.bootstrap_expect: {}", bootstrap_broker_count(config)),
    );
    violations.add_if(
        voters.is_multiple_of(2),
        "cluster.metadata_voters",
        format!("must be odd: {voters} voters tolerate no more failures than {}", voters.saturating_sub(1)),
        "cluster.metadata_voters: 3",
    );
    for seed in seeds {
        if let Err(message) = validate_host_port(seed) {
            let hint = "host:port, for example altair-1:7500";
            violations.add("cluster.seeds", format!("{seed:?} {message}"), hint);
        }
    }
}

/// Estimates the number of bootstrap brokers: the number of seeds, or 2 if the only seed is another broker.
fn bootstrap_broker_count(config: &BrokerConfig) -> usize {
    let peer = config.peer.addr;
    match config.cluster.seeds.as_slice() {
        [only] if *only == config.advertised([], peer).peer => 1,
        [_] => 2,
        seeds => seeds.len(),
    }
}

fn has_control_char(text: &str) -> bool {
    text.contains(char::is_control)
}

fn check_strings(config: &BrokerConfig, violations: &mut ConfigViolationCollector) {
    let rack = &config.node.rack;
    violations.add_if(
        rack.len() > MAX_ANNOUNCED_BYTES || has_control_char(rack),
        "node.rack",
        format!("must be at most {MAX_ANNOUNCED_BYTES} bytes long and contain no control characters"),
        "",
    );
    for name in config.http.hosts.iter().filter(|name| *name != "*") {
        let with_port = format!("{}:1", name.strip_prefix("*.").unwrap_or(name));
        violations.add_if(
            validate_host_port(&with_port).is_err(),
            "http.hosts",
            format!("{name:?} is not a valid host name"),
            "a host name without a port, for example altair.example.com or *.example.com",
        );
    }
    for entry in config.security.trusted_proxies.iter().filter(|entry| HostPattern::parse(entry).is_err()) {
        let message = format!("{entry:?} is not an IP address or CIDR range");
        violations.add("security.trusted_proxies", message, "10.1.0.7 or 10.1.0.0/16");
    }
    for (entry, message) in config.push.problems() {
        let hint = "10.1.0.0/16, 127.0.0.1, hooks.internal or *.internal";
        violations.add("push.allow", format!("{entry:?} {message}"), hint);
    }
    if let Err(message) = logging::validate_filter(&config.telemetry.log_level) {
        violations.add("telemetry.log_level", message, "telemetry.log_level: info");
    }
    let collector = config.telemetry.otlp_endpoint.trim();
    violations.add_if(
        !collector.is_empty() && !is_http_url(collector),
        "telemetry.otlp_endpoint",
        format!("{:?} is not a valid HTTP or HTTPS URL", crate::http_client::redact(collector)),
        "telemetry.otlp_endpoint: http://127.0.0.1:4318",
    );
    let directory = config.storage.data_dir.as_os_str().as_encoded_bytes();
    violations.add_if(
        directory.is_empty() || directory.contains(&0),
        "storage.data_dir",
        "must be a valid directory path",
        "storage.data_dir: data",
    );
}

fn check_addresses(config: &BrokerConfig, violations: &mut ConfigViolationCollector) {
    let listeners = config.listeners();
    let required: Vec<_> = listeners.iter().filter(|listener| !listener.is_optional).collect();
    for (index, listener) in required.iter().enumerate() {
        let address = listener.address;
        let conflict =
            required.iter().take(index).find(|other| other.address == address && address.port() != 0);
        if let Some(other) = conflict {
            violations.add(listener.addr_key, format!("{address} is already used by {}", other.addr_key), "");
        }
    }
    for listener in &listeners {
        let address = listener.advertise;
        if !address.is_empty()
            && let Err(message) = validate_advertised(address)
        {
            let hint = "host:port, for example altair-1:7400";
            violations.add(listener.advertise_key, format!("{address:?} {message}"), hint);
        }
    }
    let peer = config.peer.addr;
    if !peer.ip().is_unspecified() || !config.peer.advertise.is_empty() {
        return;
    }
    let advertise_hint = |key: &str, port: u16| format!("{key}: <name of this host>:{port}");
    if !config.cluster.seeds.is_empty() {
        let message =
            format!("must be set when peer.addr is {peer}: other brokers need a host name to connect to");
        return violations.add("peer.advertise", message, advertise_hint("peer.advertise", peer.port()));
    }
    for listener in listeners.iter().filter(|listener| ["grpc", "http"].contains(&listener.name)) {
        let (key, addr_key) = (listener.advertise_key, listener.addr_key);
        violations.add_if(
            listener.advertise.is_empty() && listener.address.ip().is_unspecified(),
            key,
            format!(
                "must be set when both {addr_key} and peer.addr are wildcard addresses: clients need a \
                 host to connect to"
            ),
            advertise_hint(key, listener.address.port()),
        );
    }
}

fn check_limits(config: &BrokerConfig, violations: &mut ConfigViolationCollector) {
    let BrokerConfig { peer, groups, topics, limits, storage, .. } = config;
    violations.add_if(
        peer.dead_ms < peer.beat_ms.saturating_mul(3),
        "peer.dead_ms",
        format!("must be at least three times peer.beat_ms ({} ms)", peer.beat_ms),
        format!("peer.dead_ms: {}", peer.beat_ms.saturating_mul(7)),
    );
    violations.add_if(
        groups.heartbeat_interval_ms > groups.session_timeout_ms / 3,
        "groups.heartbeat_interval_ms",
        format!(
            "must be at most a third of groups.session_timeout_ms ({} ms), so that one lost heartbeat \
                 does not evict a member",
            groups.session_timeout_ms
        ),
        format!("groups.heartbeat_interval_ms: {}", groups.session_timeout_ms / 4),
    );
    violations.add_if(
        topics.max_batch_bytes > limits.message_bytes / 2,
        "topics.max_batch_bytes",
        format!("must be at most half of limits.message_bytes ({})", limits.message_bytes),
        "",
    );
    violations.add_if(
        limits.in_flight_bytes < limits.message_bytes,
        "limits.in_flight_bytes",
        format!("must be at least limits.message_bytes ({})", limits.message_bytes),
        "",
    );
    violations.add_if(
        storage.wal_outstanding_max < storage.wal_file_bytes.saturating_mul(2),
        "storage.wal_outstanding_max",
        format!("must be at least twice storage.wal_file_bytes ({})", storage.wal_file_bytes),
        "",
    );
    violations.add_if(
        !storage.wal_file_bytes.is_multiple_of(1 << 20),
        "storage.wal_file_bytes",
        "must be a multiple of 1 MiB",
        "storage.wal_file_bytes: 64MiB",
    );
}
