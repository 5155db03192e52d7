//! Type-erased values, which let all Raft groups share one openraft type configuration.

use std::any::{Any, type_name};
use std::fmt;

/// A type-erased state machine response or snapshot. Only the code for that kind of group knows the concrete
/// type.
pub struct TypeErasedValue(Box<dyn Any + Send + Sync>);

impl TypeErasedValue {
    /// Erases the type of `value`.
    #[must_use]
    pub fn new<T: Send + Sync + 'static>(value: T) -> Self {
        Self(Box::new(value))
    }

    /// Downcasts to the concrete type.
    ///
    /// # Panics
    /// Panics if the value is not a `T`, which means that it belongs to another kind of group.
    #[must_use]
    pub fn downcast<T: 'static>(self) -> T {
        match self.0.downcast() {
            Ok(value) => *value,
            Err(_) => panic_wrong_type::<T>(),
        }
    }

    /// Borrows the value as the concrete type.
    ///
    /// # Panics
    /// Same as [`TypeErasedValue::downcast`].
    #[must_use]
    pub fn downcast_ref<T: 'static>(&self) -> &T {
        self.0.downcast_ref().unwrap_or_else(|| panic_wrong_type::<T>())
    }
}

fn panic_wrong_type<T>() -> ! {
    unreachable!("type-erased value is not a {}: it belongs to another kind of group", type_name::<T>())
}

impl fmt::Debug for TypeErasedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TypeErased")
    }
}

impl fmt::Display for TypeErasedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("state machine response")
    }
}
