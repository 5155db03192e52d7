//! Converts on-disk lengths and positions (`u64`) to in-memory ones (`usize`).

/// Converts a value to `usize`, saturating at `usize::MAX`. An allocation of that size always fails, so an
/// overflow cannot go unnoticed.
#[must_use]
pub fn saturating_usize(value: impl Into<u64>) -> usize {
    usize::try_from(value.into()).unwrap_or(usize::MAX)
}
