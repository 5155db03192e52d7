//! The `encryption` configuration section: the source of the root keys for encryption at rest.

use encryption::{KeySource, redact_keys};
use settings::setting_types::{SettingType, StringListSetting, StringSetting};
use settings::{AllowedRange, RawConfigValue, SecretSettingType, SecretText, section};

section! {
    /// [Encryption at rest](encryption.md). Set at most one of the following settings, which supply the root
    /// keys (master keys). If none is set, the data directory is unencrypted. List one key per line: the
    /// first key is used for encryption, and any of them can be used for decryption.
    pub struct EncryptionConfig = "encryption" {
        /// File that holds the root keys. It is read at startup and at each rotation.
        pub keys_file: String as KeyPathSettingType [AllowedRange::Any] = String::new();
        /// The root keys themselves, usually from `ALTAIR_ENCRYPTION__KEYS`. Changing them takes a restart.
        pub keys: SecretText as SecretSettingType [AllowedRange::Any] = SecretText::default();
        /// Program and arguments of a command that prints the root keys within 30 seconds. It runs at startup
        /// and at each rotation, without a shell. Its arguments are never displayed.
        pub keys_command: Vec<String> as KeyCommandSettingType [AllowedRange::Any] = Vec::new();
    }
}

impl EncryptionConfig {
    /// Returns the sources that are set. A valid configuration has at most one.
    pub fn sources(&self) -> impl Iterator<Item = KeySource> {
        let text = || KeySource::Text { origin: "encryption.keys", text: self.keys.reveal().to_owned() };
        [
            (!self.keys_file.is_empty()).then(|| KeySource::File(self.keys_file.clone().into())),
            self.keys.is_set().then(text),
            (!self.keys_command.is_empty()).then(|| KeySource::Command(self.keys_command.clone())),
        ]
        .into_iter()
        .flatten()
    }
}

/// A path that is rejected if it is a key, so that a key under the wrong setting is never displayed.
struct KeyPathSettingType;

impl SettingType for KeyPathSettingType {
    type Value = String;
    const NAME: &'static str = "path";

    fn read(raw: &RawConfigValue) -> Result<String, String> {
        let path = StringSetting::read(raw).map_err(|message| redact_keys(&message))?;
        if redact_keys(&path) != path {
            return Err("expected a path, found a key; use encryption.keys for the key itself".to_owned());
        }
        Ok(path)
    }

    fn show(value: &String) -> String {
        value.clone()
    }
}

/// A command whose arguments are hidden, because they may contain credentials.
struct KeyCommandSettingType;

impl SettingType for KeyCommandSettingType {
    type Value = Vec<String>;
    const NAME: &'static str = StringListSetting::NAME;

    fn read(raw: &RawConfigValue) -> Result<Vec<String>, String> {
        StringListSetting::read(raw)
            .map_err(|_| "expected a list of strings (put numbers in quotes)".to_owned())
    }

    fn show(value: &Vec<String>) -> String {
        let mut words = value.iter().flat_map(|item| item.split_whitespace());
        let program = redact_keys(words.next().unwrap_or_default());
        if words.next().is_some() { format!("{program} (arguments hidden)") } else { program }
    }
}
