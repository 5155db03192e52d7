//! The HTTP proxy through which the broker reaches endpoints on the public internet, configured by
//! environment variables.
//!
//! | Variable | Value |
//! |---|---|
//! | `HTTPS_PROXY` | `http://proxy.example:3128`, with `user:password@` before the host for authentication |
//! | `NO_PROXY` | comma-separated exceptions: `shop.example` (including subdomains), `10.0.0.0/8`, or `*` |
//!
//! The lowercase variables take precedence. The proxy is used only for HTTPS endpoints, and resolves their
//! host names itself.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use engine::runtime::{BoxStream, Net};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::allow_list::AllowList;
use super::url::{EndpointUrl, Host};

/// Timeout for connecting to the proxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of the proxy's response to `CONNECT`, in bytes.
const MAX_RESPONSE_BYTES: usize = 8 << 10;

/// An HTTP proxy that opens tunnels with `CONNECT` (RFC 9110, 9.3.6).
pub struct Proxy {
    /// The proxy's host and port.
    address: String,
    /// The `proxy-authorization` header line, or empty if no credentials are configured.
    auth_header: String,
    /// The hosts that are reached without the proxy (`NO_PROXY`).
    no_proxy: AllowList,
}

impl Proxy {
    /// Reads the proxy configuration from the environment, using `read_env` to look up each variable.
    pub fn from_env(read_env: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let read_either = |lowercase: &str, uppercase: &str| {
            let value = read_env(lowercase).or_else(|| read_env(uppercase)).unwrap_or_default();
            value.trim().to_owned()
        };
        let (proxy, exceptions) =
            (read_either("https_proxy", "HTTPS_PROXY"), read_either("no_proxy", "NO_PROXY"));
        if proxy.is_empty() || exceptions == "*" {
            return None;
        }
        let rest = proxy.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("http"));
        let rest = rest.map_or(proxy.as_str(), |(_, rest)| rest);
        let (user, authority) =
            rest.rsplit_once('@').map_or((None, rest), |(user, authority)| (Some(user), authority));
        let Ok(EndpointUrl { host, port, .. }) = format!("http://{authority}").parse() else {
            tracing::warn!("ignoring invalid HTTPS_PROXY: expected a URL such as http://proxy.example:3128");
            return None;
        };
        let credentials =
            user.map(|user| BASE64_STANDARD.encode(percent_decode_str(user).collect::<Vec<u8>>()));
        let names =
            exceptions.split([',', ' ']).map(|name| name.trim_start_matches("*.").trim_start_matches('.'));
        let direct: Vec<String> = names.flat_map(|name| [name.to_owned(), format!("*.{name}")]).collect();
        Some(Self {
            address: format!("{host}:{port}"),
            auth_header: credentials
                .map(|credentials| format!("proxy-authorization: Basic {credentials}\r\n"))
                .unwrap_or_default(),
            no_proxy: AllowList::new(&direct),
        })
    }

    /// Opens a tunnel to the host of the URL `address`. Returns `None` if the host is reached directly, as
    /// the local host always is.
    ///
    /// # Errors
    /// The future fails if the proxy is unreachable or rejects the request.
    pub fn tunnel<'a>(
        &'a self,
        net: &'a dyn Net,
        address: &str,
    ) -> Option<BoxFuture<'a, io::Result<BoxStream>>> {
        let url: EndpointUrl = address.parse().ok()?;
        let (addresses, is_local) = match &url.host {
            Host::Address(address) => (vec![SocketAddr::new(*address, url.port)], address.is_loopback()),
            Host::Name(name) => (Vec::new(), name == "localhost"),
        };
        let is_proxied = !is_local && self.applies_to(&url, &addresses);
        is_proxied.then(|| async move { self.connect(net, &url.host, url.port).await }.boxed())
    }

    /// Returns `true` if an endpoint with these addresses is reached through the proxy.
    pub(crate) fn applies_to(&self, url: &EndpointUrl, addresses: &[SocketAddr]) -> bool {
        url.is_https && !self.no_proxy.matches(&url.host, addresses)
    }

    /// Opens a tunnel to a host through the proxy.
    ///
    /// # Errors
    /// Fails if the proxy is unreachable or rejects the request.
    pub(crate) async fn connect(&self, net: &dyn Net, host: &Host, port: u16) -> io::Result<BoxStream> {
        let mut stream = net.connect(&self.address, CONNECT_TIMEOUT).await?;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_from(proxy: &str, exceptions: &str) -> Option<Proxy> {
        Proxy::from_env(|name| match name {
            "HTTPS_PROXY" => Some(proxy.to_owned()),
            "no_proxy" => Some(exceptions.to_owned()),
            _ => None,
        })
    }

    #[test]
    fn proxy_is_read_from_standard_environment_variables() {
        for (text, address, credentials) in [
            ("http://proxy.example:3128", "proxy.example:3128", ""),
            ("proxy.example:3128/", "proxy.example:3128", ""),
            ("http://me:p%40ss@10.0.0.1", "10.0.0.1:80", "bWU6cEBzcw=="),
        ] {
            let proxy = proxy_from(text, "").unwrap();
            assert_eq!(proxy.address, address, "{text}");
            assert!(
                proxy.auth_header.contains(credentials)
                    && proxy.auth_header.is_empty() == credentials.is_empty(),
                "{text}"
            );
        }
        for (text, exceptions) in
            [("", ""), ("https://proxy.example", ""), ("socks5://a:1", ""), ("a:1", "*")]
        {
            assert!(proxy_from(text, exceptions).is_none(), "{text}");
        }
    }

    #[test]
    fn no_proxy_hosts_are_reached_directly() {
        let proxy = proxy_from("proxy:3128", "shop.example, .corp,*.lan,1.1.1.0/24").unwrap();
        for (url, address, is_proxied) in [
            ("https://hooks.example", "1.2.3.4", true),
            ("http://hooks.example", "1.2.3.4", false),
            ("https://shop.example", "1.2.3.4", false),
            ("https://a.shop.example", "1.2.3.4", false),
            ("https://ashop.example", "1.2.3.4", true),
            ("https://a.corp", "1.2.3.4", false),
            ("https://a.lan", "1.2.3.4", false),
            ("https://one.example", "1.1.1.1", false),
        ] {
            let address = SocketAddr::new(address.parse().unwrap(), 443);
            assert_eq!(proxy.applies_to(&url.parse().unwrap(), &[address]), is_proxied, "{url}");
        }
    }
}
