//! Secret settings, whose values must never appear in logs, messages or terminal output.

use std::fmt;

use crate::RawConfigValue;
use crate::setting_types::SettingType;

/// A string whose `Display` and `Debug` output reveal only whether it is set. Empty if the secret is not set.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretText(String);

impl SecretText {
    /// Wraps a string as a secret.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the secret in plain text. Callers may verify or forward it, but must never print it.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns true if the secret is not empty.
    pub fn is_set(&self) -> bool {
        !self.0.is_empty()
    }
}

impl fmt::Display for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_set() { "(set)" } else { "" })
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretText({})", if self.is_set() { "set" } else { "" })
    }
}

/// The [`SettingType`] of a secret setting. With the suffix `_file`, its key names a file that contains the
/// secret.
pub struct SecretSettingType;

impl SettingType for SecretSettingType {
    type Value = SecretText;
    const NAME: &'static str = "secret";
    const IS_SECRET: bool = true;

    fn read(raw: &RawConfigValue) -> Result<SecretText, String> {
        match raw {
            RawConfigValue::Text(text) => Ok(SecretText::new(text)),
            RawConfigValue::Null => Ok(SecretText::default()),
            other => Err(format!("expected a string, found {} (put it in quotes)", other.type_name())),
        }
    }

    fn show(value: &SecretText) -> String {
        value.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_prints_only_whether_it_is_set() {
        let secret = SecretSettingType::read(&RawConfigValue::Text("hunter2".to_owned()))
            .expect("a string is accepted");
        assert_eq!((secret.reveal(), SecretSettingType::show(&secret).as_str()), ("hunter2", "(set)"));
        assert_eq!(format!("{secret:?}"), "SecretText(set)");
        let unset = SecretSettingType::read(&RawConfigValue::Null).expect("null is accepted");
        assert_eq!((unset.is_set(), SecretSettingType::show(&unset).as_str()), (false, ""));
        let error = SecretSettingType::read(&RawConfigValue::Int(12345)).expect_err("a number is rejected");
        assert_eq!(error, "expected a string, found a number (put it in quotes)");
    }
}
