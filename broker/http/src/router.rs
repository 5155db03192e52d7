//! Routes requests to handlers and applies the checks and timeouts that all routes share.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Version, header};
use hyper::body::{Body as _, Incoming};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::answer::{Answer, AnswerBody, close};
use super::host::Hosts;
use super::problem::{Problem, problem, refusal};
use super::request::{BodyError, Call, Connection, RequestBody};

/// If a route accepts no body, a body up to this size is read and discarded so that the connection stays
/// usable. It must arrive within `DISCARD_BODY_TIMEOUT`.
const DROPPED_BODY_MAX: u64 = 64 * 1024;
const DROPPED_WITHIN: Duration = Duration::from_secs(5);
/// Timeout for requests that match no route.
const REFUSED_WITHIN: Duration = Duration::from_secs(10);

/// An entry in the routing table.
pub struct Route {
    method: Method,
    path: &'static str,
    /// The literal prefix of `path`, which every matching path starts with.
    prefix: &'static str,
    deadline: Duration,
    body_max: u64,
    under_any_name: bool,
    handler: Box<dyn Fn(Call) -> BoxFuture<'static, Answer> + Send + Sync>,
}

impl Route {
    /// Creates a route for `method` and `path`. HEAD requests use the GET route, and path segments can be
    /// parameters, as in `/topics/{topic}`. The first matching route wins. The response must start within
    /// `timeout`, and can then continue for as long as it makes progress.
    pub fn new(
        method: Method,
        path: &'static str,
        deadline: Duration,
        handler: impl Fn(Call) -> BoxFuture<'static, Answer> + Send + Sync + 'static,
    ) -> Self {
        let prefix = path.split('{').next().unwrap_or_default().trim_end_matches('/');
        Self {
            method,
            path,
            prefix,
            deadline,
            body_max: 0,
            under_any_name: false,
            handler: Box::new(handler),
        }
    }

    /// Accepts request bodies of up to `max_bytes`. By default a route accepts no body.
    #[must_use]
    pub fn with_body(mut self, most: u64) -> Self {
        self.body_max = most;
        self
    }

    /// Skips the `Host` check for browser requests. Intended for monitoring; do not use it for data that a
    /// page of another site must not see.
    #[must_use]
    pub fn under_any_name(mut self) -> Self {
        self.under_any_name = true;
        self
    }
}

/// The result of looking up a request in the routing table.
enum Found<'a> {
    Route(&'a Route, Vec<(&'static str, String)>),
    /// The path exists, but only for these other methods.
    OtherMethods(Vec<&'a Method>),
    Nothing,
}

/// Dispatches each request to its route.
pub(super) struct Router {
    /// The first matching route wins.
    pub(super) routes: Vec<Route>,
    /// The host names that browsers may use; `None` allows any.
    pub(super) hosts: Option<Hosts>,
    /// Whether passwords are also accepted on unencrypted connections.
    pub(super) clear_passwords: bool,
}

impl Router {
    /// Handles one request. Errors are returned as error responses.
    pub(super) async fn answer(&self, request: Request<Incoming>, connection: Arc<Connection>) -> Answer {
        if !names_its_host(&request) {
            let message = "an HTTP/1.1 request must have exactly one Host header";
            return close(refusal(StatusCode::BAD_REQUEST, message));
        }
        let found = self.find(request.method(), request.uri().path());
        if let Err(problem) = self.check_name(&found, &request) {
            return close(problem.answer());
        }
        let deadline = match &found {
            Found::Route(route, _) => route.deadline,
            _ => REFUSED_WITHIN,
        };
        // A write that times out may already have been applied, or may still be applied.
        let late = if request.method().is_safe() { ErrorCode::Timeout } else { ErrorCode::OutcomeUnknown };
        let takes_passwords = connection.hides_passwords() || self.clear_passwords;
        let asks_for_password = takes_passwords && !is_browser(request.headers());
        let answered = tokio::time::timeout(deadline, reply(found, request, connection)).await;
        let mut answer = answered.unwrap_or_else(|_| {
            let message = format!("request timed out after {}", in_words(deadline));
            problem(&ApiError::new(late, message))
        });
        if answer.status() == StatusCode::UNAUTHORIZED && asks_for_password {
            answer.headers_mut().append(header::WWW_AUTHENTICATE, HeaderValue::from_static(BY_PASSWORD));
        }
        answer
    }

    fn check_name<B>(&self, found: &Found<'_>, request: &Request<B>) -> Result<(), Problem> {
        match (&self.hosts, found) {
            (None, _) => Ok(()),
            (_, Found::Route(route, _)) if route.under_any_name => Ok(()),
            (Some(hosts), _) => hosts.check(request.headers()),
        }
    }

    fn find(&self, method: &Method, path: &str) -> Found<'_> {
        let wanted = if *method == Method::HEAD { &Method::GET } else { method };
        let mut others = Vec::new();
        for route in self.routes.iter().filter(|route| path.starts_with(route.prefix)) {
            let Some(parameters) = parameters(route.path, path) else { continue };
            if route.method == *wanted {
                return Found::Route(route, parameters);
            }
            others.push(&route.method);
        }
        if others.is_empty() { Found::Nothing } else { Found::OtherMethods(others) }
    }
}

/// The Basic authentication challenge. Many clients send a password only after they receive it.
const BY_PASSWORD: &str = r#"Basic realm="altair", charset="UTF-8""#;

/// Detects browsers, which get no Basic challenge because they would show their own password dialog on top of
/// the login page.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT).map(HeaderValue::as_bytes).unwrap_or_default();
    agent.starts_with(b"Mozilla/") || headers.contains_key("sec-fetch-mode")
}

async fn reply(found: Found<'_>, request: Request<Incoming>, connection: Arc<Connection>) -> Answer {
    let (head, body) = request.into_parts();
    if let Found::Route(route, parameters) = found {
        let body = if route.body_max > 0 {
            if body.size_hint().lower() > route.body_max {
                return BodyError::TooLong(route.body_max).answer();
            }
            RequestBody::new(body, route.body_max)
        } else if let Some(refused) = drop_body(body).await {
            return refused;
        } else {
            RequestBody::none()
        };
        return (route.handler)(Call { head, body, parameters, connection }).await;
    }
    if let Some(refused) = drop_body(body).await {
        return refused;
    }
    let is_probe = head.method == Method::OPTIONS;
    let Found::OtherMethods(methods) = found else {
        let hint = "API paths start with /api/v1/; see /api/openapi.json for the full list";
        let nothing = Problem::invalid("path not found", hint);
        return nothing.with_status(StatusCode::NOT_FOUND).answer();
    };
    let allowed = allowed(&methods);
    // OPTIONS lists the allowed methods, and some load balancers use it as a health check. There are no CORS
    // headers, so browsers still block cross-site writes.
    let mut answer = if is_probe {
        let mut answer = Answer::new(AnswerBody::default());
        *answer.status_mut() = StatusCode::NO_CONTENT;
        answer
    } else {
        not_with_this_method(&allowed)
    };
    if let Ok(allowed) = HeaderValue::from_str(&allowed) {
        answer.headers_mut().insert(header::ALLOW, allowed);
    }
    answer
}

/// Reads and discards an unexpected body. Returns an error response if the body is too large or cannot be
/// read in time.
async fn drop_body(body: Incoming) -> Option<Answer> {
    let mut body = RequestBody::new(body, DROPPED_BODY_MAX);
    body.all_until(Instant::now() + DROPPED_WITHIN);
    loop {
        match body.next().await {
            Ok(Some(_)) => {}
            Ok(None) => return None,
            Err(BodyError::TooLong(_)) => {
                return Some(close(refusal(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "this endpoint does not accept a request body",
                )));
            }
            Err(error) => return Some(error.answer()),
        }
    }
}

/// Formats the methods as the value of an `Allow` header.
fn allowed(methods: &[&Method]) -> String {
    let mut allowed: Vec<&str> = Vec::new();
    for method in methods {
        let names: &[&str] = if **method == Method::GET { &["GET", "HEAD"] } else { &[method.as_str()] };
        allowed.extend(names);
    }
    allowed.join(", ")
}

fn not_with_this_method(allowed: &str) -> Answer {
    let message = if allowed == "GET, HEAD" {
        "method not allowed: this endpoint is read-only, use GET".to_owned()
    } else {
        format!("method not allowed: this endpoint supports {allowed}")
    };
    refusal(StatusCode::METHOD_NOT_ALLOWED, &message)
}

/// Checks the number of `Host` headers (RFC 9112, section 3.2). Otherwise a proxy and this server could
/// disagree about the target host.
fn names_its_host<B>(request: &Request<B>) -> bool {
    match request.headers().get_all(header::HOST).iter().count() {
        0 => request.version() < Version::HTTP_11,
        1 => true,
        _ => false,
    }
}

/// Returns the path parameters if `path` matches `pattern`. Trailing slashes are ignored.
fn parameters(pattern: &'static str, path: &str) -> Option<Vec<(&'static str, String)>> {
    let mut wanted = pattern.trim_end_matches('/').split('/');
    let mut parts = path.trim_end_matches('/').split('/');
    let mut found = Vec::new();
    loop {
        match (wanted.next(), parts.next()) {
            (None, None) => return Some(found),
            (Some(wanted), Some(part)) => {
                match wanted.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
                    Some(name) => found.push((name, decoded(part).filter(|value| !value.is_empty())?)),
                    None if wanted == part => {}
                    None => return None,
                }
            }
            _ => return None,
        }
    }
}

/// Percent-decodes a path segment. Returns `None` for an invalid escape or invalid UTF-8.
pub(super) fn decoded(part: &str) -> Option<String> {
    let mut bytes = part.bytes();
    let mut text = Vec::with_capacity(part.len());
    while let Some(byte) = bytes.next() {
        text.push(if byte == b'%' {
            let mut digit = || char::from(bytes.next()?).to_digit(16);
            let (high, low) = (digit()?, digit()?);
            u8::try_from(high * 16 + low).ok()?
        } else {
            byte
        });
    }
    String::from_utf8(text).ok()
}

fn in_words(time: Duration) -> String {
    match time.as_millis() {
        ms if ms % 1000 == 0 => format!("{} s", ms / 1000),
        ms => format!("{ms} ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_gives_its_parameters_or_does_not_fit() {
        let topic = |path| {
            let found = parameters("/topics/{topic}/messages", path)?;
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
        assert_eq!(parameters("/", ""), Some(Vec::new()));
        assert_eq!(parameters("/", "/"), Some(Vec::new()));
    }
}
