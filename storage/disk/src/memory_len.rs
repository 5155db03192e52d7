//! Converts on-disk lengths (`u64`) to in-memory lengths (`usize`).

/// Converts a length to `usize`, saturating at `usize::MAX`. An allocation of that size always fails, so an
/// overflow cannot go unnoticed.
#[must_use]
pub fn memory_len(bytes: impl Into<u64>) -> usize {
    usize::try_from(bytes.into()).unwrap_or(usize::MAX)
}
