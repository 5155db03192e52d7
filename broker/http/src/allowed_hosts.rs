//! Validates the `Host` header of browser requests to prevent DNS rebinding.
//!
//! The owner of a domain can point it at this broker after a browser has loaded a page from that domain. The
//! browser then treats the page and the broker as one site, so `Origin` reveals nothing. `Host` does, because
//! a page cannot change it. Other clients choose their server themselves, so they may use any name.

use std::net::IpAddr;

use api::Api;
use http::{HeaderMap, StatusCode, header};

use super::problem_json::HttpProblem;

/// Domain suffixes that cannot be registered on the internet, just like names without a dot. They are
/// reserved by RFC 6761, 6762 and 8375, and `internal` by ICANN.
const PRIVATE_SUFFIXES: [&str; 4] = [".localhost", ".local", ".home.arpa", ".internal"];

/// The host names that browsers may use for this broker.
pub(super) struct AllowedHosts {
    /// The entries of `http.hosts`: an exact name, or `*` followed by a suffix.
    configured: Vec<String>,
    api: Api,
}

impl AllowedHosts {
    pub(super) fn new(configured: &[String], api: &Api) -> Self {
        Self { configured: configured.iter().map(|name| normalize(name)).collect(), api: api.clone() }
    }

    /// Rejects a request that may have been sent by a page of another site.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), HttpProblem> {
        let name = host_name(header_str(headers, header::HOST.as_str()));
        let is_allowed = !may_be_plain_http_browser(headers)
            || is_private(&name)
            || self.configured.iter().any(|configured| matches_pattern(configured, &name))
            || self.api.routing.is_advertised(&name);
        if is_allowed {
            return Ok(());
        }
        let message =
            format!("host name {name} is not allowed for browser requests (DNS rebinding protection)");
        let hint = format!("if this name belongs to the broker, set http.hosts: {name}");
        Err(HttpProblem::invalid(message, hint).with_status(StatusCode::FORBIDDEN))
    }
}

/// Returns true if the request may come from a web page over plain HTTP. Browsers always send
/// `Accept-Language`: a page can change it but not omit it. Over HTTPS the certificate already proves the
/// name, and only then do browsers send `Sec-Fetch-Mode` or an `https` origin.
fn may_be_plain_http_browser(headers: &HeaderMap) -> bool {
    let is_https = headers.contains_key("sec-fetch-mode")
        || header_str(headers, header::ORIGIN.as_str()).starts_with("https://");
    !is_https && (headers.contains_key(header::ACCEPT_LANGUAGE) || headers.contains_key(header::ORIGIN))
}

/// Returns true for hosts that an outsider cannot point at the broker: IP addresses and names outside the
/// public DNS.
fn is_private(name: &str) -> bool {
    name.parse::<IpAddr>().is_ok()
        || !name.contains('.')
        || PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

fn matches_pattern(configured: &str, name: &str) -> bool {
    configured.strip_prefix('*').map_or(configured == name, |suffix| name.ends_with(suffix))
}

/// Returns the normalized name in a `Host` header, without the port.
fn host_name(host: &str) -> String {
    let name = match host.strip_prefix('[') {
        Some(address) => address.split(']').next(),
        None => host.split(':').next(),
    };
    normalize(name.unwrap_or_default())
}

fn normalize(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

fn header_str<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    fn is_browser(headers: &[(&'static str, &'static str)]) -> bool {
        let pair = |(name, value): &(&'static str, &'static str)| {
            (HeaderName::from_static(name), HeaderValue::from_static(value))
        };
        may_be_plain_http_browser(&headers.iter().map(pair).collect())
    }

    /// Uses the headers that Chromium, curl and Node send.
    #[test]
    fn plain_http_browser_is_distinguished_from_other_clients() {
        let (languages, agent) = (("accept-language", "en"), ("user-agent", "curl/8.14.1"));
        assert!(!is_browser(&[agent, ("accept", "*/*")]));
        assert!(is_browser(&[languages]), "a GET from a page");
        assert!(is_browser(&[("accept-language", ""), agent]), "a page that spoofs its headers");
        assert!(is_browser(&[("origin", "http://evil.example:8080")]));
        assert!(!is_browser(&[("accept-language", "*"), ("sec-fetch-mode", "cors")]), "Node, or https");
        assert!(
            !is_browser(&[languages, ("origin", "https://altair.example.com")]),
            "a WebSocket over HTTPS"
        );
    }

    #[test]
    fn only_public_names_need_to_be_configured() {
        for host in [
            "localhost:8080",
            "127.0.0.1:8080",
            "[::1]:8080",
            "Altair-1",
            "a.LOCAL.:80",
            "x.svc.cluster.local",
        ] {
            assert!(is_private(&host_name(host)), "{host}");
        }
        for host in
            ["evil.example:8080", "127.0.0.1.evil.example", "local.evil.example.", "evillocal.example"]
        {
            assert!(!is_private(&host_name(host)), "{host}");
        }
    }

    #[test]
    fn configured_host_matches_exactly_or_by_wildcard() {
        let is_listed =
            |configured: &str, host: &str| matches_pattern(&normalize(configured), &host_name(host));
        assert!(is_listed("Altair.example.com", "altair.example.com:8080"));
        assert!(!is_listed("example.com", "altair.example.com"));
        assert!(
            is_listed("*.example.com", "altair.example.com.")
                && !is_listed("*.example.com", "evilexample.com")
        );
        assert!(is_listed("*", "anything.example"));
    }
}
