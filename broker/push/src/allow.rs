//! The allow list that decides which endpoints the broker may send requests to (SSRF protection).
//!
//! A broker can often reach hosts that its users must not, such as unauthenticated databases or a cloud
//! metadata service that serves credentials. An endpoint must therefore be on the public internet or be
//! listed by the operator in `push.allow`.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use super::network::{Network, special};
use super::url::{EndpointUrl, Host};

/// The hosts and networks outside the public internet that endpoints may use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AllowList(Vec<Allowed>);

/// An entry of `push.allow`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Allowed {
    /// A CIDR block such as `10.1.0.0/16`, or a single address.
    Network(Network),
    /// An exact host name, such as `hooks.internal`.
    Host(String),
    /// A wildcard such as `*.internal`, which matches every host name with that suffix.
    Below(String),
}

/// An entry of `push.allow` cannot be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("is not a valid network or host name")]
pub(crate) struct NotAllowed;

/// An endpoint resolves to an address that the broker must not connect to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{host} resolves to {address} ({what}), which is not listed in push.allow")]
pub(crate) struct Forbidden {
    host: String,
    address: IpAddr,
    what: &'static str,
}

impl FromStr for Allowed {
    type Err = NotAllowed;

    fn from_str(text: &str) -> Result<Self, NotAllowed> {
        let (address, bits) =
            text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        if let Ok(address) = address.parse::<IpAddr>() {
            let is_plain = |bits: &str| bits.bytes().all(|byte| byte.is_ascii_digit());
            let bits = match bits {
                None => None,
                Some(bits) if is_plain(bits) => Some(bits.parse().map_err(|_| NotAllowed)?),
                Some(_) => return Err(NotAllowed),
            };
            return Network::new(address, bits).map(Self::Network).ok_or(NotAllowed);
        }
        // Parse the name as the host of a URL, so that entries and endpoint hosts are normalized identically.
        let named = |name: &str| match format!("http://{name}/").parse() {
            Ok(EndpointUrl { host: Host::Name(host), port: 80, path, .. })
                if path == "/" && !name.contains([':', '/']) =>
            {
                Ok(host)
            }
            _ => Err(NotAllowed),
        };
        match text.strip_prefix("*.") {
            Some(end) => Ok(Self::Below(format!(".{}", named(end)?))),
            None => named(text).map(Self::Host),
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
    pub(crate) fn check(&self, host: &Host, addresses: &[SocketAddr]) -> Result<(), Forbidden> {
        if self.names(host) {
            return Ok(());
        }
        let off_limits = |address: &SocketAddr| {
            let address = address.ip();
            if self.has(address.to_canonical()) { None } else { special(address).map(|what| (address, what)) }
        };
        match addresses.iter().find_map(off_limits) {
            Some((address, what)) => Err(Forbidden { host: host.to_string(), address, what }),
            None => Ok(()),
        }
    }

    /// Returns `true` if an entry matches the host name or one of its addresses.
    pub(crate) fn has_any(&self, host: &Host, addresses: &[SocketAddr]) -> bool {
        self.names(host) || addresses.iter().any(|address| self.has(address.ip().to_canonical()))
    }

    fn names(&self, host: &Host) -> bool {
        let Host::Name(name) = host else { return false };
        self.0.iter().any(|allowed| match allowed {
            Allowed::Host(host) => host == name,
            Allowed::Below(end) => name.ends_with(end),
            Allowed::Network(_) => false,
        })
    }

    fn has(&self, address: IpAddr) -> bool {
        self.0.iter().any(|allowed| matches!(allowed, Allowed::Network(network) if network.holds(address)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn verdict(allow: &[&str], url: &str, addresses: &[&str]) -> Result<(), Forbidden> {
        let allow = AllowList::new(&allow.iter().map(|entry| (*entry).to_owned()).collect::<Vec<_>>());
        let url: EndpointUrl = url.parse().unwrap();
        let at = |address: &&str| SocketAddr::new(address.parse().unwrap(), url.port);
        allow.check(&url.host, &addresses.iter().map(at).collect::<Vec<_>>())
    }

    #[test]
    fn the_public_internet_is_open_and_everything_else_has_to_be_named() {
        assert_eq!(verdict(&[], "https://example.com", &["1.1.1.1", "2606:4700::1111"]), Ok(()));
        let refused = verdict(&[], "https://hooks.example", &["127.0.0.1"]).unwrap_err().to_string();
        assert_eq!(
            refused,
            "hooks.example resolves to 127.0.0.1 (a loopback address), which is not listed in push.allow"
        );
        assert!(
            verdict(&[], "https://both.example", &["1.1.1.1", "10.0.0.1"]).is_err(),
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
            assert!(verdict(&[], url, &[address]).is_err(), "{url}");
            assert_eq!(verdict(&local, url, &[address]), Ok(()), "{url}");
        }
        for (url, address) in [
            ("http://127.0.0.2", "127.0.0.2"),
            ("http://0.0.0.0", "0.0.0.0"),
            ("http://169.254.169.254/latest/meta-data/", "169.254.169.254"),
            ("http://[64:ff9b::7f00:1]", "64:ff9b::7f00:1"),
            ("http://localhost.example", "10.0.0.1"),
            ("http://notlocalhost", "10.0.0.1"),
        ] {
            assert!(verdict(&local, url, &[address]).is_err(), "{url}");
        }
    }

    #[test]
    fn a_star_stands_for_all_names_below() {
        let allow = ["*.Internal", "hooks.corp.example."];
        for (host, is_named) in [
            ("a.internal", true),
            ("a.b.INTERNAL.", true),
            ("hooks.corp.example", true),
            ("internal", false),
            ("myinternal", false),
            ("a.internal.example", false),
            ("corp.example", false),
            ("x.hooks.corp.example", false),
        ] {
            let verdict = verdict(&allow, &format!("https://{host}/"), &["10.1.2.3"]);
            assert_eq!(verdict.is_ok(), is_named, "{host}");
        }
    }

    #[test]
    fn entries_that_name_nothing_are_found() {
        for entry in ["10.0.0.0/8", "10.1.2.3", "::1", "fd00::/8", "localhost", "*.internal", "my_service"] {
            assert!(entry.parse::<Allowed>().is_ok(), "{entry}");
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
            assert!(entry.parse::<Allowed>().is_err(), "{entry}");
        }
    }

    proptest! {
        #[test]
        fn any_entry_is_read_or_refused(text in "[*a-z0-9.:/@-]{0,30}|.{0,20}") {
            let _ = text.parse::<Allowed>();
        }

        /// A private address is rejected in every IPv4 and IPv6 representation if the list contains only
        /// other networks.
        #[test]
        fn a_private_address_is_refused_in_every_form(low in 0_u32..1 << 24) {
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
                prop_assert!(verdict(&["192.168.0.0/16", "::1"], "http://x.example", &[&form]).is_err(), "{}", form);
            }
        }
    }
}
