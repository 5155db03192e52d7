//! The value types of settings, and how each is parsed from a file, an environment variable or a flag.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::RawConfigValue;

/// Defines how one type of setting is parsed and formatted. The [`section!`](crate::section) macro assigns a
/// `SettingType` to each key.
pub trait SettingType {
    /// The Rust type of the parsed value.
    type Value: Clone;
    /// Name of the type in the configuration reference.
    const NAME: &'static str;
    /// True if the value must never appear in a message.
    const IS_SECRET: bool = false;
    /// True if the setting can be `none`.
    const IS_OPTIONAL: bool = false;

    /// Parses a value as the user wrote it.
    fn read(raw: &RawConfigValue) -> Result<Self::Value, String>;
    /// Formats a value in a form that [`SettingType::read`] accepts.
    fn show(value: &Self::Value) -> String;
    /// Returns the number to check against the key's [`AllowedRange`], or `None` if the value is not numeric.
    fn magnitude(_value: &Self::Value) -> Option<u64> {
        None
    }
}

/// The allowed range of a numeric setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedRange {
    /// Any value of the type is allowed.
    Any,
    /// An inclusive lower bound.
    AtLeast(u64),
    /// Inclusive lower and upper bounds.
    Between(u64, u64),
}

impl AllowedRange {
    /// Returns true if `number` is in the range.
    pub fn contains(self, number: u64) -> bool {
        match self {
            Self::Any => true,
            Self::AtLeast(low) => number >= low,
            Self::Between(low, high) => (low..=high).contains(&number),
        }
    }

    /// Describes the range as text, using `format_bound` to format its bounds.
    pub fn describe(self, format_bound: impl Fn(u64) -> String) -> String {
        match self {
            Self::Any => String::new(),
            Self::AtLeast(low) => format!("{} or more", format_bound(low)),
            Self::Between(low, high) => format!("{} to {}", format_bound(low), format_bound(high)),
        }
    }
}

/// Builds the error message for a value of the wrong type.
pub fn type_mismatch(expected: &str, raw: &RawConfigValue) -> String {
    format!("expected {expected}, found {}", raw.describe())
}

fn parse_u64(raw: &RawConfigValue) -> Option<u64> {
    match raw {
        RawConfigValue::Int(number) => u64::try_from(*number).ok(),
        RawConfigValue::Text(text) => text.trim().parse().ok(),
        _ => None,
    }
}

/// An unsigned 32-bit integer.
pub struct U32Setting;

impl SettingType for U32Setting {
    type Value = u32;
    const NAME: &'static str = "integer";

    fn read(raw: &RawConfigValue) -> Result<u32, String> {
        parse_u64(raw)
            .and_then(|number| u32::try_from(number).ok())
            .ok_or_else(|| type_mismatch("an integer from 0 to 4294967295", raw))
    }

    fn show(value: &u32) -> String {
        value.to_string()
    }

    fn magnitude(value: &u32) -> Option<u64> {
        Some(u64::from(*value))
    }
}

/// A value of type `K`, or `none`.
pub struct OptionalSetting<K>(PhantomData<K>);

impl<K: SettingType> SettingType for OptionalSetting<K> {
    type Value = Option<K::Value>;
    const NAME: &'static str = K::NAME;
    const IS_OPTIONAL: bool = true;

    fn read(raw: &RawConfigValue) -> Result<Self::Value, String> {
        if raw.is_none() { Ok(None) } else { K::read(raw).map(Some) }
    }

    fn show(value: &Self::Value) -> String {
        value.as_ref().map_or_else(|| "none".to_owned(), K::show)
    }

    fn magnitude(value: &Self::Value) -> Option<u64> {
        value.as_ref().and_then(K::magnitude)
    }
}

/// An integer, or `none`.
pub type OptionalNumber = OptionalSetting<U32Setting>;
/// A duration, or `none`.
pub type OptionalMillis = OptionalSetting<MillisSetting>;
/// A size in bytes, or `none`.
pub type OptionalSize = OptionalSetting<ByteSizeSetting>;
/// A listen address, or `none`.
pub type OptionalListenAddress = OptionalSetting<ListenAddressSetting>;

/// A boolean: `true` or `false`.
pub struct BoolSetting;

impl SettingType for BoolSetting {
    type Value = bool;
    const NAME: &'static str = "boolean";

    fn read(raw: &RawConfigValue) -> Result<bool, String> {
        match raw {
            RawConfigValue::Bool(value) => Ok(*value),
            RawConfigValue::Text(text) if text.eq_ignore_ascii_case("true") => Ok(true),
            RawConfigValue::Text(text) if text.eq_ignore_ascii_case("false") => Ok(false),
            other => Err(type_mismatch("true or false", other)),
        }
    }

    fn show(value: &bool) -> String {
        value.to_string()
    }
}

/// A string.
pub struct StringSetting;

impl SettingType for StringSetting {
    type Value = String;
    const NAME: &'static str = "string";

    fn read(raw: &RawConfigValue) -> Result<String, String> {
        match raw {
            RawConfigValue::Text(text) => Ok(text.clone()),
            RawConfigValue::Null => Ok(String::new()),
            other => Err(format!("{} (put it in quotes)", type_mismatch("a string", other))),
        }
    }

    fn show(value: &String) -> String {
        value.clone()
    }
}

/// A list of strings, written as a list or as one comma-separated string.
pub struct StringListSetting;

impl SettingType for StringListSetting {
    type Value = Vec<String>;
    const NAME: &'static str = "list of strings";

    fn read(raw: &RawConfigValue) -> Result<Vec<String>, String> {
        match raw {
            RawConfigValue::Null => Ok(Vec::new()),
            RawConfigValue::Text(text) => Ok(text
                .split(',')
                .map(|part| part.trim().to_owned())
                .filter(|part| !part.is_empty())
                .collect()),
            RawConfigValue::List(items) => items.iter().map(StringSetting::read).collect(),
            other => Err(type_mismatch("a list", other)),
        }
    }

    fn show(value: &Vec<String>) -> String {
        value.join(",")
    }
}

/// A duration, stored in milliseconds.
pub struct MillisSetting;

impl SettingType for MillisSetting {
    type Value = u64;
    const NAME: &'static str = "duration";

    fn read(raw: &RawConfigValue) -> Result<u64, String> {
        if let Some(number) = parse_u64(raw) {
            return Ok(number);
        }
        let expected = "a duration such as 500ms, 30s or 7d, or a number of milliseconds";
        let RawConfigValue::Text(text) = raw else {
            return Err(type_mismatch(expected, raw));
        };
        wire::units::parse_millis(text).ok_or_else(|| type_mismatch(expected, raw))
    }

    fn show(value: &u64) -> String {
        if value.is_multiple_of(86_400_000) && *value > 0 {
            return format!("{}d", value / 86_400_000);
        }
        humantime::format_duration(Duration::from_millis(*value)).to_string().replace(' ', "")
    }

    fn magnitude(value: &u64) -> Option<u64> {
        Some(*value)
    }
}

/// A size in bytes.
pub struct ByteSizeSetting;

impl SettingType for ByteSizeSetting {
    type Value = u64;
    const NAME: &'static str = "size";

    fn read(raw: &RawConfigValue) -> Result<u64, String> {
        if let Some(number) = parse_u64(raw) {
            return Ok(number);
        }
        let expected = "a size such as 64KiB, 16MiB or 1GiB, or a number of bytes";
        let RawConfigValue::Text(text) = raw else {
            return Err(type_mismatch(expected, raw));
        };
        wire::units::parse_size(text).ok_or_else(|| type_mismatch(expected, raw))
    }

    fn show(value: &u64) -> String {
        const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
        for (unit, shift) in UNITS {
            if *value > 0 && value.trailing_zeros() >= shift {
                return format!("{}{unit}", value >> shift);
            }
        }
        value.to_string()
    }

    fn magnitude(value: &u64) -> Option<u64> {
        Some(*value)
    }
}

/// A socket address to listen on.
pub struct ListenAddressSetting;

impl SettingType for ListenAddressSetting {
    type Value = SocketAddr;
    const NAME: &'static str = "address";

    fn read(raw: &RawConfigValue) -> Result<SocketAddr, String> {
        let expected = "an address such as 127.0.0.1:7400 or 0.0.0.0:7400";
        let RawConfigValue::Text(text) = raw else {
            return Err(type_mismatch(expected, raw));
        };
        text.trim().parse().map_err(|_| type_mismatch(expected, raw))
    }

    fn show(value: &SocketAddr) -> String {
        value.to_string()
    }
}

/// A directory path.
pub struct DirectorySetting;

impl SettingType for DirectorySetting {
    type Value = PathBuf;
    const NAME: &'static str = "path";

    fn read(raw: &RawConfigValue) -> Result<PathBuf, String> {
        StringSetting::read(raw).map(PathBuf::from)
    }

    fn show(value: &PathBuf) -> String {
        value.display().to_string()
    }
}
