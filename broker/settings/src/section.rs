//! The `section!` macro, which declares each key's type, default, range and documentation in one place, so
//! that the struct, parser, formatter and reference documentation cannot diverge.

use crate::kind::{Kind, Millis, Range, Size};
use crate::tree::Raw;

/// The metadata and current value of one configuration key, used for documentation, tools and validation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    /// Full name, for example `storage.data_dir`.
    pub path: &'static str,
    /// Name of the value's type, for example `size`.
    pub kind: String,
    /// True if the value must never appear in a message.
    pub is_secret: bool,
    /// The value, formatted as it would be written in a configuration file.
    pub value: String,
    /// Description of the allowed range. Empty if any value of the type is allowed.
    pub range: String,
    /// The error message if the value is out of range.
    pub complaint: Option<String>,
    /// The key's documentation.
    pub meaning: String,
}

impl Key {
    #[doc(hidden)]
    pub fn of<K: Kind>(path: &'static str, value: &K::Value, range: Range, docs: &[&str]) -> Self {
        // Format the bounds of the range in the unit of the key's type.
        let show = |number: u64| match K::NAME {
            "duration" => Millis::show(&number),
            "size" => Size::show(&number),
            _ => number.to_string(),
        };
        let words = range.words(show);
        let outside = K::magnitude(value).filter(|number| !range.holds(*number));
        Self {
            path,
            kind: if K::MAY_BE_NONE { format!("{} or none", K::NAME) } else { K::NAME.to_owned() },
            is_secret: K::IS_SECRET,
            value: K::show(value),
            complaint: outside.map(|number| format!("{} is out of range: must be {words}", show(number))),
            range: words,
            meaning: join_docs(docs),
        }
    }
}

/// The settings of one component. Implemented by the [`section!`](crate::section) macro.
pub trait Section {
    /// Returns the section's full name, for example `storage`.
    fn name(&self) -> &'static str;
    /// Returns the section's documentation.
    fn about(&self) -> String;
    /// Returns all keys of the section with their current values.
    fn keys(&self) -> Vec<Key>;
    /// Parses `raw` and stores it in `field`. Returns `None` if the section has no such key.
    fn read(&mut self, field: &str, raw: &Raw) -> Option<Result<(), String>>;
}

/// Joins doc comment lines into one string, removing the leading space of each line.
#[doc(hidden)]
pub fn join_docs(lines: &[&str]) -> String {
    lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ")
}

/// Defines a configuration section. Each key is declared as `/// Doc. pub field: Type as Kind [Range] =
/// default;`, where `Kind` must be in scope.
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

        impl $crate::Section for $name {
            fn name(&self) -> &'static str {
                $section
            }

            fn about(&self) -> String {
                $crate::join_docs(&[$( $about ),+])
            }

            fn keys(&self) -> Vec<$crate::Key> {
                vec![ $( $crate::KeyInfo::new::<$kind>(
                    concat!($section, ".", stringify!($field)),
                    &self.$field,
                    $range,
                    &[$( $doc ),+],
                ), )+ ]
            }

            fn read(&mut self, field: &str, raw: &$crate::Raw) -> Option<Result<(), String>> {
                match field {
                    $( stringify!($field) => {
                        Some(<$kind as $crate::kind::Kind>::read(raw).map(|value| self.$field = value))
                    } )+
                    _ => None,
                }
            }
        }
    };
}
