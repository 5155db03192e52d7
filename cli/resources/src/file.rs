//! Loads resource files, in YAML or JSON, from files, directories and standard input.

mod resolver;
mod sections;
mod signing_secret;
mod values;
mod yaml_node;

use std::collections::BTreeSet;
use std::env::VarError;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use self::resolver::{DocumentResolver, ExternalReader};
use self::sections::Document;
use self::values::{ExternalText, FileValue};
use self::yaml_node::{LineError, NodeValue};
use crate::model::ResourceSet;

/// Maximum total size of the resource files and the files that they refer to.
const INPUT_BYTES_MAX: u64 = 256 << 20;

/// Loads the resources in files and directories. The path `-` is standard input.
///
/// # Errors
/// The first problem, with its file and line. It contains no secret.
pub fn load(paths: &[PathBuf]) -> Result<ResourceSet, ApiError> {
    let mut reader = InputReader { remaining_bytes: INPUT_BYTES_MAX, referenced: BTreeSet::new() };
    let (mut set, mut unparsed) = (ResourceSet::default(), Vec::new());
    for path in list_files(paths)? {
        let (name, bytes) = if path == Path::new("-") {
            ("<stdin>".to_owned(), reader.read_bytes(io::stdin()))
        } else {
            (path.display().to_string(), reader.read_file(&path))
        };
        let directory = path.parent().unwrap_or(&path);
        match ParsedFile::new(&name, &bytes.map_err(|error| unreadable(&path, &error))?) {
            Ok(file) => file.add_to(&mut set, &mut |source| reader.read_external(directory, source))?,
            // A JSON file may be a schema that another file refers to.
            Err(error) if has_extension(&path, &["json"]) => unparsed.push((canonical(&path), error)),
            Err(error) => return Err(error),
        }
    }
    unparsed
        .into_iter()
        .find(|(path, _)| !reader.referenced.contains(path))
        .map_or(Ok(set), |(_, error)| Err(error))
}

/// Parses a resource file without access to other files or to the environment.
///
/// # Errors
/// Same as [`load`].
pub fn parse(name: &str, bytes: &[u8]) -> Result<ResourceSet, ApiError> {
    let mut set = ResourceSet::default();
    ParsedFile::new(name, bytes)?.add_to(&mut set, &mut |_| Err("it is not accessible".to_owned()))?;
    Ok(set)
}

/// Returns the JSON Schema of a resource file, for editors.
pub fn json_schema() -> serde_json::Value {
    let mut schema = Document::schema();
    schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    schema["title"] = "Altair resource file".into();
    schema.sort_all_objects();
    schema
}

struct ParsedFile<'a> {
    name: &'a str,
    documents: Vec<Document>,
    has_lists: bool,
    warnings: Vec<LineError>,
}

impl<'a> ParsedFile<'a> {
    fn new(name: &'a str, bytes: &[u8]) -> Result<Self, ApiError> {
        let text = text_encoding::decode(bytes).map_err(|error| {
            invalid(format!("{name}:{}: {error}", error.position.line())).hint("save the file as UTF-8")
        })?;
        let nodes = yaml_node::parse_documents(&text).map_err(|error| locate(name, &error))?;
        let documents: Result<Vec<_>, _> = nodes.iter().map(Document::parse).collect();
        let has_lists =
            nodes.iter().flat_map(|node| node.entries().unwrap_or_default()).any(|(key, list)| {
                matches!(list.value, NodeValue::List(_)) && key.text().is_ok_and(|key| !key.starts_with("x-"))
            });
        let warnings = nodes.iter().flat_map(values::unit_warnings).collect();
        Ok(Self { name, documents: documents.map_err(|error| locate(name, &error))?, has_lists, warnings })
    }

    fn add_to(self, set: &'a mut ResourceSet, read: &'a mut ExternalReader<'a>) -> Result<(), ApiError> {
        set.has_lists |= self.has_lists;
        set.warnings.extend(self.warnings.iter().map(|warning| locate(self.name, warning).message));
        let mut resolver = DocumentResolver { set, file_name: self.name, read, line: 0 };
        let added = self.documents.into_iter().try_for_each(|document| resolver.add_document(document));
        added.map_err(|error| locate(resolver.file_name, &error))
    }
}

/// Expands directories, and lists each file once.
fn list_files(paths: &[PathBuf]) -> Result<Vec<PathBuf>, ApiError> {
    let mut files = Vec::new();
    for path in paths {
        let found =
            if path.is_dir() { list_directory(path, &mut BTreeSet::new())? } else { vec![path.clone()] };
        if found.is_empty() {
            return Err(invalid(format!("{} has no .yaml, .yml or .json file", path.display()))
                .hint("check the path"));
        }
        files.extend(found);
    }
    let mut seen = BTreeSet::new();
    files.retain(|path| seen.insert(canonical(path)));
    Ok(files)
}

/// Follows symbolic links, and skips hidden entries such as the `..data` of a Kubernetes ConfigMap. An unreadable
/// entry is an error, because its resources would otherwise be pruned.
fn list_directory(directory: &Path, visited: &mut BTreeSet<PathBuf>) -> Result<Vec<PathBuf>, ApiError> {
    let mut files = Vec::new();
    if !visited.insert(canonical(directory)) {
        return Ok(files);
    }
    let names: io::Result<BTreeSet<std::ffi::OsString>> = directory
        .read_dir()
        .and_then(|entries| entries.map(|entry| entry.map(|entry| entry.file_name())).collect());
    let names = names.map_err(|error| unreadable(directory, &error))?;
    for name in names.iter().filter(|name| !name.as_encoded_bytes().starts_with(b".")) {
        let path = directory.join(name);
        if path.metadata().map_err(|error| unreadable(&path, &error))?.is_dir() {
            files.extend(list_directory(&path, visited)?);
        } else if has_extension(&path, &["yaml", "yml", "json"]) {
            files.push(path);
        }
    }
    Ok(files)
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|found| extensions.iter().any(|known| found.eq_ignore_ascii_case(known)))
}

/// Resolves symbolic links. A pipe has no such path, and keeps the given one.
fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

struct InputReader {
    remaining_bytes: u64,
    /// The files that were read as schemas or secrets.
    referenced: BTreeSet<PathBuf>,
}

impl InputReader {
    fn read_external(&mut self, directory: &Path, source: &ExternalText) -> Result<String, String> {
        // The original encoding errors would quote the secret.
        let invalid_encoding = || "it is not valid UTF-8".to_owned();
        match source {
            ExternalText::Env(name) => std::env::var(name).map_err(|error| match error {
                VarError::NotPresent => "it is not set".to_owned(),
                VarError::NotUnicode(_) => invalid_encoding(),
            }),
            ExternalText::File(path) => {
                let path = directory.join(path);
                self.referenced.insert(canonical(&path));
                let bytes = self.read_file(&path).map_err(|error| error.to_string())?;
                text_encoding::decode(&bytes).map_err(|_| invalid_encoding())
            }
        }
    }

    #[expect(clippy::disallowed_types, reason = "reads the user's own files")]
    fn read_file(&mut self, path: &Path) -> io::Result<Vec<u8>> {
        self.read_bytes(std::fs::File::open(path)?)
    }

    fn read_bytes(&mut self, input: impl Read) -> io::Result<Vec<u8>> {
        let (mut bytes, mut limited) = (Vec::new(), input.take(self.remaining_bytes));
        limited.read_to_end(&mut bytes)?;
        self.remaining_bytes = limited.limit();
        if self.remaining_bytes == 0 { Err(io::Error::other("the input exceeds 256 MiB")) } else { Ok(bytes) }
    }
}

fn locate(file_name: &str, error: &LineError) -> ApiError {
    invalid(format!("{file_name}:{}: {}", error.line, error.message))
        .hint("see docs/resource-files.md for the file format")
}

fn unreadable(path: &Path, error: &io::Error) -> ApiError {
    invalid(format!("cannot read {}: {error}", path.display())).hint("check the path and its permissions")
}

fn invalid(message: String) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

#[cfg(test)]
mod tests;
