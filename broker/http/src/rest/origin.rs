//! Cross-site request forgery (CSRF) protection: pages of other sites must not write through the browser of a
//! user who can reach the broker.

use http::request::Parts;
use http::{HeaderMap, Method, StatusCode, header};

use crate::problem::Problem;

/// The content types that an HTML form can send to any site without a CORS preflight.
const OF_FORMS: [&str; 3] = ["application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];

/// An HTML form cannot send headers with this prefix.
const OWN_HEADERS: &str = "altair-";

/// Rejects a write or upgrade that may come from a page of another site. Browsers send `Origin` with every
/// such request; other clients do not send it.
pub(super) fn check(head: &Parts) -> Result<(), Problem> {
    let headers = &head.headers;
    let is_reading =
        matches!(head.method, Method::GET | Method::HEAD) && !headers.contains_key(header::UPGRADE);
    let Some(origin) = headers.get(header::ORIGIN).filter(|_| !is_reading) else { return Ok(()) };
    let origin = origin.to_str().unwrap_or_default();
    let host = text(headers, header::HOST.as_str());
    if !is_own(origin, host) {
        return Err(refused(
            "cross-origin writes are not allowed",
            "send the request from a page served by this broker",
        ));
    }
    if head.method == Method::POST && is_of_form(headers) {
        let message = "HTML form submissions are not allowed";
        return Err(refused(message, "set Content-Type to the type of the body, such as application/json"));
    }
    Ok(())
}

/// Returns true if `origin` refers to `host`. A proxy may forward the host unchanged, always add the port, or
/// remove it.
fn is_own(origin: &str, host: &str) -> bool {
    let Some((scheme, site)) = origin.split_once("://") else { return false };
    let usual = if scheme.eq_ignore_ascii_case("https") { "443" } else { "80" };
    let ((name, port), (own, own_port)) = (parts(site), parts(host));
    !name.is_empty()
        && name.eq_ignore_ascii_case(own)
        && own_port.is_none_or(|own_port| own_port == port.unwrap_or(usual))
}

/// Splits an authority into host and port. IPv6 addresses are in brackets.
fn parts(site: &str) -> (&str, Option<&str>) {
    match site.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => (name, Some(port)),
        _ => (site, None),
    }
}

fn is_of_form(headers: &HeaderMap) -> bool {
    let kind = text(headers, header::CONTENT_TYPE.as_str()).split(';').next().unwrap_or_default().trim();
    let has_own = headers.keys().any(|name| name.as_str().starts_with(OWN_HEADERS));
    !has_own && OF_FORMS.iter().any(|of_form| kind.eq_ignore_ascii_case(of_form))
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn refused(message: &str, hint: &str) -> Problem {
    Problem::invalid(message, hint).with_status(StatusCode::FORBIDDEN)
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn is_taken(method: Method, headers: &[(&str, &str)]) -> bool {
        let mut request = Request::builder().method(method).header("host", "broker:8080");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        check(&request.body(()).unwrap().into_parts().0).is_ok()
    }

    #[test]
    fn only_the_brokers_own_page_writes_and_never_by_a_form() {
        let (own, other) = (("origin", "http://broker:8080"), ("origin", "http://evil.example"));
        let (json, plain) =
            (("content-type", "application/json"), ("content-type", "text/plain; charset=utf-8"));
        assert!(is_taken(Method::POST, &[plain]), "curl sends no Origin");
        assert!(is_taken(Method::POST, &[own, json]));
        assert!(!is_taken(Method::POST, &[own, plain]));
        assert!(is_taken(Method::POST, &[own, plain, ("altair-key", "7")]));
        assert!(!is_taken(Method::POST, &[other, json]) && !is_taken(Method::DELETE, &[other]));
        assert!(!is_taken(Method::POST, &[("origin", "null"), json]));
        assert!(is_taken(Method::GET, &[other]), "the browser hides the response from the page");
        assert!(!is_taken(Method::GET, &[other, ("upgrade", "websocket")]));
    }

    #[test]
    fn a_proxy_may_add_or_leave_out_the_port() {
        for (origin, host) in [
            ("https://shop.example", "shop.example:443"),
            ("http://shop.example", "Shop.example:80"),
            ("https://shop.example:8443", "shop.example"),
            ("https://shop.example:8443", "shop.example:8443"),
            ("http://[::1]:8080", "[::1]:8080"),
            ("http://[::1]", "[::1]:80"),
        ] {
            assert!(is_own(origin, host), "{origin} {host}");
        }
        for (origin, host) in [
            ("https://shop.example", "shop.example:80"),
            ("https://shop.example:8443", "shop.example:443"),
            ("https://evil.example", "shop.example"),
            ("http://[::2]:80", "[::1]:80"),
            ("null", ""),
            ("http://", ""),
        ] {
            assert!(!is_own(origin, host), "{origin} {host}");
        }
    }
}
