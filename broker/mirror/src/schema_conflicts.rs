//! [`SchemaConflicts`], which holds back the records whose schemas could not be copied.

use api::{Frame, KEY_SCHEMA_HEADER, SchemaId, VALUE_SCHEMA_HEADER};
use engine::schema::SchemaRegistry;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{decode_records, is_null};

/// The outcome of this broker's last copy of the registry.
#[derive(Default)]
pub(crate) struct SchemaConflicts {
    /// The source's last schema ID at that time.
    pub(crate) last_id: u32,
    pub(crate) checked_at: Option<Instant>,
    pub(crate) rejected: Vec<RejectedSchema>,
}

/// A schema of the source with a version that this cluster's registry did not accept.
pub(crate) struct RejectedSchema {
    pub(crate) id: u32,
    pub(crate) guid: [u8; 16],
    pub(crate) error: ApiError,
}

impl SchemaConflicts {
    /// Returns the import error of a schema that a record of `batch` uses and `local` lacks.
    pub(crate) fn blocking_error(&self, local: &SchemaRegistry, batch: &[u8]) -> Option<&ApiError> {
        if self.rejected.is_empty() {
            return None;
        }
        // The append reports a batch that cannot be decoded.
        for record in decode_records(batch, INFLATED_BYTES_MAX).ok()? {
            for (data, name) in [(&record.key, KEY_SCHEMA_HEADER), (&record.value, VALUE_SCHEMA_HEADER)] {
                let header =
                    record.headers.iter().rfind(|header| header.0 == name).map(|header| &header.1[..]);
                let header = header.filter(|value| !is_null(value));
                let Some(Ok(frame)) = data.as_deref().map(|data| Frame::parse(data, header)) else {
                    continue;
                };
                let missing = self.rejected.iter().find(|schema| {
                    [SchemaId::Id(schema.id), SchemaId::Guid(schema.guid)].contains(&frame.id)
                        && local.schema(schema.id).is_none_or(|stored| *stored.guid.as_bytes() != schema.guid)
                });
                if let Some(schema) = missing {
                    return Some(&schema.error);
                }
            }
        }
        None
    }
}
