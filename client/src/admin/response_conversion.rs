//! The macro and helpers that convert protocol responses into the SDK's description types.

/// Defines structs that are converted from protocol messages. Each field is declared with its type and the
/// expression that computes it from the message.
macro_rules! response_types {
    ($(
        $(#[$doc:meta])*
        $name:ident from $message:ident: $from:ident {
            $($(#[$field_doc:meta])* $field:ident: $type:ty = $value:expr,)+
        }
    )+) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)+
        }

        impl From<wire::pb::$from> for $name {
            fn from($message: wire::pb::$from) -> Self {
                Self { $($field: $value,)+ }
            }
        }
    )+};
}

pub(super) use response_types;

/// Converts an empty string, which the protocol uses for an absent value, to `None`.
pub(super) fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Converts each message in a list.
pub(super) fn convert_all<M, T: From<M>>(messages: Vec<M>) -> Vec<T> {
    messages.into_iter().map(T::from).collect()
}
