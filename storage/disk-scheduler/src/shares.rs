//! Divides the bandwidth of a class equally among its users.

use std::time::Duration;

use tokio::time::Instant;

use crate::capacity::amount_within;
use crate::work::{DiskWork, PerWork};

/// The bytes that each user of one class has been granted in advance. The class's share repays them over time, at
/// whatever rate it has then.
#[derive(Default)]
pub(crate) struct ShareDebts {
    bytes: PerWork<u64>,
    repaid_at: Option<Instant>,
}

impl ShareDebts {
    /// Grants `bytes` to a user that has no debt. Otherwise it returns how long the repayment takes at this rate.
    pub(crate) fn try_grant(
        &mut self,
        work: DiskWork,
        bytes: u64,
        bytes_per_second: u64,
    ) -> Result<(), Duration> {
        let now = Instant::now();
        let elapsed = now - self.repaid_at.replace(now).unwrap_or(now);
        self.repay(amount_within(bytes_per_second as f64, elapsed));
        let debt = self.bytes[work as usize];
        if debt == 0 {
            self.bytes[work as usize] = bytes;
            return Ok(());
        }
        let repaid_meanwhile: u64 = self.bytes.iter().map(|other| debt.min(*other)).sum();
        Err(Duration::from_micros((repaid_meanwhile * 1_000_000).div_ceil(bytes_per_second.max(1))))
    }

    /// What a small debt does not need of its part goes to the larger ones.
    fn repay(&mut self, mut available: u64) {
        let mut debts: Vec<_> = self.bytes.iter_mut().collect();
        debts.sort_unstable_by(|first, second| second.cmp(first));
        while let Some(debt) = debts.pop() {
            let repaid = available.div_ceil(debts.len() as u64 + 1).min(*debt);
            (*debt, available) = (*debt - repaid, available - repaid);
        }
    }
}
