//! Middleware around every RPC: authentication, a timeout, and per-connection limits on in-flight requests
//! and bytes.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Body as _;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::deadline::call_timeout;
use super::excess_connection::ExcessConnection;
use super::request_context::{ClientAddress, LISTENER, client_id};
use super::stream_framing::UnframedBody;
use api::{
    Api, ConnectionAuth, ConnectionPermit, ConnectionTlsInfo, InFlightLimiter, InFlightRequestPermit,
    PresentedCredentials, Principal, ResponseMemory,
};

/// Maximum time until the response to any RPC starts. The longest wait that a client may request is 60 s.
const MAX_CALL_TIMEOUT: Duration = Duration::from_secs(150);

/// The `grpc-status` header value for an unknown RPC.
const UNIMPLEMENTED: &str = "12";

/// This RPC reads its messages itself, and accounts for the bytes of each.
const PRODUCE_STREAM_RPC: &str = "/altair.v1.Broker/ProduceStream";
/// Client-streaming RPCs, whose bytes would add up for as long as the stream is open.
const REFLECTION_RPCS: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// This RPC counts each of its operations as an in-flight request.
const KEY_BATCH_RPC: &str = "/altair.v1.KeyBatches/RunKeyBatch";

/// Wraps the gRPC services for one connection, authenticating its requests and enforcing its limits.
#[derive(Debug, Clone)]
pub(super) struct AuthAndLimitsMiddleware {
    services: Routes,
    in_flight: InFlightLimiter,
    responses: ResponseMemory,
    caller: ConnectionAuthContext,
    excess: Option<ExcessConnection>,
}

/// The client of a connection, and the `Api` handle used to authenticate it.
#[derive(Debug, Clone)]
pub(super) struct ConnectionAuthContext {
    pub(super) api: Api,
    pub(super) peer_addr: SocketAddr,
    pub(super) tls: ConnectionTlsInfo,
    pub(super) connection: Arc<ConnectionAuth>,
}

impl ConnectionAuthContext {
    /// Returns the client's address, honoring `x-forwarded-for` from a trusted proxy.
    fn address(&self, headers: &http::HeaderMap) -> SocketAddr {
        let forwarded = headers.get_all("x-forwarded-for").iter().filter_map(|value| value.to_str().ok());
        let client =
            self.connection.client_address(self.peer_addr.ip(), &forwarded.collect::<Vec<_>>().join(","));
        SocketAddr::new(client, self.peer_addr.port())
    }

    /// Authenticates a request.
    fn authenticate(&self, headers: &http::HeaderMap) -> BoxFuture<'static, Result<Principal, ApiError>> {
        let user_agent =
            headers.get(http::header::USER_AGENT).and_then(|user_agent| user_agent.to_str().ok());
        self.api.access.authenticate(PresentedCredentials {
            authorization: headers.get(http::header::AUTHORIZATION).map(http::HeaderValue::as_bytes),
            certificate: self.tls.user.as_deref(),
            is_private: self.tls.is_private || self.peer_addr.ip().to_canonical().is_loopback(),
            host: Some(self.address(headers).ip()),
            client_id: client_id(user_agent.unwrap_or_default()),
            listener: LISTENER,
            connection: Some(&self.connection),
        })
    }
}

/// Request extension that is set when the connection has many requests in flight. Such requests should avoid
/// long polling.
#[derive(Debug, Clone, Copy)]
pub(super) struct BusyConnectionMarker;

impl AuthAndLimitsMiddleware {
    pub(super) fn new(
        services: Routes,
        admission: &ConnectionPermit,
        caller: ConnectionAuthContext,
        excess: Option<ExcessConnection>,
    ) -> Self {
        Self {
            services,
            in_flight: admission.in_flight(),
            responses: admission.response_memory(),
            caller,
            excess,
        }
    }
}

type Response = http::Response<Body>;

impl Service<http::Request<hyper::body::Incoming>> for AuthAndLimitsMiddleware {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.services, cx)
    }

    fn call(&mut self, request: http::Request<hyper::body::Incoming>) -> Self::Future {
        if let Some(Err(error)) = self.excess.as_ref().map(|excess| excess.check(&request)) {
            return reject(error);
        }
        let is_busy = self.in_flight.is_congested();
        let guard = match self.in_flight.begin() {
            Ok(guard) => Arc::new(guard),
            Err(error) => return reject(error),
        };
        let mut request = request.map(Body::new);
        let address = self.caller.address(request.headers());
        request.extensions_mut().insert(ClientAddress(address));
        if is_busy {
            request.extensions_mut().insert(BusyConnectionMarker);
        }
        if matches!(request.uri().path(), KEY_BATCH_RPC | PRODUCE_STREAM_RPC) {
            request.extensions_mut().insert(self.in_flight.clone());
        }
        let memory = self.responses.for_next_request();
        request.extensions_mut().insert(memory.clone());
        let counted = if request.uri().path() == PRODUCE_STREAM_RPC {
            let body = UnframedBody::new(std::mem::take(request.body_mut()));
            request.extensions_mut().insert(body);
            request
        } else if REFLECTION_RPCS.contains(&request.uri().path()) {
            request
        } else {
            request.map(|body| count_bytes(body, guard.clone()))
        };
        let uri = counted.uri().clone();
        let timeout = call_timeout(counted.headers(), MAX_CALL_TIMEOUT);
        let mut counted = counted;
        let mut authentication = self.caller.authenticate(counted.headers());
        let response_future: BoxFuture<'static, _> = match (&mut authentication).now_or_never() {
            // Most callers are authenticated without waiting, which saves a clone of the services.
            Some(Ok(principal)) => {
                counted.extensions_mut().insert(principal);
                Box::pin(tokio::time::timeout(timeout, self.services.call(counted)))
            }
            Some(Err(error)) => return reject(error),
            None => {
                let mut services = self.services.clone();
                Box::pin(tokio::time::timeout(timeout, async move {
                    match authentication.await {
                        Ok(principal) => {
                            counted.extensions_mut().insert(principal);
                            services.call(counted).await
                        }
                        Err(error) => Ok(Status::from(error).into_http()),
                    }
                }))
            }
        };
        let api = self.caller.api.clone();
        Box::pin(async move {
            match response_future.await {
                Ok(response) => {
                    let mut response = explain_unknown_rpc(response?, &uri);
                    if api.access.should_be_avoided() {
                        response
                            .headers_mut()
                            .insert(wire::headers::IMPAIRED_BROKER, http::HeaderValue::from_static("true"));
                    }
                    if let Some(body) = response.extensions_mut().remove::<UnframedBody>() {
                        *response.body_mut() = body.take();
                    }
                    Ok(response.map(|body| attach_guard(body, guard, memory)))
                }
                Err(_elapsed) => {
                    let message = format!("the request timed out after {} ms", timeout.as_millis());
                    Ok(Status::deadline_exceeded(message).into_http())
                }
            }
        })
    }
}

fn reject(error: ApiError) -> BoxFuture<'static, Result<Response, Infallible>> {
    Box::pin(std::future::ready(Ok(Status::from(error).into_http())))
}

/// Counts the bytes of a request body, and fails the body if the connection has too many bytes in flight.
fn count_bytes(body: Body, guard: Arc<InFlightRequestPermit>) -> Body {
    let frames = BodyStream::new(body).map(move |frame| {
        let frame = frame?;
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        guard.add_bytes(bytes).map_err(Status::from)?;
        Ok::<_, Status>(frame)
    });
    Body::new(StreamBody::new(frames))
}

/// Keeps the request counted as in flight until its response is fully sent, and charges each message until it is sent.
/// An empty body must stay empty, because most gRPC clients only read an error from headers that also end the stream.
fn attach_guard(body: Body, guard: Arc<InFlightRequestPermit>, memory: ResponseMemory) -> Body {
    if body.is_end_stream() {
        return body;
    }
    let frames = BodyStream::new(body).map(move |frame| {
        let _held = &guard;
        frame.map(|frame| frame.map_data(|message| memory.attach(message)))
    });
    Body::new(StreamBody::new(frames))
}

/// Adds an error message to the response for an unknown RPC, which tonic rejects without one.
fn explain_unknown_rpc(response: Response, uri: &http::Uri) -> Response {
    let headers = response.headers();
    let is_unknown = headers.get(Status::GRPC_STATUS).is_some_and(|status| status == UNIMPLEMENTED);
    if !is_unknown || headers.contains_key(Status::GRPC_MESSAGE) {
        return response;
    }
    let message = format!("this broker does not support the RPC {}", uri.path());
    Status::from(ApiError::new(ErrorCode::UnsupportedVersion, message)).into_http()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_rpc_error_names_the_rpc_and_other_errors_are_unchanged() {
        let uri = http::Uri::from_static("http://x/altair.v1.Admin/Unheard");
        let client_error = |status: Status| {
            let response = explain_unknown_rpc(status.into_http(), &uri);
            ApiError::from_status(
                &Status::from_header_map(response.headers()).expect("response has a gRPC status"),
            )
        };
        let unknown = client_error(Status::unimplemented(""));
        assert_eq!(unknown.code, ErrorCode::UnsupportedVersion);
        assert!(unknown.message.ends_with("the RPC /altair.v1.Admin/Unheard"), "{unknown}");
        for status in [Status::unimplemented("no gzip"), Status::not_found("")] {
            let unchanged = ApiError::from_status(&status);
            assert_eq!(client_error(status), unchanged);
        }
    }
}
