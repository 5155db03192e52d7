//! Validates the name and the settings of a mirror.

use engine::metadata::mirror::{MirrorSpec, SourceCredentials, SourceKind};
use engine::metadata::topic::config::REPLICATION_FACTOR_MAX;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::topic_name;
use wire::topic_pattern::TopicPattern;

use crate::invalid;

/// The prefix of a Kafka cluster's address.
pub(super) const KAFKA_SCHEME: &str = "kafka://";
const NAME_BYTES_MAX: usize = 64;
const ADDRESSES_MAX: usize = 32;
const HOST_BYTES_MAX: usize = 253;
const PATTERNS_MAX: usize = 1_000;
/// Maximum size of a user name, a password or a token.
const CREDENTIAL_BYTES_MAX: usize = 16 << 10;
const CA_BYTES_MAX: usize = 512 << 10;

/// Parses source addresses. Each element is a comma-separated list of `host:port`, and `kafka://` in front of the
/// first address selects a Kafka cluster.
///
/// # Errors
/// `InvalidRequest`.
pub fn parse_source_addresses(from: &[String]) -> Result<(SourceKind, Vec<String>), ApiError> {
    let parts: Vec<&str> = from.iter().flat_map(|list| list.split(',')).map(str::trim).collect();
    let is_kafka = parts.first().is_some_and(|first| first.starts_with(KAFKA_SCHEME));
    let without_scheme =
        |part: &&str| part.strip_prefix(KAFKA_SCHEME).filter(|_| is_kafka).unwrap_or(part).to_owned();
    let addresses: Vec<String> = parts.iter().map(without_scheme).collect();
    check_addresses(&addresses)?;
    Ok((if is_kafka { SourceKind::Kafka } else { SourceKind::Altair }, addresses))
}

fn check_addresses(addresses: &[String]) -> Result<(), ApiError> {
    let hint = "list the source cluster's brokers as host:port, or as kafka://host:port for a Kafka cluster";
    if !(1..=ADDRESSES_MAX).contains(&addresses.len()) {
        return Err(invalid(&format!("a mirror needs 1 to {ADDRESSES_MAX} source addresses"), hint));
    }
    let is_valid = |address: &String| {
        address.rsplit_once(':').is_some_and(|(host, port)| {
            let is_ipv6 = (host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')))
                .is_some_and(|ip| ip.parse::<std::net::Ipv6Addr>().is_ok());
            (is_ipv6 || is_identifier(host, HOST_BYTES_MAX)) && port.parse::<u16>().is_ok_and(|port| port > 0)
        })
    };
    // The message omits the address, which could contain a password.
    match addresses.iter().position(|address| !is_valid(address)) {
        Some(index) => Err(invalid(&format!("source address number {} is invalid", index + 1), hint)),
        None => Ok(()),
    }
}

fn is_identifier(text: &str, max_bytes: usize) -> bool {
    (1..=max_bytes).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

pub(super) fn check_name(name: &str) -> Result<(), ApiError> {
    if is_identifier(name, NAME_BYTES_MAX) && !name.starts_with('.') {
        return Ok(());
    }
    let hint = format!("use 1 to {NAME_BYTES_MAX} characters from a-z A-Z 0-9 . _ - and no leading dot");
    Err(invalid(&format!("invalid mirror name {:?}", truncate_name(name)), &hint))
}

pub(super) fn truncate_name(name: &str) -> String {
    name.chars().take(NAME_BYTES_MAX).collect()
}

pub(super) fn check_patterns(patterns: &[String]) -> Result<(), ApiError> {
    if !(1..=PATTERNS_MAX).contains(&patterns.len()) {
        let message = format!("a mirror needs 1 to {PATTERNS_MAX} topic names or patterns");
        return Err(invalid(&message, "name the topics, or use a pattern such as shop.*"));
    }
    patterns.iter().try_for_each(|text| match TopicPattern::is_pattern(text) {
        true => TopicPattern::parse(text).map(drop),
        false => topic_name::validate(text),
    })
}

/// Validates the settings, and enables TLS if they have a CA certificate.
pub(super) fn normalize_spec(spec: &mut MirrorSpec) -> Result<(), ApiError> {
    check_patterns(&spec.topics)?;
    let source = &mut spec.source;
    check_addresses(&source.addresses)?;
    source.ca_pem.take_if(|pem| pem.is_empty());
    source.tls |= source.ca_pem.is_some();
    if source.ca_pem.as_ref().is_some_and(|pem| pem.len() > CA_BYTES_MAX || pem.contains("PRIVATE KEY")) {
        let message = "the CA file is too large or contains a private key";
        return Err(invalid(message, "provide only the certificates of the source's CA"));
    }
    if !source.tls && source.credentials.certificate().is_some() {
        return Err(invalid("a client certificate requires TLS", "leave TLS on, or clear the credentials"));
    }
    let secrets = match source.credentials.login() {
        SourceCredentials::None | SourceCredentials::Certificate(..) => Vec::new(),
        SourceCredentials::Password { user, password, .. } => vec![user, &password.0],
        SourceCredentials::Token(token) => vec![&token.0],
    };
    if secrets.iter().any(|text| !(1..=CREDENTIAL_BYTES_MAX).contains(&text.len()) || text.contains('\0')) {
        let message = "the source's user name, password or token is empty, too long or contains a null byte";
        return Err(invalid(message, "specify a user and a password, or a token"));
    }
    if spec.schemas && source.kind == SourceKind::Kafka {
        let message = "a mirror cannot copy the schemas of a Kafka cluster";
        return Err(invalid(message, "import the schemas from that cluster's registry"));
    }
    if spec.replication_factor > REPLICATION_FACTOR_MAX {
        let message = format!("the replication factor must be at most {REPLICATION_FACTOR_MAX}");
        return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use engine::metadata::mirror::MirrorSource;
    use engine::metadata::secret_text::SecretText;

    use super::*;

    fn parse(from: &[&str]) -> Result<(SourceKind, Vec<String>), ApiError> {
        parse_source_addresses(&from.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn first_address_selects_the_kind_of_source() {
        let addresses = vec!["a:1".to_owned(), "[::1]:2".to_owned(), "c:3".to_owned()];
        assert_eq!(parse(&["a:1, [::1]:2", "c:3"]), Ok((SourceKind::Altair, addresses.clone())));
        assert_eq!(parse(&["kafka://a:1,[::1]:2", "kafka://c:3"]), Ok((SourceKind::Kafka, addresses)));
        for text in ["", "a", "a:0", "a:1,", "a:1,kafka://b:2", "http://a:1", "me:planted@a:1", "a\n:1"] {
            let error = parse(&[text]).expect_err(text);
            assert!(!error.to_string().contains("planted"));
        }
        assert!(parse(&[]).is_err());
    }

    #[test]
    fn invalid_names_and_settings_are_rejected() {
        assert!(check_name("eu-west.1").is_ok());
        assert!(["", "..", "a/b", "a b", &"a".repeat(65)].iter().all(|name| check_name(name).is_err()));
        let source = MirrorSource {
            addresses: vec!["a:1".to_owned()],
            ca_pem: Some("x".to_owned()),
            ..Default::default()
        };
        let mut valid = MirrorSpec { source, topics: vec!["shop.*".to_owned()], ..MirrorSpec::default() };
        normalize_spec(&mut valid).unwrap();
        assert!(valid.source.tls);
        let changes: [fn(&mut MirrorSpec); 7] = [
            |spec| spec.topics.clear(),
            |spec| spec.topics.push("a*b".to_owned()),
            |spec| spec.topics.push(topic_name::AUDIT.to_owned()),
            |spec| spec.replication_factor = 8,
            |spec| (spec.schemas, spec.source.kind) = (true, SourceKind::Kafka),
            |spec| spec.source.credentials = SourceCredentials::Token(SecretText::default()),
            |spec| spec.source.ca_pem = Some("BEGIN PRIVATE KEY".to_owned()),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut spec = valid.clone();
            change(&mut spec);
            assert!(normalize_spec(&mut spec).is_err(), "change {index}");
        }
    }
}
