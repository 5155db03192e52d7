//! The names under which browsers may come.
//!
//! Whoever owns a name can point it at this broker after a browser has loaded a page from there (DNS rebinding). To the browser page
//! and broker are then one site, and `Origin` tells nothing. `Host` does: no page can change it. Other programs decide for
//! themselves whom they ask, so they may use any name.

use std::net::IpAddr;

use api::Api;
use http::{HeaderMap, StatusCode, header};

use super::problem::Problem;

/// What a name ends with that belongs to nobody on the internet, like each name without a dot: RFC 6761, 6762 and 8375, and
/// `internal`, which ICANN gives to nobody.
const PRIVATE: [&str; 4] = [".localhost", ".local", ".home.arpa", ".internal"];

/// Which names are the broker's.
pub(super) struct Hosts {
    /// Those of the settings: a name, or `*` and the end of all that are meant.
    listed: Vec<String>,
    api: Api,
}

impl Hosts {
    pub(super) fn new(listed: &[String], api: &Api) -> Self {
        Self { listed: listed.iter().map(|name| plain(name)).collect(), api: api.clone() }
    }

    /// Refuses a request that a page of another site may have sent.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let name = name_of(text(headers, header::HOST.as_str()));
        let is_known = !may_be_of_page(headers)
            || is_private(&name)
            || self.listed.iter().any(|listed| fits(listed, &name))
            || self.api.is_advertised(&name);
        if is_known {
            return Ok(());
        }
        let message =
            format!("host name {name} is not allowed for browser requests (DNS rebinding protection)");
        let hint = format!("if this name belongs to the broker, set http.hosts: {name}");
        Err(Problem::invalid(message, hint).with_status(StatusCode::FORBIDDEN))
    }
}

/// Browsers tell each server their languages; a page can choose them, but not leave them out. Over https the certificate proves
/// the name already, and only there do browsers send `Sec-Fetch-Mode`, or an `Origin` with https.
fn may_be_of_page(headers: &HeaderMap) -> bool {
    let is_proven = headers.contains_key("sec-fetch-mode")
        || text(headers, header::ORIGIN.as_str()).starts_with("https://");
    !is_proven && (headers.contains_key(header::ACCEPT_LANGUAGE) || headers.contains_key(header::ORIGIN))
}

/// True for what cannot be pointed at the broker from outside: addresses, and names that the internet does not know.
fn is_private(name: &str) -> bool {
    name.parse::<IpAddr>().is_ok() || !name.contains('.') || PRIVATE.iter().any(|end| name.ends_with(end))
}

fn fits(listed: &str, name: &str) -> bool {
    listed.strip_prefix('*').map_or(listed == name, |end| name.ends_with(end))
}

/// The name in a `Host` header, without its port.
fn name_of(host: &str) -> String {
    let name = match host.strip_prefix('[') {
        Some(address) => address.split(']').next(),
        None => host.split(':').next(),
    };
    plain(name.unwrap_or_default())
}

fn plain(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    fn is_of_page(headers: &[(&'static str, &'static str)]) -> bool {
        let pair = |(name, value): &(&'static str, &'static str)| {
            (HeaderName::from_static(name), HeaderValue::from_static(value))
        };
        may_be_of_page(&headers.iter().map(pair).collect())
    }

    /// Method: the headers that Chromium, curl and Node send.
    #[test]
    fn a_page_is_told_from_other_programs_and_from_https() {
        let (languages, agent) = (("accept-language", "en"), ("user-agent", "curl/8.14.1"));
        assert!(!is_of_page(&[agent, ("accept", "*/*")]));
        assert!(is_of_page(&[languages]), "a GET from a page");
        assert!(is_of_page(&[("accept-language", ""), agent]), "a page that spoofs its headers");
        assert!(is_of_page(&[("origin", "http://evil.example:8080")]));
        assert!(!is_of_page(&[("accept-language", "*"), ("sec-fetch-mode", "cors")]), "Node, or https");
        assert!(
            !is_of_page(&[languages, ("origin", "https://altair.example.com")]),
            "a WebSocket over HTTPS"
        );
    }

    #[test]
    fn only_names_that_anybody_can_own_have_to_be_known() {
        for host in [
            "localhost:8080",
            "127.0.0.1:8080",
            "[::1]:8080",
            "Altair-1",
            "a.LOCAL.:80",
            "x.svc.cluster.local",
        ] {
            assert!(is_private(&name_of(host)), "{host}");
        }
        for host in
            ["evil.example:8080", "127.0.0.1.evil.example", "local.evil.example.", "evillocal.example"]
        {
            assert!(!is_private(&name_of(host)), "{host}");
        }
    }

    #[test]
    fn a_listed_name_stands_for_itself_or_for_all_below() {
        let is_listed = |listed: &str, host: &str| fits(&plain(listed), &name_of(host));
        assert!(is_listed("Altair.example.com", "altair.example.com:8080"));
        assert!(!is_listed("example.com", "altair.example.com"));
        assert!(
            is_listed("*.example.com", "altair.example.com.")
                && !is_listed("*.example.com", "evilexample.com")
        );
        assert!(is_listed("*", "anything.example"));
    }
}
