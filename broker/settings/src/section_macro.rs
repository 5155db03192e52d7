//! The `section!` macro, which declares each key's type, default, range and documentation in one place, so
//! that the struct, parser, formatter and reference documentation cannot diverge.

use crate::setting_types::{AllowedRange, ByteSizeSetting, MillisSetting, SettingType};
use crate::yaml_tree::RawConfigValue;

/// The metadata and current value of one configuration key, used for documentation, tools and validation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigKeyInfo {
    /// Full name, for example `storage.data_dir`.
    pub path: &'static str,
    /// Name of the value's type, for example `size`.
    pub type_name: String,
    /// True if the value must never appear in a message.
    pub is_secret: bool,
    /// The value, formatted as it would be written in a configuration file.
    pub value: String,
    /// Description of the allowed range. Empty if any value of the type is allowed.
    pub range: String,
    /// The error message if the value is out of range.
    pub range_error: Option<String>,
    /// The key's documentation.
    pub description: String,
}

impl ConfigKeyInfo {
    #[doc(hidden)]
    pub fn new<K: SettingType>(
        path: &'static str,
        value: &K::Value,
        range: AllowedRange,
        docs: &[&str],
    ) -> Self {
        // Format the bounds of the range in the unit of the key's type.
        let format_number = |number: u64| match K::NAME {
            "duration" => MillisSetting::show(&number),
            "size" => ByteSizeSetting::show(&number),
            _ => number.to_string(),
        };
        let range_text = range.describe(format_number);
        let out_of_range = K::magnitude(value).filter(|number| !range.contains(*number));
        Self {
            path,
            type_name: if K::IS_OPTIONAL { format!("{} or none", K::NAME) } else { K::NAME.to_owned() },
            is_secret: K::IS_SECRET,
            value: K::show(value),
            range_error: out_of_range
                .map(|number| format!("{} is out of range: must be {range_text}", format_number(number))),
            range: range_text,
            description: join_docs(docs),
        }
    }
}

/// The settings of one component. Implemented by the [`section!`](crate::section) macro.
pub trait ConfigSection {
    /// Returns the section's full name, for example `storage`.
    fn name(&self) -> &'static str;
    /// Returns the section's documentation.
    fn about(&self) -> String;
    /// Returns all keys of the section with their current values.
    fn keys(&self) -> Vec<ConfigKeyInfo>;
    /// Parses `raw` and stores it in `field`. Returns `None` if the section has no such key.
    fn read(&mut self, field: &str, raw: &RawConfigValue) -> Option<Result<(), String>>;
}

/// Joins doc comment lines into one string, removing the leading space of each line.
#[doc(hidden)]
pub fn join_docs(lines: &[&str]) -> String {
    lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ")
}

/// Defines a configuration section. Each key is declared as `/// Doc. pub field: Type as Kind [Range] =
/// default;`, where `SettingType` must be in scope.
#[macro_export]
macro_rules! section {
    ($(#[doc = $about:literal])+ pub struct $name:ident = $section:literal {
        $( $(#[doc = $doc:literal])+ pub $field:ident : $type:ty as $kind:ident [$range:expr] = $default:expr; )+
    }) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $name {
            $( $(#[doc = $doc])+ pub $field: $type, )+
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $( $field: $default, )+ }
            }
        }

        impl $crate::ConfigSection for $name {
            fn name(&self) -> &'static str {
                $section
            }

            fn about(&self) -> String {
                $crate::join_docs(&[$( $about ),+])
            }

            fn keys(&self) -> Vec<$crate::ConfigKeyInfo> {
                vec![ $( $crate::ConfigKeyInfo::new::<$kind>(
                    concat!($section, ".", stringify!($field)),
                    &self.$field,
                    $range,
                    &[$( $doc ),+],
                ), )+ ]
            }

            fn read(&mut self, field: &str, raw: &$crate::RawConfigValue) -> Option<Result<(), String>> {
                match field {
                    $( stringify!($field) => {
                        Some(<$kind as $crate::setting_types::SettingType>::read(raw).map(|value| self.$field = value))
                    } )+
                    _ => None,
                }
            }
        }
    };
}
