//! Rules for clients whose requests are repeatedly rejected or throttled.

use std::collections::{BTreeMap, BTreeSet};

use crate::facts::{Facts, Trouble};
use crate::words::{clock_text, counted, word};
use crate::{Cause, Code};

/// Minimum number of rejections to report. A single one may be a mistake that has since been fixed.
const TIMES_MIN: u64 = 3;
/// Rejections are no longer reported once the latest one is older than this, in milliseconds.
const OVER_AFTER_MS: i64 = 120_000;

/// Returns the causes for the rejections of all clients.
pub(super) fn all(facts: &Facts) -> Vec<Cause> {
    causes(facts, |_| true)
}

/// Returns the causes for rejections that concern the named topics or groups.
pub(super) fn about(facts: &Facts, kind: &str, names: &BTreeSet<&str>) -> Vec<Cause> {
    causes(facts, |trouble| trouble.kind == kind && names.contains(trouble.about.as_str()))
}

/// Returns the causes for the rejections of the given client ids, on any resource.
pub(super) fn of(facts: &Facts, clients: &BTreeSet<&str>) -> Vec<Cause> {
    causes(facts, |trouble| clients.contains(trouble.client.as_str()))
}

/// Returns one cause per distinct rejection, merging the reports of different brokers.
fn causes(facts: &Facts, is_meant: impl Fn(&Trouble) -> bool) -> Vec<Cause> {
    let mut all: BTreeMap<[&str; 6], Trouble> = BTreeMap::new();
    for trouble in facts.troubles.iter().filter(|trouble| is_meant(trouble)) {
        let Trouble { error, kind, about, client, user, host, .. } = trouble;
        let known = all.entry([error, kind, about, client, user, host]);
        let sum = known.or_insert_with(|| Trouble { times: 0, ..trouble.clone() });
        sum.times += trouble.times;
        sum.since_ms = sum.since_ms.min(trouble.since_ms);
        sum.last_ms = sum.last_ms.max(trouble.last_ms);
    }
    all.values().filter_map(|trouble| cause(facts, trouble)).collect()
}

fn cause(facts: &Facts, trouble: &Trouble) -> Option<Cause> {
    if trouble.times < TIMES_MIN || facts.time_ms - trouble.last_ms > OVER_AFTER_MS {
        return None;
    }
    let who = who(trouble);
    let times = format!("{} since {}", counted(trouble.times, "time"), clock_text(trouble.since_ms));
    let (code, text, next) = match trouble.error.as_str() {
        "denied" | "login_required" => (
            Code::MissingRight,
            format!("{who} was denied access {times}, including retries: {}", trouble.text),
            "altair-cli acl list".to_owned(),
        ),
        "quota_exceeded" => (
            Code::Quota,
            format!("{who} was throttled {times}: {}", trouble.text),
            "altair-cli quota list".to_owned(),
        ),
        "record_too_large" => {
            let topic = &trouble.about;
            let text = format!("{who} sent oversized records to {topic} {times}: {}", trouble.text);
            (Code::RecordsTooLarge, text, format!("altair-cli topic describe {}", word(topic)))
        }
        "lease_lost" => {
            let queue = &trouble.about;
            let text = format!(
                "{who} responded after the lease had expired {times}: the affected records are \
                     redelivered"
            );
            (Code::LeaseTooShort, text, format!("altair-cli group describe {}", word(queue)))
        }
        _ => return None,
    };
    Some(Cause::new(code, text).since(Some(trouble.since_ms)).next(next))
}

fn who(trouble: &Trouble) -> String {
    let named = |what: &str, name: &str| (!name.is_empty()).then(|| format!("{what}{name}"));
    let who = named("user ", &trouble.user).or_else(|| named("client ", &trouble.client));
    match (who, trouble.host.as_str()) {
        (Some(who), "") => who,
        (Some(who), host) => format!("{who} ({host})"),
        (None, "") => "an unknown client".to_owned(),
        (None, host) => format!("a client at {host}"),
    }
}
