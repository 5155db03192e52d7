//! The proxy through which a broker reaches endpoints on the public internet, if its environment names one.
//!
//! | variable | what it has |
//! |---|---|
//! | `HTTPS_PROXY` | `http://proxy.example:3128`, with `user:password@` before the host if the proxy wants that |
//! | `NO_PROXY` | who is reached without it, separated by commas: `shop.example` with all below it, `10.0.0.0/8`, or `*` |
//!
//! The same in small letters counts first. Such a proxy serves endpoints with https only, and finds their addresses by itself.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use engine::runtime::{BoxStream, Net};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::allow::AllowList;
use super::url::{EndpointUrl, Host};

/// The longest that a proxy may take to accept a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// Largest answer of a proxy before it connects. Unit: bytes.
const ANSWER_BYTES_MAX: usize = 8 << 10;

/// A proxy that connects (RFC 9110, 9.3.6).
pub struct Proxy {
    /// Its host and port.
    address: String,
    /// The header that says who asks; empty = the proxy does not want to know.
    login: String,
    /// Who is reached without it.
    direct: AllowList,
}

impl Proxy {
    /// The proxy that the environment names, which `variable` reads.
    pub fn named(variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let either = |small: &str, large: &str| {
            let found = variable(small).or_else(|| variable(large)).unwrap_or_default();
            found.trim().to_owned()
        };
        let (proxy, except) = (either("https_proxy", "HTTPS_PROXY"), either("no_proxy", "NO_PROXY"));
        if proxy.is_empty() || except == "*" {
            return None;
        }
        let rest = proxy.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("http"));
        let rest = rest.map_or(proxy.as_str(), |(_, rest)| rest);
        let (user, place) = rest.rsplit_once('@').map_or((None, rest), |(user, place)| (Some(user), place));
        let Ok(EndpointUrl { host, port, .. }) = format!("http://{place}").parse() else {
            tracing::warn!("ignoring invalid HTTPS_PROXY: expected a URL such as http://proxy.example:3128");
            return None;
        };
        let login = user.map(|user| BASE64_STANDARD.encode(decoded(user)));
        let names =
            except.split([',', ' ']).map(|name| name.trim_start_matches("*.").trim_start_matches('.'));
        let direct: Vec<String> = names.flat_map(|name| [name.to_owned(), format!("*.{name}")]).collect();
        Some(Self {
            address: format!("{host}:{port}"),
            login: login.map(|login| format!("proxy-authorization: Basic {login}\r\n")).unwrap_or_default(),
            direct: AllowList::new(&direct),
        })
    }

    /// A connection that the proxy makes to whom an address names; `None` if it is reached without the proxy, as this machine always is.
    ///
    /// # Errors
    /// What the proxy says, or whoever knows that it is not there.
    pub fn tunnel<'a>(
        &'a self,
        net: &'a dyn Net,
        address: &str,
    ) -> Option<BoxFuture<'a, io::Result<BoxStream>>> {
        let url: EndpointUrl = address.parse().ok()?;
        let (addresses, is_here) = match &url.host {
            Host::Address(address) => (vec![SocketAddr::new(*address, url.port)], address.is_loopback()),
            Host::Name(name) => (Vec::new(), name == "localhost"),
        };
        let is_served = !is_here && self.serves(&url, &addresses);
        is_served.then(|| async move { self.connect(net, &url.host, url.port).await }.boxed())
    }

    /// True if an endpoint with these addresses is reached through it.
    pub(crate) fn serves(&self, url: &EndpointUrl, addresses: &[SocketAddr]) -> bool {
        url.is_https && !self.direct.has_any(&url.host, addresses)
    }

    /// A connection to a host that the proxy made.
    ///
    /// # Errors
    /// What the proxy says, or whoever knows that it is not there.
    pub(crate) async fn connect(&self, net: &dyn Net, host: &Host, port: u16) -> io::Result<BoxStream> {
        let mut stream = net.connect(&self.address, CONNECT_WITHIN).await?;
        let request = format!("CONNECT {host}:{port} HTTP/1.1\r\nhost: {host}:{port}\r\n{}\r\n", self.login);
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        // What stands behind the answer belongs to the endpoint.
        while !answer.ends_with(b"\r\n\r\n") {
            if answer.len() == ANSWER_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the proxy's response headers are too large",
                ));
            }
            answer.push(stream.read_u8().await?);
        }
        let answer = String::from_utf8_lossy(&answer);
        let status = answer
            .lines()
            .next()
            .and_then(|line| line.split_once(' '))
            .map_or("an invalid status line", |(_, said)| said);
        if status.starts_with('2') {
            return Ok(stream);
        }
        Err(io::Error::other(format!("the proxy responded with {status}")))
    }
}

/// Percent-encoded text as it was meant.
#[must_use]
pub fn decoded(text: &str) -> Vec<u8> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let [first, after @ ..] = rest {
        let code = after.split_at_checked(2).filter(|_| *first == b'%');
        let code = code.and_then(|(code, after)| {
            Some((u8::from_str_radix(std::str::from_utf8(code).ok()?, 16).ok()?, after))
        });
        let (byte, after) = code.unwrap_or((*first, after));
        bytes.push(byte);
        rest = after;
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(proxy: &str, except: &str) -> Option<Proxy> {
        Proxy::named(|name| match name {
            "HTTPS_PROXY" => Some(proxy.to_owned()),
            "no_proxy" => Some(except.to_owned()),
            _ => None,
        })
    }

    #[test]
    fn the_usual_variables_name_a_proxy() {
        for (text, address, login) in [
            ("http://proxy.example:3128", "proxy.example:3128", ""),
            ("proxy.example:3128/", "proxy.example:3128", ""),
            ("http://me:p%40ss@10.0.0.1", "10.0.0.1:80", "bWU6cEBzcw=="),
        ] {
            let proxy = named(text, "").unwrap();
            assert_eq!(proxy.address, address, "{text}");
            assert!(proxy.login.contains(login) && proxy.login.is_empty() == login.is_empty(), "{text}");
        }
        for (text, except) in [("", ""), ("https://proxy.example", ""), ("socks5://a:1", ""), ("a:1", "*")] {
            assert!(named(text, except).is_none(), "{text}");
        }
    }

    #[test]
    fn who_is_left_out_is_reached_directly() {
        let proxy = named("proxy:3128", "shop.example, .corp,*.lan,1.1.1.0/24").unwrap();
        for (url, address, is_served) in [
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
            assert_eq!(proxy.serves(&url.parse().unwrap(), &[address]), is_served, "{url}");
        }
    }
}
