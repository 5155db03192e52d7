//! Routes requests to handlers and applies the checks and timeouts that all routes share.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Version, header};
use hyper::body::{Body as _, Incoming};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::allowed_hosts::AllowedHosts;
use super::problem_json::{HttpProblem, error_response, http_error_response};
use super::registry_errors;
use super::request::{HttpConnection, HttpRequest, RequestBody, RequestBodyReadError};
use super::response::{HttpResponse, ResponseBody, with_connection_close};

/// If a route accepts no body, a body up to this size is read and discarded so that the connection stays
/// usable. It must arrive within `DISCARD_BODY_TIMEOUT`.
const MAX_DISCARDED_BODY_BYTES: u64 = 64 * 1024;
const DISCARD_BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for requests that match no route.
const UNMATCHED_TIMEOUT: Duration = Duration::from_secs(10);

/// An entry in the routing table.
pub struct Route {
    method: Method,
    path: &'static str,
    /// The literal prefix of `path`, which every matching path starts with.
    prefix: &'static str,
    timeout: Duration,
    max_body_bytes: u64,
    allows_any_host: bool,
    handler: Box<dyn Fn(HttpRequest) -> BoxFuture<'static, HttpResponse> + Send + Sync>,
}

impl Route {
    /// Creates a route for `method` and `path`. HEAD requests use the GET route, and path segments can be
    /// parameters, as in `/topics/{topic}`. The first matching route wins. The response must start within
    /// `timeout`, and can then continue for as long as it makes progress.
    pub fn new(
        method: Method,
        path: &'static str,
        timeout: Duration,
        handler: impl Fn(HttpRequest) -> BoxFuture<'static, HttpResponse> + Send + Sync + 'static,
    ) -> Self {
        let prefix = path.split('{').next().unwrap_or_default().trim_end_matches('/');
        Self {
            method,
            path,
            prefix,
            timeout,
            max_body_bytes: 0,
            allows_any_host: false,
            handler: Box::new(handler),
        }
    }

    /// Accepts request bodies of up to `max_bytes`. By default a route accepts no body.
    #[must_use]
    pub fn with_body(mut self, max_bytes: u64) -> Self {
        self.max_body_bytes = max_bytes;
        self
    }

    /// Skips the `Host` check for browser requests. Intended for monitoring; do not use it for data that a
    /// page of another site must not see.
    #[must_use]
    pub fn allow_any_host(mut self) -> Self {
        self.allows_any_host = true;
        self
    }
}

/// The result of looking up a request in the routing table.
enum RouteMatch<'a> {
    Route(&'a Route, Vec<(&'static str, String)>),
    /// The path exists, but only for these other methods.
    OtherMethods(Vec<&'a Method>),
    NotFound,
}

/// Dispatches each request to its route.
pub(super) struct Router {
    /// The first matching route wins.
    pub(super) routes: Vec<Route>,
    /// The host names that browsers may use; `None` allows any.
    pub(super) hosts: Option<AllowedHosts>,
    /// Whether passwords are also accepted on unencrypted connections.
    pub(super) allow_cleartext_passwords: bool,
    /// The broker whose requests are routed, if any.
    pub(super) api: Option<api::Api>,
}

impl Router {
    /// Handles one request. Errors are returned as error responses.
    pub(super) async fn handle(
        &self,
        request: Request<Incoming>,
        connection: Arc<HttpConnection>,
    ) -> HttpResponse {
        let is_for_registry = registry_errors::is_registry_path(request.uri().path());
        let response = self.respond(request, connection).await;
        if is_for_registry { registry_errors::convert(response) } else { response }
    }

    async fn respond(&self, request: Request<Incoming>, connection: Arc<HttpConnection>) -> HttpResponse {
        if !has_valid_host_header(&request) {
            let message = "an HTTP/1.1 request must have exactly one Host header";
            return with_connection_close(http_error_response(StatusCode::BAD_REQUEST, message));
        }
        let found = self.find(request.method(), request.uri().path());
        if let Err(problem) = self.check_host(&found, &request) {
            return with_connection_close(problem.to_response());
        }
        let timeout = match &found {
            RouteMatch::Route(route, _) => route.timeout,
            _ => UNMATCHED_TIMEOUT,
        };
        // A write that times out may already have been applied, or may still be applied.
        let timeout_code =
            if request.method().is_safe() { ErrorCode::Timeout } else { ErrorCode::OutcomeUnknown };
        let accepts_passwords = connection.is_safe_for_passwords() || self.allow_cleartext_passwords;
        let send_basic_challenge = accepts_passwords && !is_browser(request.headers());
        let result = tokio::time::timeout(timeout, dispatch(found, request, connection)).await;
        let mut response = result.unwrap_or_else(|_| {
            let message = format!("request timed out after {}", format_duration(timeout));
            error_response(&ApiError::new(timeout_code, message))
        });
        if response.status() == StatusCode::UNAUTHORIZED && send_basic_challenge {
            response
                .headers_mut()
                .append(header::WWW_AUTHENTICATE, HeaderValue::from_static(BASIC_CHALLENGE));
        }
        response
    }

    fn check_host<B>(&self, found: &RouteMatch<'_>, request: &Request<B>) -> Result<(), HttpProblem> {
        match (&self.hosts, found) {
            (None, _) => Ok(()),
            (_, RouteMatch::Route(route, _)) if route.allows_any_host => Ok(()),
            (Some(hosts), _) => hosts.check(request.headers()),
        }
    }

    fn find(&self, method: &Method, path: &str) -> RouteMatch<'_> {
        let route_method = if *method == Method::HEAD { &Method::GET } else { method };
        let mut other_methods = Vec::new();
        for route in self.routes.iter().filter(|route| path.starts_with(route.prefix)) {
            let Some(parameters) = match_path(route.path, path) else { continue };
            if route.method == *route_method {
                return RouteMatch::Route(route, parameters);
            }
            other_methods.push(&route.method);
        }
        if other_methods.is_empty() { RouteMatch::NotFound } else { RouteMatch::OtherMethods(other_methods) }
    }
}

/// The Basic authentication challenge. Many clients send a password only after they receive it.
const BASIC_CHALLENGE: &str = r#"Basic realm="altair", charset="UTF-8""#;

/// Detects browsers, which get no Basic challenge because they would show their own password dialog on top of
/// the login page.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT).map(HeaderValue::as_bytes).unwrap_or_default();
    agent.starts_with(b"Mozilla/") || headers.contains_key("sec-fetch-mode")
}

async fn dispatch(
    found: RouteMatch<'_>,
    request: Request<Incoming>,
    connection: Arc<HttpConnection>,
) -> HttpResponse {
    let (head, body) = request.into_parts();
    if let RouteMatch::Route(route, parameters) = found {
        let body = if route.max_body_bytes > 0 {
            if body.size_hint().lower() > route.max_body_bytes {
                return RequestBodyReadError::TooLong(route.max_body_bytes).to_response();
            }
            RequestBody::new(body, route.max_body_bytes)
        } else {
            let mut body = RequestBody::new(body, MAX_DISCARDED_BODY_BYTES);
            if let Some(rejection) = discard_body(&mut body).await {
                return rejection;
            }
            body
        };
        return (route.handler)(HttpRequest { head, body, path_params: parameters, connection }).await;
    }
    let mut body = RequestBody::new(body, MAX_DISCARDED_BODY_BYTES);
    if let Some(rejection) = discard_body(&mut body).await {
        return rejection;
    }
    let is_options = head.method == Method::OPTIONS;
    let RouteMatch::OtherMethods(methods) = found else {
        if has_undecodable_key(head.uri.path()) {
            let hint = "encode a binary key as base64url and add key_encoding=base64url; write % as %25";
            return HttpProblem::invalid("the key in the path is not percent-encoded UTF-8", hint)
                .to_response();
        }
        let hint = "API paths start with /api/v1/; see /api/openapi.json for the full list";
        let not_found = HttpProblem::invalid("path not found", hint);
        return not_found.with_status(StatusCode::NOT_FOUND).to_response();
    };
    let allowed = allow_header(&methods);
    // OPTIONS lists the allowed methods, and some load balancers use it as a health check. There are no CORS
    // headers, so browsers still block cross-site writes.
    let mut response = if is_options {
        let mut response = HttpResponse::new(ResponseBody::default());
        *response.status_mut() = StatusCode::NO_CONTENT;
        response
    } else {
        method_not_allowed(&allowed)
    };
    if let Ok(allowed) = HeaderValue::from_str(&allowed) {
        response.headers_mut().insert(header::ALLOW, allowed);
    }
    response
}

/// Returns true if `path` addresses a record key that cannot be decoded. A client could mistake status 404 for
/// an absent key.
fn has_undecodable_key(path: &str) -> bool {
    path.trim_end_matches('/').rsplit_once('/').is_some_and(|(parent, key)| {
        match_path("/api/v1/topics/{topic}/keys", parent).is_some() && percent_decode(key).is_none()
    })
}

/// Reads and discards an unexpected body. Returns an error response if the body is too large or cannot be
/// read in time.
async fn discard_body(body: &mut RequestBody) -> Option<HttpResponse> {
    body.set_deadline(Instant::now() + DISCARD_BODY_TIMEOUT);
    Some(match body.discard().await.err()? {
        RequestBodyReadError::TooLong(_) => with_connection_close(http_error_response(
            StatusCode::PAYLOAD_TOO_LARGE,
            "this endpoint does not accept a request body",
        )),
        error => error.to_response(),
    })
}

/// Formats the methods as the value of an `Allow` header.
fn allow_header(methods: &[&Method]) -> String {
    let mut allowed: Vec<&str> = Vec::new();
    for method in methods {
        let names: &[&str] = if **method == Method::GET { &["GET", "HEAD"] } else { &[method.as_str()] };
        allowed.extend(names);
    }
    allowed.join(", ")
}

fn method_not_allowed(allowed: &str) -> HttpResponse {
    let message = if allowed == "GET, HEAD" {
        "method not allowed: this endpoint is read-only, use GET".to_owned()
    } else {
        format!("method not allowed: this endpoint supports {allowed}")
    };
    http_error_response(StatusCode::METHOD_NOT_ALLOWED, &message)
}

/// Checks the number of `Host` headers (RFC 9112, section 3.2). Otherwise a proxy and this server could
/// disagree about the target host.
fn has_valid_host_header<B>(request: &Request<B>) -> bool {
    match request.headers().get_all(header::HOST).iter().count() {
        0 => request.version() < Version::HTTP_11,
        1 => true,
        _ => false,
    }
}

/// Returns the path parameters if `path` matches `pattern`. Trailing slashes are ignored.
fn match_path(pattern: &'static str, path: &str) -> Option<Vec<(&'static str, String)>> {
    let mut expected = pattern.trim_end_matches('/').split('/');
    let mut segments = path.trim_end_matches('/').split('/');
    let mut found = Vec::new();
    loop {
        match (expected.next(), segments.next()) {
            (None, None) => return Some(found),
            (Some(expected), Some(segment)) => {
                match expected.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
                    Some(name) => {
                        found.push((name, percent_decode(segment).filter(|value| !value.is_empty())?))
                    }
                    None if expected == segment => {}
                    None => return None,
                }
            }
            _ => return None,
        }
    }
}

/// Percent-decodes a path segment. Returns `None` for an invalid escape or invalid UTF-8.
pub(super) fn percent_decode(segment: &str) -> Option<String> {
    // The decoder would pass an invalid escape through unchanged.
    let starts_with_hex_pair = |text: &str| matches!(text.as_bytes(), [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit());
    if !segment.split('%').skip(1).all(starts_with_hex_pair) {
        return None;
    }
    String::from_utf8(percent_encoding::percent_decode_str(segment).collect()).ok()
}

fn format_duration(duration: Duration) -> String {
    match duration.as_millis() {
        ms if ms % 1000 == 0 => format!("{} s", ms / 1000),
        ms => format!("{ms} ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn match_path_extracts_parameters_and_rejects_mismatches() {
        let topic = |path| {
            let found = match_path("/topics/{topic}/messages", path)?;
            Some(found.into_iter().map(|(name, value)| format!("{name}={value}")).collect::<String>())
        };
        assert_eq!(topic("/topics/orders/messages").as_deref(), Some("topic=orders"));
        assert_eq!(topic("/topics/a%2Fb%C3%A4/messages/").as_deref(), Some("topic=a/bä"));
        for path in [
            "/topics//messages",
            "/topics/orders",
            "/topics/orders/messages/1",
            "/topics/%/messages",
            "/topics/%f/messages",
            "/topics/%ff/messages",
            "/topics/%+1/messages",
            "topics/orders/messages",
            "",
        ] {
            assert_eq!(topic(path), None, "{path}");
        }
        assert_eq!(match_path("/", ""), Some(Vec::new()));
        assert_eq!(match_path("/", "/"), Some(Vec::new()));
    }
}
