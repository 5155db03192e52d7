//! A string type that keeps secrets in the metadata out of logs and debug output.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A string that may contain secrets. Its `Debug` output shows only the length.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretText(pub String);

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes)", self.0.len())
    }
}
