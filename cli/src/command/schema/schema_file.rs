//! Reads a schema from a file or from standard input.

use std::io::{self, Read};
use std::path::Path;

use wire::error_code::ErrorCode;
use wire::pb;

use super::args::{SchemaFileArgs, SchemaTypeArg};
use crate::exit_codes::CommandFailure;
use crate::value_syntax::value_name;

/// Larger files are not read. It leaves room for a schema of the maximum size in UTF-16.
const FILE_BYTES_MAX: u64 = 4 << 20;

pub(super) fn read(args: &SchemaFileArgs) -> Result<pb::Schema, CommandFailure> {
    let name = args.file.display();
    let schema_type = args.schema_type.or_else(|| type_from_extension(&args.file)).ok_or_else(|| {
        let message = format!("cannot determine the schema type of {name} from its extension");
        CommandFailure::usage(message, "add --type avro, --type protobuf or --type json")
    })?;
    let bytes = read_bytes(&args.file).map_err(|error| {
        CommandFailure::new(ErrorCode::LocalIo, format!("failed to read {name}: {error}"))
    })?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(CommandFailure::new(
            ErrorCode::InvalidSchema,
            format!("{name} is too large for a schema"),
        ));
    }
    let text = text_encoding::decode(&bytes).map_err(|error| {
        CommandFailure::new(ErrorCode::InvalidSchema, format!("{name} is not text: {error}"))
    })?;
    let (schema_type, references) = (value_name(schema_type), args.references.clone());
    Ok(pb::Schema { schema_type, text, references, text_indexes: true, ..pb::Schema::default() })
}

#[expect(clippy::disallowed_types, reason = "the file belongs to the user, not to a broker")]
fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let input: Box<dyn Read> =
        if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(std::fs::File::open(path)?) };
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn type_from_extension(path: &Path) -> Option<SchemaTypeArg> {
    match path.extension()?.to_ascii_lowercase().to_str()? {
        "avsc" => Some(SchemaTypeArg::Avro),
        "proto" => Some(SchemaTypeArg::Protobuf),
        "json" => Some(SchemaTypeArg::Json),
        _ => None,
    }
}
