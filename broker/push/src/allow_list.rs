//! The allow list that decides which endpoints the broker may send requests to (SSRF protection).
//!
//! A broker can often reach hosts that its users must not, such as unauthenticated databases or a cloud
//! metadata service that serves credentials. An endpoint must therefore be on the public internet or be
//! listed by the operator in `push.allow`.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use super::cidr::{Cidr, special_purpose};
use super::url::{EndpointUrl, Host};

/// The hosts and networks outside the public internet that endpoints may use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AllowList(Vec<AllowEntry>);

/// An entry of `push.allow`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AllowEntry {
    /// A CIDR block such as `10.1.0.0/16`, or a single address.
    Network(Cidr),
    /// An exact host name, such as `hooks.internal`.
    Host(String),
    /// A wildcard such as `*.internal`, which matches every host name with that suffix.
    Suffix(String),
}

/// An entry of `push.allow` cannot be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("is not a valid network or host name")]
pub(crate) struct InvalidAllowEntry;

/// An endpoint resolves to an address that the broker must not connect to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{host} resolves to {address} ({kind}), which is not listed in push.allow")]
pub(crate) struct ForbiddenAddress {
    host: String,
    address: IpAddr,
    kind: &'static str,
}

impl FromStr for AllowEntry {
    type Err = InvalidAllowEntry;

    fn from_str(text: &str) -> Result<Self, InvalidAllowEntry> {
        let (address, bits) =
            text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        if let Ok(address) = address.parse::<IpAddr>() {
            let is_decimal = |bits: &str| bits.bytes().all(|byte| byte.is_ascii_digit());
            let bits = match bits {
                None => None,
                Some(bits) if is_decimal(bits) => Some(bits.parse().map_err(|_| InvalidAllowEntry)?),
                Some(_) => return Err(InvalidAllowEntry),
            };
            return Cidr::new(address, bits).map(Self::Network).ok_or(InvalidAllowEntry);
        }
        // Parse the name as the host of a URL, so that entries and endpoint hosts are normalized identically.
        let parse_host = |name: &str| match format!("http://{name}/").parse() {
            Ok(EndpointUrl { host: Host::Name(host), port: 80, path, .. })
                if path == "/" && !name.contains([':', '/']) =>
            {
                Ok(host)
            }
            _ => Err(InvalidAllowEntry),
        };
        match text.strip_prefix("*.") {
            Some(suffix) => Ok(Self::Suffix(format!(".{}", parse_host(suffix)?))),
            None => parse_host(text).map(Self::Host),
        }
    }
}

impl AllowList {
    /// Parses the entries. Invalid ones are ignored.
    pub(crate) fn new(entries: &[String]) -> Self {
        Self(entries.iter().filter_map(|entry| entry.trim().parse().ok()).collect())
    }

    /// Checks that requests may be sent to a host with these addresses. A single forbidden address rejects
    /// the host, because a name that mixes permitted and forbidden addresses is only useful for bypassing
    /// this check.
    ///
    /// # Errors
    /// Returns [`ForbiddenAddress`] with the first forbidden address.
    pub(crate) fn check(&self, host: &Host, addresses: &[SocketAddr]) -> Result<(), ForbiddenAddress> {
        if self.matches_name(host) {
            return Ok(());
        }
        let forbidden = |address: &SocketAddr| {
            let address = address.ip();
            if self.matches_address(address.to_canonical()) {
                None
            } else {
                special_purpose(address).map(|kind| (address, kind))
            }
        };
        match addresses.iter().find_map(forbidden) {
            Some((address, kind)) => Err(ForbiddenAddress { host: host.to_string(), address, kind }),
            None => Ok(()),
        }
    }

    /// Returns `true` if an entry matches the host name or one of its addresses.
    pub(crate) fn matches(&self, host: &Host, addresses: &[SocketAddr]) -> bool {
        self.matches_name(host)
            || addresses.iter().any(|address| self.matches_address(address.ip().to_canonical()))
    }

    fn matches_name(&self, host: &Host) -> bool {
        let Host::Name(name) = host else { return false };
        self.0.iter().any(|entry| match entry {
            AllowEntry::Host(host) => host == name,
            AllowEntry::Suffix(suffix) => name.ends_with(suffix),
            AllowEntry::Network(_) => false,
        })
    }

    fn matches_address(&self, address: IpAddr) -> bool {
        self.0.iter().any(|entry| matches!(entry, AllowEntry::Network(network) if network.contains(address)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check_url(allow: &[&str], url: &str, addresses: &[&str]) -> Result<(), ForbiddenAddress> {
        let allow = AllowList::new(&allow.iter().map(|entry| (*entry).to_owned()).collect::<Vec<_>>());
        let url: EndpointUrl = url.parse().unwrap();
        let socket_addr = |address: &&str| SocketAddr::new(address.parse().unwrap(), url.port);
        allow.check(&url.host, &addresses.iter().map(socket_addr).collect::<Vec<_>>())
    }

    #[test]
    fn public_addresses_are_allowed_and_others_must_be_listed() {
        assert_eq!(check_url(&[], "https://example.com", &["1.1.1.1", "2606:4700::1111"]), Ok(()));
        let error = check_url(&[], "https://hooks.example", &["127.0.0.1"]).unwrap_err().to_string();
        assert_eq!(
            error,
            "hooks.example resolves to 127.0.0.1 (a loopback address), which is not listed in push.allow"
        );
        assert!(
            check_url(&[], "https://both.example", &["1.1.1.1", "10.0.0.1"]).is_err(),
            "one forbidden address rejects the host"
        );
        let local = ["127.0.0.1/32", "::1/128", "localhost"];
        for (url, address) in [
            ("http://127.0.0.1:9000", "127.0.0.1"),
            ("http://[::1]:9000", "::1"),
            ("http://[::ffff:127.0.0.1]:9000", "::ffff:127.0.0.1"),
            ("http://LocalHost.:9000", "127.0.0.1"),
            ("http://also-here.example", "127.0.0.1"),
        ] {
            assert!(check_url(&[], url, &[address]).is_err(), "{url}");
            assert_eq!(check_url(&local, url, &[address]), Ok(()), "{url}");
        }
        for (url, address) in [
            ("http://127.0.0.2", "127.0.0.2"),
            ("http://0.0.0.0", "0.0.0.0"),
            ("http://169.254.169.254/latest/meta-data/", "169.254.169.254"),
            ("http://[64:ff9b::7f00:1]", "64:ff9b::7f00:1"),
            ("http://localhost.example", "10.0.0.1"),
            ("http://notlocalhost", "10.0.0.1"),
        ] {
            assert!(check_url(&local, url, &[address]).is_err(), "{url}");
        }
    }

    #[test]
    fn wildcard_matches_all_subdomains() {
        let allow = ["*.Internal", "hooks.corp.example."];
        for (host, is_allowed) in [
            ("a.internal", true),
            ("a.b.INTERNAL.", true),
            ("hooks.corp.example", true),
            ("internal", false),
            ("myinternal", false),
            ("a.internal.example", false),
            ("corp.example", false),
            ("x.hooks.corp.example", false),
        ] {
            let result = check_url(&allow, &format!("https://{host}/"), &["10.1.2.3"]);
            assert_eq!(result.is_ok(), is_allowed, "{host}");
        }
    }

    #[test]
    fn invalid_entries_are_rejected() {
        for entry in ["10.0.0.0/8", "10.1.2.3", "::1", "fd00::/8", "localhost", "*.internal", "my_service"] {
            assert!(entry.parse::<AllowEntry>().is_ok(), "{entry}");
        }
        for entry in [
            "",
            "*",
            "*.",
            "a.*",
            "*internal",
            "10.0.0.0/33",
            "10.0.0.0/",
            "10.0.0.0/+8",
            "10.0.0/8",
            "::/129",
            "[::1]",
            "localhost:80",
            "localhost:8080",
            "http://localhost",
            "localhost/",
            "user@localhost",
            "a b",
            "127.1",
            "bücher",
        ] {
            assert!(entry.parse::<AllowEntry>().is_err(), "{entry}");
        }
    }

    proptest! {
        #[test]
        fn entry_parser_never_panics(text in "[*a-z0-9.:/@-]{0,30}|.{0,20}") {
            let _ = text.parse::<AllowEntry>();
        }

        /// A private address is rejected in every IPv4 and IPv6 representation if the list contains only
        /// other networks.
        #[test]
        fn private_address_is_rejected_in_every_representation(low in 0_u32..1 << 24) {
            let private = std::net::Ipv4Addr::from_bits(10 << 24 | low);
            let [a, b, c, d] = private.octets();
            let forms = [
                private.to_string(),
                format!("::ffff:{private}"),
                format!("::{private}"),
                format!("64:ff9b::{private}"),
                format!("2002:{a:02x}{b:02x}:{c:02x}{d:02x}::1"),
            ];
            for form in forms {
                prop_assert!(check_url(&["192.168.0.0/16", "::1"], "http://x.example", &[&form]).is_err(), "{}", form);
            }
        }
    }
}
