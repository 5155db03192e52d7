//! The HTTP proxy for outgoing requests, configured by environment variables.
//!
//! | Variable | Value |
//! |---|---|
//! | `HTTPS_PROXY` | `http://proxy.example:3128`, with `user:password@` before the host for authentication |
//! | `NO_PROXY` | comma-separated exceptions: `shop.example` (including subdomains), `10.0.0.0/8`, or `*` |
//!
//! The lowercase variables take precedence. The proxy is used only for HTTPS endpoints, and resolves their
//! host names itself.

use std::io;
use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::Uri;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Maximum size of the proxy's response to `CONNECT`, in bytes.
const MAX_RESPONSE_BYTES: usize = 8 << 10;

/// An HTTP proxy that opens tunnels with `CONNECT` (RFC 9110, 9.3.6).
#[derive(Clone)]
pub struct HttpProxy {
    /// The proxy's host and port.
    pub address: String,
    /// The `proxy-authorization` header line, or empty if no credentials are configured.
    auth_header: String,
    /// The entries of `NO_PROXY`, in lowercase.
    no_proxy: Vec<String>,
}

/// `HTTPS_PROXY` cannot be parsed. The message omits the value, which may contain a password.
#[derive(Debug, thiserror::Error)]
#[error("HTTPS_PROXY is not a valid proxy address")]
pub struct InvalidProxyUrl;

impl HttpProxy {
    /// Reads the proxy configuration, using `read_env` to look up each variable.
    ///
    /// # Errors
    /// Fails unless the value is empty, an `http` URL, or a host with an optional port.
    pub fn from_env(read_env: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, InvalidProxyUrl> {
        let [url, no_proxy] = ["https_proxy", "no_proxy"]
            .map(|name| read_env(name).or_else(|| read_env(&name.to_ascii_uppercase())).unwrap_or_default());
        let rest = match url.trim().split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
            Some(_) => return Err(InvalidProxyUrl),
            None if url.trim().is_empty() => return Ok(None),
            None => url.trim(),
        };
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        let auth_header = user.map_or_else(String::new, |user| {
            let credentials = BASE64_STANDARD.encode(percent_decode_str(user).collect::<Vec<u8>>());
            format!("proxy-authorization: Basic {credentials}\r\n")
        });
        let entries = no_proxy.split([',', ' ']).map(|entry| entry.trim().trim_start_matches("*."));
        let no_proxy = entries.map(normalize_host).filter(|entry| !entry.is_empty()).collect();
        Ok(Some(Self { address: parse_address(rest).ok_or(InvalidProxyUrl)?, auth_header, no_proxy }))
    }

    /// Reads the environment of this process. An invalid value is logged and ignored.
    pub fn from_env_or_warn() -> Option<Self> {
        Self::from_env(|name| std::env::var(name).ok()).unwrap_or_else(|InvalidProxyUrl| {
            tracing::warn!("ignoring invalid HTTPS_PROXY: expected a URL such as http://proxy.example:3128");
            None
        })
    }

    /// Returns `true` if `NO_PROXY` matches the host or one of the addresses that it resolves to.
    pub fn is_bypassed(&self, host: &str, resolved: impl IntoIterator<Item = IpAddr>) -> bool {
        let host = normalize_host(host);
        let literal = host.parse::<IpAddr>().ok();
        let addresses: Vec<IpAddr> = resolved.into_iter().chain(literal).collect();
        self.no_proxy.iter().any(|entry| {
            let is_in_domain = literal.is_none() && host.ends_with(&format!(".{entry}"));
            let is_in_network = addresses.iter().any(|ip| network_contains(entry, *ip) == Some(true));
            entry == "*" || *entry == host || is_in_domain || is_in_network
        })
    }

    /// Returns `true` if a request for `uri` goes through the proxy. The local host is reached directly.
    pub(crate) fn applies_to(&self, uri: &Uri) -> bool {
        let host = normalize_host(uri.host().unwrap_or_default());
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        uri.scheme_str() == Some("https") && !is_local && !self.is_bypassed(&host, [])
    }

    /// Turns `stream`, a new connection to the proxy, into a tunnel to a host. The caller sets the deadline.
    ///
    /// # Errors
    /// Fails if the connection breaks or the proxy rejects the request.
    pub async fn open_tunnel<S>(&self, mut stream: S, host: &str, port: u16) -> io::Result<S>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let request =
            format!("CONNECT {host}:{port} HTTP/1.1\r\nhost: {host}:{port}\r\n{}\r\n", self.auth_header);
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        // Read byte by byte, because any data after the response belongs to the endpoint.
        while !response.ends_with(b"\r\n\r\n") {
            if response.len() == MAX_RESPONSE_BYTES {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the proxy's response headers are too large",
                ));
            }
            response.push(stream.read_u8().await?);
        }
        let response = String::from_utf8_lossy(&response);
        let status = response
            .lines()
            .next()
            .and_then(|line| line.split_once(' '))
            .map_or("an invalid status line", |(_, status_text)| status_text);
        if status.starts_with('2') {
            return Ok(stream);
        }
        Err(io::Error::other(format!("the proxy responded with {status}")))
    }
}

/// Converts a URL without its scheme and credentials to `host:port`.
fn parse_address(text: &str) -> Option<String> {
    let uri: Uri = format!("http://{text}").parse().ok()?;
    let host = uri.host().filter(|host| !host.is_empty())?;
    let port =
        if uri.authority()?.as_str() == host { 80 } else { uri.port_u16().filter(|port| *port > 0)? };
    Some(format!("{host}:{port}"))
}

fn normalize_host(host: &str) -> String {
    host.trim_matches(['[', ']', '.']).to_ascii_lowercase()
}

/// Returns whether `network` contains `address`, or `None` if it is neither an address nor a CIDR block of
/// the same address family.
fn network_contains(network: &str, address: IpAddr) -> Option<bool> {
    let Some((base, prefix)) = network.split_once('/') else {
        return Some(network.parse::<IpAddr>().ok()?.to_canonical() == address.to_canonical());
    };
    let common_bits = match (base.parse().ok()?, address.to_canonical()) {
        (IpAddr::V4(base), IpAddr::V4(address)) => (base.to_bits() ^ address.to_bits()).leading_zeros(),
        (IpAddr::V6(base), IpAddr::V6(address)) => (base.to_bits() ^ address.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(common_bits >= prefix.parse::<u32>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str, no_proxy: &str) -> Result<Option<HttpProxy>, InvalidProxyUrl> {
        HttpProxy::from_env(|name| match name {
            "HTTPS_PROXY" => Some(url.to_owned()),
            "no_proxy" => Some(no_proxy.to_owned()),
            // The lowercase variable takes precedence.
            "NO_PROXY" => Some("*".to_owned()),
            _ => None,
        })
    }

    #[test]
    fn proxy_is_read_from_standard_environment_variables() {
        for (url, address, header) in [
            ("HTTP://proxy.example:3128", "proxy.example:3128", ""),
            (" proxy.example:3128/", "proxy.example:3128", ""),
            ("http://[::1]", "[::1]:80", ""),
            ("http://me:p%40ss@10.0.0.1", "10.0.0.1:80", "proxy-authorization: Basic bWU6cEBzcw==\r\n"),
        ] {
            let proxy = parse(url, "").unwrap().unwrap();
            assert_eq!((proxy.address.as_str(), proxy.auth_header.as_str()), (address, header));
        }
        assert!(parse(" ", "").unwrap().is_none());
    }

    #[test]
    fn invalid_proxy_url_is_rejected() {
        for url in ["https://proxy.example", "socks5://a:1", "a:port", "a:0", "a:70000", ":1", "http://"] {
            assert!(parse(url, "").is_err(), "{url}");
        }
    }

    #[test]
    fn proxy_applies_to_remote_https_hosts_outside_no_proxy() {
        let proxy = parse("proxy:3128", "Shop.test, .corp,*.lan,10.0.0.0/8,2001:db8::0:1,").unwrap().unwrap();
        for (uri, applies) in [
            ("https://s3.test", true),
            ("https://workshop.test", true),
            ("https://11.0.0.1", true),
            ("https://shop.test.", false),
            ("https://s3.shop.test:9000", false),
            ("https://a.corp", false),
            ("https://a.lan", false),
            ("https://10.1.2.3", false),
            ("https://[2001:db8::1]", false),
            ("https://localhost", false),
            ("https://[::1]:9000", false),
            ("http://s3.test", false),
        ] {
            assert_eq!(proxy.applies_to(&uri.parse().unwrap()), applies, "{uri}");
        }
    }

    #[test]
    fn no_proxy_matches_resolved_addresses() {
        for (no_proxy, is_bypassed) in [
            ("192.0.2.0/24", true),
            ("192.0.2.7", true),
            ("*", true),
            ("a, *", true),
            ("192.0.2.8", false),
            ("", false),
        ] {
            let proxy = parse("proxy:3128", no_proxy).unwrap().unwrap();
            for address in ["192.0.2.7", "::ffff:192.0.2.7"] {
                let address: IpAddr = address.parse().unwrap();
                assert_eq!(proxy.is_bypassed("hooks.test", [address]), is_bypassed, "{no_proxy}");
            }
        }
    }
}
