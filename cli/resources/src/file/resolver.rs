//! Adds parsed documents to a [`ResourceSet`], and reads the secrets and schemas that they refer to.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use wire::delivery_rate::DeliveryRate;
use wire::pb;

use super::sections::{
    AclSection, CronSection, Document, QueueSection, QuotaSection, ReferenceSection, SchemaSection,
    SubscriptionSection, TopicSection, UserSection,
};
use super::signing_secret;
use super::values::{ExternalText, HeaderValue, LocatedValue};
use super::yaml_node::LineError;
use crate::model::{AclEntry, QueueSpec, ResourceKind, ResourceSet, SchemaSpec, Secret, TopicSpec, UserSpec};

pub(super) type ExternalReader<'a> = dyn FnMut(&ExternalText) -> Result<String, String> + 'a;

pub(super) struct DocumentResolver<'a> {
    pub(super) set: &'a mut ResourceSet,
    pub(super) file_name: &'a str,
    pub(super) read: &'a mut ExternalReader<'a>,
    /// The line of the value that is being resolved.
    pub(super) line: usize,
}

impl DocumentResolver<'_> {
    pub(super) fn add_document(&mut self, document: Document) -> Result<(), LineError> {
        self.add_all(document.owner, Self::set_owner)?;
        self.add_all(document.topics, Self::add_topic)?;
        self.add_all(document.queues, Self::add_queue)?;
        self.add_all(document.subscriptions, Self::add_subscription)?;
        self.add_all(document.crons, Self::add_cron)?;
        self.add_all(document.schemas, Self::add_schema)?;
        self.add_all(document.users, Self::add_user)?;
        self.add_all(document.acls, Self::add_acls)?;
        self.add_all(document.quotas, Self::add_quota)
    }

    fn add_all<T>(
        &mut self,
        sections: impl IntoIterator<Item = LocatedValue<T>>,
        add: fn(&mut Self, T) -> Result<(), String>,
    ) -> Result<(), LineError> {
        for LocatedValue(section, line) in sections {
            self.line = line;
            add(self, section).map_err(|message| LineError { line: self.line, message })?;
        }
        Ok(())
    }

    /// Records where a resource is declared. A subject repeats for each version, and ACLs may overlap.
    fn declare(&mut self, kind: ResourceKind, name: &str) -> Result<(), String> {
        if name.is_empty() {
            return Err(format!("the {} name is empty", kind.name()));
        }
        match self.set.sources.insert(kind.id(name), format!("{}:{}", self.file_name, self.line)) {
            Some(first) if !matches!(kind, ResourceKind::Subject | ResourceKind::Acl) => {
                Err(format!("{} {name:?} is already declared at {first}", kind.name()))
            }
            _ => Ok(()),
        }
    }

    fn set_owner(&mut self, owner: String) -> Result<(), String> {
        if owner.is_empty() {
            return Err("the owner is empty".to_owned());
        }
        set_once("owner", &mut self.set.owner, Some(owner))
    }

    fn add_topic(&mut self, topic: TopicSection) -> Result<(), String> {
        let TopicSection {
            name,
            partitions,
            replication_factor,
            config,
            labels,
            protected,
            allow_kafka_values,
        } = topic;
        self.declare(ResourceKind::Topic, &name)?;
        // In a request, 0 would select the default.
        if [partitions, replication_factor].contains(&Some(0)) {
            return Err("partitions and replication_factor must be at least 1".to_owned());
        }
        self.set.topics.insert(
            name,
            TopicSpec {
                partitions,
                replication_factor,
                config: config.0,
                labels,
                protected,
                allow_kafka_values,
            },
        );
        Ok(())
    }

    fn add_queue(&mut self, queue: QueueSection) -> Result<(), String> {
        let QueueSection {
            name,
            topics,
            mode,
            start,
            from,
            lease_ms,
            max_attempts,
            initial_backoff_ms,
            backoff_initial_ms,
            max_backoff_ms,
            backoff_max_ms,
            ttl_ms,
            dead_letter_topic,
            dead_letters,
            discard,
            filter,
            rate,
        } = queue;
        let start = merge_alias(("start", start), ("from", from))?;
        let initial_backoff_ms = merge_alias(
            ("initial_backoff_ms", initial_backoff_ms),
            ("backoff_initial_ms", backoff_initial_ms),
        )?;
        let max_backoff_ms =
            merge_alias(("max_backoff_ms", max_backoff_ms), ("backoff_max_ms", backoff_max_ms))?;
        let dead_letter_topic =
            merge_alias(("dead_letter_topic", dead_letter_topic), ("dead_letters", dead_letters))?;
        self.declare(ResourceKind::Queue, &name)?;
        if topics.is_empty() {
            return Err("topics must name at least one topic".to_owned());
        }
        if discard && dead_letter_topic.is_some() {
            return Err("discard cannot be combined with dead_letter_topic".to_owned());
        }
        let settings = pb::QueueSettings {
            topics,
            mode,
            start,
            lease_ms: lease_ms.map(|ms| ms.0),
            max_attempts,
            backoff_first_ms: initial_backoff_ms.map(|ms| ms.0),
            backoff_most_ms: max_backoff_ms.map(|ms| ms.0),
            ttl_ms: ttl_ms.map(|ms| ms.0),
            dead_letters: if discard { Some(":discard".to_owned()) } else { dead_letter_topic },
            filter,
            push: None,
        };
        let mut options = pb::QueueOptions::default();
        options.rate = rate.and_then(|limit| limit.0).map(|rate| rate.to_string());
        self.set.queues.insert(name, QueueSpec { settings, options, headers: BTreeMap::new(), secret: None });
        Ok(())
    }

    fn add_subscription(&mut self, section: SubscriptionSection) -> Result<(), String> {
        let SubscriptionSection {
            queue,
            url,
            to,
            secret,
            headers,
            batch,
            log_topic,
            timeout_ms,
            max_in_flight,
            connect_timeout_ms,
            probe_every_ms,
            decode,
        } = section;
        let name = queue.name.clone();
        self.add_queue(queue)?;
        let (_, url) = exactly_one([("url", url), ("to", to.map(|topic| format!("topic:{topic}")))])?;
        if url.starts_with("topic:") && secret.is_some() {
            return Err("a route has no signing secret".to_owned());
        }
        let log_topic = log_topic.filter(|topic| !topic.is_empty());
        if url.starts_with("topic:") && log_topic.is_some() {
            return Err("a route has no log topic".to_owned());
        }
        let headers = self.read_headers(headers)?;
        let secret = secret.map(|source| self.read_secret(&source)).transpose()?;
        let (secret, is_plain) = secret.as_ref().map(signing_secret::encode).transpose()?.unzip();
        if is_plain == Some(true) {
            self.set.warnings.push(format!(
                "subscription {name}: its signing secret is plain text, which may be easy to guess; to verify \
                 requests with a library, give it whsec_ followed by that text in base64"
            ));
        }
        let queue = self.set.queues.entry(name).or_default();
        (queue.headers, queue.secret, queue.options.log_topic) = (headers, secret, log_topic);
        // Every broker supports a rate per second in the push settings.
        let rate = queue.rate_limit().and_then(DeliveryRate::as_per_second);
        queue.options.rate.take_if(|_| rate.is_some());
        queue.settings.push = Some(pb::PushSettings {
            url: Some(url),
            batch,
            rate,
            timeout_ms: timeout_ms.map(|ms| ms.0),
            max_in_flight,
            connect_timeout_ms: connect_timeout_ms.map(|ms| ms.0),
            probe_every_ms: probe_every_ms.map(|ms| ms.0),
            decode,
            headers: BTreeMap::new(),
            only_these_headers: false,
        });
        Ok(())
    }

    fn add_cron(&mut self, cron: CronSection) -> Result<(), String> {
        self.declare(ResourceKind::Cron, &cron.name)?;
        let settings = pb::CronSettings {
            topic: cron.topic,
            schedule: cron.schedule,
            time_zone: cron.time_zone,
            key: text_or_base64("key", cron.key, cron.key_base64)?.map(Into::into),
            value: text_or_base64("value", cron.value, cron.value_base64)?.map(Into::into),
            headers: cron.headers,
            ttl_ms: cron.ttl_ms.map_or(0, |ms| ms.0),
            catch_up_ms: cron.catch_up_ms.map(|ms| ms.0),
        };
        self.set.crons.insert(cron.name, settings);
        Ok(())
    }

    fn read_headers(
        &mut self,
        headers: BTreeMap<String, HeaderValue>,
    ) -> Result<BTreeMap<String, Option<Secret>>, String> {
        let mut resolved = BTreeMap::new();
        for (name, value) in headers {
            // Such a name probably includes its secret value, and plans show the names.
            if name.contains([':', '=', ' ']) {
                return Err("a header must have the form `name: value`".to_owned());
            }
            let value = match value {
                HeaderValue::Unchanged => None,
                HeaderValue::Literal(text) => Some(Secret(text)),
                HeaderValue::External(source) => Some(self.read_secret(&source)?),
            };
            if resolved.insert(name.to_ascii_lowercase(), value).is_some() {
                return Err(format!("duplicate header {name:?}"));
            }
        }
        Ok(resolved)
    }

    fn read_secret(
        &mut self,
        LocatedValue(source, line): &LocatedValue<ExternalText>,
    ) -> Result<Secret, String> {
        self.line = *line;
        // A template may have put the secret itself in place of its name or path.
        let is_conventional = |name: &str| name.chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
        let origin = match source {
            ExternalText::Env(name) if is_conventional(name) => format!("the environment variable {name}"),
            ExternalText::Env(_) => "the secret's environment variable".to_owned(),
            ExternalText::File(_) => "the secret's file".to_owned(),
        };
        let text = (self.read)(source).map_err(|reason| format!("cannot read {origin}: {reason}"))?;
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err(format!("{origin} is empty")),
            secret => Ok(Secret(secret.to_owned())),
        }
    }

    fn add_schema(&mut self, section: SchemaSection) -> Result<(), String> {
        self.declare(ResourceKind::Subject, &section.subject)?;
        let default_type = match section.file.as_deref().unwrap_or_default().to_ascii_lowercase() {
            file if file.ends_with(".proto") => "PROTOBUF",
            file if file.ends_with(".json") => "JSON",
            _ => "AVRO",
        };
        let schema_type = section.r#type.as_deref().unwrap_or(default_type).to_ascii_uppercase();
        if !["AVRO", "PROTOBUF", "JSON"].contains(&schema_type.as_str()) {
            return Err("type must be avro, protobuf or json".to_owned());
        }
        let text = match exactly_one([("file", section.file), ("text", section.text)])? {
            ("file", path) => (self.read)(&ExternalText::File(path.clone()))
                .map_err(|reason| format!("cannot read {path:?}, relative to this file: {reason}"))?,
            (_, text) => text,
        };
        let to_proto =
            |ReferenceSection { name, subject, version }| pb::SchemaReference { name, subject, version };
        let references = section.references.into_iter().map(to_proto).collect();
        let schema =
            pb::Schema { schema_type, text, references, text_indexes: true, ..pb::Schema::default() };
        let subject = self.set.subjects.entry(section.subject).or_default();
        if section.version.is_some()
            && section.version <= subject.versions.iter().rev().find_map(|earlier| earlier.version)
        {
            return Err("the versions of a subject must increase".to_owned());
        }
        subject.versions.push(SchemaSpec { version: section.version, schema });
        let uppercase = |name: String| name.to_ascii_uppercase().replace('-', "_");
        set_once("compatibility", &mut subject.compatibility, section.compatibility.map(uppercase))?;
        set_once(
            "compatibility_policy",
            &mut subject.compatibility_policy,
            section.compatibility_policy.map(uppercase),
        )
    }

    fn add_user(&mut self, user: UserSection) -> Result<(), String> {
        self.declare(ResourceKind::User, &user.name)?;
        let password = user.password.map(|source| self.read_secret(&source)).transpose()?;
        self.set.users.insert(user.name, UserSpec { roles: user.roles.into_iter().collect(), password });
        Ok(())
    }

    fn add_acls(&mut self, acl: AclSection) -> Result<(), String> {
        let (resource, name) = exactly_one([
            ("topic", acl.topic),
            ("group", acl.group),
            ("subscription", acl.subscription),
            ("transactional_id", acl.transactional_id),
            ("subject", acl.subject),
            ("cluster", acl.cluster.then(|| "*".to_owned())),
        ])?;
        if acl.allow.is_empty() && acl.deny.is_empty() {
            return Err("an ACL needs a permission in allow or deny".to_owned());
        }
        if acl.host.as_deref() == Some("") {
            return Err("host is empty; omit it to match every host".to_owned());
        }
        let common = AclEntry {
            principal: acl.principal,
            resource: resource.replace('_', "-"),
            prefix: acl.prefix && name != "*",
            name,
            host: acl.host.filter(|host| host != "*").unwrap_or_default(),
            ..AclEntry::default()
        };
        for (deny, permissions) in [(false, acl.allow), (true, acl.deny)] {
            for permission in permissions {
                let entry = AclEntry { deny, permission: permission.0, ..common.clone() };
                self.declare(ResourceKind::Acl, &entry.to_string())?;
                self.set.acls.insert(entry);
            }
        }
        Ok(())
    }

    fn add_quota(&mut self, quota: QuotaSection) -> Result<(), String> {
        let QuotaSection { user, client, topic, produce_bytes, fetch_bytes, requests, connections } = quota;
        let (kind, name) = match (user, client, topic) {
            (Some(user), Some(_), None) if user.contains('/') => {
                return Err("a user whose name contains / cannot have a quota per client ID".to_owned());
            }
            (Some(user), Some(client), None) => ("user-client", format!("{user}/{client}")),
            (user, client, topic) => exactly_one([("user", user), ("client", client), ("topic", topic)])?,
        };
        let key = format!("{kind}/{name}");
        self.declare(ResourceKind::Quota, &key)?;
        let [produce_bytes, fetch_bytes] = [produce_bytes, fetch_bytes].map(|size| size.map(|size| size.0));
        let quota =
            pb::Quota { kind: kind.to_owned(), name, produce_bytes, fetch_bytes, requests, connections };
        self.set.quotas.insert(key, quota);
        Ok(())
    }
}

/// Returns the value of a setting that has two keys.
fn merge_alias<T>(
    (key, value): (&str, Option<T>),
    (alias, alias_value): (&str, Option<T>),
) -> Result<Option<T>, String> {
    if value.is_some() && alias_value.is_some() {
        return Err(format!("{key} and {alias} are the same setting; remove one of them"));
    }
    Ok(value.or(alias_value))
}

fn text_or_base64(
    key: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Vec<u8>>, String> {
    match (text, base64) {
        (text, None) => Ok(text.map(String::into_bytes)),
        (None, Some(base64)) => {
            BASE64_STANDARD.decode(base64).map(Some).map_err(|_| format!("{key}_base64 is not valid base64"))
        }
        (Some(_), Some(_)) => Err(format!("{key} cannot be combined with {key}_base64")),
    }
}

/// Returns the only key that has a value.
fn exactly_one<const N: usize>(
    keys: [(&'static str, Option<String>); N],
) -> Result<(&'static str, String), String> {
    let names = keys.each_ref().map(|(key, _)| *key);
    let mut given = keys.into_iter().filter_map(|(key, value)| Some((key, value?)));
    match (given.next(), given.next()) {
        (Some(only), None) => Ok(only),
        _ => Err(format!("expected exactly one of these keys: {}", names.join(", "))),
    }
}

/// Sets a value that several entries may repeat, but not contradict.
fn set_once(key: &str, current: &mut Option<String>, value: Option<String>) -> Result<(), String> {
    let Some(value) = value else { return Ok(()) };
    match current.replace(value.clone()) {
        Some(earlier) if earlier != value => {
            Err(format!("{key} {value:?} differs from the earlier {key} {earlier:?}"))
        }
        _ => Ok(()),
    }
}
