//! Collects the contents of a debug bundle from the cluster and from each broker.

use std::fmt::Write as _;
use std::future::Future;

use diagnostics::{DiagnosisSubject, SubjectKind};
use futures::future::join_all;
use serde_json::{Map, Value, json};
use wire::error_code::ErrorCode;
use wire::pb;

use super::tar_gz_archive::ArchiveEntry;
use crate::command::{broker, cluster, explain, group, partition, sub, topic, upgrade};
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, DENIED};
use crate::output::Row;

/// The files collected for a bundle, and descriptions of the data that could not be collected.
#[derive(Debug, Default)]
pub(super) struct BundleContents {
    pub(super) files: Vec<ArchiveEntry>,
    pub(super) missing: Vec<String>,
}

/// Collects all diagnostics that are currently available.
///
/// # Errors
/// Fails if no broker responds or the caller is not authorized.
pub(super) async fn collect_all(context: &CommandContext) -> Result<BundleContents, CommandFailure> {
    let admin = context.client()?.admin();
    let brokers = admin
        .list_brokers(context.log_request("Admin/ListBrokers", pb::ListBrokersRequest {}))
        .await?
        .brokers;
    let mut contents = BundleContents::default();
    contents.add_json("brokers.json", &rows_to_json(brokers.iter().map(broker::row)));
    let ids = brokers.iter().map(|broker| broker.id);
    let inspected = join_all(ids.map(|id| async move { (id, inspect(context, id).await) })).await;
    for (id, inspection) in inspected {
        match inspection {
            Ok(inspection) => contents.add_broker(id, inspection),
            // The request would be denied for every broker, so stop here.
            Err(failure) if failure.exit_code() == DENIED => return Err(failure),
            Err(failure) => contents
                .record_missing(&format!("health, metrics, settings and log of broker {id}"), &failure),
        }
    }
    contents
        .add("facts.json", async {
            let cluster_subject = DiagnosisSubject { kind: SubjectKind::Cluster, name: String::new() };
            let (_, facts) = explain::request_diagnosis(context, &cluster_subject, true).await?;
            serde_json::from_str(&facts)
                .map_err(|error| CommandFailure::new(ErrorCode::Internal, error.to_string()))
        })
        .await;
    contents
        .add("cluster.json", async { Ok(cluster::row(&cluster::fetch_cluster_status(context).await?).json) })
        .await;
    contents
        .add("upgrade.json", async { Ok(upgrade::row(&upgrade::fetch_status(context).await?).json) })
        .await;
    contents.add("topics.json", async { Ok(rows_to_json(topic::rows(context).await?)) }).await;
    contents.add("partitions.json", async { Ok(rows_to_json(partition::rows(context, None).await?)) }).await;
    contents.add("groups.json", async { Ok(rows_to_json(group::all_rows(context).await?)) }).await;
    contents.add("subscriptions.json", async { Ok(rows_to_json(sub::all_rows(context).await?)) }).await;
    Ok(contents)
}

async fn inspect(context: &CommandContext, id: u32) -> Result<pb::InspectBrokerResponse, CommandFailure> {
    let request = context.log_request("Admin/InspectBroker", pb::InspectBrokerRequest { id });
    Ok(context.client()?.admin().inspect_broker(request).await?)
}

fn rows_to_json(rows: impl IntoIterator<Item = Row>) -> Value {
    rows.into_iter().map(|row| row.json).collect()
}

impl BundleContents {
    async fn add(&mut self, name: &str, fetch: impl Future<Output = Result<Value, CommandFailure>>) {
        match fetch.await {
            Ok(value) => self.add_json(name, &value),
            Err(failure) => self.record_missing(name, &failure),
        }
    }

    pub(super) fn add_json(&mut self, name: &str, value: &Value) {
        self.add_text(name, format!("{:#}\n", redact_urls(value)));
    }

    fn add_text(&mut self, name: &str, text: String) {
        self.files.push(ArchiveEntry { name: name.to_owned(), content: text.into_bytes() });
    }

    fn add_broker(&mut self, id: u32, inspection: pb::InspectBrokerResponse) {
        let settings: Map<String, Value> = inspection
            .settings
            .into_iter()
            .map(|setting| (setting.key, json!({ "value": setting.value, "source": setting.origin })))
            .collect();
        let health = serde_json::from_str(&inspection.health).unwrap_or(Value::String(inspection.health));
        self.add_json(&format!("brokers/{id}/health.json"), &health);
        self.add_json(&format!("brokers/{id}/settings.json"), &Value::Object(settings));
        self.add_text(&format!("brokers/{id}/metrics.txt"), inspection.metrics);
        self.add_text(&format!("brokers/{id}/log.txt"), inspection.log);
    }

    pub(super) fn record_missing(&mut self, item: &str, failure: &CommandFailure) {
        let reason = match failure {
            CommandFailure::Api(error) => format!("{error:#}"),
            CommandFailure::Reported(_) | CommandFailure::BrokenPipe => "no response".to_owned(),
        };
        self.missing.push(format!("{item}: {reason}"));
    }

    /// Inserts `about.txt`, which describes the bundle, as the first file.
    pub(super) fn add_about_file(&mut self, time: &str, records: u32) {
        let mut text = format!("created {time} by altair-cli {}\n", env!("CARGO_PKG_VERSION"));
        text.push_str(match records {
            0 => "no secrets, no records\n",
            _ => "no secrets; the last records of each partition are in records/\n",
        });
        for missing in &self.missing {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "missing: {missing}");
        }
        self.files.insert(0, ArchiveEntry { name: "about.txt".to_owned(), content: text.into_bytes() });
    }
}

/// Strips the path and query from every `url` value and keeps the host. Webhook paths and queries are often
/// secrets, because knowing them is enough to post to the endpoint.
fn redact_urls(value: &Value) -> Value {
    match value {
        Value::Object(map) => map
            .iter()
            .map(|(key, value)| match value {
                Value::String(url) if key == "url" => (key.clone(), json!(redact_url(url))),
                _ => (key.clone(), redact_urls(value)),
            })
            .collect(),
        Value::Array(items) => items.iter().map(redact_urls).collect(),
        _ => value.clone(),
    }
}

fn redact_url(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    // Drop the credentials that may precede the host.
    let host = host.rsplit('@').next().unwrap_or_default();
    format!("{scheme}://{host}/…")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhook_url_is_redacted_to_its_host() {
        let value = json!([{ "settings": { "push": { "url": "https://me:pw@hooks.example:8443/T0/secret?key=1" } }, "n": 1 }]);
        let expected = json!([{ "settings": { "push": { "url": "https://hooks.example:8443/…" } }, "n": 1 }]);
        assert_eq!(redact_urls(&value), expected);
        assert_eq!(redact_url("http://a?token=x"), "http://a/…");
    }

    #[test]
    fn about_file_lists_missing_data() {
        let mut contents = BundleContents::default();
        contents.add_json("cluster.json", &json!({}));
        contents.record_missing(
            "broker 3",
            &CommandFailure::new(wire::error_code::ErrorCode::Timeout, "broker 3 did not respond"),
        );
        contents.add_about_file("now", 0);
        let about = String::from_utf8(contents.files[0].content.clone()).unwrap();
        assert!(about.contains("missing: broker 3: ") && about.contains("did not respond"), "{about}");
    }
}
