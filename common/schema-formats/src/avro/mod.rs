//! Avro. `apache-avro` checks new schemas. Payloads are traversed here, because the library's errors do not
//! name the field, and its memory limit is global instead of proportional to the payload.

mod compatibility;
mod decoder;
mod encoder;
mod normalizer;
mod rewriter;
mod types;

use std::collections::{BTreeMap, HashSet};

use serde_json::{Value, json};

use self::decoder::Decoder;
use self::encoder::Encoder;
use self::normalizer::{Document, Normalizer, redefined_type, undefined_type};
pub(crate) use self::rewriter::remove_java_extensions;
use self::types::{AvroTypeTable, Type, TypeId};
use crate::error::{PayloadError, SchemaError};
use crate::limits::{ExpansionBudget, MAX_TOTAL_BYTES};

pub(crate) struct AvroSchema {
    types: AvroTypeTable,
    root: TypeId,
    /// The text with its references inlined, and the normal form of that text. `None` without references.
    pub(crate) resolved: Option<(String, String)>,
    /// The first rule for new schemas that this one violates. Payloads can be converted nevertheless.
    pub(crate) defect: Option<SchemaError>,
}

impl AvroSchema {
    /// Returns the schema and its normal form.
    pub(crate) fn parse(
        text: &str,
        dependencies: &BTreeMap<&str, &str>,
    ) -> Result<(Self, String), SchemaError> {
        let mut normalizer = Normalizer::default();
        let root = normalizer.normalize(text)?;
        let normal_form = root.schema.to_string();
        let dependencies =
            dependencies.values().map(|text| normalizer.normalize(text)).collect::<Result<_, _>>()?;
        let documents = sort_by_dependency(dependencies, root);
        let (types, root, definitions) = AvroTypeTable::from_documents(&documents)?;
        let resolved = documents.last().filter(|_| documents.len() > 1).and_then(|root| {
            let text = rewriter::inline_references(&root.schema, &definitions)?;
            let normal_form = Normalizer::default().normalize(&text).ok()?.schema.to_string();
            Some((text, normal_form))
        });
        let mut schema = Self { types, root, resolved, defect: None };
        schema.defect = check_specification(documents).and_then(|()| schema.check_defaults()).err();
        Ok((schema, normal_form))
    }

    fn check_defaults(&self) -> Result<(), SchemaError> {
        let mut encoder = Encoder::new(&self.types, ExpansionBudget::for_converting(MAX_TOTAL_BYTES));
        for ty in self.types.iter() {
            let Type::Record(name, fields) = ty else { continue };
            for field in fields {
                let Some(default) = &field.default else { continue };
                encoder.write_default(field.ty, default, 0, &mut Vec::new()).map_err(|error| {
                    SchemaError::invalid(format_args!(
                        "the default of field `{}.{}` is invalid: {error}",
                        name.full, field.name
                    ))
                })?;
            }
        }
        Ok(())
    }

    /// The full name of the top-level type.
    pub(crate) fn name(&self) -> &str {
        let root = &self.types[self.root];
        root.name().map_or(root.keyword(), |name| &name.full)
    }

    pub(crate) fn incompatibilities(&self, writer: &Self) -> Vec<String> {
        compatibility::compare((&self.types, self.root), (&writer.types, writer.root))
    }

    pub(crate) fn validate(&self, payload: &[u8]) -> Result<(), PayloadError> {
        Decoder::for_validating(&self.types, payload).read_to_end(self.root).map(drop)
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<Value, PayloadError> {
        Decoder::for_decoding(&self.types, payload).read_to_end(self.root)
    }

    /// `size` is the size of `value` as text.
    pub(crate) fn encode(&self, value: &Value, size: usize, out: &mut Vec<u8>) -> Result<(), PayloadError> {
        // Defaults can add far more values than the input has, and the output stays in memory.
        let budget = ExpansionBudget::for_converting(size + self.types.iter().len());
        Encoder::new(&self.types, budget).write(self.root, value, 0, out)
    }
}

/// Orders the documents so that, where possible, every type is defined before it is used. `root` is last. Only
/// the documents for which that fails keep external names.
fn sort_by_dependency(mut pending: Vec<Document>, mut root: Document) -> Vec<Document> {
    let mut defined = HashSet::new();
    let mut sorted = Vec::new();
    let is_resolved = |document: &mut Document, defined: &HashSet<String>| {
        while document.external.pop_if(|name| defined.contains(name)).is_some() {}
        document.external.is_empty()
    };
    while let Some(index) = pending.iter_mut().position(|document| is_resolved(document, &defined)) {
        let document = pending.remove(index);
        defined.extend(document.defined.iter().cloned());
        sorted.push(document);
    }
    root.external.retain(|name| !defined.contains(name));
    sorted.into_iter().chain(pending).chain([root]).collect()
}

/// Checks sorted documents against the rules of the Avro specification, except those for defaults.
fn check_specification(documents: Vec<Document>) -> Result<(), SchemaError> {
    let mut fields = Vec::new();
    for Document { schema, external, redefined, .. } in documents {
        redefined.map_or(Ok(()), |name| Err(redefined_type(&name)))?;
        external.last().map_or(Ok(()), |name| Err(undefined_type(name)))?;
        fields.push(json!({"name": format!("f{}", fields.len()), "type": normalizer::shield(schema)}));
    }
    // As fields of one record, the documents are parsed in order and can use each other's types.
    let all = json!({"type": "record", "name": "__documents", "fields": fields});
    apache_avro::Schema::parse(all).map(drop).map_err(SchemaError::invalid)
}
