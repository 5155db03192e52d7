//! The types of an Avro schema as a flat table, in which named types are already resolved.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::ops::Index;

use serde_json::Value;

use super::normalizer::{Document, undefined_type};
use crate::error::SchemaError;

/// Decimals with a higher precision are treated as plain bytes, because converting them takes quadratic time.
pub(super) const MAX_DECIMAL_DIGITS: usize = 1000;

pub(super) type TypeId = usize;

pub(super) enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    Bytes(Option<Decimal>),
    Fixed(TypeName, usize, Option<Decimal>),
    Enum { name: TypeName, symbols: Vec<String>, has_default: bool },
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(TypeName, Vec<Field>),
}

#[derive(Clone, Copy)]
pub(super) struct Decimal {
    pub(super) precision: u64,
    pub(super) scale: i64,
}

pub(super) struct TypeName {
    pub(super) full: String,
    /// Full names, sorted.
    pub(super) aliases: Vec<String>,
}

pub(super) struct Field {
    pub(super) name: String,
    pub(super) aliases: Vec<String>,
    pub(super) ty: TypeId,
    pub(super) default: Option<Value>,
}

pub(super) struct AvroTypeTable {
    types: Vec<Type>,
}

/// The definitions of the named types in normal form, by full name.
pub(super) type Definitions<'a> = HashMap<&'a str, &'a Value>;

impl AvroTypeTable {
    /// Converts documents, and also returns the type of the last one. Only their structure is checked, because
    /// names and defaults do not affect the binary encoding.
    pub(super) fn from_documents(
        documents: &[Document],
    ) -> Result<(Self, TypeId, Definitions<'_>), SchemaError> {
        let names = documents.iter().flat_map(|document| &document.defined).map(String::as_str).collect();
        let (mut builder, mut root) = (TypesBuilder { names, ..TypesBuilder::default() }, 0);
        for document in documents {
            root = builder.add(&document.schema)?;
        }
        match builder.reserved.keys().next() {
            Some(name) => Err(undefined_type(name)),
            None => Ok((Self { types: builder.types }, root, builder.definitions)),
        }
    }

    pub(super) fn iter(&self) -> std::slice::Iter<'_, Type> {
        self.types.iter()
    }
}

#[derive(Default)]
struct TypesBuilder<'a> {
    types: Vec<Type>,
    /// The names that any document defines.
    names: HashSet<&'a str>,
    by_name: HashMap<&'a str, TypeId>,
    /// The ids of the types that have been used, but not defined yet.
    reserved: BTreeMap<&'a str, TypeId>,
    definitions: Definitions<'a>,
}

impl<'a> TypesBuilder<'a> {
    fn push(&mut self, ty: Type) -> TypeId {
        self.types.push(ty);
        self.types.len() - 1
    }

    fn add(&mut self, schema: &'a Value) -> Result<TypeId, SchemaError> {
        let first_new = self.types.len();
        let id = match (schema, schema["type"].as_str()) {
            (Value::String(name), _) => self.add_name(name),
            (Value::Array(branches), _) => {
                let ids: Vec<TypeId> =
                    branches.iter().map(|branch| self.add(branch)).collect::<Result<_, _>>()?;
                if ids.iter().any(|&id| matches!(self.types[id], Type::Union(_))) {
                    return Err(SchemaError::invalid("a union cannot directly contain a union"));
                }
                self.push(Type::Union(ids))
            }
            (_, Some(kind @ ("record" | "error" | "enum" | "fixed"))) => self.define(kind, schema)?,
            (_, Some("array")) => self.add(&schema["items"]).map(|items| self.push(Type::Array(items)))?,
            (_, Some("map")) => self.add(&schema["values"]).map(|values| self.push(Type::Map(values)))?,
            _ => self.add(attribute(schema, "type", Some)?)?,
        };
        // A logical type on a mere use of a named type does not change that type.
        if (id >= first_new || schema["type"] == "fixed")
            && let Type::Bytes(slot) | Type::Fixed(_, 0..=MAX_DECIMAL_DIGITS, slot) = &mut self.types[id]
        {
            *slot = slot.or(parse_decimal(schema));
        }
        Ok(id)
    }

    fn add_name(&mut self, name: &'a str) -> TypeId {
        let primitive = match name {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int,
            "long" => Type::Long,
            "float" => Type::Float,
            "double" => Type::Double,
            "string" => Type::String,
            "bytes" => Type::Bytes(None),
            _ => return self.resolve(name),
        };
        self.push(primitive)
    }

    fn resolve(&mut self, full: &'a str) -> TypeId {
        // Like the Java implementation, fall back to a type without a namespace.
        let name =
            [full, short_name(full)].into_iter().find(|name| self.names.contains(name)).unwrap_or(full);
        if let Some(&id) = self.by_name.get(name).or(self.reserved.get(name)) {
            return id;
        }
        let id = self.push(Type::Null);
        self.reserved.insert(name, id);
        id
    }

    fn define(&mut self, kind: &str, schema: &'a Value) -> Result<TypeId, SchemaError> {
        let full = attribute(schema, "name", Value::as_str)?;
        // The id is assigned first, because a record can refer to itself.
        let id = self.reserved.remove(full).unwrap_or_else(|| self.push(Type::Null));
        self.by_name.insert(full, id);
        self.definitions.insert(full, schema);
        let name =
            TypeName { full: full.to_owned(), aliases: strings(&schema["aliases"]).unwrap_or_default() };
        self.types[id] = match kind {
            "fixed" => Type::Fixed(
                name,
                attribute(schema, "size", |size| usize::try_from(size.as_u64()?).ok())?,
                None,
            ),
            "enum" => {
                let symbols = attribute(schema, "symbols", strings)?;
                let has_default = symbols.iter().any(|symbol| schema["default"] == *symbol);
                Type::Enum { name, symbols, has_default }
            }
            _ => {
                let fields =
                    attribute(schema, "fields", Value::as_array)?.iter().filter(|field| field.is_object());
                Type::Record(name, fields.map(|field| self.add_field(field)).collect::<Result<_, _>>()?)
            }
        };
        Ok(id)
    }

    fn add_field(&mut self, field: &'a Value) -> Result<Field, SchemaError> {
        Ok(Field {
            name: attribute(field, "name", Value::as_str)?.to_owned(),
            aliases: strings(&field["aliases"]).unwrap_or_default(),
            ty: self.add(&field["type"])?,
            default: field.get("default").cloned(),
        })
    }
}

fn attribute<'a, T>(
    object: &'a Value,
    name: &str,
    convert: impl FnOnce(&'a Value) -> Option<T>,
) -> Result<T, SchemaError> {
    let invalid =
        || SchemaError::invalid(format_args!("the attribute `{name}` is missing or invalid in {object}"));
    object.get(name).and_then(convert).ok_or_else(invalid)
}

fn strings(array: &Value) -> Option<Vec<String>> {
    array.as_array()?.iter().map(|item| item.as_str().map(str::to_owned)).collect()
}

/// An invalid logical type is ignored, as the specification requires.
fn parse_decimal(schema: &Value) -> Option<Decimal> {
    let (precision, scale) =
        (schema["precision"].as_u64()?, schema.get("scale").map_or(Some(0), Value::as_u64)?);
    let is_valid =
        schema["logicalType"] == "decimal" && (scale.max(1)..=MAX_DECIMAL_DIGITS as u64).contains(&precision);
    is_valid.then_some(Decimal { precision, scale: scale.cast_signed() })
}

/// A name without its namespace.
pub(super) fn short_name(full: &str) -> &str {
    full.rsplit_once('.').map_or(full, |(_, short)| short)
}

impl Index<TypeId> for AvroTypeTable {
    type Output = Type;

    fn index(&self, id: TypeId) -> &Type {
        &self.types[id]
    }
}

impl Type {
    pub(super) fn name(&self) -> Option<&TypeName> {
        match self {
            Self::Fixed(name, ..) | Self::Enum { name, .. } | Self::Record(name, _) => Some(name),
            _ => None,
        }
    }

    pub(super) fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes(_) => "bytes",
            Self::Fixed(..) => "fixed",
            Self::Enum { .. } => "enum",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record(..) => "record",
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.keyword())?;
        self.name().map_or(Ok(()), |name| write!(f, " `{}`", name.full))
    }
}

impl TypeName {
    /// The name without its namespace.
    pub(super) fn short(&self) -> &str {
        short_name(&self.full)
    }
}
