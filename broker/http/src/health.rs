//! The `/health` probes and the `/metrics` endpoint.

use std::future::Future;
use std::time::Duration;

use api::{Api, RequestContext};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde_json::json;
use tokio::time::Instant;

use super::answer::{Answer, whole};
use super::problem::problem;
use super::request::Call;
use super::router::Route;

/// Route timeout. The health check accesses the disk, but no handler contacts another broker.
const WITHIN: Duration = Duration::from_secs(10);

const JSON: &str = "application/json";

/// Returns the health and metrics routes.
pub(super) fn routes(api: &Api) -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/health", WITHIN, over(api, health)).under_any_name(),
        Route::new(Method::GET, "/health/live", WITHIN, over(api, live)).under_any_name(),
        Route::new(Method::GET, "/health/ready", WITHIN, over(api, ready)).under_any_name(),
        Route::new(Method::GET, "/health/startup", WITHIN, over(api, startup)).under_any_name(),
        Route::new(Method::GET, "/metrics", WITHIN, over(api, metrics)),
    ]
}

/// Turns a function that takes the `Api` into a route handler.
fn over<F: Future<Output = Answer> + Send + 'static>(
    api: &Api,
    answer: impl Fn(Api, Call) -> F + Send + Sync + 'static,
) -> impl Fn(Call) -> BoxFuture<'static, Answer> + Send + Sync + 'static {
    let api = api.clone();
    move |call| answer(api.clone(), call).boxed()
}

async fn health(api: Api, _: Call) -> Answer {
    let report = api.health().await;
    let status = if report.is_unhealthy() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    whole(status, JSON, format!("{:#}\n", report.to_json()))
}

/// The liveness probe. It always succeeds, because restarting the process would not restore a lost quorum.
async fn live(_: Api, _: Call) -> Answer {
    whole(StatusCode::OK, JSON, json!({ "status": "alive" }).to_string())
}

async fn ready(api: Api, _: Call) -> Answer {
    verdict(api.readiness(), "ready")
}

async fn startup(api: Api, _: Call) -> Answer {
    verdict(api.startup(), "started")
}

async fn metrics(api: Api, call: Call) -> Answer {
    let seen = match call.identify(&api).await {
        Ok(principal) => {
            let context = RequestContext::anonymous("http", Instant::now() + WITHIN);
            api.may_read_metrics(&RequestContext { principal, host: Some(call.from()), ..context })
        }
        Err(error) => Err(error),
    };
    match seen {
        Ok(()) => super::metrics::page(&call.head.headers, api.metrics_text().await),
        Err(error) => problem(&error),
    }
}

fn verdict(result: Result<(), String>, good: &str) -> Answer {
    match result {
        Ok(()) => whole(StatusCode::OK, JSON, json!({ "status": good }).to_string()),
        Err(reason) => {
            let body = json!({ "status": format!("not {good}"), "reason": reason });
            whole(StatusCode::SERVICE_UNAVAILABLE, JSON, body.to_string())
        }
    }
}
