//! Prints a descriptor as `.proto` text, which is also the normal form.
//!
//! Imports and options are sorted by name, fields by number, and type names are fully qualified. Messages keep
//! their order, because records refer to them by index. A map or group declares a nested message, so it is
//! printed at the position of that message.

use std::collections::{HashMap, HashSet};
use std::fmt::Write;

use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, OneofDescriptor, ServiceDescriptor, Syntax, Value,
};
use prost_types::FieldDescriptorProto;
use prost_types::field_descriptor_proto::{Label, Type};

use crate::limits::MAX_DEPTH;

const MAX_FIELD_NUMBER: i64 = (1 << 29) - 1;

struct Printer {
    out: String,
    indent: usize,
    syntax: Syntax,
    /// The groups that were printed. A descriptor can use the message of a group again, even recursively.
    groups: HashSet<String>,
}

pub(super) fn print(file: &FileDescriptor) -> String {
    let mut printer =
        Printer { out: String::new(), indent: 0, syntax: file.syntax(), groups: HashSet::new() };
    printer.line(if file.syntax() == Syntax::Proto3 {
        r#"syntax = "proto3";"#
    } else {
        r#"syntax = "proto2";"#
    });
    if !file.package_name().is_empty() {
        printer.line(&format!("package {};", file.package_name()));
    }
    let public: HashSet<String> = file.public_dependencies().map(|import| import.name().to_owned()).collect();
    let mut imports = file.file_descriptor_proto().dependency.clone();
    imports.sort_unstable();
    imports.dedup();
    for import in imports {
        let modifier = if public.contains(&import) { "public " } else { "" };
        printer.line(&format!("import {modifier}{};", quote(import.as_bytes())));
    }
    printer.options(&file.options());
    let groups = extension_groups(file.extensions());
    file.messages().filter(|m| !groups.contains(m.full_name())).for_each(|message| printer.message(&message));
    file.enums().for_each(|enumeration| printer.enumeration(&enumeration));
    file.extensions().for_each(|extension| printer.extension(&extension));
    file.services().for_each(|service| printer.service(&service));
    printer.out
}

impl Printer {
    fn line(&mut self, text: &str) {
        let _ = writeln!(self.out, "{:indent$}{text}", "", indent = 2 * self.indent);
    }

    fn block(&mut self, header: &str, body: impl FnOnce(&mut Self)) {
        if self.indent == 0 {
            self.out.push('\n');
        }
        self.line(&format!("{header} {{"));
        self.indent += 1;
        body(self);
        self.indent -= 1;
        self.line("}");
    }

    fn options(&mut self, options: &DynamicMessage) {
        assignments(options).iter().for_each(|option| self.line(&format!("option {option};")));
    }

    fn message(&mut self, message: &MessageDescriptor) {
        self.block(&format!("message {}", message.name()), |printer| printer.message_body(message));
    }

    fn message_body(&mut self, message: &MessageDescriptor) {
        self.options(&message.options());
        let exclusive = |range: std::ops::Range<u32>| (i64::from(range.start), i64::from(range.end) - 1);
        self.ranges("reserved", message.reserved_ranges().map(exclusive), MAX_FIELD_NUMBER);
        self.reserved_names(message.reserved_names());
        self.ranges("extensions", message.extension_ranges().map(exclusive), MAX_FIELD_NUMBER);

        let mut declaring_fields: HashMap<String, Vec<FieldDescriptor>> = HashMap::new();
        let mut postponed_oneofs = HashSet::new();
        let mut other_fields = Vec::new();
        for field in message.fields() {
            match field.kind() {
                Kind::Message(declared)
                    if (field.is_map() || field.is_group())
                        && declared.parent_message().as_ref() == Some(message) =>
                {
                    postponed_oneofs.extend(field.field_descriptor_proto().oneof_index);
                    declaring_fields.entry(declared.full_name().to_owned()).or_default().push(field);
                }
                _ => other_fields.push(field),
            }
        }
        let mut printed_oneofs = postponed_oneofs.clone();
        other_fields.iter().for_each(|field| self.field_or_oneof(field, &mut printed_oneofs));
        printed_oneofs.retain(|index| !postponed_oneofs.contains(index));
        let groups = extension_groups(message.child_extensions());
        for child in message.child_messages().filter(|child| !groups.contains(child.full_name())) {
            match declaring_fields.remove(child.full_name()) {
                Some(fields) => {
                    fields.iter().for_each(|field| self.field_or_oneof(field, &mut printed_oneofs))
                }
                None => self.message(&child),
            }
        }
        message.child_enums().for_each(|enumeration| self.enumeration(&enumeration));
        message.child_extensions().for_each(|extension| self.extension(&extension));
    }

    /// Prints a field, or its whole oneof unless that is among `printed_oneofs`.
    fn field_or_oneof(&mut self, field: &FieldDescriptor, printed_oneofs: &mut HashSet<i32>) {
        let Some(oneof) = declared_oneof(field) else { return self.field(field) };
        if printed_oneofs.insert(field.field_descriptor_proto().oneof_index()) {
            let mut members: Vec<_> = oneof.fields().collect();
            members.sort_by_key(FieldDescriptor::number);
            self.block(&format!("oneof {}", oneof.name()), |printer| {
                printer.options(&oneof.options());
                members.iter().for_each(|member| printer.field(member));
            });
        }
    }

    fn field(&mut self, field: &FieldDescriptor) {
        self.declaration(field.field_descriptor_proto(), &field.kind(), &field.options());
    }

    fn extension(&mut self, extension: &ExtensionDescriptor) {
        self.block(&format!("extend .{}", extension.containing_message().full_name()), |printer| {
            printer.declaration(extension.field_descriptor_proto(), &extension.kind(), &extension.options());
        });
    }

    fn declaration(&mut self, field: &FieldDescriptorProto, kind: &Kind, options: &DynamicMessage) {
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.proto3_optional() => "optional ",
            Label::Optional if self.syntax == Syntax::Proto2 && field.oneof_index.is_none() => "optional ",
            Label::Optional => "",
        };
        let mut options = assignments(options);
        options.extend(field.default_value.as_ref().map(|default| match kind {
            Kind::String => format!("default = {}", quote(default.as_bytes())),
            // A descriptor stores the default of `bytes` with escapes.
            Kind::Bytes => format!("default = \"{default}\""),
            _ => format!("default = {default}"),
        }));
        let json_name = field.json_name.as_ref().filter(|name| **name != default_json_name(field.name()));
        let json_name = json_name.filter(|_| field.extendee.is_none());
        options.extend(json_name.map(|name| format!("json_name = {}", quote(name.as_bytes()))));
        let (name, suffix) = (field.name(), format!("= {}{}", field.number(), bracket(&options)));
        match kind {
            Kind::Message(entry) if entry.is_map_entry() && field.label() == Label::Repeated => {
                let (key, value) = (entry.map_entry_key_field().kind(), entry.map_entry_value_field().kind());
                self.line(&format!("map<{}, {}> {name} {suffix};", type_name(&key), type_name(&value)));
            }
            Kind::Message(group)
                if field.r#type() == Type::Group
                    && self.indent < MAX_DEPTH
                    && self.groups.insert(group.full_name().to_owned()) =>
            {
                self.block(&format!("{label}group {} {suffix}", group.name()), |printer| {
                    printer.message_body(group)
                });
            }
            _ => self.line(&format!("{label}{} {name} {suffix};", type_name(kind))),
        }
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) {
        self.block(&format!("enum {}", enumeration.name()), |printer| {
            printer.options(&enumeration.options());
            let ranges =
                enumeration.reserved_ranges().map(|range| ((*range.start()).into(), (*range.end()).into()));
            printer.ranges("reserved", ranges, i32::MAX.into());
            printer.reserved_names(enumeration.reserved_names());
            // The first value is the default, so it stays first.
            let mut values: Vec<_> = enumeration.values().collect();
            values.sort_by_key(|value| {
                (value.path().last() != Some(&0), value.number(), value.path().last().copied())
            });
            for value in values {
                let options = bracket(&assignments(&value.options()));
                printer.line(&format!("{} = {}{options};", value.name(), value.number()));
            }
        });
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        let argument = |is_stream, message: MessageDescriptor| {
            format!("({}.{})", if is_stream { "stream " } else { "" }, message.full_name())
        };
        self.block(&format!("service {}", service.name()), |printer| {
            printer.options(&service.options());
            for method in service.methods() {
                let input = argument(method.is_client_streaming(), method.input());
                let output = argument(method.is_server_streaming(), method.output());
                let header = format!("rpc {}{input} returns {output}", method.name());
                printer.block(&header, |printer| printer.options(&method.options()));
            }
        });
    }

    /// Prints inclusive ranges.
    fn ranges(&mut self, keyword: &str, ranges: impl Iterator<Item = (i64, i64)>, max: i64) {
        let mut ranges: Vec<_> = ranges.collect();
        ranges.sort_unstable();
        for (first, last) in ranges {
            self.line(&match last {
                _ if last == first => format!("{keyword} {first};"),
                _ if last >= max => format!("{keyword} {first} to max;"),
                _ => format!("{keyword} {first} to {last};"),
            });
        }
    }

    fn reserved_names<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        let mut names: Vec<_> = names.collect();
        names.sort_unstable();
        names.iter().for_each(|name| self.line(&format!("reserved {};", quote(name.as_bytes()))));
    }
}

/// The full names of the messages that are printed as part of an extension.
fn extension_groups(extensions: impl Iterator<Item = ExtensionDescriptor>) -> HashSet<String> {
    let groups = extensions.filter(ExtensionDescriptor::is_group);
    groups.filter_map(|group| Some(group.kind().as_message()?.full_name().to_owned())).collect()
}

/// The oneof of a field, unless the compiler generated it for `optional`.
pub(super) fn declared_oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|_| !field.field_descriptor_proto().proto3_optional())
}

pub(super) fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => format!(".{}", message.full_name()),
        Kind::Enum(enumeration) => format!(".{}", enumeration.full_name()),
        // The `Debug` form of a scalar is its keyword.
        scalar => format!("{scalar:?}"),
    }
}

pub(super) fn default_json_name(name: &str) -> String {
    let mut words = name.split('_');
    let mut camel_case = words.next().unwrap_or_default().to_owned();
    for mut word in words.map(str::chars) {
        camel_case.extend(word.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(word));
    }
    camel_case
}

fn bracket(options: &[String]) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

/// Returns `name = value` for every option.
fn assignments(options: &DynamicMessage) -> Vec<String> {
    let entries = entries(options, |extension| format!("({extension})"));
    entries.into_iter().map(|(name, value)| format!("{name} = {value}")).collect()
}

/// Returns the name and the text of every value in a message, sorted by name. The library's text format is not
/// used, because it prints maps in random order.
fn entries(message: &DynamicMessage, extension_name: fn(&str) -> String) -> Vec<(String, String)> {
    let fields = message.fields().map(|(field, value)| (field.name().to_owned(), field.kind(), value));
    let extensions = message.extensions().map(|(e, value)| (extension_name(e.full_name()), e.kind(), value));
    let mut entries = Vec::new();
    for (name, kind, value) in fields.chain(extensions) {
        entries.extend(literals(&kind, value).into_iter().map(|literal| (name.clone(), literal)));
    }
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    entries
}

/// Returns one literal for a singular value, and one for each item of a list or map.
fn literals(kind: &Kind, value: &Value) -> Vec<String> {
    vec![match value {
        Value::List(items) => return items.iter().flat_map(|item| literals(kind, item)).collect(),
        Value::Map(map) => {
            let Kind::Message(entry) = kind else { return Vec::new() };
            let value_kind = entry.map_entry_value_field().kind();
            let mut items: Vec<String> = (map.iter())
                .map(|(key, value)| {
                    let key = literals(kind, &key.clone().into()).concat();
                    format!("{{ key: {key} value: {} }}", literals(&value_kind, value).concat())
                })
                .collect();
            items.sort_unstable();
            return items;
        }
        Value::Message(message) => {
            let entries = entries(message, |extension| format!("[{extension}]"));
            format!(
                "{{ {}}}",
                entries.iter().map(|(name, value)| format!("{name}: {value} ")).collect::<String>()
            )
        }
        Value::EnumNumber(number) => (kind.as_enum().and_then(|enumeration| enumeration.get_value(*number)))
            .map_or_else(|| number.to_string(), |value| value.name().to_owned()),
        Value::String(text) => quote(text.as_bytes()),
        Value::Bytes(bytes) => quote(bytes),
        Value::Bool(value) => value.to_string(),
        Value::I32(value) => value.to_string(),
        Value::I64(value) => value.to_string(),
        Value::U32(value) => value.to_string(),
        Value::U64(value) => value.to_string(),
        Value::F32(value) => format!("{value:?}").to_lowercase(),
        Value::F64(value) => format!("{value:?}").to_lowercase(),
    }]
}

fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::from('"');
    for &byte in bytes {
        let _ = match byte {
            b'"' | b'\\' => write!(quoted, "\\{}", char::from(byte)),
            b' '..=b'~' => quoted.write_char(byte.into()),
            _ => write!(quoted, "\\{byte:03o}"),
        };
    }
    quoted + "\""
}
