//! Rules for open transactions. A `read_committed` consumer cannot read past the first record of a
//! transaction until that transaction ends.

use std::collections::BTreeMap;

use crate::facts::{Facts, Reading, Transaction};
use crate::words::{counted, duration_text, listed, word};
use crate::{Cause, Code, Weight};

/// How much older than its transaction a record may appear: the producer sets its timestamp before the transaction opens.
const TIMESTAMP_SLACK_MS: u64 = 2_000;

/// An open transaction and the partitions that it blocks.
pub(super) struct Blocker<'a> {
    transaction: &'a Transaction,
    partitions: Vec<&'a str>,
    blocked: u64,
    age_ms: u64,
}

impl Blocker<'_> {
    /// Describes the transaction, its age and the records that it blocks in one clause.
    pub(super) fn text(&self) -> String {
        let name = match self.transaction.id.as_str() {
            "" => "a transaction".to_owned(),
            id => format!("transaction {id:?}"),
        };
        format!(
            "{name} has been open for {} and blocks {} of {}",
            duration_text(self.age_ms / 1_000 * 1_000),
            counted(self.blocked, "record"),
            listed(&self.partitions)
        )
    }

    fn cause(&self, weight: Weight) -> Cause {
        let Transaction { id, since_ms, timeout_ms, .. } = self.transaction;
        let next = match id.as_str() {
            "" => "altair-cli transaction list".to_owned(),
            id => format!("altair-cli transaction describe {}", word(id)),
        };
        let timeout = timeout_ms.map(|ms| format!("; its timeout is {}", duration_text(ms)));
        let effect = format!(
            "read_committed consumers are blocked until the transaction ends{}",
            timeout.unwrap_or_default()
        );
        let cause = Cause::new(Code::OpenTransaction, self.text());
        cause.weighs(weight).since(Some(*since_ms)).effects(vec![effect]).next(next)
    }
}

fn age_ms(facts: &Facts, transaction: &Transaction) -> u64 {
    u64::try_from(facts.time_ms.saturating_sub(transaction.since_ms)).unwrap_or(0)
}

/// Returns the transactions that block these partitions, oldest first.
pub(super) fn blockers<'a>(
    facts: &'a Facts,
    partitions: impl IntoIterator<Item = &'a str>,
) -> Vec<Blocker<'a>> {
    let mut by_number: BTreeMap<u64, Blocker<'a>> = BTreeMap::new();
    for name in partitions {
        let Some(transaction) = facts.partitions.get(name).and_then(|one| one.transaction.as_ref()) else {
            continue;
        };
        let new = || Blocker { transaction, partitions: Vec::new(), blocked: 0, age_ms: 0 };
        let blocker = by_number.entry(transaction.number).or_insert_with(new);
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
    weight: Weight,
) -> Vec<Cause> {
    let old = blockers(facts, partitions).into_iter().filter(|blocker| blocker.age_ms >= min_age_ms);
    old.map(|blocker| blocker.cause(weight)).collect()
}

/// Returns the partition's open transaction, unless the group has committed past its start and therefore
/// reads uncommitted records.
pub(super) fn ahead_of<'a>(facts: &'a Facts, partition: &str, reading: &Reading) -> Option<&'a Transaction> {
    let transaction = facts.partitions.get(partition)?.transaction.as_ref()?;
    (reading.committed.unwrap_or(0) <= transaction.first).then_some(transaction)
}

/// Returns true if an open transaction accounts for the group's lag in a partition, because no older record
/// is unconsumed.
pub(super) fn explains_lag(facts: &Facts, partition: &str, reading: &Reading) -> bool {
    ahead_of(facts, partition, reading).is_some_and(|transaction| {
        reading.committed.unwrap_or(0) == transaction.first
            || reading.lag_ms <= age_ms(facts, transaction).saturating_add(TIMESTAMP_SLACK_MS)
    })
}
