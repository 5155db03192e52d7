//! Puts the layers together: default < file < environment < flag.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use plain_text::Misread;
use settings::Key;

use super::error::{ConfigError, Origin, Problem};
use super::layers::{Layered, Layers};
use super::{BrokerConfig, validate};

/// A config file larger than this is no config file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Files that are looked for when none is named.
const USUAL_FILES: [&str; 2] = ["altair.yaml", "/etc/altair/altair.yaml"];

/// What the layers are made of.
#[derive(Debug, Clone, Default)]
pub struct LoadArgs {
    /// Config file named by a flag; it must exist.
    pub file: Option<PathBuf>,
    /// The process environment.
    pub env: BTreeMap<String, String>,
    /// Keys set by flags: (key, value, name of the flag), the last one wins.
    pub flags: Vec<(String, String, String)>,
}

/// A key's value and where it came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// Full name of the key.
    pub path: &'static str,
    /// Value, as it could be written in a file, except that secrets and the credentials in URLs are hidden.
    pub value: String,
    /// Where it was set.
    pub origin: Origin,
}

/// A configuration that was read and found right.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The values.
    pub config: BrokerConfig,
    /// Every key with its value and origin, in the order of the documentation.
    pub settings: Vec<Setting>,
    /// The file that was read.
    pub file: Option<PathBuf>,
    /// What works, and should be done otherwise.
    pub warnings: Vec<String>,
}

/// Reads and checks the configuration.
///
/// # Errors
/// [`ConfigError::Unreadable`] for a file that cannot be read, [`ConfigError::Invalid`] with every problem found.
pub fn load(args: &LoadArgs) -> Result<Loaded, ConfigError> {
    let file = find_file(args);
    let mut config = BrokerConfig::default();
    let mut layers = Layers::new(config.sections(), &args.env);
    match &file {
        Some(path) => layers.add_file(path, &read_file(path)?),
        None => overlooked().into_iter().for_each(|warning| layers.warn(warning)),
    }
    layers.add_env();
    layers.add_flags(&args.flags);
    let Layered { origins, mut problems, mut warnings } = layers.finish();
    let origin = |key: &str| origins.get(key).cloned().unwrap_or(Origin::Default);
    // A value that could not be read leaves its default: judging combinations then would blame the wrong key.
    if problems.is_empty() {
        let found = validate::problems(&config).into_iter();
        problems.extend(found.map(|(key, message, hint)| Problem {
            key: key.to_owned(),
            origin: origin(key),
            message,
            hint,
        }));
    }
    if !problems.is_empty() {
        return Err(ConfigError::Invalid(problems));
    }
    warnings.extend(validate::warnings(&config));
    let setting = |Key { path, value, .. }| {
        let value = if value.contains("://") { crate::web::redact(&value) } else { value };
        Setting { path, value, origin: origin(path) }
    };
    let settings = config.keys().into_iter().map(setting).collect();
    Ok(Loaded { config, settings, file, warnings })
}

fn find_file(args: &LoadArgs) -> Option<PathBuf> {
    if let Some(path) = &args.file {
        return Some(path.clone());
    }
    if let Some(path) = args.env.get("ALTAIR_CONFIG").filter(|path| !path.is_empty()) {
        return Some(PathBuf::from(path));
    }
    USUAL_FILES.iter().map(PathBuf::from).find(|path| path.is_file())
}

/// Names that people give a config file, but that are not looked for.
const OTHER_FILES: [&str; 4] = ["altair.yml", "altair.json", "altair.yaml.txt", "/etc/altair/altair.yml"];

/// Warns about what may be meant as the config file, if none was found. Containers create a directory where a file is missing.
fn overlooked() -> Vec<String> {
    let is_there = |path: &&str| std::fs::symlink_metadata(path).is_ok();
    let usual = USUAL_FILES.into_iter().filter(is_there);
    let usual = usual.map(|path| format!("{path} is ignored because it is not a regular file"));
    let others = OTHER_FILES.into_iter().filter(is_there);
    let others =
        others.map(|path| format!("{path} is ignored: rename it to altair.yaml, or pass it with --config"));
    usual.chain(others).collect()
}

// The one file that is read outside the `Disk` seam: it says where the disk is.
fn read_file(path: &Path) -> Result<String, ConfigError> {
    let unreadable = |source| ConfigError::Unreadable { path: path.to_owned(), source };
    let about = std::fs::metadata(path).map_err(unreadable)?;
    if about.is_dir() {
        return Err(in_file(path, (0, 0), "this is a directory, not a file".to_owned(), ""));
    }
    if !about.is_file() {
        let message = "this is a pipe or a device, not a file".to_owned();
        return Err(in_file(path, (0, 0), message, "write it to a file first"));
    }
    if about.len() > FILE_BYTES_MAX {
        let len = about.len();
        let message = format!("the file is too large: {len} bytes, but the limit is {FILE_BYTES_MAX}");
        return Err(in_file(path, (0, 0), message, "check that this is the configuration file"));
    }
    let bytes = std::fs::read(path).map_err(unreadable)?;
    plain_text::read(&bytes).map_err(|Misread { place, reason }| {
        in_file(path, (place.line(), place.column()), reason.to_string(), "save the file as UTF-8 text")
    })
}

/// A problem of the whole file, or of a place in it: line and column.
fn in_file(path: &Path, (line, column): (u64, u64), message: String, hint: &str) -> ConfigError {
    let origin = Origin::File { path: path.to_owned(), line, column };
    ConfigError::Invalid(vec![Problem { key: String::new(), origin, message, hint: hint.to_owned() }])
}
