//! Loads the configuration by merging its layers, in order of increasing precedence: defaults, file,
//! environment, flags.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use settings::ConfigKeyInfo;
use text_encoding::TextFileDecodeError;

use super::error::{ConfigError, ConfigOrigin, ConfigProblem};
use super::layered_builder::{LayerOriginsAndProblems, LayeredConfigBuilder};
use super::{BrokerConfig, validate};

/// Maximum size of a configuration file. A larger file is almost certainly the wrong file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Paths that are tried, in order, when no configuration file is specified.
const DEFAULT_PATHS: [&str; 2] = ["altair.yaml", "/etc/altair/altair.yaml"];

/// The inputs from which the configuration is loaded.
#[derive(Debug, Clone, Default)]
pub struct ConfigLoadInputs {
    /// The configuration file given with `--config`, which must exist.
    pub file: Option<PathBuf>,
    /// The process environment.
    pub env: BTreeMap<String, String>,
    /// Keys set by flags, as `(key, value, flag name)`. If a key is repeated, the last value wins.
    pub flags: Vec<(String, String, String)>,
}

/// A key's value and where it came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingWithOrigin {
    /// Full name of the key.
    pub path: &'static str,
    /// Value, as it could be written in a file, except that secrets and the credentials in URLs are hidden.
    pub value: String,
    /// Where it was set.
    pub origin: ConfigOrigin,
}

/// A successfully loaded and validated configuration.
#[derive(Debug, Clone)]
pub struct LoadedConfig {
    /// The effective configuration.
    pub config: BrokerConfig,
    /// Every key with its value and origin, in the order of the documentation.
    pub settings: Vec<SettingWithOrigin>,
    /// The file that was read.
    pub file: Option<PathBuf>,
    /// Warnings about settings that are valid but probably unintended or unsafe.
    pub warnings: Vec<String>,
}

/// Reads and checks the configuration.
///
/// # Errors
/// [`ConfigError::Unreadable`] for a file that cannot be read, [`ConfigError::Invalid`] with every problem found.
pub fn load(args: &ConfigLoadInputs) -> Result<LoadedConfig, ConfigError> {
    let file = find_file(args);
    let mut config = BrokerConfig::default();
    let mut layers = LayeredConfigBuilder::new(config.sections(), &args.env);
    match &file {
        Some(path) => layers.add_file(path, &read_file(path)?),
        None => ignored_file_warnings().into_iter().for_each(|warning| layers.warn(warning)),
    }
    layers.add_env();
    layers.add_flags(&args.flags);
    let LayerOriginsAndProblems { origins, mut problems, mut warnings } = layers.finish();
    let origin = |key: &str| origins.get(key).cloned().unwrap_or(ConfigOrigin::Default);
    // A value that failed to parse keeps its default, so validating combinations of keys after such an error
    // could blame the wrong key.
    if problems.is_empty() {
        let violations = validate::problems(&config).into_iter();
        problems.extend(violations.map(|(key, message, hint)| ConfigProblem {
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
    let setting = |ConfigKeyInfo { path, value, .. }| {
        let value = if value.contains("://") { crate::http_client::redact(&value) } else { value };
        let value = wire::redaction::redact(value).into_owned();
        SettingWithOrigin { path, value, origin: origin(path) }
    };
    let settings = config.keys().into_iter().map(setting).collect();
    Ok(LoadedConfig { config, settings, file, warnings })
}

fn find_file(args: &ConfigLoadInputs) -> Option<PathBuf> {
    if let Some(path) = &args.file {
        return Some(path.clone());
    }
    if let Some(path) = args.env.get("ALTAIR_CONFIG").filter(|path| !path.is_empty()) {
        return Some(PathBuf::from(path));
    }
    DEFAULT_PATHS.iter().map(PathBuf::from).find(|path| path.is_file())
}

/// Common names for a configuration file that are not loaded automatically.
const IGNORED_PATHS: [&str; 4] = ["altair.yml", "altair.json", "altair.yaml.txt", "/etc/altair/altair.yml"];

/// Returns warnings about paths that may have been meant as the configuration file, for use when none was
/// found. For example, a container runtime creates a directory when a mounted file is missing.
fn ignored_file_warnings() -> Vec<String> {
    let exists = |path: &&str| std::fs::symlink_metadata(path).is_ok();
    let defaults = DEFAULT_PATHS.into_iter().filter(exists);
    let defaults = defaults.map(|path| format!("{path} is ignored because it is not a regular file"));
    let others = IGNORED_PATHS.into_iter().filter(exists);
    let others =
        others.map(|path| format!("{path} is ignored: rename it to altair.yaml, or pass it with --config"));
    defaults.chain(others).collect()
}

// This file is read without the `Disk` abstraction, because it is the configuration that selects the disk.
fn read_file(path: &Path) -> Result<String, ConfigError> {
    let unreadable = |source| ConfigError::Unreadable { path: path.to_owned(), source };
    let metadata = std::fs::metadata(path).map_err(unreadable)?;
    if metadata.is_dir() {
        return Err(file_error(path, 0, 0, "this is a directory, not a file".to_owned(), ""));
    }
    if !metadata.is_file() {
        let message = "this is a pipe or a device, not a file".to_owned();
        return Err(file_error(path, 0, 0, message, "write it to a file first"));
    }
    if metadata.len() > FILE_BYTES_MAX {
        let len = metadata.len();
        let message = format!("the file is too large: {len} bytes, but the limit is {FILE_BYTES_MAX}");
        return Err(file_error(path, 0, 0, message, "check that this is the configuration file"));
    }
    let bytes = std::fs::read(path).map_err(unreadable)?;
    text_encoding::decode(&bytes).map_err(|TextFileDecodeError { position: place, reason }| {
        file_error(path, place.line(), place.column(), reason.to_string(), "save the file as UTF-8 text")
    })
}

/// Builds an error for the given line and column of a file. Line 0 refers to the whole file.
fn file_error(path: &Path, line: u64, column: u64, message: String, hint: &str) -> ConfigError {
    let origin = ConfigOrigin::File { path: path.to_owned(), line, column };
    ConfigError::Invalid(vec![ConfigProblem { key: String::new(), origin, message, hint: hint.to_owned() }])
}
