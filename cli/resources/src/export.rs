//! Describes a cluster as a resource file.

use client::{Client, ClientError};
use serde_json::{Value, json};
use wire::error_code::ErrorCode;
use wire::pb;

use crate::cluster_state::{ClusterState, INHERITED_SETTINGS};
use crate::file_fields::{self, FieldMap};
use crate::model::{AclEntry, ResourceSet, TopicSpec};

/// The resources of a cluster in the format of a resource file, without secrets or an owner.
#[derive(Debug)]
pub struct ClusterExport {
    /// The contents of the file.
    pub document: Value,
    /// The resources and settings that had to be omitted.
    pub warnings: Vec<String>,
}

impl ClusterExport {
    /// Exports the resources that the caller may describe.
    ///
    /// # Errors
    /// The error of the first request that fails.
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        let (mut state, mut warnings) = (ClusterState::default(), Vec::new());
        // Waits until the brokers have every acknowledged change.
        match client.provisioning().validate_resources(pb::ValidateResourcesRequest::default()).await {
            Err(error) if error.code() != ErrorCode::UnsupportedVersion => return Err(error),
            _ => {}
        }
        state.read_topics(client).await?;
        declare_inherited_settings(&mut state);
        state.read_queues(client).await?;
        state.read_crons(client).await?;
        state.read_subjects(client).await?;
        warnings.extend(hidden_resource_warnings(client).await?);
        warnings.extend(registry_warnings(&state));
        warnings.extend(state_warnings(&state));
        match state.read_security(client).await {
            Err(error) if error.code() == ErrorCode::Denied => {
                warnings.push(format!("users, ACLs and quotas are omitted: {error}"));
            }
            result => drop(result?),
        }
        Ok(Self { document: to_document(&state, &mut warnings), warnings })
    }
}

/// Names the kinds of resources that ACLs have filtered.
async fn hidden_resource_warnings(client: &Client) -> Result<Vec<String>, ClientError> {
    let hidden = match client.security().find_hidden_resources(Default::default()).await {
        Err(error) if error.code() == ErrorCode::UnsupportedVersion => return Ok(Vec::new()),
        result => result?,
    };
    let warnings = [
        (hidden.topics, "some topics are omitted: you may not describe them"),
        (hidden.queues, "some queues or subscriptions are omitted: you may not describe their groups"),
        (hidden.crons, "some cron schedules are omitted: you may not read their topics"),
        (hidden.subjects, "some schema subjects are omitted: you may not read them"),
    ];
    Ok(warnings.into_iter().filter(|(is_hidden, _)| *is_hidden).map(|(_, text)| text.to_owned()).collect())
}

/// Without these settings, a cluster with another broker configuration could delete records sooner.
fn declare_inherited_settings(state: &mut ClusterState) {
    for (name, topic) in &mut state.resources.topics {
        for (key, default) in INHERITED_SETTINGS {
            let value = state.topic_configs.get(name).and_then(|config| config.get(key));
            if let Some(value) = value.filter(|value| *value != default) {
                topic.config.insert(key.to_owned(), value.clone());
            }
        }
    }
}

/// Names the resources that the file would not recreate in their current state.
fn state_warnings(state: &ClusterState) -> Vec<String> {
    let (resources, mut warnings) = (&state.resources, Vec::new());
    for id in &state.paused {
        let kind =
            if resources.subscriptions().any(|other| other == *id) { "subscription" } else { id.kind.name() };
        warnings.push(format!("{kind} {} is paused, but the file would create it active", id.name));
    }
    for (name, cron) in resources.crons.iter().filter(|(_, cron)| !resources.topics.contains_key(&cron.topic))
    {
        warnings.push(format!("cron {name} needs topic {}, which is not in the file", cron.topic));
    }
    warnings
}

/// Names the registry settings that differ from their defaults, and that a file cannot declare.
fn registry_warnings(state: &ClusterState) -> Vec<String> {
    let global = &state.registry_config;
    let mut settings = vec![
        ("the global schema compatibility".to_owned(), &global.compatibility, "BACKWARD"),
        ("the global compatibility policy".to_owned(), &global.compatibility_policy, "STRICT"),
        ("the mode of the schema registry".to_owned(), &global.mode, "READWRITE"),
    ];
    for (name, config) in &state.subject_configs {
        settings.push((format!("the mode of subject {name}"), &config.mode, "READWRITE"));
    }
    settings
        .into_iter()
        .filter(|(_, value, default)| !value.is_empty() && value.as_str() != *default)
        .map(|(name, value, _)| format!("{name} ({value}) is omitted; set it with `schema config`"))
        .collect()
}

pub(crate) fn to_document(state: &ClusterState, warnings: &mut Vec<String>) -> Value {
    let ResourceSet { topics, crons, users, quotas, .. } = &state.resources;
    let crons: Value =
        crons.iter().map(|(name, cron)| entry("name", name, file_fields::cron(cron))).collect();
    let topics: Value = topics.iter().map(|(name, topic)| topic_entry(name, topic)).collect();
    let users: Value =
        users.iter().map(|(name, user)| entry("name", name, file_fields::user(user))).collect();
    let quotas: Value = quotas.values().map(quota_entry).collect();
    let (subscriptions, queues): (Vec<_>, Vec<_>) = queue_entries(&state.resources, warnings)
        .into_iter()
        .partition(|entry| entry.get("url").or(entry.get("to")).is_some());
    let mut schemas = Vec::new();
    for (name, subject) in &state.resources.subjects {
        let mut settings = state.subject_configs.get(name).map(file_fields::subject).unwrap_or_default();
        for version in &subject.versions {
            let mut fields = file_fields::schema(version);
            fields.append(&mut settings);
            schemas.push(entry("subject", name, fields));
        }
    }
    Value::Object(file_fields::without_unset(json!({
        "topics": topics, "queues": queues, "subscriptions": subscriptions, "schemas": schemas,
        "crons": crons, "users": users, "acls": acl_entries(&state.resources, warnings), "quotas": quotas,
    })))
}

fn entry(key: &str, name: &str, mut fields: FieldMap) -> Value {
    fields.insert(key.to_owned(), name.into());
    fields.into()
}

fn quota_entry(quota: &pb::Quota) -> Value {
    let mut fields = file_fields::quota(quota);
    match quota.name.split_once('/').filter(|_| quota.kind == "user-client") {
        Some((user, client)) => {
            fields.insert("client".to_owned(), client.into());
            entry("user", user, fields)
        }
        None => entry(&quota.kind, &quota.name, fields),
    }
}

fn topic_entry(name: &str, topic: &TopicSpec) -> Value {
    let mut fields = file_fields::topic(topic);
    if topic.has_kafka_values() {
        fields.insert("allow_kafka_values".to_owned(), true.into());
    }
    entry("name", name, fields)
}

fn queue_entries(resources: &ResourceSet, warnings: &mut Vec<String>) -> Vec<Value> {
    let mut entries = Vec::new();
    for (name, queue) in &resources.queues {
        if queue.settings.topics.is_empty() {
            warnings.push(format!("share group {name} is omitted: it has no topics"));
        } else if queue.webhook_url().is_some_and(|url| url.ends_with('…')) {
            warnings.push(format!("subscription {name} is omitted: you may not describe it"));
        } else {
            let mut fields = file_fields::queue(queue);
            if !queue.headers.is_empty() && queue.webhook_url().is_some() {
                let names = queue.headers.keys().map(|name| (name.clone(), Value::Null));
                fields.insert("headers".to_owned(), names.collect());
            }
            entries.push(entry("name", name, fields));
        }
    }
    entries
}

fn acl_entries(resources: &ResourceSet, warnings: &mut Vec<String>) -> Vec<Value> {
    let has_file_form =
        |acl: &&AclEntry| if acl.name == "*" { !acl.prefix } else { acl.resource != "cluster" };
    let (acls, omitted): (Vec<&AclEntry>, Vec<_>) =
        resources.acls.iter().filter(|acl| !acl.is_built_in()).partition(has_file_form);
    warnings.extend(omitted.iter().map(|acl| format!("a file cannot express the ACL {acl}")));
    let groups = acls.chunk_by(|a, b| a.deny == b.deny && file_fields::acl(a) == file_fields::acl(b));
    let to_entry = |group: &[&AclEntry]| {
        let mut fields = file_fields::acl(group[0]);
        let effect = if group[0].deny { "deny" } else { "allow" };
        fields.insert(effect.to_owned(), group.iter().map(|acl| acl.permission.as_str()).collect());
        Value::Object(fields)
    };
    groups.map(to_entry).collect()
}
