//! Validates a parsed configuration: value ranges, formats, and constraints between keys.

use api::Hosts;
use engine::runtime::TlsMode;
use settings::Key;
use settings::address::{host_and_port, reachable};
use tracing::level_filters::STATIC_MAX_LEVEL;

use super::BrokerConfig;
use crate::certificates::is_for_servers_only;
use crate::{telemetry, traces};

/// Maximum length, in bytes, of a string that a broker announces to its peers.
const TOLD_MAX: usize = 1024;

/// A validation error, as `(key, message, hint)`.
type Wrong = (&'static str, String, String);

/// Collects the validation errors of a configuration whose values were all parsed successfully.
struct Found(Vec<Wrong>);

impl Found {
    fn add(&mut self, key: &'static str, message: impl Into<String>, hint: impl Into<String>) {
        self.0.push((key, message.into(), hint.into()));
    }

    fn add_if(
        &mut self,
        is_wrong: bool,
        key: &'static str,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        if is_wrong {
            self.add(key, message, hint);
        }
    }
}

pub(super) fn problems(config: &BrokerConfig) -> Vec<Wrong> {
    let outside = |key: Key| Some((key.path, key.complaint?, String::new()));
    let mut found = Found(config.keys().into_iter().filter_map(outside).collect());
    cluster(config, &mut found);
    let needs_others = config.tls.mode == TlsMode::Required && beginners(config) > 1;
    found.add_if(
        needs_others && is_for_servers_only(&config.tls),
        "tls.cert",
        SERVERS_ONLY,
        "create a broker certificate (altair certs create), and set tls.clients_cert to this one to \
             present it to clients",
    );
    addresses(config, &mut found);
    texts(config, &mut found);
    sizes(config, &mut found);
    found.0
}

/// Returns warnings about settings that are valid but probably unintended.
pub(super) fn warnings(config: &BrokerConfig) -> Vec<String> {
    let directory = config.storage.data_dir.to_string_lossy();
    let is_reached = !config.peer.addr.ip().is_loopback() && config.tls.mode != TlsMode::Required;
    let vain = telemetry::missing(&config.telemetry.log_level, STATIC_MAX_LEVEL);
    let found = [
        // This is only a warning, because an existing broker may already have its data in such a directory.
        has_control(&directory).then(|| {
            format!(
                "storage.data_dir {directory:?} contains a control character; it may have been set \
                     from a file with Windows line endings"
            )
        }),
        (config.security.enabled && is_reached).then(|| {
            "security.enabled is true, but any client that can reach peer.addr is trusted as a broker: \
                 set tls.mode to required, or restrict that port to brokers"
                .to_owned()
        }),
        is_for_servers_only(&config.tls)
            .then(|| format!("tls.cert {SERVERS_ONLY}: no other broker can join this one over TLS")),
        (config.tls.mode == TlsMode::Off && !config.tls.cert.is_empty())
            .then(|| "tls.cert is set, but nothing is encrypted while tls.mode is off".to_owned()),
        vain.map(|what| format!("telemetry.log_level: {what}")),
    ];
    found.into_iter().flatten().collect()
}

/// Error for a certificate that does not permit client authentication, as public CAs typically issue. Brokers
/// with such certificates cannot connect to each other.
const SERVERS_ONLY: &str =
    "permits only server authentication, but brokers also connect to each other as TLS clients";

fn cluster(config: &BrokerConfig, found: &mut Found) {
    let cluster = &config.cluster;
    let (name, seeds, voters) = (&cluster.name, &cluster.seeds, cluster.metadata_voters);
    found.add_if(
        name.is_empty() || name.len() > 100 || has_control(name),
        "cluster.name",
        "must be 1 to 100 bytes long and contain no control characters",
        "",
    );
    found.add_if(
        seeds.is_empty() && cluster.expected() > 1,
        "cluster.bootstrap_expect",
        format!("expects {} brokers, but cluster.seeds is empty", cluster.expected()),
        "set cluster.seeds to the peer addresses of the initial brokers",
    );
    found.add_if(
        !seeds.is_empty() && cluster.bootstrap_expect.is_none(),
        "cluster.bootstrap_expect",
        "is required when cluster.seeds is set: it is the number of brokers that bootstrap a new \
             cluster, and must be the same on all of them",
        format!("cluster.bootstrap_expect: {}", beginners(config)),
    );
    found.add_if(
        voters.is_multiple_of(2),
        "cluster.metadata_voters",
        format!("must be odd: {voters} voters tolerate no more failures than {}", voters.saturating_sub(1)),
        "cluster.metadata_voters: 3",
    );
    for seed in seeds {
        if let Err(message) = host_and_port(seed) {
            let hint = "host:port, for example altair-1:7500";
            found.add("cluster.seeds", format!("{seed:?} {message}"), hint);
        }
    }
}

/// Estimates the number of bootstrap brokers: the number of seeds, or 2 if the only seed is another broker.
fn beginners(config: &BrokerConfig) -> usize {
    let peer = config.peer.addr;
    match config.cluster.seeds.as_slice() {
        [only] if *only == config.advertised([], peer).peer => 1,
        [_] => 2,
        seeds => seeds.len(),
    }
}

fn has_control(text: &str) -> bool {
    text.contains(char::is_control)
}

fn texts(config: &BrokerConfig, found: &mut Found) {
    let rack = &config.node.rack;
    found.add_if(
        rack.len() > TOLD_MAX || has_control(rack),
        "node.rack",
        format!("must be at most {TOLD_MAX} bytes long and contain no control characters"),
        "",
    );
    for name in config.http.hosts.iter().filter(|name| *name != "*") {
        let with_port = format!("{}:1", name.strip_prefix("*.").unwrap_or(name));
        found.add_if(
            host_and_port(&with_port).is_err(),
            "http.hosts",
            format!("{name:?} is not a valid host name"),
            "a host name without a port, for example altair.example.com or *.example.com",
        );
    }
    for entry in config.security.trusted_proxies.iter().filter(|entry| Hosts::parse(entry).is_err()) {
        let message = format!("{entry:?} is not an IP address or CIDR range");
        found.add("security.trusted_proxies", message, "10.1.0.7 or 10.1.0.0/16");
    }
    for (entry, message) in config.push.problems() {
        let hint = "10.1.0.0/16, 127.0.0.1, hooks.internal or *.internal";
        found.add("push.allow", format!("{entry:?} {message}"), hint);
    }
    if let Err(message) = telemetry::check(&config.telemetry.log_level) {
        found.add("telemetry.log_level", message, "telemetry.log_level: info");
    }
    let collector = config.telemetry.otlp_endpoint.trim();
    found.add_if(
        !collector.is_empty() && !traces::is_address(collector),
        "telemetry.otlp_endpoint",
        format!("{:?} is not a valid HTTP or HTTPS URL", crate::web::redact(collector)),
        "telemetry.otlp_endpoint: http://127.0.0.1:4318",
    );
    let directory = config.storage.data_dir.as_os_str().as_encoded_bytes();
    found.add_if(
        directory.is_empty() || directory.contains(&0),
        "storage.data_dir",
        "must be a valid directory path",
        "storage.data_dir: data",
    );
}

fn addresses(config: &BrokerConfig, found: &mut Found) {
    let listeners = config.listeners();
    let set: Vec<_> = listeners.iter().filter(|listener| !listener.is_optional).collect();
    for (at, listener) in set.iter().enumerate() {
        let address = listener.address;
        let taken = set.iter().take(at).find(|other| other.address == address && address.port() != 0);
        if let Some(other) = taken {
            found.add(listener.addr_key, format!("{address} is already used by {}", other.addr_key), "");
        }
    }
    for listener in &listeners {
        let address = listener.advertise;
        if !address.is_empty()
            && let Err(message) = reachable(address)
        {
            let hint = "host:port, for example altair-1:7400";
            found.add(listener.advertise_key, format!("{address:?} {message}"), hint);
        }
    }
    let peer = config.peer.addr;
    if !peer.ip().is_unspecified() || !config.peer.advertise.is_empty() {
        return;
    }
    let name = |key: &str, port: u16| format!("{key}: <name of this host>:{port}");
    if !config.cluster.seeds.is_empty() {
        let message =
            format!("must be set when peer.addr is {peer}: other brokers need a host name to connect to");
        return found.add("peer.advertise", message, name("peer.advertise", peer.port()));
    }
    for listener in listeners.iter().filter(|listener| ["grpc", "http"].contains(&listener.name)) {
        let (key, listens) = (listener.advertise_key, listener.addr_key);
        found.add_if(
            listener.advertise.is_empty() && listener.address.ip().is_unspecified(),
            key,
            format!(
                "must be set when both {listens} and peer.addr are wildcard addresses: clients need a host \
                 to connect to"
            ),
            name(key, listener.address.port()),
        );
    }
}

fn sizes(config: &BrokerConfig, found: &mut Found) {
    let BrokerConfig { peer, groups, topics, limits, storage, .. } = config;
    found.add_if(
        peer.dead_ms < peer.beat_ms.saturating_mul(3),
        "peer.dead_ms",
        format!("must be at least three times peer.beat_ms ({} ms)", peer.beat_ms),
        format!("peer.dead_ms: {}", peer.beat_ms.saturating_mul(7)),
    );
    found.add_if(
        groups.heartbeat_interval_ms > groups.session_timeout_ms / 3,
        "groups.heartbeat_interval_ms",
        format!(
            "must be at most a third of groups.session_timeout_ms ({} ms), so that one lost heartbeat \
                 does not evict a member",
            groups.session_timeout_ms
        ),
        format!("groups.heartbeat_interval_ms: {}", groups.session_timeout_ms / 4),
    );
    found.add_if(
        topics.max_batch_bytes > limits.message_bytes / 2,
        "topics.max_batch_bytes",
        format!("must be at most half of limits.message_bytes ({})", limits.message_bytes),
        "",
    );
    found.add_if(
        limits.in_flight_bytes < limits.message_bytes,
        "limits.in_flight_bytes",
        format!("must be at least limits.message_bytes ({})", limits.message_bytes),
        "",
    );
    found.add_if(
        storage.wal_outstanding_max < storage.wal_file_bytes.saturating_mul(2),
        "storage.wal_outstanding_max",
        format!("must be at least twice storage.wal_file_bytes ({})", storage.wal_file_bytes),
        "",
    );
    found.add_if(
        !storage.wal_file_bytes.is_multiple_of(1 << 20),
        "storage.wal_file_bytes",
        "must be a multiple of 1 MiB",
        "storage.wal_file_bytes: 64MiB",
    );
}
