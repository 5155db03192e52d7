//! Building blocks for configuration: value types, self-documenting sections, and a parser that records the
//! line and column of each key.
//!
//! Each crate defines its own section with [`section!`], and the `broker` crate combines them.

pub mod address_validation;
mod secret;
mod section_macro;
pub mod setting_types;
mod yaml_tree;

pub use secret::{SecretSettingType, SecretText};
#[doc(hidden)]
pub use section_macro::join_docs;
pub use section_macro::{ConfigKeyInfo, ConfigSection};
pub use setting_types::AllowedRange;
pub use yaml_tree::{PositionedMapEntry, RawConfigValue, SyntaxError, find_confusable_char, parse};

/// One kibibyte, in bytes.
pub const KIB: u64 = 1 << 10;
/// One mebibyte, in bytes.
pub const MIB: u64 = 1 << 20;
/// One gibibyte, in bytes.
pub const GIB: u64 = 1 << 30;
/// One second, in milliseconds.
pub const SECOND: u64 = 1_000;
/// One minute, in milliseconds.
pub const MINUTE: u64 = 60 * SECOND;
/// One hour, in milliseconds.
pub const HOUR: u64 = 3_600 * SECOND;
/// One day, in milliseconds.
pub const DAY: u64 = 24 * HOUR;
