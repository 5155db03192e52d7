//! What openraft carries for a group without knowing its type, so that all groups are the same to it.

use std::any::{Any, type_name};
use std::fmt;

/// A reply or a snapshot of some group's state machine. Only the code of that kind of group knows its type.
pub struct Untyped(Box<dyn Any + Send + Sync>);

impl Untyped {
    /// Hides the type of a value.
    #[must_use]
    pub fn new<T: Send + Sync + 'static>(value: T) -> Self {
        Self(Box::new(value))
    }

    /// The value.
    ///
    /// # Panics
    /// If it is of another type: it would be another kind of group's.
    #[must_use]
    pub fn into_typed<T: 'static>(self) -> T {
        match self.0.downcast() {
            Ok(value) => *value,
            Err(_) => other_kind::<T>(),
        }
    }

    /// Looks at the value.
    ///
    /// # Panics
    /// As [`Untyped::into_typed`].
    #[must_use]
    pub fn typed<T: 'static>(&self) -> &T {
        self.0.downcast_ref().unwrap_or_else(|| other_kind::<T>())
    }
}

fn other_kind<T>() -> ! {
    unreachable!("type-erased value is not a {}: it belongs to another kind of group", type_name::<T>())
}

impl fmt::Debug for Untyped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TypeErased")
    }
}

impl fmt::Display for Untyped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("state machine response")
    }
}
