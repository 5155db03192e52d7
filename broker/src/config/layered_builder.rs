//! Applies the configuration file, environment variables and flags to a configuration, and collects any
//! errors.
//!
//! **Invariant:** no message contains the value of a secret, or text from a place where a secret may have
//! been written by mistake.

use std::collections::BTreeMap;
use std::path::Path;

use settings::setting_types::{MillisSetting, SettingType as _};
use settings::{ConfigSection, PositionedMapEntry, RawConfigValue};
use wire::collect_map::CollectMap;

use super::error::{ConfigOrigin, ConfigProblem};

/// Prefix of the environment variables that set configuration keys, as in `ALTAIR_STORAGE__DATA_DIR`.
const ENV_PREFIX: &str = "ALTAIR_";
/// Suffix of a secret's key which means that the value is the path of a file that contains the secret.
const FILE_SUFFIX: &str = "_file";
/// Error for an environment variable with invalid UTF-8, which is detected by the replacement characters
/// inserted when it was read.
const NOT_UTF_8: &str = "its value is not UTF-8";
/// Maximum size of a secret file.
const SECRET_BYTES_MAX: u64 = 64 << 10;

/// A key's canonical name, and whether it was written with the `_file` suffix, which only secrets support.
type CanonicalConfigKey = (&'static str, bool);

/// Converts a key to its canonical spelling: trimmed, lower case, and with `_` instead of `-`.
fn normalize_key(raw_key: &str) -> String {
    raw_key.trim().to_lowercase().replace('-', "_")
}

/// Builds a configuration by applying layers in order of increasing precedence.
pub(super) struct LayeredConfigBuilder<'a> {
    sections: Vec<&'a mut dyn ConfigSection>,
    /// The full name of every key, and whether it is a secret.
    keys: BTreeMap<&'static str, bool>,
    env: &'a BTreeMap<String, String>,
    /// For each secret that is set, the layer that last set it and whether it used the `_file` form.
    secrets: BTreeMap<String, (&'static str, bool)>,
    outcome: LayerOriginsAndProblems,
}

/// The origins, errors and warnings collected from all layers.
#[derive(Debug, Default)]
pub(super) struct LayerOriginsAndProblems {
    /// The origin of each key that was set explicitly.
    pub(super) origins: BTreeMap<String, ConfigOrigin>,
    pub(super) problems: Vec<ConfigProblem>,
    pub(super) warnings: Vec<String>,
}

impl<'a> LayeredConfigBuilder<'a> {
    pub(super) fn new(sections: Vec<&'a mut dyn ConfigSection>, env: &'a BTreeMap<String, String>) -> Self {
        let keys = sections.iter().flat_map(|section| section.keys());
        let keys = keys.map(|key| (key.path, key.is_secret)).collect_map();
        Self { sections, keys, env, secrets: BTreeMap::new(), outcome: LayerOriginsAndProblems::default() }
    }

    pub(super) fn finish(self) -> LayerOriginsAndProblems {
        self.outcome
    }

    pub(super) fn warn(&mut self, warning: String) {
        self.outcome.warnings.push(warning);
    }

    pub(super) fn add_file(&mut self, path: &Path, text: &str) {
        if text.trim().is_empty() {
            self.warn(format!("{} is empty", path.display()));
        }
        let origin_at = |line, column| ConfigOrigin::File { path: path.to_owned(), line, column };
        let sections = match settings::parse(text) {
            Ok(RawConfigValue::Map(entries)) => entries,
            Ok(RawConfigValue::Null) => Vec::new(),
            Ok(other) => {
                let message = format!("expected sections with keys, found {}", other.type_name());
                return self.add_problem("", origin_at(1, 1), message, "");
            }
            Err(error) => {
                return self.add_problem("", origin_at(error.line, error.column), error.message, "");
            }
        };
        for entry in &sections {
            self.add_entry(entry.key.clone(), entry, &origin_at);
        }
    }

    /// Applies a section or a single key. `path` is the full name as written in the file.
    fn add_entry(
        &mut self,
        path: String,
        entry: &PositionedMapEntry,
        origin_at: &dyn Fn(u64, u64) -> ConfigOrigin,
    ) {
        if let Some(section) = [path.clone(), normalize_key(&path)].iter().find(|path| self.is_section(path))
        {
            return self.add_section(section, entry, origin_at);
        }
        let origin = origin_at(entry.line, entry.column);
        let Some(key) = self.resolve_key(&path) else { return self.report_unknown_key(&path, origin) };
        match self.expand(&entry.value) {
            Ok(raw) => {
                self.warn_if_suspicious(key.0, &raw, &origin);
                self.set_key(key, &raw, origin);
            }
            Err(_) if self.is_secret(key.0) => {
                let message =
                    "the value has an unclosed ${ or refers to an environment variable that is not set";
                self.add_problem(&path, origin, message.to_owned(), "$${ for a literal ${");
            }
            Err(message) => self.add_problem(&path, origin, message, ""),
        }
    }

    /// Warns about file entries that are valid but probably unintended.
    fn warn_if_suspicious(&mut self, key: &str, raw: &RawConfigValue, origin: &ConfigOrigin) {
        if let Some(ConfigOrigin::File { line, .. }) = self.outcome.origins.get(key) {
            let line = *line;
            self.warn(format!(
                "{origin}: {key} is set more than once; this value overrides the one on line {line}"
            ));
        }
        if *raw == RawConfigValue::Null {
            self.warn(format!("{origin}: {key} has no value and is treated as none"));
        }
        if let RawConfigValue::Text(text) = raw
            && !self.is_secret(key)
            && let Some(description) =
                text.chars().next().and_then(|c| settings::find_confusable_char(c.encode_utf8(&mut [0; 4])))
        {
            self.warn(format!("{origin}: the value of {key} begins with {description}"));
        }
    }

    /// Returns true if `path` is the name of a section, or the parent of a nested section.
    fn is_section(&self, path: &str) -> bool {
        self.sections.iter().any(|section| {
            section
                .name()
                .strip_prefix(path)
                .is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('.'))
        })
    }

    fn add_section(
        &mut self,
        path: &str,
        section: &PositionedMapEntry,
        origin_at: &dyn Fn(u64, u64) -> ConfigOrigin,
    ) {
        let keys = match &section.value {
            RawConfigValue::Null => return,
            RawConfigValue::Map(keys) => keys,
            other => {
                let message = format!("expected a section with keys, found {}", other.type_name());
                return self.add_problem(path, origin_at(section.line, section.column), message, "");
            }
        };
        for key in keys {
            self.add_entry(format!("{path}.{}", key.key), key, origin_at);
        }
    }

    pub(super) fn add_env(&mut self) {
        let env = self.env;
        for (name, value) in env {
            let Some(key) = name.strip_prefix(ENV_PREFIX) else { continue };
            if !key.contains("__") {
                self.warn_if_misspelled_env(name, key);
                continue;
            }
            let path = key.to_ascii_lowercase().replace("__", ".");
            if value.contains(char::REPLACEMENT_CHARACTER) {
                self.add_problem(&path, ConfigOrigin::Env(name.clone()), NOT_UTF_8.to_owned(), "");
                continue;
            }
            self.set(&path, &RawConfigValue::Text(value.clone()), ConfigOrigin::Env(name.clone()));
        }
    }

    /// Warns about an environment variable that would name a key if it used `__` instead of `_` for the dot.
    fn warn_if_misspelled_env(&mut self, variable: &str, raw_key: &str) {
        let raw_key = raw_key.to_ascii_lowercase();
        if let Some(key) = self.keys.keys().find(|key| key.replace('.', "_") == raw_key) {
            let correct_name = key.replace('.', "__").to_ascii_uppercase();
            self.warn(format!("{variable} is ignored: to set {key}, use {ENV_PREFIX}{correct_name}"));
        }
    }

    /// Applies flags, each given as `(key, value, flag name)`. If a key is repeated, the last value wins.
    pub(super) fn add_flags(&mut self, flags: &[(String, String, String)]) {
        for (key, value, flag) in flags {
            self.set(key, &RawConfigValue::Text(value.clone()), ConfigOrigin::Flag(flag.clone()));
        }
    }

    /// Parses `raw` and stores it under the key with this full name.
    fn parse_into_key(&mut self, key: &str, raw: &RawConfigValue) -> Result<(), String> {
        let Some((section, field)) = key.rsplit_once('.') else { return Ok(()) };
        let section = self.sections.iter_mut().find(|known| known.name() == section);
        section.and_then(|section| section.read(field, raw)).unwrap_or(Ok(()))
    }

    /// Returns true if the key is a secret, whose value must never appear in a message.
    fn is_secret(&self, key: &str) -> bool {
        self.keys.get(key).copied().unwrap_or(false)
    }

    fn set(&mut self, path: &str, raw: &RawConfigValue, origin: ConfigOrigin) {
        match self.resolve_key(path) {
            Some(key) => self.set_key(key, raw, origin),
            None => self.report_unknown_key(path, origin),
        }
    }

    fn set_key(&mut self, (name, from_file): CanonicalConfigKey, raw: &RawConfigValue, origin: ConfigOrigin) {
        if from_file {
            return self.set_from_file(name, raw, origin);
        }
        match self.parse_into_key(name, raw) {
            Err(message) => self.add_problem(name, origin, message, ""),
            Ok(()) => {
                self.warn_about_months(name, raw, &origin);
                self.record_origin(name, origin, false);
            }
        }
    }

    fn warn_about_months(&mut self, name: &str, raw: &RawConfigValue, origin: &ConfigOrigin) {
        let RawConfigValue::Text(text) = raw else { return };
        let Some(warning) = wire::units::month_warning(text) else { return };
        let key = self.sections.iter().flat_map(|section| section.keys()).find(|key| key.path == name);
        if key.is_some_and(|key| key.type_name.contains(MillisSetting::NAME)) {
            self.warn(format!("{origin}: {name}: {warning}"));
        }
    }

    /// Resolves a key as written to its canonical name, ignoring case and accepting `-` for `_`.
    fn resolve_key(&self, raw_key: &str) -> Option<CanonicalConfigKey> {
        let lookup = |name: &str| self.keys.get_key_value(name).map(|(known, _)| *known);
        [raw_key.to_owned(), normalize_key(raw_key)].iter().find_map(|path| {
            // A duration includes its own unit (`session_timeout: 10s`), so its key may omit the `_ms`
            // suffix.
            let value = lookup(path).or_else(|| lookup(&format!("{path}_ms")));
            let secret = || lookup(path.strip_suffix(FILE_SUFFIX)?).filter(|secret| self.is_secret(secret));
            value.map(|key| (key, false)).or_else(|| Some((secret()?, true)))
        })
    }

    fn report_unknown_key(&mut self, path: &str, origin: ConfigOrigin) {
        let hint = self.suggest_key(&normalize_key(path));
        let message = match settings::find_confusable_char(path) {
            Some(description) => format!("unknown key; its name contains {description}"),
            None => "unknown key".to_owned(),
        };
        // An unknown name may contain anything, even control characters.
        let escaped: String = path
            .chars()
            .flat_map(|c| if c.is_control() { c.escape_default().collect() } else { vec![c] })
            .collect();
        self.add_problem(&escaped, origin, message, &hint);
    }

    fn set_from_file(&mut self, key: &str, raw: &RawConfigValue, origin: ConfigOrigin) {
        let text = match raw {
            RawConfigValue::Text(path) => read_secret(Path::new(path)),
            other => Err(format!("expected a file path, found {}", other.type_name())),
        };
        match text.and_then(|text| self.parse_into_key(key, &RawConfigValue::Text(text))) {
            Ok(()) => self.record_origin(key, origin, true),
            // Do not include the path in the message: it may be the secret itself, written under the wrong
            // key.
            Err(message) => self.add_problem(&format!("{key}{FILE_SUFFIX}"), origin, message, ""),
        }
    }

    /// Records where a key was set. For secrets, also reports conflicting or insecure ways of setting them.
    fn record_origin(&mut self, key: &str, origin: ConfigOrigin, from_file: bool) {
        if self.is_secret(key) {
            let layer = origin.layer();
            let previous = self.secrets.insert(key.to_owned(), (layer, from_file));
            if previous == Some((layer, !from_file)) {
                let message = format!("is set twice: directly and through {key}{FILE_SUFFIX}");
                return self.add_problem(key, origin, message, "");
            }
            if matches!(origin, ConfigOrigin::Flag(_)) && !from_file {
                self.outcome.warnings.push(format!(
                    "{key} was passed on the command line, which other users of this machine can see: \
                         use {key}{FILE_SUFFIX} or an environment variable instead"
                ));
            }
        }
        self.outcome.origins.insert(key.to_owned(), origin);
    }

    fn add_problem(&mut self, key: &str, origin: ConfigOrigin, message: String, hint: &str) {
        self.outcome.problems.push(ConfigProblem {
            key: key.to_owned(),
            origin,
            message,
            hint: hint.to_owned(),
        });
    }

    /// Expands `${VAR}` and `${VAR:-default}` in string values. `$${` produces a literal `${`.
    fn expand(&self, raw: &RawConfigValue) -> Result<RawConfigValue, String> {
        match raw {
            RawConfigValue::Text(text) => self.expand_text(text).map(RawConfigValue::Text),
            RawConfigValue::List(items) => {
                items.iter().map(|item| self.expand(item)).collect::<Result<_, _>>().map(RawConfigValue::List)
            }
            other => Ok(other.clone()),
        }
    }

    fn expand_text(&self, text: &str) -> Result<String, String> {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(index) = rest.find("${") {
            let (before, from) = rest.split_at(index);
            let after = from.strip_prefix("${").unwrap_or(from);
            if let Some(escaped) = before.strip_suffix('$') {
                out.push_str(escaped);
                out.push_str("${");
                rest = after;
                continue;
            }
            out.push_str(before);
            let Some((expression, tail)) = after.split_once('}') else {
                // The text is not quoted, because it may contain a secret, such as an argument of a command.
                return Err("the value has an unclosed ${".to_owned());
            };
            out.push_str(&self.expand_variable(expression)?);
            rest = tail;
        }
        out.push_str(rest);
        Ok(out)
    }

    fn expand_variable(&self, expression: &str) -> Result<String, String> {
        let (name, default) = match expression.split_once(":-") {
            Some((name, default)) => (name, Some(default)),
            None => (expression, None),
        };
        let value = self.env.get(name).map(String::as_str).filter(|value| !value.is_empty());
        if value.is_some_and(|value| value.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(format!("environment variable {name}: {NOT_UTF_8}"));
        }
        value.or(default).map(str::to_owned).ok_or_else(|| {
            format!("environment variable {name} is not set; use ${{{name}:-value}} to provide a default")
        })
    }

    /// Returns the known key or section closest to `path`, or an empty string if none is close enough.
    fn suggest_key(&self, path: &str) -> String {
        let field = path.rsplit('.').next().unwrap_or(path);
        let max_distance = (path.chars().count() / 3).max(2);
        let sections = self.sections.iter().map(|section| section.name());
        let sections = sections.map(|section| (strsim::damerau_levenshtein(path, section), section));
        let keys = self.keys.keys().map(|key| {
            let key_field = key.rsplit('.').next().unwrap_or(key);
            // A correct field name in the wrong section counts as one edit.
            let by_field = strsim::damerau_levenshtein(field, key_field) + 1;
            (strsim::damerau_levenshtein(path, key).min(by_field), *key)
        });
        let best = sections.chain(keys).min().filter(|(distance, _)| *distance <= max_distance);
        best.map(|(_, name)| name.to_owned()).unwrap_or_default()
    }
}

/// Reads a secret from a file, removing one trailing newline.
fn read_secret(path: &Path) -> Result<String, String> {
    let unreadable = |error: std::io::Error| format!("cannot read the secret file: {error}");
    let length = std::fs::metadata(path).map_err(unreadable)?.len();
    if length > SECRET_BYTES_MAX {
        return Err(format!("the secret file is larger than {SECRET_BYTES_MAX} bytes"));
    }
    let bytes = std::fs::read(path).map_err(unreadable)?;
    let text = text_encoding::decode(&bytes).map_err(|_| "the secret file is not valid text".to_owned())?;
    match text.strip_suffix('\n').unwrap_or(&text) {
        "" => Err("the secret file is empty".to_owned()),
        secret => Ok(secret.to_owned()),
    }
}
