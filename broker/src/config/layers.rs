//! Applies the configuration file, environment variables and flags to a configuration, and collects any
//! errors.
//!
//! **Invariant:** no message contains the value of a secret, or text from a place where a secret may have
//! been written by mistake.

use std::collections::BTreeMap;
use std::path::Path;

use settings::{Entry, Raw, Section};

use super::error::{Origin, Problem};

/// Prefix of the environment variables that set configuration keys, as in `ALTAIR_STORAGE__DATA_DIR`.
const ENV_PREFIX: &str = "ALTAIR_";
/// Suffix of a secret's key which means that the value is the path of a file that contains the secret.
const IN_FILE: &str = "_file";
/// Error for an environment variable with invalid UTF-8, which is detected by the replacement characters
/// inserted when it was read.
const NOT_UTF_8: &str = "its value is not UTF-8";
/// Maximum size of a secret file.
const SECRET_BYTES_MAX: u64 = 64 << 10;

/// A key's canonical name, and whether it was written with the `_file` suffix, which only secrets support.
type Meant = (&'static str, bool);

/// Converts a key to its canonical spelling: trimmed, lower case, and with `_` instead of `-`.
fn spelled(written: &str) -> String {
    written.trim().to_lowercase().replace('-', "_")
}

/// Builds a configuration by applying layers in order of increasing precedence.
pub(super) struct Layers<'a> {
    sections: Vec<&'a mut dyn Section>,
    /// The full name of every key, and whether it is a secret.
    keys: BTreeMap<&'static str, bool>,
    env: &'a BTreeMap<String, String>,
    /// For each secret that is set, the layer that last set it and whether it used the `_file` form.
    secrets: BTreeMap<String, (&'static str, bool)>,
    found: Layered,
}

/// The origins, errors and warnings collected from all layers.
#[derive(Debug, Default)]
pub(super) struct Layered {
    /// The origin of each key that was set explicitly.
    pub(super) origins: BTreeMap<String, Origin>,
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<String>,
}

impl<'a> Layers<'a> {
    pub(super) fn new(sections: Vec<&'a mut dyn Section>, env: &'a BTreeMap<String, String>) -> Self {
        let keys = sections.iter().flat_map(|section| section.keys());
        let keys = keys.map(|key| (key.path, key.is_secret)).collect();
        Self { sections, keys, env, secrets: BTreeMap::new(), found: Layered::default() }
    }

    pub(super) fn finish(self) -> Layered {
        self.found
    }

    pub(super) fn warn(&mut self, warning: String) {
        self.found.warnings.push(warning);
    }

    pub(super) fn add_file(&mut self, path: &Path, text: &str) {
        if text.trim().is_empty() {
            self.warn(format!("{} is empty", path.display()));
        }
        let place = |line, column| Origin::File { path: path.to_owned(), line, column };
        let sections = match settings::parse(text) {
            Ok(Raw::Map(entries)) => entries,
            Ok(Raw::Null) => Vec::new(),
            Ok(other) => {
                let message = format!("expected sections with keys, found {}", other.kind());
                return self.problem("", place(1, 1), message, "");
            }
            Err(error) => return self.problem("", place(error.line, error.column), error.message, ""),
        };
        for entry in &sections {
            self.add_entry(entry.key.clone(), entry, &place);
        }
    }

    /// Applies a section or a single key. `path` is the full name as written in the file.
    fn add_entry(&mut self, path: String, entry: &Entry, place: &dyn Fn(u64, u64) -> Origin) {
        if let Some(section) = [path.clone(), spelled(&path)].iter().find(|path| self.is_section(path)) {
            return self.add_section(section, entry, place);
        }
        let origin = place(entry.line, entry.column);
        let Some(key) = self.find(&path) else { return self.unknown(&path, origin) };
        match self.expand(&entry.value) {
            Ok(raw) => {
                self.look_at(key.0, &raw, &origin);
                self.set_key(key, &raw, origin);
            }
            Err(_) if self.is_secret(key.0) => {
                let message =
                    "the value has an unclosed ${ or refers to an environment variable that is not set";
                self.problem(&path, origin, message.to_owned(), "$${ for a literal ${");
            }
            Err(message) => self.problem(&path, origin, message, ""),
        }
    }

    /// Warns about file entries that are valid but probably unintended.
    fn look_at(&mut self, key: &str, raw: &Raw, origin: &Origin) {
        if let Some(Origin::File { line, .. }) = self.found.origins.get(key) {
            let line = *line;
            self.warn(format!(
                "{origin}: {key} is set more than once; this value overrides the one on line {line}"
            ));
        }
        if *raw == Raw::Null {
            self.warn(format!("{origin}: {key} has no value and is treated as none"));
        }
        if let Raw::Text(text) = raw
            && !self.is_secret(key)
            && let Some(found) =
                text.chars().next().and_then(|c| settings::lookalike(c.encode_utf8(&mut [0; 4])))
        {
            self.warn(format!("{origin}: the value of {key} begins with {found}"));
        }
    }

    /// Returns true if `path` is the name of a section, or the parent of a nested section.
    fn is_section(&self, path: &str) -> bool {
        self.sections.iter().any(|section| {
            section.name().strip_prefix(path).is_some_and(|below| below.is_empty() || below.starts_with('.'))
        })
    }

    fn add_section(&mut self, path: &str, section: &Entry, place: &dyn Fn(u64, u64) -> Origin) {
        let keys = match &section.value {
            Raw::Null => return,
            Raw::Map(keys) => keys,
            other => {
                let message = format!("expected a section with keys, found {}", other.kind());
                return self.problem(path, place(section.line, section.column), message, "");
            }
        };
        for key in keys {
            self.add_entry(format!("{path}.{}", key.key), key, place);
        }
    }

    pub(super) fn add_env(&mut self) {
        let env = self.env;
        for (name, value) in env {
            let Some(key) = name.strip_prefix(ENV_PREFIX) else { continue };
            if !key.contains("__") {
                self.look_for_dots(name, key);
                continue;
            }
            let path = key.to_ascii_lowercase().replace("__", ".");
            if value.contains(char::REPLACEMENT_CHARACTER) {
                self.problem(&path, Origin::Env(name.clone()), NOT_UTF_8.to_owned(), "");
                continue;
            }
            self.set(&path, &Raw::Text(value.clone()), Origin::Env(name.clone()));
        }
    }

    /// Warns about an environment variable that would name a key if it used `__` instead of `_` for the dot.
    fn look_for_dots(&mut self, variable: &str, written: &str) {
        let written = written.to_ascii_lowercase();
        if let Some(key) = self.keys.keys().find(|key| key.replace('.', "_") == written) {
            let meant = key.replace('.', "__").to_ascii_uppercase();
            self.warn(format!("{variable} is ignored: to set {key}, use {ENV_PREFIX}{meant}"));
        }
    }

    /// Applies flags, each given as `(key, value, flag name)`. If a key is repeated, the last value wins.
    pub(super) fn add_flags(&mut self, flags: &[(String, String, String)]) {
        for (key, value, flag) in flags {
            self.set(key, &Raw::Text(value.clone()), Origin::Flag(flag.clone()));
        }
    }

    /// Parses `raw` and stores it under the key with this full name.
    fn read(&mut self, key: &str, raw: &Raw) -> Result<(), String> {
        let Some((section, field)) = key.rsplit_once('.') else { return Ok(()) };
        let section = self.sections.iter_mut().find(|known| known.name() == section);
        section.and_then(|section| section.read(field, raw)).unwrap_or(Ok(()))
    }

    /// Returns true if the key is a secret, whose value must never appear in a message.
    fn is_secret(&self, key: &str) -> bool {
        self.keys.get(key).copied().unwrap_or(false)
    }

    fn set(&mut self, path: &str, raw: &Raw, origin: Origin) {
        match self.find(path) {
            Some(key) => self.set_key(key, raw, origin),
            None => self.unknown(path, origin),
        }
    }

    fn set_key(&mut self, (name, in_file): Meant, raw: &Raw, origin: Origin) {
        if in_file {
            return self.set_from_file(name, raw, origin);
        }
        match self.read(name, raw) {
            Err(message) => self.problem(name, origin, message, ""),
            Ok(()) => self.note(name, origin, false),
        }
    }

    /// Resolves a key as written to its canonical name, ignoring case and accepting `-` for `_`.
    fn find(&self, written: &str) -> Option<Meant> {
        let named = |name: &str| self.keys.get_key_value(name).map(|(known, _)| *known);
        [written.to_owned(), spelled(written)].iter().find_map(|path| {
            // A duration includes its own unit (`session_timeout: 10s`), so its key may omit the `_ms`
            // suffix.
            let value = named(path).or_else(|| named(&format!("{path}_ms")));
            let secret = || named(path.strip_suffix(IN_FILE)?).filter(|secret| self.is_secret(secret));
            value.map(|key| (key, false)).or_else(|| Some((secret()?, true)))
        })
    }

    fn unknown(&mut self, path: &str, origin: Origin) {
        let hint = self.nearest(&spelled(path));
        let message = match settings::lookalike(path) {
            Some(found) => format!("unknown key; its name contains {found}"),
            None => "unknown key".to_owned(),
        };
        // An unknown name may contain anything, even control characters.
        let shown: String = path
            .chars()
            .flat_map(|c| if c.is_control() { c.escape_default().collect() } else { vec![c] })
            .collect();
        self.problem(&shown, origin, message, &hint);
    }

    fn set_from_file(&mut self, key: &str, raw: &Raw, origin: Origin) {
        let text = match raw {
            Raw::Text(path) => read_secret(Path::new(path)),
            other => Err(format!("expected a file path, found {}", other.kind())),
        };
        match text.and_then(|text| self.read(key, &Raw::Text(text))) {
            Ok(()) => self.note(key, origin, true),
            // Do not include the path in the message: it may be the secret itself, written under the wrong
            // key.
            Err(message) => self.problem(&format!("{key}{IN_FILE}"), origin, message, ""),
        }
    }

    /// Records where a key was set. For secrets, also reports conflicting or insecure ways of setting them.
    fn note(&mut self, key: &str, origin: Origin, in_file: bool) {
        if self.is_secret(key) {
            let layer = origin.layer();
            let before = self.secrets.insert(key.to_owned(), (layer, in_file));
            if before == Some((layer, !in_file)) {
                let message = format!("is set twice: directly and through {key}{IN_FILE}");
                return self.problem(key, origin, message, "");
            }
            if matches!(origin, Origin::Flag(_)) && !in_file {
                self.found.warnings.push(format!(
                    "{key} was passed on the command line, which other users of this machine can see: \
                         use {key}{IN_FILE} or an environment variable instead"
                ));
            }
        }
        self.found.origins.insert(key.to_owned(), origin);
    }

    fn problem(&mut self, key: &str, origin: Origin, message: String, hint: &str) {
        self.found.problems.push(Problem { key: key.to_owned(), origin, message, hint: hint.to_owned() });
    }

    /// Expands `${VAR}` and `${VAR:-default}` in string values. `$${` produces a literal `${`.
    fn expand(&self, raw: &Raw) -> Result<Raw, String> {
        match raw {
            Raw::Text(text) => self.expand_text(text).map(Raw::Text),
            Raw::List(items) => {
                items.iter().map(|item| self.expand(item)).collect::<Result<_, _>>().map(Raw::List)
            }
            other => Ok(other.clone()),
        }
    }

    fn expand_text(&self, text: &str) -> Result<String, String> {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(at) = rest.find("${") {
            let (before, from) = rest.split_at(at);
            let after = from.strip_prefix("${").unwrap_or(from);
            if let Some(escaped) = before.strip_suffix('$') {
                out.push_str(escaped);
                out.push_str("${");
                rest = after;
                continue;
            }
            out.push_str(before);
            let Some((inside, tail)) = after.split_once('}') else {
                return Err(format!("{text:?} has an unclosed ${{"));
            };
            out.push_str(&self.variable(inside)?);
            rest = tail;
        }
        out.push_str(rest);
        Ok(out)
    }

    fn variable(&self, inside: &str) -> Result<String, String> {
        let (name, default) = match inside.split_once(":-") {
            Some((name, default)) => (name, Some(default)),
            None => (inside, None),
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
    fn nearest(&self, path: &str) -> String {
        let field = path.rsplit('.').next().unwrap_or(path);
        let far = (path.chars().count() / 3).max(2);
        let sections = self.sections.iter().map(|section| section.name());
        let sections = sections.map(|section| (strsim::damerau_levenshtein(path, section), section));
        let keys = self.keys.keys().map(|key| {
            let own = key.rsplit('.').next().unwrap_or(key);
            // A correct field name in the wrong section counts as one edit.
            let by_field = strsim::damerau_levenshtein(field, own) + 1;
            (strsim::damerau_levenshtein(path, key).min(by_field), *key)
        });
        let best = sections.chain(keys).min().filter(|(distance, _)| *distance <= far);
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
    let text = plain_text::read(&bytes).map_err(|_| "the secret file is not valid text".to_owned())?;
    match text.strip_suffix('\n').unwrap_or(&text) {
        "" => Err("the secret file is empty".to_owned()),
        secret => Ok(secret.to_owned()),
    }
}
