//! The requests that send a schema: registration, import, lookup and the compatibility check.

use std::sync::Arc;

use engine::metadata::feature_level::NONCONFORMING_SCHEMAS;
use engine::metadata::image::MetadataImage;
use engine::schema::{
    RegisterVersion, SchemaCommand, SchemaErrorKind as Kind, SchemaReply, VersionOrigin, VersionSelector,
};
use engine::security::CLUSTER_RESOURCE;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::schemas::compatibility::{check_validity, find_by_resolved_form, incompatibilities};
use crate::schemas::message_numbering::parse_numbered;
use crate::schemas::parser::ParsedSchemaCache;
use crate::schemas::types::{
    ImportedVersion, RegisterSchemaRequest, RegisteredSchema, SchemaDefinition, SchemaVersion,
    validate_number, validate_subject,
};
use crate::schemas::{REGISTRATION_LOCKS, SchemaLayer, unexpected_reply};
use crate::{Operation, RequestContext};

/// A version that has not been checked yet.
struct NewVersion {
    subject: String,
    definition: SchemaDefinition,
    origin: VersionOrigin,
    /// Replaces the computed GUID.
    guid: Option<Uuid>,
}

/// The result of checking a [`NewVersion`] against one metadata image.
enum CheckedVersion {
    Exists(SchemaVersion),
    New(RegisterVersion),
    /// A new version that older brokers cannot parse.
    Nonconforming(RegisterVersion),
}

impl SchemaLayer {
    /// Adds a schema to a subject as its next version, or returns the live version that already has it.
    ///
    /// # Errors
    /// `InvalidSchema`, `IncompatibleSchema`, `SchemaConflict`, or any error of a metadata change.
    pub fn register_schema(
        &self,
        context: &RequestContext,
        request: RegisterSchemaRequest,
    ) -> BoxFuture<'_, Result<SchemaVersion, ApiError>> {
        let admitted = self.access.admit(context, Operation::RegisterSchema, &[&request.subject]);
        let admitted = admitted
            .and_then(|audit| self.authorize_references(context, &request.definition).map(|()| audit));
        let deadline = context.deadline;
        self.access.run_admitted(admitted, async move {
            let RegisterSchemaRequest { subject, definition, id, version } = request;
            let new =
                NewVersion { subject, definition, origin: VersionOrigin::Client { id, version }, guid: None };
            let (version, is_new) = self.add_version(new, deadline).await?;
            if is_new {
                self.wait_for_propagation().await;
            }
            Ok(version)
        })
    }

    /// Stores versions under their ids and numbers, in order and without a compatibility check. Returns how many
    /// did not exist before. From then on the registry assigns only ids above `last_id`.
    ///
    /// # Errors
    /// The error of the first version that cannot be stored. The versions before it remain.
    pub fn import_schemas(
        &self,
        context: &RequestContext,
        versions: Vec<ImportedVersion>,
        last_id: u32,
    ) -> BoxFuture<'_, Result<u32, ApiError>> {
        let admitted = self.access.admit(context, Operation::ImportSchemas, &[CLUSTER_RESOURCE]);
        let mut subjects: Vec<String> = versions.iter().map(|version| version.subject.clone()).collect();
        subjects.sort_unstable();
        subjects.dedup();
        subjects.retain(|subject| validate_subject(subject).is_ok());
        let (deadline, writable) = (context.deadline, self.check_not_mirrored(context));
        self.access.run_admitted(
            admitted.map(|audit| audit.with_resources(&self.access, subjects)),
            async move {
                writable?;
                if last_id > 0 {
                    self.refresh(deadline).await?;
                    self.propose(SchemaCommand::ReserveIds(last_id), deadline).await?;
                }
                let mut imported = 0;
                for ImportedVersion { subject, version, deleted, id, guid, definition } in versions {
                    validate_subject(&subject)?;
                    let described = format!("while importing version {version} of subject {subject:?}");
                    let new = NewVersion {
                        subject,
                        definition,
                        origin: VersionOrigin::Copy { id, version, deleted },
                        guid,
                    };
                    let (_, is_new) =
                        self.add_version(new, deadline).await.map_err(|error| error.reason(described))?;
                    imported += u32::from(is_new);
                }
                self.wait_for_propagation().await;
                Ok(imported)
            },
        )
    }

    /// Finds the version of a subject that has this schema.
    ///
    /// # Errors
    /// `UnknownSchema` or `InvalidSchema`; `NoQuorum` if the local registry has no such version and may be stale.
    pub fn lookup_schema(
        &self,
        context: &RequestContext,
        subject: String,
        definition: SchemaDefinition,
        include_deleted: bool,
    ) -> BoxFuture<'_, Result<SchemaVersion, ApiError>> {
        let admitted = self.access.admit(context, Operation::LookupSchema, &[&subject]);
        let (context, deadline) = (context.clone(), context.deadline);
        self.access.run_admitted(admitted, async move {
            validate_subject(&subject)?;
            self.authorize_references(&context, &definition)?;
            let (refreshed, image) = (self.refresh(deadline).await, self.image());
            let lookup = move |cache: &ParsedSchemaCache| {
                let registry = &image.schemas;
                registry.existing_subject(&subject, include_deleted)?;
                let (parsed, schema) = parse_numbered(&image, &definition, None, true)?;
                let mut found = registry.find_version(&subject, schema.fingerprint, include_deleted);
                if found.is_none() {
                    found = find_by_resolved_form(
                        (registry, cache),
                        &subject,
                        (&parsed, &schema),
                        include_deleted,
                    )?;
                }
                if found.is_none() {
                    check_validity((registry, cache), &subject, (&parsed, &schema))?;
                }
                let missing =
                    || Kind::UnknownSchema.error(format!("schema not found in subject {subject:?}"));
                SchemaVersion::new(registry, &subject, found.ok_or_else(missing)?)
            };
            self.run_parser(lookup).await.map_err(|error| refreshed.err().unwrap_or(error))
        })
    }

    /// Returns why a schema violates a subject's compatibility level, compared with one version or, if `version`
    /// is `None`, as in a registration. Every schema is compatible with the latest version of an unknown subject.
    ///
    /// # Errors
    /// `InvalidSchema`, `NoQuorum`, or `UnknownSchema` for an unknown version number.
    pub fn check_compatibility(
        &self,
        context: &RequestContext,
        subject: String,
        version: Option<VersionSelector>,
        definition: SchemaDefinition,
    ) -> BoxFuture<'_, Result<Vec<String>, ApiError>> {
        let admitted = self.access.admit(context, Operation::CheckCompatibility, &[&subject]);
        let (context, deadline) = (context.clone(), context.deadline);
        self.access.run_admitted(admitted, async move {
            validate_subject(&subject)?;
            self.authorize_references(&context, &definition)?;
            self.refresh(deadline).await?;
            let image = self.image();
            self.run_parser(move |cache| {
                let (parsed, schema) = parse_numbered(&image, &definition, None, false)?;
                if image.schemas.find_version(&subject, schema.fingerprint, false).is_none() {
                    check_validity((&image.schemas, cache), &subject, (&parsed, &schema))?;
                }
                incompatibilities((&image.schemas, cache), &subject, version, &parsed)
            })
            .await
        })
    }

    /// Fails unless the caller may read the referenced subjects. Otherwise errors and decoded records would
    /// reveal their content.
    pub(super) fn authorize_references(
        &self,
        context: &RequestContext,
        definition: &SchemaDefinition,
    ) -> Result<(), ApiError> {
        let authorize = |subject| self.access.authorize(context, Operation::GetSchemaVersion, subject);
        definition.references.iter().map(|reference| reference.subject.as_str()).try_for_each(authorize)
    }

    /// Checks a version and proposes it, and repeats both while other brokers change the subject in between. Also
    /// returns whether the version was proposed.
    async fn add_version(
        &self,
        new: NewVersion,
        deadline: Instant,
    ) -> Result<(SchemaVersion, bool), ApiError> {
        new.validate()?;
        let new = Arc::new(new);
        let lock =
            &self.registration_locks[crc32c::crc32c(new.subject.as_bytes()) as usize % REGISTRATION_LOCKS];
        let mut guard = None;
        while Instant::now() < deadline {
            // A stale image could still show a version that was deleted, or an earlier compatibility level.
            let refreshed = self.refresh(deadline).await;
            if refreshed.is_ok() && guard.is_none() {
                let Ok(locked) = timeout_at(deadline, lock.lock()).await else { break };
                guard = Some(locked);
            }
            let (image, unchecked) = (self.image(), new.clone());
            let register =
                match (self.run_parser(move |cache| unchecked.check(&image, cache)).await, refreshed) {
                    // Producers that start while there is no quorum can still get the ids of their schemas.
                    (Ok(CheckedVersion::Exists(version)), _) => return Ok((version, false)),
                    (_, Err(error)) | (Err(error), _) => return Err(error),
                    (Ok(CheckedVersion::New(register)), Ok(())) => register,
                    (Ok(CheckedVersion::Nonconforming(register)), Ok(())) => {
                        let message =
                            "a nonconforming schema cannot be stored until the cluster upgrade is finalized";
                        self.access.require_feature_level(NONCONFORMING_SCHEMAS, message, deadline).await?;
                        register
                    }
                };
            let (schema, deleted) = (register.schema.clone(), new.is_deleted());
            match self.propose(SchemaCommand::Register(register), deadline).await? {
                SchemaReply::Registered { id, version } => {
                    self.access.metrics().schemas.registrations.inc();
                    let stored = self.image().schemas.schema(id).cloned().unwrap_or(schema);
                    let schema = RegisteredSchema::new(id, &stored)?;
                    return Ok((
                        SchemaVersion { subject: new.subject.clone(), version, deleted, schema },
                        true,
                    ));
                }
                SchemaReply::Stale => {}
                _ => return Err(unexpected_reply()),
            }
        }
        Err(ApiError::new(ErrorCode::Timeout, "timed out waiting for concurrent registrations"))
    }
}

impl NewVersion {
    fn is_deleted(&self) -> bool {
        matches!(self.origin, VersionOrigin::Copy { deleted: true, .. })
    }

    /// The id and the version number that the request names.
    fn requested_numbers(&self) -> (Option<u32>, Option<u32>) {
        match self.origin {
            VersionOrigin::Client { id, version } => (id, version),
            VersionOrigin::Copy { id, version, .. } => (Some(id), Some(version)),
        }
    }

    fn validate(&self) -> Result<(), ApiError> {
        validate_subject(&self.subject)?;
        let (id, version) = self.requested_numbers();
        id.map_or(Ok(()), |id| validate_number("schema id", id))?;
        version.map_or(Ok(()), |version| validate_number("version", version))
    }

    fn check(&self, image: &MetadataImage, cache: &ParsedSchemaCache) -> Result<CheckedVersion, ApiError> {
        let (registry, subject) = (&image.schemas, &self.subject);
        let is_import = self.requested_numbers().0.is_some();
        let (parsed, mut schema) =
            parse_numbered(image, &self.definition, self.requested_numbers().0, is_import)?;
        schema.guid = self.guid.unwrap_or(schema.guid);
        let (schema, checked_at) = (Arc::new(schema), image.version);
        let register = RegisterVersion { subject: subject.clone(), schema, checked_at, origin: self.origin };
        if let Some(existing) = registry.already_registered(&register) {
            return SchemaVersion::new(registry, subject, existing).map(CheckedVersion::Exists);
        }
        if !is_import {
            let new = (&parsed, &*register.schema);
            if let Some(existing) = find_by_resolved_form((registry, cache), subject, new, false)?
                && self.requested_numbers().1.is_none_or(|number| number == existing.0)
            {
                return SchemaVersion::new(registry, subject, existing).map(CheckedVersion::Exists);
            }
            check_validity((registry, cache), subject, new)?;
        }
        registry.check_mode(&register)?;
        let reasons = if is_import {
            Vec::new()
        } else {
            incompatibilities((registry, cache), subject, None, &parsed)?
        };
        if reasons.is_empty() {
            return Ok(match parsed.is_nonconforming() {
                true => CheckedVersion::Nonconforming(register),
                false => CheckedVersion::New(register),
            });
        }
        let level = registry.effective_settings(Some(subject)).compatibility.unwrap_or_default().name();
        let message =
            format!("the schema is incompatible with an earlier schema of subject {subject:?} ({level})");
        Err(ApiError::from(Kind::Incompatible.error(message)).reason(reasons.join("; ")))
    }
}
