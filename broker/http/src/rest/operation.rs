//! The definition of a REST operation, from which both its route and its OpenAPI description are generated.

use std::future::Future;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::{Api, METADATA_DEADLINE, Principal, Reach, RequestContext, RequestGuard, TRACEPARENT, TRACESTATE};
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

use super::query::{Parameter, Query};
use super::{body, origin};
use crate::answer::{Answer, close, whole};
use crate::problem::{Problem, problem};
use crate::request::Call;
use crate::router::Route;

/// Maximum time that the broker spends on a request.
pub(super) const WITHIN: Duration = Duration::from_secs(30);
/// Time allowed for receiving the body. The rest of `REQUEST_TIMEOUT` is left for processing.
const BODY_WITHIN: Duration = Duration::from_secs(25);
/// Longer than `REQUEST_TIMEOUT`, so that a request that used all of its time can still send its response.
const ANSWERED_WITHIN: Duration = Duration::from_secs(35);

/// The OpenAPI tag of the operations that produce and consume records.
pub(super) const MESSAGES: &str = "Messages";
pub(super) const JSON: &str = "application/json";

/// The name of this frontend's listener.
static LISTENER: LazyLock<Arc<str>> = LazyLock::new(|| "http".into());

/// Declares the operations of a resource, one per row: the method and path, the summary, the constructor with
/// its handler ([`Operation::new`], [`Operation::with_json_body`] or [`Operation::raw`]), and optional
/// builder calls.
macro_rules! operations {
    ($(
        $place:literal $summary:literal => $kind:ident($serve:expr) $(, $more:ident($($argument:expr),*))*;
    )*) => {
        pub(super) fn operations() -> Vec<$crate::rest::operation::Operation> {
            use $crate::rest::operation::Operation;
            vec![$(Operation::$kind($place, $summary, $serve)$(.$more($($argument),*))*),*]
        }
    };
}

pub(super) use operations;

type Handler = Arc<dyn Fn(Asked) -> BoxFuture<'static, Result<Answer, Problem>> + Send + Sync>;

/// A REST operation: its specification and its handler.
pub(super) struct Operation {
    about: About,
    handler: Handler,
}

/// The specification of an operation, as published in the OpenAPI document.
#[derive(Clone)]
pub(super) struct About {
    pub(super) method: Method,
    pub(super) path: &'static str,
    /// The OpenAPI tag, which groups related operations.
    pub(super) tag: &'static str,
    pub(super) summary: &'static str,
    pub(super) parameters: &'static [Parameter],
    pub(super) headers: &'static [Parameter],
    pub(super) body: Vec<Content>,
    pub(super) answers: Vec<(StatusCode, Vec<Content>)>,
    /// Whether the operation gets the full request timeout instead of the shorter metadata timeout.
    is_patient: bool,
}

/// The media type and schema of a request or response body.
#[derive(Clone, Copy)]
pub(super) struct Content {
    pub(super) media_type: &'static str,
    pub(super) schema: fn(&mut SchemaGenerator) -> Schema,
}

impl Content {
    pub(super) fn json<T: JsonSchema>() -> Self {
        Self::of::<T>(JSON)
    }

    pub(super) fn of<T: JsonSchema>(media_type: &'static str) -> Self {
        Self { media_type, schema: |generator| generator.subschema_for::<T>() }
    }
}

/// A request as passed to an operation's handler.
pub(super) struct Asked {
    pub(super) api: Api,
    pub(super) context: RequestContext,
    pub(super) query: Query,
    /// The underlying request. Its body has already been read into `body`.
    pub(super) call: Call,
    pub(super) body: Bytes,
    _held: RequestGuard,
}

impl Asked {
    /// Returns the value of the path parameter `{name}`.
    pub(super) fn parameter(&self, name: &str) -> String {
        self.call.parameter(name).to_owned()
    }

    /// Returns a header value, or `None` if it is missing or is not visible ASCII.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        text(&self.call.head.headers, name)
    }
}

/// A response with a JSON body and an optional extra header.
pub(super) struct Answered<T> {
    pub(super) status: StatusCode,
    pub(super) header: Option<(HeaderName, String)>,
    pub(super) body: T,
}

impl<T> Answered<T> {
    /// Builds a `201 Created` response with a `Location` header.
    pub(super) fn created(address: String, body: T) -> Self {
        Self { status: StatusCode::CREATED, header: Some((header::LOCATION, address)), body }
    }
}

impl<T> From<T> for Answered<T> {
    fn from(body: T) -> Self {
        Self { status: StatusCode::OK, header: None, body }
    }
}

impl<T: Serialize> Answered<T> {
    fn answer(&self) -> Result<Answer, Problem> {
        let mut text = serde_json::to_vec(&self.body).map_err(|error| {
            ApiError::new(ErrorCode::Internal, "failed to serialize the response as JSON")
                .reason(error.to_string())
        })?;
        // End with a newline so that a shell prompt starts on its own line.
        text.push(b'\n');
        let mut answer = whole(self.status, JSON, text);
        if let Some((name, value)) = &self.header
            && let Ok(value) = HeaderValue::from_str(value)
        {
            answer.headers_mut().insert(name, value);
        }
        Ok(answer)
    }
}

impl Operation {
    /// Creates an operation that has no request body and returns JSON.
    pub(super) fn new<T, F>(
        place: &'static str,
        summary: &'static str,
        serve: impl Fn(Asked) -> F + Send + Sync + 'static,
    ) -> Self
    where
        T: Serialize + JsonSchema + Send + 'static,
        F: Future<Output = Result<Answered<T>, Problem>> + Send + 'static,
    {
        let handler = move |asked| serve(asked).map(|answered| answered?.answer()).boxed();
        Self::plain(place, summary, Arc::new(handler)).answers(StatusCode::OK, Content::json::<T>())
    }

    /// Creates an operation that takes a JSON body and returns JSON.
    pub(super) fn taking<B, T, F>(
        place: &'static str,
        summary: &'static str,
        serve: impl Fn(Asked, B) -> F + Send + Sync + 'static,
    ) -> Self
    where
        B: DeserializeOwned + JsonSchema + Send + 'static,
        T: Serialize + JsonSchema + Send + 'static,
        F: Future<Output = Result<Answered<T>, Problem>> + Send + 'static,
    {
        let handler = move |mut asked: Asked| {
            let read = body::read(&std::mem::take(&mut asked.body));
            match read {
                Ok(read) => serve(asked, read).map(|answered| answered?.answer()).boxed(),
                Err(problem) => std::future::ready(Err(problem)).boxed(),
            }
        };
        Self::plain(place, summary, Arc::new(handler))
            .takes(Content::json::<B>())
            .answers(StatusCode::OK, Content::json::<T>())
    }

    /// Creates an operation whose handler builds its own response. Declare its bodies with `accepts` and
    /// `responds_with`.
    pub(super) fn free<F>(
        place: &'static str,
        summary: &'static str,
        serve: impl Fn(Asked) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Answer, Problem>> + Send + 'static,
    {
        Self::plain(place, summary, Arc::new(move |asked| serve(asked).boxed()))
    }

    /// Creates an operation without body schemas. `method_and_path` has the form `GET /api/v1/topics`.
    fn plain(place: &'static str, summary: &'static str, handler: Handler) -> Self {
        let (method, path) = place.split_once(' ').unwrap_or_default();
        let method = Method::from_bytes(method.as_bytes()).unwrap_or_default();
        let (body, answers) = (Vec::new(), Vec::new());
        let (parameters, headers, is_patient) = (&[], &[], false);
        let about = About { method, path, tag: "", summary, parameters, headers, body, answers, is_patient };
        Self { about, handler }
    }

    /// Sets the OpenAPI tag.
    pub(super) fn tagged(mut self, tag: &'static str) -> Self {
        self.about.tag = tag;
        self
    }

    /// Declares the query parameters.
    pub(super) fn parameters(mut self, parameters: &'static [Parameter]) -> Self {
        self.about.parameters = parameters;
        self
    }

    /// Declares the request headers that the operation uses.
    pub(super) fn headers(mut self, headers: &'static [Parameter]) -> Self {
        self.about.headers = headers;
        self
    }

    /// Declares an accepted request body.
    pub(super) fn takes(mut self, content: Content) -> Self {
        self.about.body.push(content);
        self
    }

    /// Declares a response body for `status`.
    pub(super) fn answers(mut self, status: StatusCode, content: Content) -> Self {
        match self.about.answers.iter_mut().find(|(known, _)| *known == status) {
            Some((_, contents)) => contents.push(content),
            None => self.about.answers.push((status, vec![content])),
        }
        self
    }

    /// Sets the success status, replacing 200.
    pub(super) fn succeeds_with(mut self, status: StatusCode) -> Self {
        self.about.answers.iter_mut().for_each(|(known, _)| *known = status);
        self
    }

    /// Gives the operation the same timeout as producing and consuming records.
    pub(super) fn patient(mut self) -> Self {
        self.about.is_patient = true;
        self
    }

    pub(super) fn about(&self) -> &About {
        &self.about
    }

    /// Converts the operation to a route that accepts bodies of up to `max_body_bytes`.
    pub(super) fn route(self, api: &Api, body_max: u64) -> Route {
        let (api, Self { about, handler }) = (api.clone(), self);
        let (takes, takes_body) = (about.parameters, !about.body.is_empty());
        // Other operations use the shorter metadata timeout, so that they fail quickly when there is no
        // metadata quorum.
        let is_patient = about.is_patient || about.tag == MESSAGES;
        let patience = if is_patient { WITHIN } else { METADATA_DEADLINE };
        let route = Route::new(about.method, about.path, ANSWERED_WITHIN, move |call| {
            serve(api.clone(), (takes, patience), handler.clone(), call).boxed()
        });
        if takes_body { route.with_body(body_max) } else { route }
    }
}

async fn serve(
    api: Api,
    (takes, patience): (&'static [Parameter], Duration),
    handler: Handler,
    mut call: Call,
) -> Answer {
    // Start the deadline before reading the body, so that no work can outlast the response.
    let deadline = Instant::now() + WITHIN;
    let held = match call.in_flight().begin() {
        Ok(held) => held,
        Err(error) => return close(problem(&error)),
    };
    let checked = origin::check(&call.head)
        .and_then(|()| check_encoding(&call.head.headers))
        .and_then(|()| Query::parse(call.head.uri.query(), takes));
    let query = match checked {
        Ok(query) => query,
        // Close the connection, because the body has not been read.
        Err(problem) => return close(problem.answer()),
    };
    let mut body = BytesMut::new();
    call.body.all_until(Instant::now() + BODY_WITHIN);
    loop {
        match call.body.next().await {
            Ok(Some(piece)) => {
                if let Err(error) = held.add_bytes(piece.len()) {
                    return close(problem(&error));
                }
                body.extend_from_slice(&piece);
            }
            Ok(None) => break,
            Err(error) => return error.answer(),
        }
    }
    let principal = match call.identify(&api).await {
        Ok(principal) => principal,
        Err(error) => return problem(&error),
    };
    let context = context(&call, principal, deadline.min(Instant::now() + patience));
    let asked = Asked { api, context, query, call, body: body.freeze(), _held: held };
    handler(asked).await.unwrap_or_else(|problem| problem.answer())
}

/// Rejects a compressed body, which would otherwise be mistaken for its decoded content (RFC 9110, section
/// 8.4).
fn check_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    let plain = |value: &HeaderValue| value.is_empty() || value.as_bytes().eq_ignore_ascii_case(b"identity");
    if headers.get_all(header::CONTENT_ENCODING).iter().all(plain) {
        return Ok(());
    }
    let problem = Problem::invalid(
        "compressed request bodies are not supported",
        "send the body uncompressed, without Content-Encoding",
    );
    Err(problem.with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE))
}

fn context(call: &Call, principal: Principal, deadline: Instant) -> RequestContext {
    let headers = &call.head.headers;
    let agent = text(headers, header::USER_AGENT.as_str()).filter(|agent| agent.len() <= NAME_BYTES_MAX);
    RequestContext {
        principal,
        client_id: agent.unwrap_or_default().into(),
        host: Some(call.from()),
        listener: LISTENER.clone(),
        trace: text(headers, TRACEPARENT).and_then(|parent| parent.parse().ok()),
        trace_state: trace_state(headers).into(),
        reach: Reach::Cluster,
        ..RequestContext::anonymous("", deadline)
    }
}

/// All `tracestate` fields of a request, combined into one list.
fn trace_state(headers: &HeaderMap) -> String {
    let fields = headers.get_all(TRACESTATE).iter().filter_map(|field| field.to_str().ok());
    fields.filter(|field| !field.is_empty()).collect::<Vec<_>>().join(",")
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
