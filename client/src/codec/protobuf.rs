//! The Protobuf codec.

use prost::Message;
use prost::encoding::{decode_varint, encode_varint};
use prost_types::{DescriptorProto, FileDescriptorProto};
use wire::error_code::ErrorCode;
use wire::pb;

use super::definition::{Codec, Decoder, ResolvedSchema, failure};
use crate::error::ClientError;

/// The registry knows the imports in these directories without a reference.
const BUILT_IN_IMPORTS: [&str; 3] = ["google/protobuf/", "google/type/", "confluent/"];

/// Converts types that `prost` generated to and from Protobuf.
#[derive(Debug, Clone)]
pub struct Protobuf {
    source: ResolvedSchema,
    /// The messages of the schema, in declaration order.
    messages: Vec<DeclaredMessage>,
    selected: DeclaredMessage,
}

#[derive(Debug, Clone)]
struct DeclaredMessage {
    /// The name without the package, such as `Order.Item`.
    name: String,
    /// The position of the message in the file, and in each enclosing message.
    indexes: Vec<u64>,
    /// The same for clients that do not count the entry types of maps, even if the text declares them.
    indexes_without_maps: Vec<u64>,
}

impl Protobuf {
    /// Parses the text of a `.proto` file, and selects its first message.
    ///
    /// # Errors
    /// `InvalidSchema` if the text is invalid or has no message.
    pub fn new(proto: &str) -> Result<Self, ClientError> {
        let (source, messages) = parse(proto, true)?;
        let selected = messages.first().cloned();
        let selected =
            selected.ok_or_else(|| failure(ErrorCode::InvalidSchema, "the schema has no message"))?;
        Ok(Self { source, messages, selected })
    }

    /// Selects another message, by its name without the package, such as `Refund` or `Order.Item`.
    ///
    /// # Errors
    /// `InvalidSchema` if the schema has no such message.
    pub fn message(self, name: &str) -> Result<Self, ClientError> {
        let selected = self.messages.iter().find(|message| message.name == name).cloned();
        let missing =
            || failure(ErrorCode::InvalidSchema, format_args!("the schema has no message {name:?}"));
        Ok(Self { selected: selected.ok_or_else(missing)?, ..self })
    }

    /// Adds an imported file, which is registered with its path as the subject. Add a file after the files that
    /// it imports.
    ///
    /// # Errors
    /// `InvalidSchema` if the text is invalid.
    pub fn import(mut self, path: &str, proto: &str) -> Result<Self, ClientError> {
        self.source.dependencies.push((path.to_owned(), parse(proto, true)?.0.schema));
        Ok(self)
    }
}

impl<T: Message + Default + 'static> Codec<T> for Protobuf {
    fn schema(&self) -> Option<ResolvedSchema> {
        Some(self.source.clone())
    }

    fn encode(&self, value: &T, out: &mut Vec<u8>) -> Result<(), ClientError> {
        // The count and the indexes are zigzag varints. A count of 0 stands for the first message.
        let indexes = Some(&self.selected.indexes[..]).filter(|indexes| *indexes != [0]).unwrap_or_default();
        [indexes.len() as u64].iter().chain(indexes).for_each(|number| encode_varint(number << 1, out));
        value.encode(out).map_err(|error| failure(ErrorCode::SchemaViolation, error))
    }

    fn for_registered(&self, registered: &pb::Schema) -> Result<Option<Box<dyn Codec<T>>>, ClientError> {
        let (_, messages) = parse(&registered.text, registered.text_indexes)?;
        Ok(Some(Box::new(Self { messages, ..self.clone() }.message(&self.selected.name)?)))
    }

    fn decoder(&self, writer: Option<&ResolvedSchema>) -> Result<Decoder<T>, ClientError> {
        let writer = &writer.unwrap_or(&self.source).schema;
        let (_, messages) = parse(&writer.text, writer.text_indexes)?;
        let expected = self.selected.name.clone();
        Ok(Box::new(move |mut payload: &[u8]| {
            let indexes = read_indexes(&mut payload).unwrap_or_default();
            let written = (messages.iter().find(|message| message.indexes == indexes))
                .or_else(|| messages.iter().find(|message| message.indexes_without_maps == indexes));
            // Protobuf would parse most other messages without an error.
            match written {
                Some(written) if written.name == expected => {
                    T::decode(payload).map_err(|error| error.to_string())
                }
                Some(written) => {
                    Err(format!("the record contains the message {}, not {expected}", written.name))
                }
                None => Err("the record's message indexes are invalid".to_owned()),
            }
            .map_err(|message| failure(ErrorCode::SchemaViolation, message))
        }))
    }
}

fn read_indexes(payload: &mut &[u8]) -> Option<Vec<u64>> {
    let mut next = || decode_varint(payload).ok().filter(|number| number & 1 == 0).map(|number| number >> 1);
    match next()? {
        0 => Some(vec![0]),
        count => (0..count).map(|_| next()).collect(),
    }
}

fn parse(proto: &str, text_indexes: bool) -> Result<(ResolvedSchema, Vec<DeclaredMessage>), ClientError> {
    let mut source = ResolvedSchema::new("PROTOBUF", proto);
    source.schema.text_indexes = text_indexes;
    let file: FileDescriptorProto = protox::file::File::from_source("schema.proto", &source.schema.text)
        .map_err(|error| failure(ErrorCode::InvalidSchema, format_args!("{error:?}")))?
        .into();
    let imports = file
        .dependency
        .into_iter()
        .filter(|path| !BUILT_IN_IMPORTS.iter().any(|known| path.starts_with(known)));
    // Version 0 is the latest, unless the import is registered together with the schema.
    source.schema.references =
        imports.map(|name| pb::SchemaReference { subject: name.clone(), name, version: 0 }).collect();
    let mut messages = Vec::new();
    let file_scope =
        DeclaredMessage { name: String::new(), indexes: Vec::new(), indexes_without_maps: Vec::new() };
    declare(&file_scope, &file.message_type, text_indexes, &mut messages);
    Ok((source, messages))
}

fn declare(
    parent: &DeclaredMessage,
    children: &[DescriptorProto],
    text_indexes: bool,
    out: &mut Vec<DeclaredMessage>,
) {
    // The options in the text are uninterpreted, so only the parser can have set this one.
    let is_generated =
        |child: &DescriptorProto| child.options.as_ref().is_some_and(|options| options.map_entry());
    let is_map_entry = |child: &DescriptorProto| {
        let mut options = child.options.iter().flat_map(|options| &options.uninterpreted_option);
        is_generated(child)
            || options.any(|option| {
                option.identifier_value() == "true"
                    && option.name.iter().all(|part| part.name_part == "map_entry")
            })
    };
    let counted = children.iter().filter(|child| !(text_indexes && is_generated(child)));
    let children = (0..).zip(counted).filter(|(_, child)| !is_map_entry(child));
    for (index_without_maps, (index, child)) in (0..).zip(children) {
        let message = DeclaredMessage {
            name: format!("{}.{}", parent.name, child.name()).trim_start_matches('.').to_owned(),
            indexes: [&parent.indexes[..], &[index]].concat(),
            indexes_without_maps: [&parent.indexes_without_maps[..], &[index_without_maps]].concat(),
        };
        out.push(message.clone());
        declare(&message, &child.nested_type, text_indexes, out);
    }
}
