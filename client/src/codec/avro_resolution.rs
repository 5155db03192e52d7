//! Avro's schema resolution. The one in `apache-avro` does not know the writer's schema, so it ignores aliases
//! and picks the branch of a union by the shape of the value instead of by its name.

use std::collections::HashMap;

use apache_avro::Schema;
use apache_avro::schema::{Name, RecordSchema, UnionSchema};
use apache_avro::types::Value;
use serde_json::json;

use super::definition::ResolvedSchema;

pub(super) type AvroFailure = Box<dyn std::error::Error>;

/// A parsed schema with the named types that it can refer to.
#[derive(Debug)]
pub(super) struct ParsedAvro {
    pub(super) root: Schema,
    pub(super) dependencies: Vec<Schema>,
    names: HashMap<Name, Schema>,
}

impl ParsedAvro {
    pub(super) fn parse(source: &ResolvedSchema) -> Result<Self, AvroFailure> {
        // As fields of one record, the documents are parsed in order and can use each other's types.
        let mut fields = Vec::new();
        for document in source.dependencies.iter().map(|(_, schema)| schema).chain([&source.schema]) {
            let document: serde_json::Value = serde_json::from_str(&document.text)?;
            fields.push(json!({"name": format!("f{}", fields.len()), "type": document}));
        }
        let all = Schema::parse(json!({"type": "record", "name": "__documents", "fields": fields}))?;
        let resolved = apache_avro::schema::ResolvedSchema::new(&all)?;
        let names =
            resolved.get_names().iter().map(|(name, &schema)| (name.clone(), schema.clone())).collect();
        let Schema::Record(all) = all else { return Err("expected a record".into()) };
        let mut dependencies: Vec<Schema> = all.fields.into_iter().map(|field| field.schema).collect();
        Ok(Self { root: dependencies.pop().ok_or("expected a schema")?, dependencies, names })
    }

    fn definition<'a>(&'a self, schema: &'a Schema) -> &'a Schema {
        match schema {
            Schema::Ref { name } => self.names.get(name).unwrap_or(schema),
            _ => schema,
        }
    }
}

/// Converts a value that was decoded with the writer's schema to the reader's schema.
pub(super) fn resolve(value: Value, writer: &ParsedAvro, reader: &ParsedAvro) -> Result<Value, AvroFailure> {
    Resolver { writer, reader }.resolve(value, &writer.root, &reader.root)
}

struct Resolver<'a> {
    writer: &'a ParsedAvro,
    reader: &'a ParsedAvro,
}

impl Resolver<'_> {
    fn resolve(&self, value: Value, written: &Schema, read: &Schema) -> Result<Value, AvroFailure> {
        Ok(match (value, self.writer.definition(written), self.reader.definition(read)) {
            (Value::Union(index, value), Schema::Union(union), read) => self.resolve(
                *value,
                union.variants().get(index as usize).ok_or("invalid union branch")?,
                read,
            )?,
            (value, written, Schema::Union(union)) => self.resolve_branch(&value, written, union)?,
            (Value::Record(values), Schema::Record(written), Schema::Record(read)) => {
                self.resolve_record(values, written, read)?
            }
            (Value::Array(items), Schema::Array(written), Schema::Array(read)) => {
                let items = items.into_iter().map(|item| self.resolve(item, &written.items, &read.items));
                Value::Array(items.collect::<Result<_, _>>()?)
            }
            (Value::Map(entries), Schema::Map(written), Schema::Map(read)) => {
                let entry = |(key, value)| Ok((key, self.resolve(value, &written.types, &read.types)?));
                Value::Map(entries.into_iter().map(entry).collect::<Result<_, AvroFailure>>()?)
            }
            (value, _, read) => {
                without_logical_type(value, read)?.resolve_with_names(read, &self.reader.names)?
            }
        })
    }

    /// Uses the branch with the same name or type, or else the first to which the value can be promoted.
    fn resolve_branch(
        &self,
        value: &Value,
        written: &Schema,
        union: &UnionSchema,
    ) -> Result<Value, AvroFailure> {
        let distance = |read: &Schema| match (written.name(), read.name()) {
            (Some(name), Some(other)) if name == other => Some(0),
            (Some(name), Some(other)) => {
                let mut aliases = read.aliases().into_iter().flatten();
                (name.name() == other.name() || aliases.any(|alias| alias.name() == name.name())).then_some(1)
            }
            (None, None) => Some(u8::from(std::mem::discriminant(written) != std::mem::discriminant(read))),
            _ => None,
        };
        let branches = (0..).zip(union.variants()).map(|(index, read)| (index, self.reader.definition(read)));
        let mut branches: Vec<_> =
            branches.filter_map(|(index, read)| Some((distance(read)?, index, read))).collect();
        branches.sort_by_key(|&(distance, ..)| distance);
        let mut first_error = None;
        for (distance, index, read) in branches {
            match self.resolve(value.clone(), written, read) {
                Ok(value) => return Ok(Value::Union(index, Box::new(value))),
                Err(error) if distance == 0 => return Err(error),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| "the reader's union has no branch for the writer's type".into()))
    }

    fn resolve_record(
        &self,
        values: Vec<(String, Value)>,
        written: &RecordSchema,
        read: &RecordSchema,
    ) -> Result<Value, AvroFailure> {
        let fields = written.fields.iter().zip(values);
        let mut values: HashMap<_, _> =
            fields.map(|(field, (_, value))| (&field.name, (field, value))).collect();
        let mut resolved = Vec::with_capacity(read.fields.len());
        for field in &read.fields {
            let found = [&field.name].into_iter().chain(&field.aliases).find_map(|name| values.remove(name));
            let value = match (found, &field.default) {
                (Some((written, value)), _) => self.resolve(value, &written.schema, &field.schema),
                (None, Some(default)) => (Value::try_from(default.clone()))
                    .and_then(|default| default.resolve_with_names(&field.schema, &self.reader.names))
                    .map_err(AvroFailure::from),
                (None, None) => Err("the writer lacks this field, and the reader has no default".into()),
            };
            resolved.push((
                field.name.clone(),
                value.map_err(|error| format!("field `{}`: {error}", field.name))?,
            ));
        }
        Ok(Value::Record(resolved))
    }
}

/// Logical types do not affect resolution, but the library cannot convert from them.
fn without_logical_type(value: Value, read: &Schema) -> Result<Value, AvroFailure> {
    Ok(match (value, read) {
        (Value::Date(number) | Value::TimeMillis(number), _) => Value::Int(number),
        (
            Value::TimeMicros(number)
            | Value::TimestampMillis(number)
            | Value::TimestampMicros(number)
            | Value::TimestampNanos(number)
            | Value::LocalTimestampMillis(number)
            | Value::LocalTimestampMicros(number)
            | Value::LocalTimestampNanos(number),
            _,
        ) => Value::Long(number),
        (Value::Uuid(uuid), Schema::String) => Value::String(uuid.to_string()),
        (Value::Decimal(decimal), Schema::Bytes | Schema::Fixed(_)) => Value::Bytes(decimal.try_into()?),
        (value, _) => value,
    })
}
