//! The `document!` macro, which declares each field of a response together with its description and the
//! expression that computes it.

/// Declares a response struct and its `From` conversion from an `api` value. Values that several fields share
/// are computed in the `where` block. `field | old_name` also returns the value under a deprecated name.
macro_rules! document {
    (
        $(#[$about:meta])*
        $visible:vis struct $name:ident from $source:tt: $kind:ty {
            $( $(#[$field_about:meta])* $field_visible:vis $field:ident $(| $old:ident)?: $type:ty = $value:expr, )*
        } $( where { $($prepared:tt)* } )?
    ) => {
        #[derive(serde::Serialize, schemars::JsonSchema)]
        $(#[$about])*
        $visible struct $name {
            $( $(#[$field_about])* $field_visible $field: $type, )*
            $($(
                #[doc = concat!("Deprecated: use `", stringify!($field), "`.")]
                $old: $type,
            )?)*
        }

        impl From<$kind> for $name {
            fn from($source: $kind) -> Self {
                $( $($prepared)* )?
                let document = Self { $($field: $value, $($old: Default::default(),)?)* };
                $($( let document = Self { $old: Clone::clone(&document.$field), ..document }; )?)*
                document
            }
        }
    };
}

pub(super) use document;
