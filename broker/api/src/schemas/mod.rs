//! The schema layer: the schema registry's requests, and the validation of records against it.

mod admin;
mod compatibility;
mod lookup;
mod message_numbering;
mod parser;
mod proto;
mod register;
mod stored_schemas;
mod types;
pub(crate) mod validator;
pub(crate) mod webhook_decoding;

use std::sync::Arc;
use std::time::Duration;

use engine::metadata::command::{Command, CommandReply};
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::schema::{SchemaCommand, SchemaRegistry, SchemaReply};
use schema_formats::Schema;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::AccessLayer;
use crate::schemas::parser::ParsedSchemaCache;
use crate::schemas::stored_schemas::stored;

pub(crate) use types::validate_subject;
pub use types::{
    ImportedVersion, ListSchemasQuery, MessageNumbering, RegisterSchemaRequest, RegisteredSchema,
    SchemaDefinition, SchemaPage, SchemaTextForm, SchemaVersion, ScopeSettings, SubjectDescription,
    VersionQuery, parse_guid,
};

/// Number of registrations that one broker proposes concurrently. Their commands must fit in one peer RPC.
const REGISTRATION_LOCKS: usize = 8;
/// Number of schemas that are parsed or compared concurrently. The disk I/O threads do this work.
const PARSER_PERMITS: usize = 2;
/// Timeout for a metadata refresh. It is long enough for the election of a new metadata leader.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// Retry delay reported to clients while the registry cannot be confirmed to be current.
const RETRY_AFTER_MS: u32 = 200;

/// The API layer that serves the schema registry.
pub struct SchemaLayer {
    access: AccessLayer,
    cache: Arc<ParsedSchemaCache>,
    parser_permits: Arc<Semaphore>,
    /// Serializes the registrations of one subject on this broker, which would otherwise invalidate each
    /// other's checks. A subject uses the lock that its hash selects.
    registration_locks: [Mutex<()>; REGISTRATION_LOCKS],
}

impl SchemaLayer {
    /// Estimates the memory of the parsed schemas.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.cache.memory_bytes()
    }

    pub(crate) fn new(access: AccessLayer) -> Self {
        Self {
            access,
            cache: Arc::default(),
            parser_permits: Arc::new(Semaphore::new(PARSER_PERMITS)),
            registration_locks: Default::default(),
        }
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.access.deps().metadata.image()
    }

    /// Waits until the local image includes every acknowledged change.
    async fn refresh(&self, deadline: Instant) -> Result<(), ApiError> {
        let metadata = &self.access.deps().metadata;
        let failure = tokio::select! {
            biased;
            refreshed = metadata.refresh(deadline.min(Instant::now() + REFRESH_TIMEOUT)) => refreshed.err(),
            error = metadata.wait_for_quorum_loss() => Some(error),
        };
        failure.map_or(Ok(()), |_| {
            Err(ApiError::new(
                ErrorCode::NoQuorum,
                "this broker cannot confirm that its schema registry is current",
            )
            .reason("this broker cannot reach a majority of the metadata quorum")
            .retry_after_ms(RETRY_AFTER_MS))
        })
    }

    /// Runs `query` on the current registry. Without a quorum, a result from the local image is returned, but
    /// a failure is not, because the image may lack what was asked for.
    async fn read_current<T>(
        &self,
        deadline: Instant,
        query: impl FnOnce(&SchemaRegistry) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let refreshed = self.refresh(deadline).await;
        query(&self.image().schemas).map_err(|error| refreshed.err().unwrap_or(error))
    }

    /// Like [`Self::read_current`], but contacts no other broker if `query` succeeds on the local image.
    async fn read_local_first<T>(
        &self,
        deadline: Instant,
        query: impl Fn(&SchemaRegistry) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        if let Ok(found) = query(&self.image().schemas) {
            return Ok(found);
        }
        self.read_current(deadline, query).await
    }

    /// Fails unless every broker knows the schema registry.
    pub(crate) async fn require_support(&self, deadline: Instant) -> Result<(), ApiError> {
        let message = "the schema registry is not available until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::SCHEMAS, message, deadline).await
    }

    async fn propose(&self, command: SchemaCommand, deadline: Instant) -> Result<SchemaReply, ApiError> {
        self.require_support(deadline).await?;
        match self.access.propose_metadata(Command::Schema(command), deadline).await? {
            CommandReply::Schema(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }

    /// Waits until the live brokers have applied a change, because the client's next request may be a write
    /// that another broker validates.
    async fn wait_for_propagation(&self) {
        self.access.deps().metadata.wait_for_propagation().await;
    }

    /// Runs CPU-bound `work` off the async workers.
    async fn run_parser<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ParsedSchemaCache) -> T + Send + 'static,
    ) -> T {
        // The job holds the permit, because it continues if the request is cancelled.
        let (permit, cache) = (self.parser_permits.clone().acquire_owned().await, self.cache.clone());
        let job = move || {
            let _permit = permit;
            work(&cache)
        };
        self.access.deps().env.io.run(job).await
    }

    /// Returns the parsed schema with this id.
    async fn parsed(&self, registry: SchemaRegistry, id: u32) -> Result<Arc<Schema>, ApiError> {
        match self.cache.get(id, stored(&registry, id)?) {
            Some(parsed) => Ok(parsed),
            None => self.run_parser(move |cache| cache.get_or_parse(&registry, id)).await,
        }
    }

    /// Sets the gauges of the registry.
    pub(crate) fn update_metrics(&self) {
        let (image, metrics) = (self.image(), &self.access.metrics().schemas);
        let as_gauge = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        metrics.schemas.set(as_gauge(image.schemas.schema_count()));
        metrics.subjects.set(as_gauge(image.schemas.subjects("", "").filter(|(_, s)| s.is_live()).count()));
        metrics.stored_bytes.set(as_gauge(image.schemas.stored_bytes()));
    }
}

fn unexpected_reply() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the metadata group returned an unexpected reply to a schema command")
}
