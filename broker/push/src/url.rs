//! A strict parser for endpoint URLs.
//!
//! If a URL is validated with one parser and connected to with another, differences between them can bypass
//! the validation. This parser is therefore used for both, and it rejects anything ambiguous: user info
//! before the host, numeric hosts that are not dotted-decimal addresses, and characters that need encoding.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use http::uri::PathAndQuery;

/// Maximum length of a URL in bytes.
const URL_BYTES_MAX: usize = 2_048;
/// Maximum length in bytes of a host name, and of one of its labels (RFC 1035).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// The parsed URL of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointUrl {
    /// `false` for plain HTTP.
    pub(crate) is_https: bool,
    /// The host name or IP address.
    pub(crate) host: Host,
    /// The port, or the scheme's default port if the URL has none.
    pub(crate) port: u16,
    /// The path and query. They may contain a secret, so they never appear in logs or errors.
    pub(crate) path: PathAndQuery,
}

/// The host part of a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Host {
    /// A host name in lowercase, without a trailing dot.
    Name(String),
    /// An IP address.
    Address(IpAddr),
}

/// The reason why an endpoint URL is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the URL {0}")]
pub(crate) struct InvalidUrl(&'static str);

impl FromStr for EndpointUrl {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        check_characters(text)?;
        let (scheme, rest) =
            text.split_once("://").ok_or(InvalidUrl("must begin with https:// or http://"))?;
        let is_https = match scheme.to_ascii_lowercase().as_str() {
            "https" => true,
            "http" => false,
            _ => return Err(InvalidUrl("must begin with https:// or http://")),
        };
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if authority.contains('@') {
            return Err(InvalidUrl(
                "must not contain a user name or password: send credentials in a header, such as \
                 authorization",
            ));
        }
        let (host, port) = parse_authority(authority)?;
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        Ok(Self {
            is_https,
            host,
            port: port.unwrap_or(if is_https { 443 } else { 80 }),
            path: path.parse().map_err(|_| InvalidUrl("has an invalid path"))?,
        })
    }
}

impl EndpointUrl {
    /// Returns the value of the `host` header.
    pub(crate) fn authority(&self) -> String {
        match (self.is_https, self.port) {
            (true, 443) | (false, 80) => self.host.to_string(),
            (_, port) => format!("{}:{port}", self.host),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Address(IpAddr::V4(address)) => write!(f, "{address}"),
            Self::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
        }
    }
}

fn check_characters(text: &str) -> Result<(), InvalidUrl> {
    if text.len() > URL_BYTES_MAX {
        return Err(InvalidUrl("is longer than 2,048 bytes"));
    }
    if !text.is_ascii() {
        return Err(InvalidUrl(
            "contains non-ASCII characters: write the host in Punycode (xn--…) and percent-encode \
                 other characters",
        ));
    }
    if text.contains('#') {
        return Err(InvalidUrl("must not contain a fragment (#…), which is never sent"));
    }
    if text.contains(|character: char| !character.is_ascii_graphic() || character == '\\') {
        return Err(InvalidUrl("must not contain spaces, control characters or backslashes"));
    }
    Ok(())
}

fn parse_authority(authority: &str) -> Result<(Host, Option<u16>), InvalidUrl> {
    let (host, port) = if let Some(rest) = authority.strip_prefix('[') {
        let (address, port) = rest.split_once(']').ok_or(InvalidUrl("has a [ without a matching ]"))?;
        let address: Ipv6Addr =
            address.parse().map_err(|_| InvalidUrl("has an invalid IPv6 address between [ and ]"))?;
        let port = match port.strip_prefix(':') {
            None if !port.is_empty() => {
                return Err(InvalidUrl("has unexpected characters after the IPv6 address"));
            }
            port => port,
        };
        (Host::Address(IpAddr::V6(address)), port)
    } else {
        let (name, port) =
            authority.split_once(':').map_or((authority, None), |(name, port)| (name, Some(port)));
        (parse_host(name)?, port)
    };
    Ok((host, port.map(parse_port).transpose()?))
}

fn parse_port(text: &str) -> Result<u16, InvalidUrl> {
    let is_decimal = text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|port| is_decimal && *port > 0);
    number.ok_or(InvalidUrl("has an invalid port: must be a number from 1 to 65535"))
}

/// Parses a host name or a dotted-decimal IPv4 address.
fn parse_host(text: &str) -> Result<Host, InvalidUrl> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    if name.is_empty() {
        return Err(InvalidUrl("has no host"));
    }
    // Resolvers and browsers interpret 2130706433, 0177.1 and 0x7f.1 as IP addresses.
    let last = name.rsplit('.').next().unwrap_or_default();
    if last.bytes().all(|byte| byte.is_ascii_digit()) || last.starts_with("0x") {
        let address = name.parse::<Ipv4Addr>();
        return address.map(|address| Host::Address(IpAddr::V4(address))).map_err(|_| {
            InvalidUrl(
                "has a numeric host that is not a valid IPv4 address: use dotted-decimal form, such as \
                     192.0.2.7",
            )
        });
    }
    let is_label = |label: &str| {
        let fits = (1..=LABEL_BYTES_MAX).contains(&label.len());
        let has_no_edge_hyphen = !label.starts_with('-') && !label.ends_with('-');
        fits && has_no_edge_hyphen
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    if name.len() > NAME_BYTES_MAX || !name.split('.').all(is_label) {
        return Err(InvalidUrl("has an invalid host name"));
    }
    Ok(Host::Name(name))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parts(text: &str) -> (bool, String, u16, String) {
        let url: EndpointUrl = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
        (url.is_https, url.host.to_string(), url.port, url.path.to_string())
    }

    #[test]
    fn url_is_parsed_into_components() {
        for (text, is_https, host, port, path) in [
            ("https://example.com", true, "example.com", 443, "/"),
            ("HTTP://Example.COM.:8080/a/b?c=d", false, "example.com", 8080, "/a/b?c=d"),
            ("https://hooks.internal?token=1", true, "hooks.internal", 443, "/?token=1"),
            ("http://127.0.0.1:9000/hook", false, "127.0.0.1", 9000, "/hook"),
            ("http://[::1]:9000/", false, "[::1]", 9000, "/"),
            ("https://[2606:4700::1111]", true, "[2606:4700::1111]", 443, "/"),
            ("https://xn--bcher-kva.example/%C3%BC", true, "xn--bcher-kva.example", 443, "/%C3%BC"),
            ("http://my_service/x@y:z", false, "my_service", 80, "/x@y:z"),
        ] {
            assert_eq!(parts(text), (is_https, host.to_owned(), port, path.to_owned()), "{text}");
        }
        let authority = |text: &str| text.parse::<EndpointUrl>().unwrap().authority();
        assert_eq!(authority("https://a.example:443/"), "a.example");
        assert_eq!(authority("http://a.example:443/"), "a.example:443");
    }

    /// Different URL parsers disagree about the host or address of these URLs.
    #[test]
    fn ambiguous_urls_are_rejected() {
        for text in [
            "",
            "example.com",
            "//example.com",
            "ftp://example.com",
            "file:///etc/passwd",
            "gopher://127.0.0.1:6379/_x",
            "https://",
            "https:///path",
            "https://.",
            "https://?x",
            "https://user@example.com",
            "https://user:pass@example.com",
            "https://example.com@127.0.0.1",
            "https://example.com:80@127.0.0.1:80/",
            "https://example.com#@127.0.0.1/",
            "https://example.com/#fragment",
            "https://example.com\\@127.0.0.1/",
            "https:\\\\example.com",
            "https://exa mple.com",
            "https://example.com/a b",
            "https://example.com/\r\nhost: other",
            "https://example.com\t",
            "https://2130706433/",
            "https://0x7f000001/",
            "https://0x7f.1/",
            "https://0177.0.0.1/",
            "https://127.1/",
            "https://127.0.0.1.1/",
            "https://127.0.0.01/",
            "https://256.0.0.1/",
            "https://a.0x/",
            "https://%31%32%37.0.0.1/",
            "https://127。0。0。1/",
            "https://①②⑦.0.0.1/",
            "https://bücher.example/",
            "https://example..com/",
            "https://-a.example/",
            "https://[::1",
            "https://[::1]x/",
            "https://[fe80::1%25eth0]/",
            "https://[127.0.0.1]/",
            "https://::1/",
            "https://example.com:/",
            "https://example.com:0/",
            "https://example.com:65536/",
            "https://example.com:+80/",
            "https://example.com:80:80/",
        ] {
            assert!(text.parse::<EndpointUrl>().is_err(), "{text}");
        }
        assert!(format!("https://a.example/{}", "x".repeat(2_048)).parse::<EndpointUrl>().is_err());
        assert!(format!("https://{}.example/", "x".repeat(64)).parse::<EndpointUrl>().is_err());
    }

    proptest! {
        #[test]
        fn url_parser_never_panics(text in ".{0,60}") {
            let _ = text.parse::<EndpointUrl>();
        }

        #[test]
        fn parsed_url_round_trips(text in "https?://[a-z0-9.:@\\[\\]-]{1,20}[/?a-z%0-9]{0,10}") {
            if let Ok(url) = text.parse::<EndpointUrl>() {
                let scheme = if url.is_https { "https" } else { "http" };
                let formatted = format!("{scheme}://{}{}", url.authority(), url.path);
                prop_assert_eq!(formatted.parse::<EndpointUrl>(), Ok(url));
            }
        }
    }
}
