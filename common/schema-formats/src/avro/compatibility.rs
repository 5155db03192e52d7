//! Checks that Avro's schema resolution succeeds for every value of the writer's schema.

use std::collections::{HashMap, HashSet, VecDeque};
use std::mem::discriminant;

use super::types::{AvroTypeTable, Field, Type, TypeId, TypeName};
use crate::limits::{MAX_COMPARISON_STEPS, MAX_REASONS, TOO_COMPLEX};

/// The reader's record and field in which two types are compared. `None` is the top level.
type Location<'a> = Option<(&'a TypeName, &'a Field)>;

struct Comparison<'a> {
    reader: &'a AvroTypeTable,
    writer: &'a AvroTypeTable,
    /// Pairs of a reader's and a writer's type. A queue instead of recursion, because types can form long chains.
    pending: VecDeque<(TypeId, TypeId, Location<'a>)>,
    steps: usize,
    reasons: Vec<String>,
}

pub(super) fn compare(reader: (&AvroTypeTable, TypeId), writer: (&AvroTypeTable, TypeId)) -> Vec<String> {
    let pending = VecDeque::from([(reader.1, writer.1, None)]);
    let mut comparison =
        Comparison { reader: reader.0, writer: writer.0, pending, steps: 0, reasons: Vec::new() };
    let mut compared = HashSet::new();
    while let Some((reader, writer, location)) = comparison.pending.pop_front()
        && comparison.reasons.len() < MAX_REASONS
    {
        if comparison.steps > MAX_COMPARISON_STEPS {
            return vec![TOO_COMPLEX.to_owned()];
        }
        if compared.insert((reader, writer)) {
            comparison.compare(reader, writer, location);
        }
    }
    comparison.reasons
}

impl<'a> Comparison<'a> {
    fn compare(&mut self, reader_id: TypeId, writer_id: TypeId, location: Location<'a>) {
        let readers = self.reader;
        let (reader, writer) = (&readers[reader_id], &self.writer[writer_id]);
        match (reader, writer) {
            (_, Type::Union(branches)) => {
                self.steps += branches.len();
                self.pending.extend(branches.iter().map(|&branch| (reader_id, branch, location)));
            }
            (Type::Union(branches), _) => {
                self.steps += branches.len();
                let matching = branches.iter().filter_map(|&id| Some((distance(&readers[id], writer)?, id)));
                match matching.min_by_key(|&(distance, _)| distance) {
                    Some((_, branch)) => self.pending.push_back((branch, writer_id, location)),
                    None => self.report(
                        location,
                        &format!("the reader's union has no branch for the writer's {writer}"),
                    ),
                }
            }
            _ if distance(reader, writer).is_none() => {
                let is_renamed = discriminant(reader) == discriminant(writer);
                let hint = if is_renamed { "; add the writer's name as an alias" } else { "" };
                self.report(
                    location,
                    &format!("the reader's {reader} cannot read the writer's {writer}{hint}"),
                );
            }
            (Type::Array(reader), Type::Array(writer)) | (Type::Map(reader), Type::Map(writer)) => {
                self.pending.push_back((*reader, *writer, location));
            }
            (Type::Fixed(_, size, _), Type::Fixed(_, written, _)) if size != written => {
                self.report(
                    location,
                    &format!("the reader's {reader} has {size} bytes, but the writer's has {written}"),
                );
            }
            (Type::Enum { symbols, has_default: false, .. }, Type::Enum { symbols: written, .. }) => {
                self.steps += symbols.len() + written.len();
                let symbols: HashSet<&String> = symbols.iter().collect();
                let missing: Vec<&str> =
                    written.iter().filter(|s| !symbols.contains(s)).map(String::as_str).collect();
                if !missing.is_empty() {
                    let missing = missing.join(", ");
                    self.report(
                        location,
                        &format!("the reader's {reader} has no default and lacks the symbols {missing}"),
                    );
                }
            }
            (Type::Record(name, fields), Type::Record(_, written)) => {
                self.compare_fields(name, fields, written)
            }
            _ => {}
        }
    }

    fn compare_fields(&mut self, record: &'a TypeName, fields: &'a [Field], written: &[Field]) {
        self.steps += written.len();
        let written: HashMap<&String, TypeId> = written.iter().map(|field| (&field.name, field.ty)).collect();
        for field in fields {
            self.steps += 1 + field.aliases.len();
            let location = Some((record, field));
            match [&field.name].into_iter().chain(&field.aliases).find_map(|name| written.get(name)) {
                Some(&writer) => self.pending.push_back((field.ty, writer, location)),
                None if field.default.is_some() => {}
                None => {
                    self.report(location, "the writer lacks this field, and the reader has no default for it")
                }
            }
        }
    }

    fn report(&mut self, location: Location<'_>, reason: &str) {
        self.reasons.push(match location {
            Some((record, field)) => format!("field `{}.{}`: {reason}", record.short(), field.name),
            None => reason.to_owned(),
        });
    }
}

/// Returns how closely two types match, ignoring their contents: 0 is the same type. Of the branches of a
/// union, the reader uses the closest.
fn distance(reader: &Type, writer: &Type) -> Option<u8> {
    match (reader, writer) {
        _ if discriminant(reader) == discriminant(writer) => match (reader.name(), writer.name()) {
            (Some(reader), Some(writer)) if reader.full != writer.full => {
                let is_alias = reader.aliases.binary_search(&writer.full).is_ok();
                is_alias.then_some(1).or_else(|| (reader.short() == writer.short()).then_some(2))
            }
            _ => Some(0),
        },
        (Type::Long, Type::Int)
        | (Type::Float, Type::Int | Type::Long)
        | (Type::Double, Type::Int | Type::Long | Type::Float)
        | (Type::Bytes(_), Type::String)
        | (Type::String, Type::Bytes(_)) => Some(1),
        _ => None,
    }
}
