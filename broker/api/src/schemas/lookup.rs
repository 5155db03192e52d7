//! The requests that read schemas, subjects and versions.

use std::sync::Arc;

use engine::schema::{SchemaErrorKind as Kind, SchemaFormat, SchemaRegistry, Subject, VersionSelector};
use futures::future::BoxFuture;
use schema_formats::{Schema, SchemaId};
use uuid::Uuid;
use wire::api_error::ApiError;

use crate::schemas::SchemaLayer;
use crate::schemas::stored_schemas::stored;
use crate::schemas::types::{
    ListSchemasQuery, RegisteredSchema, SchemaPage, SchemaTextForm, SchemaVersion, ScopeSettings,
    SubjectDescription, VersionQuery, validate_subject,
};
use crate::{Operation, RequestContext};

/// Estimated size of a listed version or reference beyond its texts, in bytes.
const LISTED_OVERHEAD_BYTES: usize = 128;

impl SchemaLayer {
    /// Returns a schema by id or GUID, also if its versions are soft-deleted.
    ///
    /// # Errors
    /// `UnknownSchema`, also if the caller may read none of the schema's subjects; `NoQuorum`.
    pub fn get_schema(
        &self,
        context: &RequestContext,
        id: SchemaId,
        form: SchemaTextForm,
    ) -> BoxFuture<'_, Result<RegisteredSchema, ApiError>> {
        let (admitted, context) = (self.access.admit(context, Operation::GetSchema, &[]), context.clone());
        self.access.run_admitted(admitted, async move {
            let query =
                |registry: &SchemaRegistry| Ok((self.readable_id(&context, registry, id)?, registry.clone()));
            let (id, registry) = self.read_local_first(context.deadline, query).await?;
            let mut schema = RegisteredSchema::new(id, stored(&registry, id)?)?;
            self.convert_text(&context, form, registry, &mut schema).await?;
            Ok(schema)
        })
    }

    /// Returns a parsed schema and its id, for decoding records. Only the local image is read, because data that
    /// merely looks like a schema id must not cause requests to other brokers.
    ///
    /// # Errors
    /// `UnknownSchema`, also if the caller may read none of the schema's subjects.
    pub fn parsed_schema(
        &self,
        context: &RequestContext,
        id: SchemaId,
    ) -> BoxFuture<'_, Result<(u32, Arc<Schema>), ApiError>> {
        let (admitted, context) = (self.access.admit(context, Operation::DecodeRecord, &[]), context.clone());
        self.access.run_admitted(admitted, async move {
            let registry = self.image().schemas.clone();
            let id = self.readable_id(&context, &registry, id)?;
            Ok((id, self.parsed(registry, id).await?))
        })
    }

    /// Returns the parsed schema of a subject's latest version and its id, for encoding records.
    ///
    /// # Errors
    /// `UnknownSchema` or `NoQuorum`.
    pub fn latest_parsed_schema(
        &self,
        context: &RequestContext,
        subject: &str,
    ) -> BoxFuture<'_, Result<(u32, Arc<Schema>), ApiError>> {
        let admitted = self.access.admit(context, Operation::EncodeRecord, &[subject]);
        let (subject, deadline) = (subject.to_owned(), context.deadline);
        self.access.run_admitted(admitted, async move {
            validate_subject(&subject)?;
            let query = |registry: &SchemaRegistry| {
                Ok((registry.version(&subject, VersionSelector::Latest, false)?.1.id, registry.clone()))
            };
            let (id, registry) = self.read_local_first(deadline, query).await?;
            Ok((id, self.parsed(registry, id).await?))
        })
    }

    /// Returns the subject and number of each readable version that has the schema `id`.
    ///
    /// # Errors
    /// Same as [`Self::get_schema`].
    pub fn schema_usage(
        &self,
        context: &RequestContext,
        id: u32,
        include_deleted: bool,
    ) -> BoxFuture<'_, Result<Vec<(String, u32)>, ApiError>> {
        let (admitted, context) =
            (self.access.admit(context, Operation::ListSchemaUsage, &[]), context.clone());
        self.access.run_admitted(
            admitted,
            self.read_current(context.deadline, move |registry| {
                self.readable_id(&context, registry, SchemaId::Id(id))?;
                let versions = registry.versions_of(id, include_deleted);
                let readable = versions.filter(|(subject, _)| self.may_read_subject(&context, subject));
                Ok(readable.map(|(subject, number)| (subject.to_owned(), number)).collect())
            }),
        )
    }

    /// Returns one version of a subject.
    ///
    /// # Errors
    /// `UnknownSchema` or `NoQuorum`.
    pub fn get_schema_version(
        &self,
        context: &RequestContext,
        query: VersionQuery,
    ) -> BoxFuture<'_, Result<SchemaVersion, ApiError>> {
        let admitted = self.access.admit(context, Operation::GetSchemaVersion, &[&query.subject]);
        let (context, deadline) = (context.clone(), context.deadline);
        self.access.run_admitted(admitted, async move {
            let VersionQuery { subject, version, include_deleted, form } = query;
            validate_subject(&subject)?;
            let query = |registry: &SchemaRegistry| {
                let found = registry.version(&subject, version, include_deleted)?;
                Ok((SchemaVersion::new(registry, &subject, found)?, registry.clone()))
            };
            let (mut found, registry) = self.read_current(deadline, query).await?;
            self.convert_text(&context, form, registry, &mut found.schema).await?;
            Ok(found)
        })
    }

    /// Returns the ids of the readable schemas that reference a version.
    ///
    /// # Errors
    /// `UnknownSchema` or `NoQuorum`.
    pub fn referencing_schemas(
        &self,
        context: &RequestContext,
        subject: String,
        version: VersionSelector,
    ) -> BoxFuture<'_, Result<Vec<u32>, ApiError>> {
        let admitted = self.access.admit(context, Operation::ListReferencingSchemas, &[&subject]);
        let context = context.clone();
        self.access.run_admitted(
            admitted,
            self.read_current(context.deadline, move |registry| {
                validate_subject(&subject)?;
                let (number, _) = registry.version(&subject, version, version != VersionSelector::Latest)?;
                let is_visible = |id: &u32| {
                    registry.versions_of(*id, false).any(|(user, _)| self.may_read_subject(&context, user))
                };
                Ok(registry.referencing_ids(&subject, |used| used == number).filter(is_visible).collect())
            }),
        )
    }

    /// Describes a subject that has a live version, or with `include_deleted` any version.
    ///
    /// # Errors
    /// `UnknownSchema` or `NoQuorum`.
    pub fn describe_subject(
        &self,
        context: &RequestContext,
        name: String,
        include_deleted: bool,
    ) -> BoxFuture<'_, Result<SubjectDescription, ApiError>> {
        let admitted = self.access.admit(context, Operation::DescribeSubject, &[&name]);
        self.access.run_admitted(
            admitted,
            self.read_current(context.deadline, move |registry| {
                validate_subject(&name)?;
                Ok(describe(
                    registry,
                    &name,
                    registry.existing_subject(&name, include_deleted)?,
                    include_deleted,
                ))
            }),
        )
    }

    /// Lists the subjects with a name prefix that the caller may describe, ordered by name. With `include_deleted`,
    /// soft-deleted versions and subjects that only have settings are listed too.
    ///
    /// # Errors
    /// `NoQuorum`, because an incomplete list could be mistaken for the whole registry.
    pub fn list_subjects(
        &self,
        context: &RequestContext,
        prefix: String,
        include_deleted: bool,
    ) -> BoxFuture<'_, Result<Vec<SubjectDescription>, ApiError>> {
        let (admitted, context) = (self.access.admit(context, Operation::ListSubjects, &[]), context.clone());
        self.access.run_admitted(admitted, async move {
            self.refresh(context.deadline).await?;
            let image = self.image();
            let is_listed = |(name, subject): &(&str, &Arc<Subject>)| {
                let has_content = !subject.versions.is_empty() || subject.settings != Default::default();
                (subject.is_live() || include_deleted && has_content)
                    && self.access.is_allowed(&context, Operation::ListSubjects, name)
            };
            let listed = image.schemas.subjects(&prefix, "").filter(is_listed);
            Ok(listed
                .map(|(name, subject)| describe(&image.schemas, name, subject, include_deleted))
                .collect())
        })
    }

    /// Lists the versions that the caller may read, with their schemas.
    ///
    /// # Errors
    /// Same as [`Self::list_subjects`].
    pub fn list_schemas(
        &self,
        context: &RequestContext,
        query: ListSchemasQuery,
    ) -> BoxFuture<'_, Result<SchemaPage, ApiError>> {
        let (admitted, context) = (self.access.admit(context, Operation::ListSchemas, &[]), context.clone());
        self.access.run_admitted(admitted, async move {
            self.refresh(context.deadline).await?;
            let (image, access) = (self.image(), self.access.clone());
            let is_readable =
                move |subject: &str| access.is_allowed(&context, Operation::ListSchemas, subject);
            self.run_parser(move |_| list_page(&image.schemas, &query, is_readable)).await
        })
    }

    fn may_read_subject(&self, context: &RequestContext, subject: &str) -> bool {
        self.access.is_allowed(context, Operation::GetSchema, subject)
    }

    /// Resolves an id or GUID to the id of a schema of which the caller may read at least one subject.
    fn readable_id(
        &self,
        context: &RequestContext,
        registry: &SchemaRegistry,
        id: SchemaId,
    ) -> Result<u32, ApiError> {
        let is_readable = |id: &u32| {
            registry.versions_of(*id, true).any(|(subject, _)| self.may_read_subject(context, subject))
        };
        let found = match id {
            SchemaId::Id(id) => Some(id).filter(is_readable),
            SchemaId::Guid(guid) => registry.ids_with_guid(Uuid::from_bytes(guid)).find(is_readable),
        };
        found.ok_or_else(|| Kind::UnknownSchema.error(format!("{} not found", describe_id(id))).into())
    }

    /// Replaces the stored text of a schema with another form.
    async fn convert_text(
        &self,
        context: &RequestContext,
        form: SchemaTextForm,
        registry: SchemaRegistry,
        RegisteredSchema { id, definition, .. }: &mut RegisteredSchema,
    ) -> Result<(), ApiError> {
        match (form, definition.format) {
            (SchemaTextForm::Serialized, SchemaFormat::Protobuf) => {}
            (SchemaTextForm::Resolved, SchemaFormat::Avro) if !definition.references.is_empty() => {
                self.authorize_references(context, definition)?;
            }
            _ => return Ok(()),
        }
        let parsed = self.parsed(registry, *id).await?;
        definition.text =
            parsed.serialized().or_else(|| parsed.resolved().map(str::to_owned)).ok_or_else(|| {
                let reason =
                    parsed.defect().map_or_else(|| "it is nested too deeply".to_owned(), ToString::to_string);
                Kind::InvalidSchema.error(format!("schema {id} is not available in this format: {reason}"))
            })?;
        Ok(())
    }
}

/// Names a schema in an error message.
pub(super) fn describe_id(id: SchemaId) -> String {
    match id {
        SchemaId::Id(id) => format!("schema id {id}"),
        SchemaId::Guid(guid) => format!("schema GUID {}", Uuid::from_bytes(guid)),
    }
}

fn describe(
    registry: &SchemaRegistry,
    name: &str,
    subject: &Subject,
    include_deleted: bool,
) -> SubjectDescription {
    let versions: Vec<_> = subject.list(include_deleted).collect();
    let format =
        versions.last().and_then(|(_, version)| registry.schema(version.id)).map(|schema| schema.format);
    SubjectDescription {
        name: name.to_owned(),
        versions,
        format,
        settings: ScopeSettings::new(registry, Some(name)),
    }
}

fn list_page(
    registry: &SchemaRegistry,
    query: &ListSchemasQuery,
    is_readable: impl Fn(&str) -> bool,
) -> Result<SchemaPage, ApiError> {
    let after = (query.after.0.as_str(), query.after.1);
    let subjects = registry.subjects(&query.prefix, after.0).filter(|(name, _)| is_readable(name));
    let versions = subjects.flat_map(|(name, subject)| {
        let latest = subject.list(query.include_deleted).next_back().map(|(number, _)| number);
        let is_selected =
            move |number| (name, number) > after && (!query.latest_only || Some(number) == latest);
        subject
            .list(query.include_deleted)
            .filter(move |(number, _)| is_selected(*number))
            .map(move |found| (name, found))
    });
    let (mut page, mut bytes) = (SchemaPage::default(), 0);
    for (name, found) in versions.skip(query.offset).take(query.limit.unwrap_or(usize::MAX)) {
        if bytes > query.max_bytes {
            return Ok(SchemaPage { has_more: true, ..page });
        }
        let version = SchemaVersion::new(registry, name, found)?;
        let definition = &version.schema.definition;
        let references = definition.references.iter().map(|used| used.name.len() + used.subject.len());
        let entries = references.chain([name.len() + definition.text.len()]);
        bytes += entries.map(|bytes| bytes + LISTED_OVERHEAD_BYTES).sum::<usize>();
        page.versions.push(version);
    }
    Ok(page)
}
