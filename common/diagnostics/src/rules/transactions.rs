//! Rules for open transactions. A `read_committed` consumer cannot read past the first record of a
//! transaction until that transaction ends.

use std::collections::BTreeMap;

use crate::cluster_snapshot::{ConsumerProgress, Facts, Transaction};
use crate::format::{format_duration_ms, format_list, pluralize, shell_quote};
use crate::{Cause, CauseImpact, Code};

/// How much older than its transaction a record may appear: the producer sets its timestamp before the transaction opens.
const TIMESTAMP_SLACK_MS: u64 = 2_000;

/// An open transaction and the partitions that it blocks.
pub(super) struct BlockingTransaction<'a> {
    transaction: &'a Transaction,
    partitions: Vec<&'a str>,
    blocked: u64,
    age_ms: u64,
}

impl BlockingTransaction<'_> {
    /// Describes the transaction, its age and the records that it blocks in one clause.
    pub(super) fn describe(&self) -> String {
        let name = match self.transaction.id.as_str() {
            "" => "a transaction".to_owned(),
            id => format!("transaction {id:?}"),
        };
        format!(
            "{name} has been open for {} and blocks {} of {}",
            format_duration_ms(self.age_ms / 1_000 * 1_000),
            pluralize(self.blocked, "record"),
            format_list(&self.partitions)
        )
    }

    fn cause(&self, impact: CauseImpact) -> Cause {
        let Transaction { id, since_ms, timeout_ms, .. } = self.transaction;
        let next = match id.as_str() {
            "" => "altair-cli transaction list".to_owned(),
            id => format!("altair-cli transaction describe {}", shell_quote(id)),
        };
        let timeout = timeout_ms.map(|ms| format!("; its timeout is {}", format_duration_ms(ms)));
        let effect = format!(
            "read_committed consumers are blocked until the transaction ends{}",
            timeout.unwrap_or_default()
        );
        let cause = Cause::new(Code::OpenTransaction, self.describe());
        cause.with_impact(impact).with_since(Some(*since_ms)).effects(vec![effect]).with_next_command(next)
    }
}

fn age_ms(facts: &Facts, transaction: &Transaction) -> u64 {
    u64::try_from(facts.time_ms.saturating_sub(transaction.since_ms)).unwrap_or(0)
}

/// Returns the transactions that block these partitions, oldest first.
pub(super) fn blocking_transactions<'a>(
    facts: &'a Facts,
    partitions: impl IntoIterator<Item = &'a str>,
) -> Vec<BlockingTransaction<'a>> {
    let mut by_number: BTreeMap<u64, BlockingTransaction<'a>> = BTreeMap::new();
    for name in partitions {
        let Some(transaction) =
            facts.partitions.get(name).and_then(|partition| partition.transaction.as_ref())
        else {
            continue;
        };
        let new_blocker =
            || BlockingTransaction { transaction, partitions: Vec::new(), blocked: 0, age_ms: 0 };
        let blocker = by_number.entry(transaction.number).or_insert_with(new_blocker);
        blocker.partitions.push(name);
        blocker.blocked = blocker.blocked.saturating_add(transaction.blocked);
        blocker.age_ms = blocker.age_ms.max(age_ms(facts, transaction));
    }
    by_number.into_values().collect()
}

/// Returns one cause for each transaction that has blocked one of these partitions for at least `min_age_ms`.
pub(super) fn causes<'a>(
    facts: &'a Facts,
    partitions: impl IntoIterator<Item = &'a str>,
    min_age_ms: u64,
    impact: CauseImpact,
) -> Vec<Cause> {
    let old =
        blocking_transactions(facts, partitions).into_iter().filter(|blocker| blocker.age_ms >= min_age_ms);
    old.map(|blocker| blocker.cause(impact)).collect()
}

/// Returns the partition's open transaction, unless the group has committed past its start and therefore
/// reads uncommitted records.
pub(super) fn upcoming_transaction<'a>(
    facts: &'a Facts,
    partition: &str,
    progress: &ConsumerProgress,
) -> Option<&'a Transaction> {
    let transaction = facts.partitions.get(partition)?.transaction.as_ref()?;
    (progress.next_offset() <= transaction.first).then_some(transaction)
}

/// Returns true if an open transaction accounts for the group's lag in a partition, because no older record
/// is unconsumed.
pub(super) fn explains_lag(facts: &Facts, partition: &str, progress: &ConsumerProgress) -> bool {
    upcoming_transaction(facts, partition, progress).is_some_and(|transaction| {
        progress.next_offset() == transaction.first
            || progress.lag_ms <= age_ms(facts, transaction).saturating_add(TIMESTAMP_SLACK_MS)
    })
}
