//! Collects the contents of a debug bundle from the cluster and from each broker.

use std::fmt::Write as _;
use std::future::Future;

use futures::future::join_all;
use serde_json::{Map, Value, json};
use why::{Kind, Subject};
use wire::error_code::ErrorCode;
use wire::pb;

use super::archive::File;
use crate::command::{broker, cluster, explain, group, partition, sub, topic, upgrade};
use crate::context::Context;
use crate::exit::{DENIED, Failure};
use crate::output::Row;

/// The files collected for a bundle, and descriptions of the data that could not be collected.
#[derive(Debug, Default)]
pub(super) struct Collected {
    pub(super) files: Vec<File>,
    pub(super) missing: Vec<String>,
}

/// Collects all diagnostics that are currently available.
///
/// # Errors
/// Fails if no broker responds or the caller is not authorized.
pub(super) async fn all(context: &Context) -> Result<Collected, Failure> {
    let admin = context.client()?.admin();
    let brokers =
        admin.list_brokers(context.call("Admin/ListBrokers", pb::ListBrokersRequest {})).await?.brokers;
    let mut found = Collected::default();
    found.add_json("brokers.json", &list(brokers.iter().map(broker::row)));
    let ids = brokers.iter().map(|broker| broker.id);
    let inspected = join_all(ids.map(|id| async move { (id, inspect(context, id).await) })).await;
    for (id, inspection) in inspected {
        match inspection {
            Ok(inspection) => found.add_broker(id, inspection),
            // The request would be denied for every broker, so stop here.
            Err(failure) if failure.exit_code() == DENIED => return Err(failure),
            Err(failure) => {
                found.lacks(&format!("health, metrics, settings and log of broker {id}"), &failure)
            }
        }
    }
    found
        .add("facts.json", async {
            let whole = Subject { kind: Kind::Cluster, name: String::new() };
            let (_, facts) = explain::ask(context, &whole, true).await?;
            serde_json::from_str(&facts).map_err(|error| Failure::new(ErrorCode::Internal, error.to_string()))
        })
        .await;
    found.add("cluster.json", async { Ok(cluster::row(&cluster::ask(context).await?).json) }).await;
    found.add("upgrade.json", async { Ok(upgrade::row(&upgrade::ask(context).await?).json) }).await;
    found.add("topics.json", async { Ok(list(topic::rows(context).await?)) }).await;
    found.add("partitions.json", async { Ok(list(partition::rows(context, None).await?)) }).await;
    found.add("groups.json", async { Ok(list(group::all(context).await?)) }).await;
    found.add("subscriptions.json", async { Ok(list(sub::all(context).await?)) }).await;
    Ok(found)
}

async fn inspect(context: &Context, id: u32) -> Result<pb::InspectBrokerResponse, Failure> {
    let request = context.call("Admin/InspectBroker", pb::InspectBrokerRequest { id });
    Ok(context.client()?.admin().inspect_broker(request).await?)
}

fn list(rows: impl IntoIterator<Item = Row>) -> Value {
    rows.into_iter().map(|row| row.json).collect()
}

impl Collected {
    async fn add(&mut self, name: &str, asks: impl Future<Output = Result<Value, Failure>>) {
        match asks.await {
            Ok(value) => self.add_json(name, &value),
            Err(failure) => self.lacks(name, &failure),
        }
    }

    pub(super) fn add_json(&mut self, name: &str, value: &Value) {
        self.add_text(name, format!("{:#}\n", without_paths(value)));
    }

    fn add_text(&mut self, name: &str, text: String) {
        self.files.push(File { name: name.to_owned(), content: text.into_bytes() });
    }

    fn add_broker(&mut self, id: u32, found: pb::InspectBrokerResponse) {
        let settings: Map<String, Value> = found
            .settings
            .into_iter()
            .map(|setting| (setting.key, json!({ "value": setting.value, "source": setting.origin })))
            .collect();
        let health = serde_json::from_str(&found.health).unwrap_or(Value::String(found.health));
        self.add_json(&format!("brokers/{id}/health.json"), &health);
        self.add_json(&format!("brokers/{id}/settings.json"), &Value::Object(settings));
        self.add_text(&format!("brokers/{id}/metrics.txt"), found.metrics);
        self.add_text(&format!("brokers/{id}/log.txt"), found.log);
    }

    pub(super) fn lacks(&mut self, what: &str, failure: &Failure) {
        let why = match failure {
            Failure::Api(error) => format!("{error:#}"),
            Failure::Told(_) | Failure::BrokenPipe => "no response".to_owned(),
        };
        self.missing.push(format!("{what}: {why}"));
    }

    /// Inserts `about.txt`, which describes the bundle, as the first file.
    pub(super) fn describe(&mut self, time: &str, records: u32) {
        let mut text = format!("created {time} by altair-cli {}\n", env!("CARGO_PKG_VERSION"));
        text.push_str(match records {
            0 => "no secrets, no records\n",
            _ => "no secrets; the last records of each partition are in records/\n",
        });
        for missing in &self.missing {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "missing: {missing}");
        }
        self.files.insert(0, File { name: "about.txt".to_owned(), content: text.into_bytes() });
    }
}

/// Strips the path and query from every `url` value and keeps the host. Webhook paths and queries are often
/// secrets, because knowing them is enough to post to the endpoint.
fn without_paths(value: &Value) -> Value {
    match value {
        Value::Object(map) => map
            .iter()
            .map(|(key, value)| match value {
                Value::String(url) if key == "url" => (key.clone(), json!(host_of(url))),
                _ => (key.clone(), without_paths(value)),
            })
            .collect(),
        Value::Array(items) => items.iter().map(without_paths).collect(),
        _ => value.clone(),
    }
}

fn host_of(url: &str) -> String {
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
    fn of_an_endpoint_only_the_host_is_told() {
        let value = json!([{ "settings": { "push": { "url": "https://me:pw@hooks.example:8443/T0/secret?key=1" } }, "n": 1 }]);
        let expected = json!([{ "settings": { "push": { "url": "https://hooks.example:8443/…" } }, "n": 1 }]);
        assert_eq!(without_paths(&value), expected);
        assert_eq!(host_of("http://a?token=x"), "http://a/…");
    }

    #[test]
    fn what_is_missing_stands_on_the_first_page() {
        let mut found = Collected::default();
        found.add_json("cluster.json", &json!({}));
        found.lacks(
            "broker 3",
            &Failure::new(wire::error_code::ErrorCode::Timeout, "broker 3 did not respond"),
        );
        found.describe("now", 0);
        let page = String::from_utf8(found.files[0].content.clone()).unwrap();
        assert!(page.contains("missing: broker 3: ") && page.contains("did not respond"), "{page}");
    }
}
