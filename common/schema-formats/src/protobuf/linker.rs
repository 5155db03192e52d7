//! Resolves the imports of a Protobuf file from its dependencies and the built-in files, never from disk.

use std::collections::{BTreeMap, HashSet};

use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor, ReflectMessage, Value};
use prost_types::{FileDescriptorProto, UninterpretedOption};
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::printer::default_json_name;
use super::{built_in, map_entries};
use crate::error::SchemaError;
use crate::limits::{MAX_DEPTH, MAX_ELEMENTS, MAX_NAME_BYTES};

/// The file name of the schema itself, as in Confluent's registry.
const ROOT_NAME: &str = "default";
const CONFLUENT_META: &str = "confluent/meta.proto";
/// Maximum number of messages in the value of one option. The library parses them recursively.
const MAX_OPTION_MESSAGES: usize = 500;

pub(super) struct Linker<'a> {
    dependencies: &'a BTreeMap<&'a str, &'a str>,
    pool: DescriptorPool,
    /// The files whose imports are being linked.
    importing: Vec<String>,
    elements: usize,
    drops_custom_options: bool,
}

impl<'a> Linker<'a> {
    pub(super) fn new(dependencies: &'a BTreeMap<&'a str, &'a str>) -> Self {
        Self {
            dependencies,
            pool: DescriptorPool::new(),
            importing: Vec::new(),
            elements: 0,
            drops_custom_options: false,
        }
    }

    /// Also drops the imports that nothing provides. A field that uses a type from one still fails to link.
    pub(super) fn without_custom_options(self) -> Self {
        Self { drops_custom_options: true, ..self }
    }

    pub(super) fn link_text(mut self, text: &str) -> Result<FileDescriptor, SchemaError> {
        let mut file = parse(ROOT_NAME, text)?;
        file.message_type.iter_mut().for_each(map_entries::move_generated_last);
        self.add(file)?;
        self.into_root()
    }

    pub(super) fn link_descriptor(mut self, mut descriptor: Vec<u8>) -> Result<FileDescriptor, SchemaError> {
        // The last occurrence of a field wins, so this renames the file. Encoding the decoded descriptor again
        // would drop custom options.
        prost::encoding::string::encode(1, &ROOT_NAME.to_owned(), &mut descriptor);
        let file = FileDescriptorProto::decode(descriptor.as_slice()).map_err(|error| {
            SchemaError::invalid(format_args!(
                "the schema is neither `.proto` text nor a descriptor: {error}"
            ))
        })?;
        self.prepare(&file)?;
        if file.syntax() != "proto3" {
            let mut dynamic = DynamicMessage::decode(file.descriptor(), descriptor.as_slice())
                .map_err(SchemaError::invalid)?;
            separate_json_names(&mut dynamic);
            descriptor = dynamic.encode_to_vec();
        }
        self.pool.decode_file_descriptor_proto(descriptor.as_slice()).map_err(SchemaError::invalid)?;
        self.into_root()
    }

    fn into_root(self) -> Result<FileDescriptor, SchemaError> {
        self.pool
            .get_file_by_name(ROOT_NAME)
            .ok_or_else(|| SchemaError::invalid("the schema defines no file"))
    }

    fn add(&mut self, mut file: FileDescriptorProto) -> Result<(), SchemaError> {
        if self.drops_custom_options {
            file.dependency.retain(|import| {
                self.dependencies.contains_key(import.as_str()) || self.open(import).is_ok()
            });
            // Dropping an import shifts the indexes of the public ones.
            file.public_dependency = (0..).take(file.dependency.len()).collect();
        }
        self.prepare(&file)?;
        if self.drops_custom_options {
            let mut dynamic = file.transcode_to_dynamic();
            remove_custom_options(&mut dynamic);
            file = dynamic.transcode_to().map_err(SchemaError::invalid)?;
        }
        if file.syntax() != "proto3" && file.package() != "google.protobuf" {
            let mut dynamic = file.transcode_to_dynamic();
            separate_json_names(&mut dynamic);
            file = dynamic.transcode_to().map_err(SchemaError::invalid)?;
        }
        self.pool.add_file_descriptor_proto(file).map_err(SchemaError::invalid)
    }

    /// Checks the limits and links the imports.
    fn prepare(&mut self, file: &FileDescriptorProto) -> Result<(), SchemaError> {
        self.check_limits(&file.transcode_to_dynamic(), file.package().len())?;
        self.importing.push(file.name().to_owned());
        for import in &file.dependency {
            if self.importing.contains(import) {
                return Err(SchemaError::invalid(format_args!(
                    "`{import}` imports itself, directly or indirectly"
                )));
            }
            if self.pool.get_file_by_name(import).is_none() {
                let imported = self.open(import)?;
                self.add(imported)?;
            }
        }
        self.importing.pop();
        Ok(())
    }

    fn open(&self, import: &str) -> Result<FileDescriptorProto, SchemaError> {
        // The JSON mapping depends on the standard definitions, so a reference cannot replace them.
        if let Ok(file) = GoogleFileResolver::new().open_file(import) {
            return Ok(FileDescriptorProto { source_code_info: None, ..file.into() });
        }
        match self.dependencies.get(import).map(|&text| text.to_owned()).or_else(|| built_in::source(import))
        {
            Some(text) => parse(import, &text),
            None => Err(SchemaError::invalid(format_args!(
                "the import `{import}` is not provided by a reference"
            ))),
        }
    }

    /// Visits a descriptor through reflection, so that no kind of declaration is missed.
    fn check_limits(&mut self, declaration: &DynamicMessage, scope_bytes: usize) -> Result<(), SchemaError> {
        self.elements += 1;
        if self.elements > MAX_ELEMENTS {
            return Err(SchemaError::more_than(MAX_ELEMENTS, "fields, types, enum values and options"));
        }
        let mut name_bytes = scope_bytes;
        for (field, value) in declaration.fields() {
            match (field.name(), value) {
                ("source_code_info", _) => {}
                ("name", Value::String(name)) if field.parent_message().name() != "FileDescriptorProto" => {
                    name_bytes += usize::from(scope_bytes > 0) + name.len();
                }
                ("name", Value::List(parts)) if parts.len() > MAX_DEPTH => {
                    return Err(SchemaError::more_than(MAX_DEPTH, "parts in the name of an option"));
                }
                ("aggregate_value", Value::String(text))
                    if text.matches(['{', '<']).count() > MAX_OPTION_MESSAGES =>
                {
                    return Err(SchemaError::more_than(
                        MAX_OPTION_MESSAGES,
                        "messages in the value of an option",
                    ));
                }
                (_, Value::Message(child)) => self.check_limits(child, name_bytes)?,
                (_, Value::List(children)) => {
                    let mut children = children.iter().filter_map(Value::as_message);
                    children.try_for_each(|child| self.check_limits(child, name_bytes))?;
                }
                _ => {}
            }
            if name_bytes > MAX_NAME_BYTES {
                return Err(SchemaError::more_than(MAX_NAME_BYTES, "bytes in a name"));
            }
        }
        Ok(())
    }
}

fn remove_custom_options(declaration: &mut DynamicMessage) {
    let is_custom = |option: &Value| {
        let option = option.as_message().and_then(|option| option.transcode_to::<UninterpretedOption>().ok());
        option.is_some_and(|option| option.name.iter().any(|part| part.is_extension))
    };
    for (field, value) in declaration.fields_mut() {
        match value {
            Value::List(options) if field.name() == "uninterpreted_option" => {
                options.retain(|option| !is_custom(option))
            }
            Value::List(children) => {
                children.iter_mut().filter_map(Value::as_message_mut).for_each(remove_custom_options)
            }
            Value::Message(child) => remove_custom_options(child),
            _ => {}
        }
    }
}

/// proto2 allows `user_id` beside `userId`, but the library needs distinct JSON names, so such fields use their
/// own names. `scope` is a file or a message, and is dynamic so that it keeps its custom options.
fn separate_json_names(scope: &mut DynamicMessage) {
    fn children<'a>(scope: &'a mut DynamicMessage, list: &str) -> Vec<&'a mut DynamicMessage> {
        let list = scope.get_field_by_name_mut(list).and_then(Value::as_list_mut);
        list.into_iter().flatten().filter_map(Value::as_message_mut).collect()
    }
    let mut by_json_name: BTreeMap<String, Vec<(String, &mut DynamicMessage)>> = BTreeMap::new();
    for field in children(scope, "field") {
        let [name, json_name] = ["name", "json_name"].map(|key| {
            field
                .get_field_by_name(key)
                .and_then(|value| value.as_str().map(str::to_owned))
                .unwrap_or_default()
        });
        let json_name =
            if field.has_field_by_name("json_name") { json_name } else { default_json_name(&name) };
        by_json_name.entry(json_name).or_default().push((name, field));
    }
    for (json_name, fields) in by_json_name.into_iter().filter(|(_, fields)| fields.len() > 1) {
        for (name, field) in fields.into_iter().filter(|(name, _)| default_json_name(name) == json_name) {
            field.set_field_by_name("json_name", Value::String(name));
        }
    }
    for list in ["message_type", "nested_type"] {
        children(scope, list).into_iter().for_each(separate_json_names);
    }
}

fn parse(name: &str, text: &str) -> Result<FileDescriptorProto, SchemaError> {
    let mut file: FileDescriptorProto = File::from_source(name, text)
        .map_err(|error| {
            // Only the `Debug` form has the line and column.
            // The library reports an absolute or otherwise malformed import path as an invalid group name.
            let message =
                format!("{error:?}").replace("invalid group name", "invalid import path or group name");
            match message.strip_prefix("default:") {
                Some(rest) => SchemaError::invalid(format_args!("line {}", rest.trim_start())),
                None => SchemaError::invalid(message),
            }
        })?
        .into();
    // With source locations, the library searches all of them for every error, which takes quadratic time.
    file.source_code_info = None;

    // Confluent's registry accepts repeated imports, and its own options without an import.
    let public: HashSet<String> = (file.public_dependency.iter())
        .filter_map(|&index| file.dependency.get(usize::try_from(index).ok()?).cloned())
        .collect();
    let options = ["file", "message", "field", "enum", "enum_value"];
    if name != CONFLUENT_META && options.iter().any(|kind| text.contains(&format!("(confluent.{kind}_meta)")))
    {
        file.dependency.push(CONFLUENT_META.to_owned());
    }
    file.dependency.sort_unstable();
    file.dependency.dedup();
    file.weak_dependency.clear();
    file.public_dependency = file
        .dependency
        .iter()
        .zip(0..)
        .filter(|(import, _)| public.contains(*import))
        .map(|(_, i)| i)
        .collect();
    Ok(file)
}
