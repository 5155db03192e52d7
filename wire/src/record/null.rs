//! Represents null header values, which are distinct from empty ones.
//!
//! Header values are always `Bytes`. Null is an empty slice at one specific address. Code that does not call
//! [`is_null`] sees an empty value, and code that passes the value on preserves the null.

use bytes::Bytes;

/// Null is the empty slice between these two bytes, an address at which no other value can start or end.
static NULL_SENTINEL: [u8; 2] = [0; 2];

/// Returns the null header value.
#[must_use]
pub fn null() -> Bytes {
    Bytes::from_static(null_slice())
}

/// Returns true for a null header value, and false for any other value, including an empty one.
#[must_use]
pub fn is_null(value: &[u8]) -> bool {
    value.is_empty() && std::ptr::eq(value.as_ptr(), null_slice().as_ptr())
}

pub(super) fn null_slice<'a>() -> &'a [u8] {
    NULL_SENTINEL.get(1..1).unwrap_or_default()
}

#[cfg(feature = "grpc")]
impl crate::pb::Record {
    /// Sets the headers.
    #[must_use]
    pub fn with_headers(mut self, headers: impl IntoIterator<Item = (String, Bytes)>) -> Self {
        (self.headers, self.null_headers) = (Vec::new(), Vec::new());
        for (index, (key, value)) in (0..).zip(headers) {
            if is_null(&value) {
                self.null_headers.push(index);
            }
            self.headers.push(crate::pb::Header { key, value });
        }
        self
    }

    /// Removes and returns the headers, restoring null values.
    #[must_use]
    pub fn take_headers(&mut self) -> Vec<(String, Bytes)> {
        let mut headers: Vec<(String, Bytes)> =
            std::mem::take(&mut self.headers).into_iter().map(|header| (header.key, header.value)).collect();
        for index in std::mem::take(&mut self.null_headers) {
            let header = usize::try_from(index).ok().and_then(|index| headers.get_mut(index));
            if let Some((_, value)) = header.filter(|(_, value)| value.is_empty()) {
                *value = null();
            }
        }
        headers
    }
}
