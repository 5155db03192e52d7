//! The macro that ties a key's type, default, range and documentation together, so that the struct, the reader, the
//! printer and the reference cannot disagree.

use crate::kind::{Kind, Millis, Range, Size};
use crate::tree::Raw;

/// One key with its value, as documentation, tools and checks see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    /// Full name, for example `storage.data_dir`.
    pub path: &'static str,
    /// What may be written, for example `size`.
    pub kind: String,
    /// True if no message may repeat what was written for it.
    pub is_secret: bool,
    /// The value, printed as it could be written.
    pub value: String,
    /// Allowed range in words; empty if every value of the kind is fine.
    pub range: String,
    /// What is wrong with a value outside the range.
    pub complaint: Option<String>,
    /// What it does.
    pub meaning: String,
}

impl Key {
    #[doc(hidden)]
    pub fn of<K: Kind>(path: &'static str, value: &K::Value, range: Range, docs: &[&str]) -> Self {
        // The ends of a range have the unit of the kind.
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

/// Settings of one component. The macro [`section!`](crate::section) writes it.
pub trait Section {
    /// Full name, for example `storage`.
    fn name(&self) -> &'static str;
    /// What the section is about.
    fn about(&self) -> String;
    /// Every key.
    fn keys(&self) -> Vec<Key>;
    /// Reads one key of this section; `None` if it has no such key.
    fn read(&mut self, field: &str, raw: &Raw) -> Option<Result<(), String>>;
}

/// Joins doc lines and drops the blank that rustdoc keeps at each start.
#[doc(hidden)]
pub fn join_docs(lines: &[&str]) -> String {
    lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ")
}

/// Defines a section: `/// Doc. pub field: Type as Kind [Range] = default;` for each key. The kinds are those in scope.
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
