//! The HTTP/1.1 server, which serves each connection within size and time limits.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use api::{AdmittedClientConnection, ConnectionHandler, ResponseMemory, UnboundFrontend};
use bytes::Bytes;
use engine::config::LimitsConfig;
use engine::runtime::BoxStream;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::StatusCode;
use hyper::body::{Body, Frame, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::allowed_hosts::AllowedHosts;
use super::config::HttpConfig;
use super::connection_timeouts::{ConnectionTimeoutTracker, TimeoutReason};
use super::monitored_stream::MonitoredClientStream;
use super::request::HttpConnection;
use super::response::{ResponseBody, ResponseBodyStreamError, with_connection_close};
use super::router::{Route, Router};
use super::{monitoring_routes, problem_json, rest, schema_registry, web_console};

/// Size limit for a request head, and for the response data that is buffered for one client.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// Requests with more headers than this are rejected.
const HEADERS_MAX: usize = 64;
/// Once a connection reaches this age, its next response is the last and carries `Connection: close`. An
/// unused connection is left to the idle timeout, because closing it without notice could race with a new
/// request.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(600);
/// The maximum age of a connection to an impaired broker. A load balancer then connects the client to another one.
const IMPAIRED_CONNECTION_AGE_MAX: Duration = Duration::from_secs(5);
/// Time for a client to finish sending an oversized request and to read its rejection.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates the broker's HTTP frontend for the configured address.
pub fn frontend(config: &HttpConfig, limits: &LimitsConfig) -> UnboundFrontend {
    let (max_body_bytes, hosts) = (limits.message_bytes, config.hosts.clone());
    UnboundFrontend::new("http", config.addr, move |api, tasks| {
        api.spawn_traffic_sampler(tasks);
        api.spawn_health_monitor(tasks);
        let routes = [
            monitoring_routes::routes(api),
            rest::routes(api, max_body_bytes),
            schema_registry::routes(api, max_body_bytes),
            web_console::routes(),
        ];
        let routes = routes.into_iter().flatten().collect();
        let (hosts, allow_cleartext_passwords) =
            (Some(AllowedHosts::new(&hosts, api)), api.access.allows_cleartext_passwords());
        Ok(Arc::new(HttpServer {
            router: Arc::new(Router { routes, hosts, allow_cleartext_passwords, api: Some(api.clone()) }),
        }))
    })
    .advertise(&config.advertise)
}

/// An HTTP server for a table of routes.
pub struct HttpServer {
    router: Arc<Router>,
}

impl HttpServer {
    /// Creates a server that serves `routes` and rejects all other requests.
    pub fn new(routes: Vec<Route>) -> Self {
        Self { router: Arc::new(Router { routes, hosts: None, allow_cleartext_passwords: false, api: None }) }
    }
}

impl ConnectionHandler for HttpServer {
    fn serve(&self, client: AdmittedClientConnection) -> BoxFuture<'static, ()> {
        serve_connection(self.router.clone(), client).boxed()
    }

    fn rejection_response(&self, error: &ApiError) -> Bytes {
        problem_json::raw_error_response(&error.clone().into())
    }

    fn administrative_prefix(&self) -> Option<&'static [u8]> {
        Some(b"GET /metrics")
    }

    fn health_check_response<'a>(&'a self, request: &'a [u8]) -> BoxFuture<'a, Option<Bytes>> {
        async move { monitoring_routes::raw_probe_response(self.router.api.clone()?, request).await }.boxed()
    }
}

/// Held while a request uses the connection. Dropping it marks the connection as idle.
struct ConnectionInUseGuard(Arc<HttpConnection>);

impl Drop for ConnectionInUseGuard {
    fn drop(&mut self) {
        self.0.admission.connection().mark_idle();
    }
}

/// A response body whose chunks are charged to the memory budget until they are sent.
struct ChargedBody<G> {
    body: ResponseBody,
    memory: ResponseMemory,
    /// Stays alive until the whole body has been sent.
    _guard: G,
}

impl<G: Unpin> Body for ChargedBody<G> {
    type Data = Bytes;
    type Error = ResponseBodyStreamError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.body)
            .poll_frame(cx)
            .map_ok(|frame| frame.map_data(|chunk| self.memory.attach(chunk)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<G> Drop for ChargedBody<G> {
    fn drop(&mut self) {
        // An empty body, or the response to HEAD, has no chunk that would replace the charge of its records.
        drop(self.memory.charge_message(0));
    }
}

async fn serve_connection(router: Arc<Router>, client: AdmittedClientConnection) {
    let AdmittedClientConnection { stream, peer_addr: from, admission, tasks, tls_info: safety, .. } = client;
    let (timeouts, stop) = (ConnectionTimeoutTracker::new(), tasks.token());
    let shared_stream = MonitoredClientStream::new(stream, timeouts.clone());
    let stream = TokioIo::new(shared_stream.clone());
    let state = Arc::new(HttpConnection {
        peer_addr: from,
        response_memory: admission.response_memory(),
        admission,
        timeouts,
        stream: shared_stream,
        tasks,
        tls: safety,
    });
    let (service_state, opened_at) = (state.clone(), Instant::now());
    let service = service_fn(move |request| {
        let (router, connection) = (router.clone(), service_state.clone());
        async move {
            let (request_guard, state) = (connection.timeouts.start_request(), connection.clone());
            let mut response = router.handle(request, connection).await;
            let stays_http = response.status() != StatusCode::SWITCHING_PROTOCOLS;
            let mut max_age = CONNECTION_AGE_MAX;
            if router.api.as_ref().is_some_and(|api| api.access.should_be_avoided()) {
                response
                    .headers_mut()
                    .insert(wire::headers::IMPAIRED_BROKER, http::HeaderValue::from_static("true"));
                max_age = IMPAIRED_CONNECTION_AGE_MAX;
            }
            if stays_http && opened_at.elapsed() >= max_age {
                response = with_connection_close(response);
            }
            // The request is finished once its whole body has been sent. An upgraded connection stays
            // associated with the user who requested the upgrade.
            let memory = state.response_memory.clone();
            let guard = (request_guard, stays_http.then(|| ConnectionInUseGuard(state)));
            Ok::<_, Infallible>(response.map(|body| ChargedBody { body, memory, _guard: guard }))
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        .keep_alive(state.admission.rejection().is_none())
        .max_buf_size(BUFFER_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        // A client that has closed its write side can still read the response.
        .half_close(true)
        .serve_connection(stream, service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let serving = async {
        tokio::select! {
            result = connection.as_mut() => result,
            () = stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.as_mut().await
            }
        }
    };
    let result = tokio::select! {
        result = serving => result,
        reason = state.timeouts.expired() => {
            if reason == TimeoutReason::Stalled {
                state.admission.record_error();
            }
            return;
        }
    };
    if let Err(error) = result {
        state.admission.record_error();
        tracing::debug!(%error, "HTTP connection closed with an error");
    }
    if let Some((status, stream)) = state.stream.take_rejected() {
        let _ = tokio::time::timeout(REJECTION_TIMEOUT, reject_oversized_head(stream, status)).await;
    }
}

async fn reject_oversized_head(mut stream: BoxStream, status: StatusCode) -> std::io::Result<()> {
    let kib = BUFFER_BYTES_MAX >> 10;
    let message =
        format!("the URL and headers exceed {kib} KiB, or the request has more than {HEADERS_MAX} headers");
    let error = ApiError::new(ErrorCode::RequestTooLarge, message)
        .hint("shorten the URL or the headers; use gRPC for a key that is too long for a URL");
    let problem = problem_json::HttpProblem::from(error).with_status(status);
    stream.write_all(&problem_json::raw_error_response(&problem)).await?;
    stream.shutdown().await?;
    // Closing a socket with unread input resets the connection, which can discard the response.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}
