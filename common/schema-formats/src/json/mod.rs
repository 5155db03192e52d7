//! JSON Schema. The `jsonschema` crate checks schemas and validates documents.

mod compatibility;
mod dialect;
mod graph;
mod metered;
mod value_sets;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use jsonschema::error::ValidationErrorKind;
use jsonschema::{Draft, PatternOptions, Registry, Retrieve, Uri, ValidationError, Validator};
use serde_json::Value;

use self::graph::{BASE_URI, SchemaGraph};
use self::metered::{MeteredJson, MeteredValue};
use crate::error::{PayloadError, SchemaError};
use crate::limits::{MAX_TOTAL_BYTES, measure};
use crate::policy::Policy;

/// The library compiles a subschema once for each combination of the dynamic anchors in scope.
const MAX_DYNAMIC_ANCHORS: usize = 4;
const MAX_URI_BYTES: usize = 400;
const MAX_LOCATION_BYTES_PER_BYTE: usize = 100;

pub(crate) struct JsonSchema {
    /// An imported schema that does not compile can still be compared.
    validator: Result<Validator<MeteredJson>, SchemaError>,
    graph: SchemaGraph,
    /// True if the schema compiles only after [`dialect::standardize`].
    pub(crate) is_nonstandard: bool,
}

impl JsonSchema {
    /// Returns the schema and its normal form, which has sorted keys and no whitespace.
    pub(crate) fn parse(
        text: &str,
        dependencies: &BTreeMap<&str, &str>,
    ) -> Result<(Self, String), SchemaError> {
        let mut root = parse_json(text)?;
        let normal_form = root.to_string();
        let mut anchors = count_dynamic_anchors(&root);
        for text in dependencies.values() {
            anchors += count_dynamic_anchors(&parse_json(text)?);
        }
        if anchors > MAX_DYNAMIC_ANCHORS {
            return Err(SchemaError::more_than(
                MAX_DYNAMIC_ANCHORS,
                "uses of `$dynamicAnchor` and `$recursiveAnchor`",
            ));
        }
        let draft = settle_draft(&mut root);
        let original = root.clone();
        dialect::standardize(&mut root, draft, true);
        let mut schema = Self::compile(&root, draft, dependencies)?;
        schema.is_nonstandard = root != original
            && Self::compile(&original, draft, dependencies).and_then(|schema| schema.validator).is_err();
        Ok((schema, normal_form))
    }

    fn compile(root: &Value, draft: Draft, dependencies: &BTreeMap<&str, &str>) -> Result<Self, SchemaError> {
        let retriever = DependencyRetriever {
            texts: dependencies
                .iter()
                .map(|(&name, &text)| (dialect::percent_encode(name), text.to_owned()))
                .collect(),
            retrieved_bytes: AtomicUsize::new(0),
        };
        let registry = (Registry::new().draft(draft).retriever(retriever))
            .add(BASE_URI, draft.create_resource_ref(root))
            .and_then(|builder| builder.prepare())
            .map_err(|error| SchemaError::invalid(error.to_string().replace(BASE_URI, "")))?;
        let graph = SchemaGraph::build(&registry)?;
        let size_limit = graph.pattern_size_limit;
        let validator = jsonschema::options_for::<MeteredJson>()
            .offline()
            .with_draft(draft)
            .with_base_uri(BASE_URI)
            .with_registry(&registry)
            .with_pattern_options(PatternOptions::regex().size_limit(size_limit).dfa_size_limit(size_limit))
            .build(root)
            .map_err(|error| {
                let is_pattern =
                    matches!(error.kind(), ValidationErrorKind::Format { format } if format == "regex");
                let hint = if is_pattern {
                    ": it is malformed or too large, or has lookaround or a backreference"
                } else {
                    ""
                };
                SchemaError::invalid(format_args!("at `#{}`: {error}{hint}", error.instance_path()))
            });
        Ok(Self { validator, graph, is_nonstandard: false })
    }

    pub(crate) fn defect(&self) -> Option<&SchemaError> {
        self.validator.as_ref().err()
    }

    pub(crate) fn incompatibilities(&self, writer: &Self, policy: Policy) -> Vec<String> {
        compatibility::compare(&self.graph, &writer.graph, policy)
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<Value, PayloadError> {
        let value = serde_json::from_slice(payload)
            .map_err(|error| PayloadError::new(format_args!("the payload is not valid JSON: {error}")))?;
        self.validate(&value)?;
        Ok(value)
    }

    pub(crate) fn encode(&self, value: &Value, out: &mut Vec<u8>) -> Result<(), PayloadError> {
        self.validate(value)?;
        serde_json::to_writer(out, value).map_err(PayloadError::new)
    }

    fn validate(&self, value: &Value) -> Result<(), PayloadError> {
        let validator = self.validator.as_ref().map_err(PayloadError::unusable_schema)?;
        let size = measure(value, 0)?;
        match metered::run(size, || validator.is_valid(MeteredValue(value))) {
            Some(true) => Ok(()),
            // Explaining a violation can cost much more than detecting it.
            Some(false) => {
                Err(metered::run(size, || validator.validate(MeteredValue(value)).err().map(|e| explain(&e)))
                    .flatten()
                    .unwrap_or_else(|| PayloadError::new("the document does not match the schema")))
            }
            None => {
                Err(PayloadError::new("validating the document against this schema takes too many steps"))
            }
        }
    }
}

fn parse_json(text: &str) -> Result<Value, SchemaError> {
    let document = serde_json::from_str(text)
        .map_err(|error| SchemaError::invalid(format_args!("the schema is not valid JSON: {error}")))?;
    if location_bytes(&document, 0) > text.len() * MAX_LOCATION_BYTES_PER_BYTE {
        return Err(SchemaError::TooLarge(
            "the schema is too large to process: it has too many values nested under long property names or \
             ids"
            .to_owned(),
        ));
    }
    Ok(document)
}

/// The total length of the locations of all values. The library stores a location for every subschema.
fn location_bytes(value: &Value, prefix: usize) -> usize {
    let id =
        ["$id", "id"].iter().filter_map(|keyword| value.get(keyword)?.as_str()).map(str::len).sum::<usize>();
    let prefix = prefix + id + 1;
    let members = value
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, member)| location_bytes(member, prefix + name.len()));
    let items = value.as_array().into_iter().flatten().map(|item| location_bytes(item, prefix));
    prefix + members.chain(items).sum::<usize>()
}

fn count_dynamic_anchors(value: &Value) -> usize {
    let own =
        ["$dynamicAnchor", "$recursiveAnchor"].iter().filter(|keyword| value.get(keyword).is_some()).count();
    let members = value.as_object().into_iter().flat_map(serde_json::Map::values);
    own + members.chain(value.as_array().into_iter().flatten()).map(count_dynamic_anchors).sum::<usize>()
}

/// Returns the draft of a document. As in Confluent's registry, a missing or unknown `$schema` means draft 7.
fn settle_draft(document: &mut Value) -> Draft {
    let draft = Draft::Draft7.detect(document);
    if draft != Draft::Unknown {
        return draft;
    }
    document["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    Draft::Draft7
}

fn explain(error: &ValidationError<'_>) -> PayloadError {
    // For a nullable object, the useful error is inside the one alternative that has the right type.
    if let ValidationErrorKind::AnyOf { context } | ValidationErrorKind::OneOfNotValid { context } =
        error.kind()
    {
        let mut plausible = context.iter().filter_map(|errors| errors.first()).filter(|inner| {
            inner.instance_path() != error.instance_path()
                || !matches!(inner.kind(), ValidationErrorKind::Type { .. })
        });
        if let (Some(inner), None) = (plausible.next(), plausible.next()) {
            return explain(inner);
        }
    }
    let violation = match error.kind() {
        ValidationErrorKind::Required { property: Value::String(name) } => {
            PayloadError::new("the required property is missing").in_field(name)
        }
        _ => PayloadError::new(error.masked_with("the value")),
    };
    let pointer = error.instance_path().as_str();
    pointer.rsplit('/').take(pointer.matches('/').count()).fold(violation, |violation, segment| match segment
        .parse()
    {
        Ok(index) => violation.in_item(index),
        Err(_) => violation.in_field(&segment.replace("~1", "/").replace("~0", "~")),
    })
}

/// Resolves `$ref` to other documents from the references of the schema, and never from a URL or a file.
struct DependencyRetriever {
    texts: Vec<(String, String)>,
    /// A relative `$ref` can reach one document under endlessly many URIs, so the total is bounded.
    retrieved_bytes: AtomicUsize,
}

impl Retrieve for DependencyRetriever {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        // The name of a reference is the `$ref` as written, which may be relative to the referring document.
        let is_match = |name: &str| {
            let prefix = uri.as_str().strip_suffix(name.trim_start_matches(['.', '/']).trim_end_matches('#'));
            prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('/'))
        };
        let (_, text) = (self.texts.iter().filter(|(name, _)| is_match(name)))
            .max_by_key(|(name, _)| name.len())
            .ok_or("no reference has this name, and URLs and files are never fetched")?;
        let retrieved_bytes = self.retrieved_bytes.fetch_add(text.len().max(4096), Ordering::Relaxed);
        if uri.as_str().len() > MAX_URI_BYTES || retrieved_bytes > 2 * MAX_TOTAL_BYTES {
            return Err("it is too long or recursive".into());
        }
        let mut document = parse_json(text)?;
        let draft = settle_draft(&mut document);
        dialect::standardize(&mut document, draft, true);
        Ok(document)
    }
}
