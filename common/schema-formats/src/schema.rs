//! A parsed schema of any format.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;

use aws_lc_rs::digest;
use md5::{Digest, Md5};
use serde_json::Value;

use crate::avro::{AvroSchema, remove_java_extensions};
use crate::error::{PayloadError, SchemaError, printable};
use crate::frame::{Frame, id_prefix};
use crate::json::JsonSchema;
use crate::limits::{MAX_DEPENDENCIES, MAX_REASONS, MAX_SCHEMA_BYTES, MAX_TOTAL_BYTES, TOO_COMPLEX, measure};
use crate::policy::Policy;
use crate::protobuf::ProtobufSchema;

/// The stack on which schemas are parsed and compared. Only the pages that are used take memory.
const LARGE_STACK_BYTES: usize = 64 << 20;

/// A schema language.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Format {
    /// Apache Avro.
    Avro,
    /// Protocol Buffers, proto2 or proto3.
    Protobuf,
    /// JSON Schema, from draft 4 to 2020-12.
    Json,
}

impl Format {
    /// Every format.
    pub const ALL: [Self; 3] = [Self::Avro, Self::Protobuf, Self::Json];

    /// The `schemaType` of the registry API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }

    /// Parses a `schemaType`, ignoring case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(name))
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A direct reference to a registered schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference<'a> {
    /// The Avro type name, Protobuf import or `$ref` by which the schema refers to it.
    pub name: &'a str,
    /// The subject of the referenced schema.
    pub subject: &'a str,
    /// The version in that subject.
    pub version: i32,
}

/// The text of a schema that is referenced directly or transitively.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    /// The name of the [`Reference`].
    pub name: String,
    /// The [text](Schema::text) of the referenced schema.
    pub text: String,
}

/// A schema with its references resolved.
pub struct Schema {
    text: String,
    /// Equal for equivalent spellings. Stored fingerprints depend on it, so it must never change.
    pub(crate) normal_form: String,
    parsed: Parsed,
    /// The `title` of a JSON Schema.
    title: OnceLock<Option<String>>,
}

enum Parsed {
    Avro(AvroSchema),
    Protobuf(ProtobufSchema),
    Json(Box<JsonSchema>),
    /// An imported schema that the parser rejects with this error.
    Opaque(Format, SchemaError),
}

impl Schema {
    /// Parses a new schema. A Protobuf schema is `.proto` text or a `FileDescriptorProto` in base64.
    /// `dependencies` may be in any order. If a name is repeated, the first one is used.
    ///
    /// # Errors
    ///
    /// Fails if the schema is invalid, has an unresolved reference or exceeds a limit.
    pub fn parse(format: Format, text: &str, dependencies: &[Dependency]) -> Result<Self, SchemaError> {
        let schema = Self::parse_leniently(format, text, dependencies)?;
        schema.defect().cloned().map_or(Ok(schema), Err)
    }

    /// Parses a schema that a registry has accepted, possibly under other rules. The result may have a
    /// [defect](Self::defect), and may be [opaque](Self::is_opaque).
    pub fn parse_stored(format: Format, text: &str, dependencies: &[Dependency]) -> Self {
        Self::parse_leniently(format, text, dependencies).unwrap_or_else(|error| {
            let text = strip_bom(text);
            let json = (text.len() <= MAX_SCHEMA_BYTES).then(|| serde_json::from_str::<Value>(text));
            let normal_form = match json {
                Some(Ok(json)) => json.to_string(),
                _ => trim_lines(text),
            };
            Self {
                text: text.to_owned(),
                normal_form,
                parsed: Parsed::Opaque(format, error),
                title: OnceLock::new(),
            }
        })
    }

    /// Why [`Self::parse`] rejects this schema.
    pub fn defect(&self) -> Option<&SchemaError> {
        match &self.parsed {
            Parsed::Avro(schema) => schema.defect.as_ref(),
            Parsed::Opaque(_, error) => Some(error),
            Parsed::Protobuf(schema) => schema.defect.as_ref(),
            Parsed::Json(schema) => schema.defect(),
        }
    }

    /// True if the schema has a [defect](Self::defect), or a nonstandard spelling that the parser rewrites. Older
    /// brokers cannot parse such a schema.
    pub fn is_nonconforming(&self) -> bool {
        match &self.parsed {
            Parsed::Json(schema) if schema.is_nonstandard => true,
            Parsed::Protobuf(schema) if schema.has_json_name_collision() => true,
            _ => self.defect().is_some(),
        }
    }

    /// True if the schema can be stored and looked up, but neither compared nor applied to payloads.
    pub fn is_opaque(&self) -> bool {
        matches!(self.parsed, Parsed::Opaque(..))
    }

    /// False if a [defect](Self::defect) prevents validating, encoding and decoding.
    pub fn supports_payloads(&self) -> bool {
        matches!(self.parsed, Parsed::Avro(_) | Parsed::Protobuf(_)) || self.defect().is_none()
    }

    fn parse_leniently(format: Format, text: &str, dependencies: &[Dependency]) -> Result<Self, SchemaError> {
        let text = strip_bom(text);
        let dependencies: BTreeMap<&str, &str> =
            dependencies.iter().rev().map(|d| (d.name.as_str(), strip_bom(&d.text))).collect();
        if text.len() > MAX_SCHEMA_BYTES {
            return Err(SchemaError::more_than(MAX_SCHEMA_BYTES, "bytes"));
        }
        if dependencies.len() > MAX_DEPENDENCIES {
            return Err(SchemaError::more_than(MAX_DEPENDENCIES, "direct and transitive references"));
        }
        if text.len() + dependencies.values().map(|text| text.len()).sum::<usize>() > MAX_TOTAL_BYTES {
            return Err(SchemaError::more_than(MAX_TOTAL_BYTES, "bytes together with its references"));
        }
        if text.trim().is_empty() {
            return Err(SchemaError::invalid("the schema is empty"));
        }
        run_on_large_stack(|| Self::parse_within_limits(format, text, &dependencies)).unwrap_or_else(|| {
            Err(SchemaError::invalid(format_args!("the {format} parser failed on this schema")))
        })
    }

    fn parse_within_limits(
        format: Format,
        text: &str,
        dependencies: &BTreeMap<&str, &str>,
    ) -> Result<Self, SchemaError> {
        let mut text = text.to_owned();
        let (parsed, normal_form) = match format {
            Format::Avro => {
                text = remove_java_extensions(&text);
                AvroSchema::parse(&text, dependencies).map(|(s, form)| (Parsed::Avro(s), form))?
            }
            Format::Json => {
                JsonSchema::parse(&text, dependencies).map(|(s, form)| (Parsed::Json(s.into()), form))?
            }
            Format::Protobuf => {
                text = ProtobufSchema::print_if_serialized(&text, dependencies)?.unwrap_or(text);
                ProtobufSchema::parse(&text, dependencies)
                    .or_else(|defect| {
                        ProtobufSchema::parse_without_custom_options(&text, dependencies, defect)
                            .map(|s| (s, trim_lines(&text)))
                    })
                    .map(|(s, form)| (Parsed::Protobuf(s), form))?
            }
        };
        Ok(Self { text, normal_form, parsed, title: OnceLock::new() })
    }

    /// The language of the schema.
    pub fn format(&self) -> Format {
        match self.parsed {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Protobuf(_) => Format::Protobuf,
            Parsed::Json(_) => Format::Json,
            Parsed::Opaque(format, _) => format,
        }
    }

    /// The text to store: the input without a BOM and Avro comments, or `.proto` text if the input was a descriptor.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The `FileDescriptorProto` of a Protobuf schema, in base64.
    pub fn serialized(&self) -> Option<String> {
        match &self.parsed {
            Parsed::Protobuf(schema) => Some(schema.serialized()),
            _ => None,
        }
    }

    /// The text of an Avro schema that has references, with the referenced types inlined. `None` if that text
    /// would exceed a limit.
    pub fn resolved(&self) -> Option<&str> {
        let Parsed::Avro(schema) = &self.parsed else { return None };
        schema.resolved.as_ref().map(|(text, _)| text.as_str())
    }

    /// True if `other` is equivalent to the [resolved](Self::resolved) text of this schema.
    pub fn resolves_to(&self, other: &Self) -> bool {
        let (Parsed::Avro(schema), Parsed::Avro(_)) = (&self.parsed, &other.parsed) else { return false };
        schema.resolved.as_ref().is_some_and(|(_, normal_form)| *normal_form == other.normal_form)
    }

    /// The SHA-256 hash of the format, the normal form and the references, in any order.
    pub fn fingerprint(&self, references: &[Reference<'_>]) -> [u8; 32] {
        let mut references = references.to_vec();
        references.sort_unstable();
        references.dedup();
        let mut hash = digest::Context::new(&digest::SHA256);
        let mut update = |part: &[u8]| {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        };
        update(self.format().name().as_bytes());
        update(self.normal_form.as_bytes());
        for reference in references {
            update(reference.name.as_bytes());
            update(reference.subject.as_bytes());
            update(&reference.version.to_be_bytes());
        }
        let mut fingerprint = [0; 32];
        fingerprint.copy_from_slice(hash.finish().as_ref());
        fingerprint
    }

    /// The MD5 hash of the text and the references. Confluent's registry hashes the text that it returns in
    /// the same way, so an imported schema keeps its GUID.
    pub fn guid(&self, references: &[Reference<'_>]) -> [u8; 16] {
        // Confluent shortens `{"type":"string"}` in Avro, which distinguishes it from the same JSON Schema.
        let is_avro_primitive = self.format() == Format::Avro && self.normal_form.starts_with('"');
        let mut hash = Md5::new();
        hash.update(if is_avro_primitive { &self.normal_form } else { &self.text });
        for reference in references {
            hash.update(reference.name);
            hash.update(reference.subject);
            hash.update(reference.version.to_be_bytes());
        }
        hash.finalize().into()
    }

    /// Returns the reasons why a reader with this schema cannot read data that was written with `writer`.
    /// The schemas are compatible if there are none.
    pub fn incompatibilities(&self, writer: &Self, policy: Policy) -> Vec<String> {
        let compare = || match (&self.parsed, &writer.parsed) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => reader.incompatibilities(writer),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => reader.incompatibilities(writer, policy),
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.incompatibilities(writer, policy),
            (Parsed::Opaque(_, error), _) | (_, Parsed::Opaque(_, error)) => vec![format!(
                "only the compatibility level NONE accepts this change, because a schema cannot be parsed: {error}"
            )],
            _ => vec![format!(
                "the reader's format is {}, but the writer's is {}",
                self.format(),
                writer.format()
            )],
        };
        let reasons = run_on_large_stack(compare).unwrap_or_else(|| vec![TOO_COMPLEX.to_owned()]);
        reasons.iter().take(MAX_REASONS).map(printable).collect()
    }

    /// The name from which serializers derive a payload's subject: the full name of its Avro type or Protobuf
    /// message, or the `title` of its JSON Schema.
    pub fn record_name(&self, frame: &Frame<'_>) -> Option<String> {
        let title = || serde_json::from_str::<Value>(&self.text).ok()?["title"].as_str().map(str::to_owned);
        match &self.parsed {
            Parsed::Avro(schema) => Some(schema.name().to_owned()),
            Parsed::Protobuf(schema) => schema.message_name(frame),
            Parsed::Json(_) | Parsed::Opaque(Format::Json, _) => self.title.get_or_init(title).clone(),
            Parsed::Opaque(..) => None,
        }
    }

    /// Checks that the payload conforms to the schema and has no trailing bytes.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn validate(&self, frame: &Frame<'_>) -> Result<(), PayloadError> {
        catch_panic(|| match &self.parsed {
            Parsed::Avro(schema) => schema.validate(frame.body),
            Parsed::Protobuf(schema) => schema.validate(frame),
            Parsed::Json(schema) => schema.decode(frame.body).map(drop),
            Parsed::Opaque(_, error) => Err(PayloadError::unusable_schema(error)),
        })
    }

    /// Converts the payload to JSON.
    ///
    /// # Errors
    ///
    /// Fails if [`validate`](Self::validate) fails, or if the JSON would be too large.
    pub fn decode(&self, frame: &Frame<'_>) -> Result<Value, PayloadError> {
        catch_panic(|| match &self.parsed {
            Parsed::Avro(schema) => schema.decode(frame.body),
            Parsed::Protobuf(schema) => schema.decode(frame),
            Parsed::Json(schema) => schema.decode(frame.body),
            Parsed::Opaque(_, error) => Err(PayloadError::unusable_schema(error)),
        })
    }

    /// Converts JSON to a framed key or value. `message` names a Protobuf message; the default is the first.
    ///
    /// # Errors
    ///
    /// Fails if `value` does not conform to the schema.
    pub fn encode(&self, id: u32, message: Option<&str>, value: &Value) -> Result<Vec<u8>, PayloadError> {
        let size = measure(value, 0)?;
        let mut out = id_prefix(id);
        catch_panic(|| match &self.parsed {
            Parsed::Protobuf(schema) => schema.encode(message, value, &mut out),
            Parsed::Opaque(_, error) => Err(PayloadError::unusable_schema(error)),
            _ if message.is_some() => {
                Err(PayloadError::new("only a Protobuf schema has messages to choose from"))
            }
            Parsed::Avro(schema) => schema.encode(value, size, &mut out),
            Parsed::Json(schema) => schema.encode(value, &mut out),
        })?;
        Ok(out)
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schema").field("format", &self.format()).finish_non_exhaustive()
    }
}

/// The normal form of a text that cannot be compiled as it is: its lines without indentation.
fn trim_lines(text: &str) -> String {
    text.lines().map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect()
}

fn strip_bom(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}

/// Runs recursive code independently of the caller's stack size. Returns `None` if the code panics.
fn run_on_large_stack<T: Send>(work: impl Fn() -> T + Sync) -> Option<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("schema".to_owned()).stack_size(LARGE_STACK_BYTES);
        thread.spawn_scoped(scope, &work).ok()?.join().ok()
    })
}

fn catch_panic<T>(work: impl FnOnce() -> Result<T, PayloadError>) -> Result<T, PayloadError> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(PayloadError::new("the format library failed on this payload")))
}
