//! The HTTP/1.1 server, which serves each connection within size and time limits.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::{Client, Door, Serve};
use bytes::Bytes;
use engine::config::LimitsConfig;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::StatusCode;
use http_body_util::BodyExt as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::Instant;
use wire::api_error::ApiError;

use super::answer::{AnswerBody, close};
use super::config::HttpConfig;
use super::host::Hosts;
use super::line::Line;
use super::patience::{Overdue, Patience};
use super::request::Connection;
use super::router::{Route, Router};
use super::{console, health, problem, rest};

/// Size limit for a request head, and for the response data that is buffered for one client.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// Requests with more headers than this are rejected.
const HEADERS_MAX: usize = 64;
/// Once a connection reaches this age, its next response is the last and carries `Connection: close`. An
/// unused connection is left to the idle timeout, because closing it without notice could race with a new
/// request.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(600);

/// Creates the broker's HTTP frontend for the configured address.
pub fn door(config: &HttpConfig, limits: &LimitsConfig) -> Door {
    let (body_max, hosts) = (limits.message_bytes, config.hosts.clone());
    Door::new("http", config.addr, move |api, tasks| {
        api.watch_traffic(tasks);
        api.watch_health(tasks);
        let routes = [health::routes(api), rest::routes(api, body_max), console::routes()];
        let routes = routes.into_iter().flatten().collect();
        let (hosts, clear_passwords) = (Some(Hosts::new(&hosts, api)), api.takes_clear_passwords());
        Ok(Arc::new(HttpServer(Arc::new(Router { routes, hosts, clear_passwords }))))
    })
    .advertise(&config.advertise)
}

/// An HTTP server for a table of routes.
pub struct HttpServer(Arc<Router>);

impl HttpServer {
    /// Creates a server that serves `routes` and rejects all other requests.
    pub fn new(routes: Vec<Route>) -> Self {
        Self(Arc::new(Router { routes, hosts: None, clear_passwords: false }))
    }
}

impl Serve for HttpServer {
    fn serve(&self, client: Client) -> BoxFuture<'static, ()> {
        serve_connection(self.0.clone(), client).boxed()
    }

    fn refusal(&self, why: &ApiError) -> Bytes {
        problem::farewell(why)
    }
}

/// Held while a request uses the connection. Dropping it marks the connection as idle.
struct Used(Arc<Connection>);

impl Drop for Used {
    fn drop(&mut self) {
        self.0.admission.connection().rest();
    }
}

/// Wraps `body` so that `guard` stays alive until the whole body has been sent.
fn hold(body: AnswerBody, held: impl Send + 'static) -> AnswerBody {
    let keep = move |error| {
        let _held = &held;
        error
    };
    body.map_err(keep).boxed_unsync()
}

async fn serve_connection(router: Arc<Router>, client: Client) {
    let Client { stream, from, admission, tasks, safety, .. } = client;
    let (patience, stop) = (Patience::new(), tasks.token());
    let line = Line::new(stream, patience.clone());
    let stream = TokioIo::new(line.clone());
    let own = Arc::new(Connection { from, admission, patience, line, tasks, safety });
    let (of_requests, since) = (own.clone(), Instant::now());
    let service = service_fn(move |request| {
        let (router, connection) = (router.clone(), of_requests.clone());
        async move {
            let (turn, own) = (connection.patience.busy(), connection.clone());
            let mut answer = router.answer(request, connection).await;
            let goes_on = answer.status() != StatusCode::SWITCHING_PROTOCOLS;
            if goes_on && since.elapsed() >= CONNECTION_AGE_MAX {
                answer = close(answer);
            }
            // The request is finished once its whole body has been sent. An upgraded connection stays
            // associated with the user who requested the upgrade.
            let held = (turn, goes_on.then(|| Used(own)));
            Ok::<_, Infallible>(answer.map(|body| hold(body, held)))
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        .max_buf_size(BUFFER_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        // A client that has closed its write side can still read the response.
        .half_close(true)
        .serve_connection(stream, service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let serving = async {
        tokio::select! {
            served = connection.as_mut() => served,
            () = stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.as_mut().await
            }
        }
    };
    let served = tokio::select! {
        served = serving => served,
        overdue = own.patience.overdue() => {
            if overdue == Overdue::Stalled {
                own.admission.note_error();
            }
            return;
        }
    };
    if let Err(error) = served {
        own.admission.note_error();
        tracing::debug!(%error, "HTTP connection closed with an error");
    }
}
