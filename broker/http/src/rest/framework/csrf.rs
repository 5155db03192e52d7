//! Cross-site request forgery (CSRF) protection: pages of other sites must not write through the browser of a
//! user who can reach the broker.

use http::request::Parts;
use http::{HeaderMap, Method, StatusCode, header};

use crate::problem_json::HttpProblem;

/// The content types that an HTML form can send to any site without a CORS preflight.
const FORM_CONTENT_TYPES: [&str; 3] =
    ["application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];

/// An HTML form cannot send headers with this prefix.
const CUSTOM_HEADER_PREFIX: &str = "altair-";

/// Rejects a write or upgrade that may come from a page of another site. Browsers send `Origin` with every
/// such request; other clients do not send it.
pub(crate) fn check(head: &Parts) -> Result<(), HttpProblem> {
    let headers = &head.headers;
    let is_read_only =
        matches!(head.method, Method::GET | Method::HEAD) && !headers.contains_key(header::UPGRADE);
    let Some(origin) = headers.get(header::ORIGIN).filter(|_| !is_read_only) else { return Ok(()) };
    let origin = origin.to_str().unwrap_or_default();
    let host = header_str(headers, header::HOST.as_str());
    if !is_same_origin(origin, host) {
        return Err(forbidden(
            "cross-origin writes are not allowed",
            "send the request from a page served by this broker",
        ));
    }
    if head.method == Method::POST && is_form_submission(headers) {
        let message = "HTML form submissions are not allowed";
        return Err(forbidden(message, "set Content-Type to the type of the body, such as application/json"));
    }
    Ok(())
}

/// Returns true if `origin` refers to `host`. A proxy may forward the host unchanged, always add the port, or
/// remove it.
fn is_same_origin(origin: &str, host: &str) -> bool {
    let Some((scheme, authority)) = origin.split_once("://") else { return false };
    let default_port = if scheme.eq_ignore_ascii_case("https") { "443" } else { "80" };
    let ((name, port), (host_name, host_port)) = (split_host_port(authority), split_host_port(host));
    !name.is_empty()
        && name.eq_ignore_ascii_case(host_name)
        && host_port.is_none_or(|host_port| host_port == port.unwrap_or(default_port))
}

/// Splits an authority into host and port. IPv6 addresses are in brackets.
fn split_host_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => (name, Some(port)),
        _ => (authority, None),
    }
}

fn is_form_submission(headers: &HeaderMap) -> bool {
    let content_type =
        header_str(headers, header::CONTENT_TYPE.as_str()).split(';').next().unwrap_or_default().trim();
    let has_custom_header = headers.keys().any(|name| name.as_str().starts_with(CUSTOM_HEADER_PREFIX));
    !has_custom_header
        && FORM_CONTENT_TYPES.iter().any(|form_type| content_type.eq_ignore_ascii_case(form_type))
}

fn header_str<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn forbidden(message: &str, hint: &str) -> HttpProblem {
    HttpProblem::invalid(message, hint).with_status(StatusCode::FORBIDDEN)
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn is_allowed(method: Method, headers: &[(&str, &str)]) -> bool {
        let mut request = Request::builder().method(method).header("host", "broker:8080");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        check(&request.body(()).unwrap().into_parts().0).is_ok()
    }

    #[test]
    fn cross_origin_and_form_writes_are_rejected() {
        let (same_origin, cross_origin) =
            (("origin", "http://broker:8080"), ("origin", "http://evil.example"));
        let (json, plain) =
            (("content-type", "application/json"), ("content-type", "text/plain; charset=utf-8"));
        assert!(is_allowed(Method::POST, &[plain]), "curl sends no Origin");
        assert!(is_allowed(Method::POST, &[same_origin, json]));
        assert!(!is_allowed(Method::POST, &[same_origin, plain]));
        assert!(is_allowed(Method::POST, &[same_origin, plain, ("altair-key", "7")]));
        assert!(
            !is_allowed(Method::POST, &[cross_origin, json]) && !is_allowed(Method::DELETE, &[cross_origin])
        );
        assert!(!is_allowed(Method::POST, &[("origin", "null"), json]));
        assert!(is_allowed(Method::GET, &[cross_origin]), "the browser hides the response from the page");
        assert!(!is_allowed(Method::GET, &[cross_origin, ("upgrade", "websocket")]));
    }

    #[test]
    fn origin_matches_when_proxy_adds_or_removes_port() {
        for (origin, host) in [
            ("https://shop.example", "shop.example:443"),
            ("http://shop.example", "Shop.example:80"),
            ("https://shop.example:8443", "shop.example"),
            ("https://shop.example:8443", "shop.example:8443"),
            ("http://[::1]:8080", "[::1]:8080"),
            ("http://[::1]", "[::1]:80"),
        ] {
            assert!(is_same_origin(origin, host), "{origin} {host}");
        }
        for (origin, host) in [
            ("https://shop.example", "shop.example:80"),
            ("https://shop.example:8443", "shop.example:443"),
            ("https://evil.example", "shop.example"),
            ("http://[::2]:80", "[::1]:80"),
            ("null", ""),
            ("http://", ""),
        ] {
            assert!(!is_same_origin(origin, host), "{origin} {host}");
        }
    }
}
