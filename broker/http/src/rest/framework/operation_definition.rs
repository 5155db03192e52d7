//! The definition of a REST operation, from which both its route and its OpenAPI description are generated.

use std::future::Future;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::{
    Api, DEFAULT_METADATA_TIMEOUT, InFlightRequestPermit, PartitionRoutingScope, Principal, RequestContext,
    TRACEPARENT, TRACESTATE,
};
use bytes::{Bytes, BytesMut};
use engine::group::NAME_BYTES_MAX;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::query_params::{ParameterSpec, ValidatedQueryParams};
use super::{csrf, json_body_parser};
use crate::problem_json::{HttpProblem, error_response};
use crate::request::HttpRequest;
use crate::response::{HttpResponse, full_response, with_connection_close};
use crate::router::Route;

/// Maximum time that the broker spends on a request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for receiving the body. The rest of `REQUEST_TIMEOUT` is left for processing.
const BODY_TIMEOUT: Duration = Duration::from_secs(25);
/// Longer than `REQUEST_TIMEOUT`, so that a request that used all of its time can still send its response.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(35);

/// The OpenAPI tag of the operations that produce and consume records.
pub(crate) const MESSAGES_TAG: &str = "Messages";
pub(crate) const JSON: &str = "application/json";

/// The name of this frontend's listener.
static LISTENER: LazyLock<Arc<str>> = LazyLock::new(|| "http".into());

/// Declares the operations of a resource, one per row: the method and path, the summary, the constructor with
/// its handler ([`RestOperation::new`], [`RestOperation::with_json_body`] or [`RestOperation::raw`]), and optional
/// builder calls.
macro_rules! operations {
    ($(
        $place:literal $summary:literal => $kind:ident($serve:expr) $(, $more:ident($($argument:expr),*))*;
    )*) => {
        pub(crate) fn operations() -> Vec<$crate::rest::framework::operation_definition::RestOperation> {
            use $crate::rest::framework::operation_definition::RestOperation;
            vec![$(RestOperation::$kind($place, $summary, $serve)$(.$more($($argument),*))*),*]
        }
    };
}

pub(crate) use operations;

type RestHandlerFn =
    Arc<dyn Fn(RestRequest) -> BoxFuture<'static, Result<HttpResponse, HttpProblem>> + Send + Sync>;

/// A REST operation: its specification and its handler.
pub(crate) struct RestOperation {
    spec: OperationSpec,
    handler: RestHandlerFn,
}

/// The specification of an operation, as published in the OpenAPI document.
#[derive(Clone)]
pub(crate) struct OperationSpec {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    /// The OpenAPI tag, which groups related operations.
    pub(crate) tag: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) parameters: &'static [ParameterSpec],
    pub(crate) headers: &'static [ParameterSpec],
    pub(crate) body: Vec<BodySchema>,
    pub(crate) responses: Vec<(StatusCode, Vec<BodySchema>)>,
    /// Whether the operation gets the full request timeout instead of the shorter metadata timeout.
    has_long_timeout: bool,
}

/// The media type and schema of a request or response body.
#[derive(Clone, Copy)]
pub(crate) struct BodySchema {
    pub(crate) media_type: &'static str,
    pub(crate) schema: fn(&mut SchemaGenerator) -> Schema,
}

impl BodySchema {
    pub(crate) fn json<T: JsonSchema>() -> Self {
        Self::new::<T>(JSON)
    }

    pub(crate) fn new<T: JsonSchema>(media_type: &'static str) -> Self {
        Self { media_type, schema: |generator| generator.subschema_for::<T>() }
    }
}

/// A request as passed to an operation's handler.
pub(crate) struct RestRequest {
    pub(crate) api: Api,
    pub(crate) context: RequestContext,
    pub(crate) query: ValidatedQueryParams,
    /// The underlying request. Its body has already been read into `body`.
    pub(crate) http_request: HttpRequest,
    pub(crate) body: Bytes,
    _in_flight_guard: InFlightRequestPermit,
}

impl RestRequest {
    /// Returns the value of the path parameter `{name}`.
    pub(crate) fn path_param(&self, name: &str) -> String {
        self.http_request.path_param(name).to_owned()
    }

    /// Returns a header value, or `None` if it is missing or is not visible ASCII.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        header_str(&self.http_request.head.headers, name)
    }
}

/// A response with a JSON body and an optional extra header.
pub(crate) struct JsonResponse<T> {
    pub(crate) status: StatusCode,
    pub(crate) header: Option<(HeaderName, String)>,
    pub(crate) body: T,
}

impl<T> JsonResponse<T> {
    /// Builds a `201 Created` response with a `Location` header.
    pub(crate) fn created(location: String, body: T) -> Self {
        Self { status: StatusCode::CREATED, header: Some((header::LOCATION, location)), body }
    }
}

impl<T> From<T> for JsonResponse<T> {
    fn from(body: T) -> Self {
        Self { status: StatusCode::OK, header: None, body }
    }
}

impl<T: Serialize> JsonResponse<T> {
    pub(crate) fn to_response(&self) -> Result<HttpResponse, HttpProblem> {
        let mut text = serde_json::to_vec(&self.body).map_err(|error| {
            ApiError::new(ErrorCode::Internal, "failed to serialize the response as JSON")
                .reason(error.to_string())
        })?;
        // End with a newline so that a shell prompt starts on its own line.
        text.push(b'\n');
        let mut response = full_response(self.status, JSON, text);
        if let Some((name, value)) = &self.header
            && let Ok(value) = HeaderValue::from_str(value)
        {
            response.headers_mut().insert(name, value);
        }
        Ok(response)
    }
}

impl RestOperation {
    /// Creates an operation that has no request body and returns JSON.
    pub(crate) fn new<T, F>(
        method_and_path: &'static str,
        summary: &'static str,
        serve: impl Fn(RestRequest) -> F + Send + Sync + 'static,
    ) -> Self
    where
        T: Serialize + JsonSchema + Send + 'static,
        F: Future<Output = Result<JsonResponse<T>, HttpProblem>> + Send + 'static,
    {
        let handler = move |req| serve(req).map(|result| result?.to_response()).boxed();
        Self::from_handler(method_and_path, summary, Arc::new(handler))
            .responds_with(StatusCode::OK, BodySchema::json::<T>())
    }

    /// Creates an operation that takes a JSON body and returns JSON.
    pub(crate) fn with_json_body<B, T, F>(
        method_and_path: &'static str,
        summary: &'static str,
        serve: impl Fn(RestRequest, B) -> F + Send + Sync + 'static,
    ) -> Self
    where
        B: DeserializeOwned + JsonSchema + Send + 'static,
        T: Serialize + JsonSchema + Send + 'static,
        F: Future<Output = Result<JsonResponse<T>, HttpProblem>> + Send + 'static,
    {
        let handler = move |mut req: RestRequest| {
            let parsed = json_body_parser::parse_object(&std::mem::take(&mut req.body));
            match parsed {
                Ok(parsed) => serve(req, parsed).map(|result| result?.to_response()).boxed(),
                Err(problem) => std::future::ready(Err(problem)).boxed(),
            }
        };
        Self::from_handler(method_and_path, summary, Arc::new(handler))
            .accepts(BodySchema::json::<B>())
            .responds_with(StatusCode::OK, BodySchema::json::<T>())
    }

    /// Creates an operation whose handler builds its own response. Declare its bodies with `accepts` and
    /// `responds_with`.
    pub(crate) fn raw<F>(
        method_and_path: &'static str,
        summary: &'static str,
        serve: impl Fn(RestRequest) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<HttpResponse, HttpProblem>> + Send + 'static,
    {
        Self::from_handler(method_and_path, summary, Arc::new(move |req| serve(req).boxed()))
    }

    /// Creates an operation without body schemas. `method_and_path` has the form `GET /api/v1/topics`.
    fn from_handler(method_and_path: &'static str, summary: &'static str, handler: RestHandlerFn) -> Self {
        let (method, path) = method_and_path.split_once(' ').unwrap_or_default();
        let method = Method::from_bytes(method.as_bytes()).unwrap_or_default();
        let (body, responses) = (Vec::new(), Vec::new());
        let (parameters, headers, has_long_timeout) = (&[], &[], false);
        let spec = OperationSpec {
            method,
            path,
            tag: "",
            summary,
            parameters,
            headers,
            body,
            responses,
            has_long_timeout,
        };
        Self { spec, handler }
    }

    /// Sets the OpenAPI tag.
    pub(crate) fn with_tag(mut self, tag: &'static str) -> Self {
        self.spec.tag = tag;
        self
    }

    /// Declares the query parameters.
    pub(crate) fn parameters(mut self, parameters: &'static [ParameterSpec]) -> Self {
        self.spec.parameters = parameters;
        self
    }

    /// Declares the request headers that the operation uses.
    pub(crate) fn headers(mut self, headers: &'static [ParameterSpec]) -> Self {
        self.spec.headers = headers;
        self
    }

    /// Declares an accepted request body.
    pub(crate) fn accepts(mut self, content: BodySchema) -> Self {
        self.spec.body.push(content);
        self
    }

    /// Declares a response body for `status`.
    pub(crate) fn responds_with(mut self, status: StatusCode, content: BodySchema) -> Self {
        match self.spec.responses.iter_mut().find(|(declared, _)| *declared == status) {
            Some((_, contents)) => contents.push(content),
            None => self.spec.responses.push((status, vec![content])),
        }
        self
    }

    /// Declares a response that has no body.
    pub(crate) fn responds_without_body(mut self, status: StatusCode) -> Self {
        self.spec.responses.push((status, Vec::new()));
        self
    }

    /// Sets the success status, replacing 200.
    pub(crate) fn succeeds_with(mut self, status: StatusCode) -> Self {
        self.spec.responses.iter_mut().for_each(|(declared, _)| *declared = status);
        self
    }

    /// Gives the operation the same timeout as producing and consuming records.
    pub(crate) fn long_timeout(mut self) -> Self {
        self.spec.has_long_timeout = true;
        self
    }

    pub(crate) fn spec(&self) -> &OperationSpec {
        &self.spec
    }

    /// Converts the operation to a route that accepts bodies of up to `max_body_bytes`.
    pub(crate) fn into_route(self, api: &Api, max_body_bytes: u64) -> Route {
        let (api, Self { spec, handler }) = (api.clone(), self);
        let (query_params, accepts_body) = (spec.parameters, !spec.body.is_empty());
        // Unless an operation handles records or asks for the long timeout, it uses the shorter metadata
        // timeout, so that it fails quickly when there is no metadata quorum.
        let has_long_timeout = spec.has_long_timeout || spec.tag == MESSAGES_TAG;
        let timeout = if has_long_timeout { REQUEST_TIMEOUT } else { DEFAULT_METADATA_TIMEOUT };
        let route = Route::new(spec.method, spec.path, ROUTE_TIMEOUT, move |http_request| {
            serve(api.clone(), query_params, timeout, handler.clone(), http_request).boxed()
        });
        if accepts_body { route.with_body(max_body_bytes) } else { route }
    }
}

async fn serve(
    api: Api,
    query_params: &'static [ParameterSpec],
    timeout: Duration,
    handler: RestHandlerFn,
    mut http_request: HttpRequest,
) -> HttpResponse {
    // Start the deadline before reading the body, so that no work can outlast the response.
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let guard = match http_request.in_flight().begin() {
        Ok(guard) => guard,
        Err(error) => return with_connection_close(error_response(&error)),
    };
    let checked = csrf::check(&http_request.head)
        .and_then(|()| check_encoding(&http_request.head.headers))
        .and_then(|()| check_discarded_body(&http_request, query_params))
        .and_then(|()| ValidatedQueryParams::parse(http_request.head.uri.query(), query_params));
    let query = match checked {
        Ok(query) => query,
        // Close the connection, because the body has not been read.
        Err(problem) => return with_connection_close(problem.to_response()),
    };
    let mut body = BytesMut::new();
    http_request.body.set_deadline(Instant::now() + BODY_TIMEOUT);
    loop {
        match http_request.body.next().await {
            Ok(Some(chunk)) => {
                if let Err(error) = guard.add_bytes(chunk.len()) {
                    return with_connection_close(error_response(&error));
                }
                body.extend_from_slice(&chunk);
            }
            Ok(None) => break,
            Err(error) => return error.to_response(),
        }
    }
    let principal = match http_request.authenticate(&api).await {
        Ok(principal) => principal,
        Err(error) => return error_response(&error),
    };
    let context = request_context(&http_request, principal, deadline.min(Instant::now() + timeout));
    let req = RestRequest { api, context, query, http_request, body: body.freeze(), _in_flight_guard: guard };
    super::warning_header::with_warnings(async move {
        handler(req).await.unwrap_or_else(|problem| problem.to_response())
    })
    .await
}

/// Rejects fields in the body of an operation that has none, because ignoring one such as `dry_run` can do harm.
fn check_discarded_body(request: &HttpRequest, query_params: &[ParameterSpec]) -> Result<(), HttpProblem> {
    if !request.body.has_discarded_fields() {
        return Ok(());
    }
    let names = query_params.iter().map(|parameter| parameter.name);
    let names = Vec::from_iter(names.filter(|name| *name != ParameterSpec::IGNORE_OTHERS.name)).join(", ");
    let hint = if names.is_empty() {
        "remove the body".to_owned()
    } else {
        format!("remove the body, and use these query parameters instead: {names}")
    };
    Err(HttpProblem::invalid("this operation accepts no fields in the request body", hint))
}

/// Rejects a compressed body, which would otherwise be mistaken for its decoded content (RFC 9110, section
/// 8.4).
fn check_encoding(headers: &HeaderMap) -> Result<(), HttpProblem> {
    let is_identity =
        |value: &HeaderValue| value.is_empty() || value.as_bytes().eq_ignore_ascii_case(b"identity");
    if headers.get_all(header::CONTENT_ENCODING).iter().all(is_identity) {
        return Ok(());
    }
    let problem = HttpProblem::invalid(
        "compressed request bodies are not supported",
        "send the body uncompressed, without Content-Encoding",
    );
    Err(problem.with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE))
}

fn request_context(http_request: &HttpRequest, principal: Principal, deadline: Instant) -> RequestContext {
    let headers = &http_request.head.headers;
    let agent =
        header_str(headers, header::USER_AGENT.as_str()).filter(|agent| agent.len() <= NAME_BYTES_MAX);
    RequestContext {
        principal,
        client_id: agent.unwrap_or_default().into(),
        host: Some(http_request.client_ip()),
        listener: LISTENER.clone(),
        trace: header_str(headers, TRACEPARENT).and_then(|parent| parent.parse().ok()),
        trace_state: trace_state(headers).into(),
        routing_scope: PartitionRoutingScope::Cluster,
        response_memory: Some(http_request.connection.response_memory.clone()),
        ..RequestContext::anonymous("", deadline)
    }
}

/// All `tracestate` fields of a request, combined into one list.
fn trace_state(headers: &HeaderMap) -> String {
    let fields = headers.get_all(TRACESTATE).iter().filter_map(|field| field.to_str().ok());
    fields.filter(|field| !field.is_empty()).collect::<Vec<_>>().join(",")
}

fn header_str<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
