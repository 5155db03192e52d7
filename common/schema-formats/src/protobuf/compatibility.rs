//! Checks that a reader's Protobuf types can parse the messages of a writer without losing or misreading data.

use std::collections::{BTreeSet, HashSet, VecDeque};

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, OneofDescriptor, Syntax};

use super::printer::{declared_oneof, type_name};
use crate::limits::MAX_REASONS;
use crate::policy::Policy;

#[derive(Default)]
struct Comparison {
    /// Pairs of a reader's and a writer's message.
    pending: VecDeque<(MessageDescriptor, MessageDescriptor)>,
    reasons: Vec<String>,
    policy: Policy,
}

pub(super) fn compare(reader: &FileDescriptor, writer: &FileDescriptor, policy: Policy) -> Vec<String> {
    let (package, written) = (reader.package_name(), writer.package_name());
    if package != written {
        return vec![format!("the reader's package is `{package}`, but the writer's is `{written}`")];
    }
    let mut comparison = Comparison { policy, ..Comparison::default() };
    let mut declared: VecDeque<_> = writer.messages().collect();
    while let Some(written) = declared.pop_front() {
        match reader.parent_pool().get_message_by_name(written.full_name()) {
            Some(message) => {
                declared.extend(written.child_messages().filter(|child| !child.is_map_entry()));
                comparison.pending.push_back((message, written));
            }
            None => comparison
                .reasons
                .push(format!("the reader lacks the writer's message `{}`", written.full_name())),
        }
    }
    // The types of fields join the queue, so that changes in imported files are found too.
    let mut compared = HashSet::new();
    while let Some((reader, writer)) = comparison.pending.pop_front()
        && comparison.reasons.len() < MAX_REASONS
    {
        if compared.insert((reader.full_name().to_owned(), writer.full_name().to_owned())) {
            comparison.compare_messages(&reader, &writer);
        }
    }
    comparison.reasons
}

impl Comparison {
    fn compare_messages(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) {
        for field in reader.fields() {
            match writer.get_field(field.number()) {
                Some(written) => self.compare_fields(&field, &written),
                None if field.is_required() => {
                    self.report(&field, "the reader requires this field, but the writer lacks the field")
                }
                None => {}
            }
        }
        for written in writer.fields() {
            let field = reader.get_field(written.number());
            if field.is_none() && written.is_required() {
                self.report(&written, "the writer requires this field, but the reader lacks the field");
            }
        }
        let names: HashSet<String> = reader.oneofs().map(|oneof| oneof.name().to_owned()).collect();
        for oneof in writer.oneofs() {
            // A oneof that was renamed is recognized by its members.
            let renamed =
                oneof.fields().find_map(|member| declared_oneof(&reader.get_field(member.number())?));
            let kept =
                names.get(oneof.name()).map(String::as_str).or(renamed.as_ref().map(OneofDescriptor::name));
            let Some(name) = kept else { continue };
            for member in oneof.fields().filter(|member| declared_oneof(member).is_some()) {
                if reader.get_field(member.number()).is_none() {
                    self.report(&member, &format!("the reader's oneof `{name}` lacks this member"));
                }
            }
        }
        reader.oneofs().for_each(|oneof| self.check_exclusive(&oneof, writer));
    }

    /// The reader keeps one member of a oneof, so the writer must not be able to set several.
    fn check_exclusive(&mut self, oneof: &OneofDescriptor, writer: &MessageDescriptor) {
        let independent: BTreeSet<String> = (oneof
            .fields()
            .filter_map(|member| writer.get_field(member.number())))
        .map(|written| {
            declared_oneof(&written).map_or_else(|| written.name().to_owned(), |o| o.name().to_owned())
        })
        .collect();
        // Confluent's registry lets oneofs merge.
        let is_exempt = self.policy.is_confluent()
            && (oneof.fields().filter_map(|member| writer.get_field(member.number())))
                .all(|written| declared_oneof(&written).is_some());
        if independent.len() > 1 && !is_exempt {
            let names = Vec::from_iter(independent).join("`, `");
            self.reasons.push(format!(
                "oneof `{}`: the reader keeps only one of `{names}`, but the writer can set them together",
                oneof.full_name()
            ));
        }
    }

    fn compare_fields(&mut self, reader: &FieldDescriptor, writer: &FieldDescriptor) {
        let (kind, written) = (reader.kind(), writer.kind());
        let is_same_type = match (&kind, &written) {
            (Kind::Message(message), Kind::Message(written)) => {
                // The entry type of a map is named after the field, which may be renamed.
                let is_same = message.full_name() == written.full_name()
                    || reader.is_map()
                    || writer.is_map()
                    || (self.policy.is_confluent() && local_name(message) == local_name(written));
                self.pending.extend(is_same.then(|| (message.clone(), written.clone())));
                is_same && reader.is_group() == writer.is_group()
            }
            _ => encoding(&kind) == encoding(&written),
        };
        let is_numeric = !matches!(kind, Kind::String | Kind::Bytes | Kind::Message(_));
        let compares_labels =
            !self.policy.is_confluent() || (is_numeric && has_label(reader) && has_label(writer));
        if !is_same_type {
            let (kind, written) = (type_name(&kind), type_name(&written));
            let (kind, written) = (kind.trim_start_matches('.'), written.trim_start_matches('.'));
            self.report(reader, &format!("the reader's type {kind} cannot read the writer's type {written}"));
        } else if compares_labels && is_numeric && reader.is_list() != writer.is_list() {
            self.report(reader, "a numeric field cannot change between singular and repeated");
        } else if compares_labels && reader.is_required() && !writer.is_required() {
            self.report(reader, "the reader requires this field, but the writer may omit the field");
        }
    }

    fn report(&mut self, field: &FieldDescriptor, reason: &str) {
        self.reasons.push(format!("field `{}` (number {}): {reason}", field.full_name(), field.number()));
    }
}

/// The name without the package.
fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

/// Whether the field is declared as `optional`, `required` or `repeated`.
fn has_label(field: &FieldDescriptor) -> bool {
    field.is_list()
        || field.field_descriptor_proto().proto3_optional()
        || (field.parent_file().syntax() == Syntax::Proto2 && field.containing_oneof().is_none())
}

/// Types with the same encoding can replace each other.
fn encoding(kind: &Kind) -> &'static str {
    match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => "varint",
        Kind::Sint32 | Kind::Sint64 => "zigzag",
        Kind::String | Kind::Bytes => "bytes",
        Kind::Fixed32 | Kind::Sfixed32 => "fixed32",
        Kind::Fixed64 | Kind::Sfixed64 => "fixed64",
        Kind::Float => "float",
        Kind::Double => "double",
        Kind::Message(_) => "message",
    }
}
