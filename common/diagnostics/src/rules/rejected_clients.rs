//! Rules for clients whose requests are repeatedly rejected or throttled.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster_snapshot::{ClientRejection, Facts};
use crate::format::{format_time_of_day, pluralize, shell_quote};
use crate::{Cause, Code};

/// Minimum number of rejections to report. A single one may be a mistake that has since been fixed.
const MIN_REJECTIONS: u64 = 3;
/// Rejections are no longer reported once the latest one is older than this, in milliseconds.
const REJECTION_EXPIRY_MS: i64 = 120_000;

/// Returns the causes for the rejections of all clients.
pub(super) fn all_causes(facts: &Facts) -> Vec<Cause> {
    matching_causes(facts, |_| true)
}

/// Returns the causes for rejections that concern the named topics or groups.
pub(super) fn for_resources(facts: &Facts, kind: &str, names: &BTreeSet<&str>) -> Vec<Cause> {
    matching_causes(facts, |rejection| rejection.kind == kind && names.contains(rejection.about.as_str()))
}

/// Returns the causes for the rejections of the given client ids, on any resource.
pub(super) fn for_clients(facts: &Facts, clients: &BTreeSet<&str>) -> Vec<Cause> {
    matching_causes(facts, |rejection| clients.contains(rejection.client.as_str()))
}

/// Returns one cause per distinct rejection, merging the reports of different brokers.
fn matching_causes(facts: &Facts, is_selected: impl Fn(&ClientRejection) -> bool) -> Vec<Cause> {
    let mut merged: BTreeMap<[&str; 6], ClientRejection> = BTreeMap::new();
    for rejection in facts.troubles.iter().filter(|rejection| is_selected(rejection)) {
        let ClientRejection { error, kind, about, client, user, host, .. } = rejection;
        let entry = merged.entry([error, kind, about, client, user, host]);
        let sum = entry.or_insert_with(|| ClientRejection { times: 0, ..rejection.clone() });
        sum.times += rejection.times;
        sum.since_ms = sum.since_ms.min(rejection.since_ms);
        sum.last_ms = sum.last_ms.max(rejection.last_ms);
    }
    merged.values().filter_map(|rejection| rejection_cause(facts, rejection)).collect()
}

fn rejection_cause(facts: &Facts, rejection: &ClientRejection) -> Option<Cause> {
    if rejection.kind == "certificate" {
        return certificate_cause(facts, rejection);
    }
    // A rejected record returns only after its backoff, which grows to minutes.
    let is_expired =
        facts.time_ms - rejection.last_ms > REJECTION_EXPIRY_MS && rejection.error != "no_dead_letter_topic";
    // After these errors, a client may exit at once.
    let is_fatal = matches!(rejection.error.as_str(), "unsupported_version" | "group_limit");
    let min_rejections = if is_fatal { 1 } else { MIN_REJECTIONS };
    if rejection.times < min_rejections || is_expired {
        return None;
    }
    let client = describe_client(rejection);
    let times =
        format!("{} since {}", pluralize(rejection.times, "time"), format_time_of_day(rejection.since_ms));
    let (code, text, next) = match rejection.error.as_str() {
        "denied" | "login_required" => (
            Code::MissingRight,
            format!("{client} was denied access {times}, including retries: {}", rejection.text),
            "altair-cli acl list".to_owned(),
        ),
        "quota_exceeded" => (
            Code::Quota,
            format!("{client} was throttled {times}: {}", rejection.text),
            "altair-cli quota list".to_owned(),
        ),
        "record_too_large" => {
            let topic = &rejection.about;
            let text = format!("{client} sent oversized records to {topic} {times}: {}", rejection.text);
            (Code::RecordsTooLarge, text, format!("altair-cli topic describe {}", shell_quote(topic)))
        }
        "schema_violation" => {
            let topic = &rejection.about;
            let text = format!("{client} sent invalid records to {topic} {times}: {}", rejection.text);
            (Code::SchemaViolation, text, format!("altair-cli schema list {}", shell_quote(topic)))
        }
        "lease_lost" => {
            let queue = &rejection.about;
            let text = format!(
                "{client} responded after the lease (visibility timeout) had expired {times}: the affected \
                 records are \
                     redelivered"
            );
            (Code::LeaseTooShort, text, format!("altair-cli group describe {}", shell_quote(queue)))
        }
        "group_limit" => {
            let group = &rejection.about;
            let text = format!("{client} was rejected by the group {group} {times}: {}", rejection.text);
            (Code::JoinRejected, text, format!("altair-cli group describe {}", shell_quote(group)))
        }
        "no_dead_letter_topic" => {
            let queue = &rejection.about;
            let text = format!(
                "{client} rejected records of {queue} {times}, but they are retried, because the queue has no \
                 dead-letter topic (--dlq) and does not discard them (--discard)"
            );
            (Code::PoisonRecord, text, format!("altair-cli group describe {}", shell_quote(queue)))
        }
        "unsupported_version" if rejection.kind == "cluster" => {
            // Applications often share a user, and only the client id tells which one to upgrade.
            let has_both_names = !rejection.user.is_empty() && !rejection.client.is_empty();
            let client =
                if has_both_names { format!("client {} of {client}", rejection.client) } else { client };
            let text = format!("{client} was disconnected {times}: {}", rejection.text);
            return Some(Cause::new(Code::UnsupportedVersion, text).with_since(Some(rejection.since_ms)));
        }
        _ => return None,
    };
    Some(Cause::new(code, text).with_since(Some(rejection.since_ms)).with_next_command(next))
}

/// One handshake is enough, because many clients exit after it fails.
fn certificate_cause(facts: &Facts, sighting: &ClientRejection) -> Option<Cause> {
    let certificate = format!("the certificate \"{}\" of {}", sighting.about, describe_client(sighting));
    let cause = match sighting.error.as_str() {
        "certificate_rejected" if facts.time_ms - sighting.last_ms <= REJECTION_EXPIRY_MS => {
            let times = pluralize(sighting.times, "time");
            Cause::new(
                Code::CertificateRejected,
                format!("{certificate} was rejected {times}: {}", sighting.text),
            )
        }
        "certificate_overprivileged" => {
            let text = format!(
                "{certificate} could also join as a broker and read all records: trust the CA of clients \
                 in tls.clients_ca instead of tls.ca"
            );
            Cause::new(Code::CertificateOverprivileged, text)
        }
        _ => return None,
    };
    Some(cause.with_since(Some(sighting.since_ms)))
}

fn describe_client(rejection: &ClientRejection) -> String {
    let labeled = |label: &str, name: &str| (!name.is_empty()).then(|| format!("{label}{name}"));
    let identity = labeled("user ", &rejection.user).or_else(|| labeled("client ", &rejection.client));
    match (identity, rejection.host.as_str()) {
        (Some(identity), "") => identity,
        (Some(identity), host) => format!("{identity} ({host})"),
        (None, "") => "an unknown client".to_owned(),
        (None, host) => format!("a client at {host}"),
    }
}
