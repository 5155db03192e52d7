//! What a worker can learn from the text of a lease, such as `orders/3@4711:1f000000025e6c1a2b.1267.50`. The colon is
//! followed by the lease number and a checksum of eight digits, both in hex.

/// Flag bit in a lease number, set if this is the record's last attempt.
pub const LAST_ATTEMPT_FLAG: u64 = 1 << 63;

/// Returns true if the record becomes a dead letter unless this delivery succeeds, and has failed before.
#[must_use]
pub fn is_last_attempt(lease: &str) -> bool {
    let digits = lease.rsplit_once(':').and_then(|(_, rest)| rest.split('.').next());
    let number = digits.and_then(|digits| digits.get(..digits.len().checked_sub(8)?));
    number
        .and_then(|number| u64::from_str_radix(number, 16).ok())
        .is_some_and(|number| number & LAST_ATTEMPT_FLAG != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_flagged_lease_is_a_last_attempt() {
        assert!(is_last_attempt("orders/3@4711:8000001f000000025e6c1a2b"));
        assert!(is_last_attempt("a.b/3@4711:8000001f000000025e6c1a2b.1267.1"));
        for lease in ["orders/3@4711:1f800000025e6c1a2b.1267.1", "", ":", "t/0@1:8000", "t/0@1:ééééé"] {
            assert!(!is_last_attempt(lease), "{lease}");
        }
    }
}
