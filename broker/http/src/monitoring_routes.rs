//! The `/health` probes and the `/metrics` endpoint.

use std::future::Future;
use std::time::Duration;

use api::{Api, RequestContext};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Method, StatusCode, Uri};
use http_body_util::BodyExt as _;
use serde_json::json;
use tokio::time::Instant;

use super::problem_json::error_response;
use super::request::HttpRequest;
use super::response::{HttpResponse, full_response};
use super::router::Route;

/// Route timeout. The health check accesses the disk, but no handler contacts another broker.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);

const JSON: &str = "application/json";

/// Returns the health and metrics routes.
pub(super) fn routes(api: &Api) -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/health", ROUTE_TIMEOUT, with_api(api, |api, _| health(api)))
            .allow_any_host(),
        Route::new(Method::GET, "/health/live", ROUTE_TIMEOUT, with_api(api, |_, _| liveness()))
            .allow_any_host(),
        Route::new(
            Method::GET,
            "/health/ready",
            ROUTE_TIMEOUT,
            with_api(api, |api, request| readiness(api, request.head.uri)),
        )
        .allow_any_host(),
        Route::new(Method::GET, "/health/startup", ROUTE_TIMEOUT, with_api(api, |api, _| startup(api)))
            .allow_any_host(),
        Route::new(Method::GET, "/metrics", ROUTE_TIMEOUT, with_api(api, metrics)),
    ]
}

/// Returns the encoded response if `request` begins with the request line of a health probe.
pub(super) async fn raw_probe_response(api: Api, request: &[u8]) -> Option<Bytes> {
    let uri = Uri::try_from(request.strip_prefix(b"GET ")?.split(|byte| *byte == b' ').next()?).ok()?;
    let response = match uri.path().as_bytes() {
        b"/health" => tokio::time::timeout(ROUTE_TIMEOUT, health(api)).await.ok()?,
        b"/health/live" => liveness().await,
        b"/health/ready" => readiness(api, uri).await,
        b"/health/startup" => startup(api).await,
        _ => return None,
    };
    let status = response.status();
    let body = response.into_body().collect().await.ok()?.to_bytes();
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: {JSON}\r\ncache-control: no-store\r\nconnection: close\r\n\
         content-length: {}\r\n\r\n",
        body.len()
    );
    Some([head.as_bytes(), &body].concat().into())
}

/// Turns a function that takes the `Api` into a route handler.
fn with_api<F: Future<Output = HttpResponse> + Send + 'static>(
    api: &Api,
    handler: impl Fn(Api, HttpRequest) -> F + Send + Sync + 'static,
) -> impl Fn(HttpRequest) -> BoxFuture<'static, HttpResponse> + Send + Sync + 'static {
    let api = api.clone();
    move |request| handler(api.clone(), request).boxed()
}

async fn health(api: Api) -> HttpResponse {
    let report = api.health().await;
    let status = if report.is_unhealthy() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    full_response(status, JSON, format!("{:#}\n", report.to_json()))
}

/// The liveness probe. It always succeeds, because restarting the process would not restore a lost quorum.
async fn liveness() -> HttpResponse {
    full_response(StatusCode::OK, JSON, json!({ "status": "alive" }).to_string())
}

async fn readiness(api: Api, uri: Uri) -> HttpResponse {
    let result =
        match uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("catch_up=")) {
            Some("false") => api.readiness(),
            Some("rollout") => api.readiness_for_rollout(),
            _ => api.readiness_after_catch_up(),
        };
    probe_response(result, "ready")
}

async fn startup(api: Api) -> HttpResponse {
    probe_response(api.startup(), "started")
}

async fn metrics(api: Api, request: HttpRequest) -> HttpResponse {
    let authorized = match request.authenticate(&api).await {
        Ok(principal) => {
            let context = RequestContext::anonymous("http", Instant::now() + ROUTE_TIMEOUT);
            api.access.authorize_metrics(&RequestContext {
                principal,
                host: Some(request.client_ip()),
                ..context
            })
        }
        Err(error) => Err(error),
    };
    match authorized {
        Ok(()) => super::metrics_format_negotiation::metrics_response(
            &request.head.headers,
            api.metrics_text().await,
        ),
        Err(error) => error_response(&error),
    }
}

fn probe_response(result: Result<(), String>, ok_status: &str) -> HttpResponse {
    match result {
        Ok(()) => full_response(StatusCode::OK, JSON, json!({ "status": ok_status }).to_string()),
        Err(reason) => {
            let body = json!({ "status": format!("not {ok_status}"), "reason": reason });
            full_response(StatusCode::SERVICE_UNAVAILABLE, JSON, body.to_string())
        }
    }
}
