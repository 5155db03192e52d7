//! Validation of `host:port` addresses in the configuration.

use std::net::{IpAddr, SocketAddr};

/// Maximum lengths of a DNS name and of one of its labels.
const MAX_HOSTNAME_LEN: usize = 253;
const MAX_LABEL_LEN: usize = 63;

/// Validates a `host:port` address.
///
/// # Errors
/// Returns a description of the problem, phrased to follow the address in a message.
pub fn validate_host_port(address: &str) -> Result<(), &'static str> {
    let Some((host, port)) = address.rsplit_once(':') else {
        return Err("has no port");
    };
    // The system resolver also accepts IPv6 addresses without brackets.
    if address.parse::<SocketAddr>().is_err() && host.parse::<IpAddr>().is_err() && !is_hostname(host) {
        return Err("has no valid host name or IP address");
    }
    match port.parse::<u16>() {
        Ok(0) | Err(_) => Err("has an invalid port: must be between 1 and 65535"),
        Ok(_) => Ok(()),
    }
}

/// Like [`validate_host_port`], with additional checks for an address that is advertised to clients or peers.
///
/// # Errors
/// Returns a description of the problem, phrased to follow the address in a message.
pub fn validate_advertised(address: &str) -> Result<(), &'static str> {
    validate_host_port(address)?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    if host.contains(':') && !host.starts_with('[') {
        return Err("cannot be parsed by all clients: put an IPv6 address in brackets, as in [::1]:7400");
    }
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    if ip.is_ok_and(|ip| ip.is_unspecified()) {
        return Err("is a wildcard address: remote clients would connect to their own host");
    }
    Ok(())
}

fn is_hostname(host: &str) -> bool {
    let labels = host.strip_suffix('.').unwrap_or(host);
    let is_valid_label = |label: &str| {
        (1..=MAX_LABEL_LEN).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
    };
    labels.len() <= MAX_HOSTNAME_LEN && labels.split('.').all(is_valid_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_addresses_are_validated() {
        for valid in ["altair-1:7500", "a_b.c.:1", "10.0.0.1:7400", "[::1]:7400", "[fe80::1%3]:7400"] {
            assert_eq!(validate_advertised(valid), Ok(()), "{valid}");
        }
        for invalid in [
            "",
            ":1",
            "a",
            "a:",
            "a:0",
            "a:65536",
            "a:x",
            "::1:7400",
            "[::1]",
            "[::g]:1",
            "a b:1",
            "a/b:1",
            "u@h:1",
            "a..b:1",
            "\u{1b}[31m:1",
            "ä:1",
            "0.0.0.0:7400",
            "[::]:7400",
        ] {
            assert!(validate_advertised(invalid).is_err(), "{invalid}");
        }
        assert!(validate_advertised("::1:7400").unwrap_err().contains("[::1]:7400"));
        assert_eq!(validate_host_port("::1:7400"), Ok(()), "the system resolver accepts this as a seed");
    }
}
