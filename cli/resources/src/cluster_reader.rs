//! Reads a [`ClusterState`] from a cluster.

use std::collections::BTreeMap;

use client::{Client, ClientError};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::topic_name::INTERNAL_PREFIX;

use crate::cluster_state::{ClusterState, co_owned_acl};
use crate::model::{AclEntry, ResourceKind, ResourceSet, SchemaSpec, UserSpec};
use crate::plan::UndeclaredPolicy;

impl ClusterState {
    /// Reads the state that a comparison with `declared` needs. Users, ACLs, quotas and subjects are read only if
    /// they are managed, because reading them needs further permissions.
    pub(crate) async fn read(
        client: &Client,
        declared: &ResourceSet,
        undeclared: UndeclaredPolicy,
    ) -> Result<Self, ClientError> {
        let (mut state, claims) = (Self::default(), client.provisioning().all_claims().await?);
        let owns = |kind: ResourceKind| {
            claims
                .iter()
                .any(|claim| claim.kind == kind.name() && Some(&claim.owner) == declared.owner.as_ref())
        };
        state.read_topics(client).await?;
        state.read_queues(client).await?;
        if !declared.crons.is_empty() || owns(ResourceKind::Cron) || undeclared == UndeclaredPolicy::Delete {
            state.read_crons(client).await?;
        }
        if !declared.subjects.is_empty() || owns(ResourceKind::Subject) {
            state.read_subjects(client).await?;
            state.look_up_schemas(client, declared).await?;
        }
        let manages_security = declared.users.len() + declared.acls.len() + declared.quotas.len() > 0
            || [ResourceKind::User, ResourceKind::Acl, ResourceKind::Quota].into_iter().any(owns);
        let acl_names = if manages_security { state.read_security(client).await? } else { BTreeMap::new() };
        state.add_claims(claims, &acl_names);
        state.check_secrets(client, declared).await?;
        if undeclared == UndeclaredPolicy::Delete {
            state.read_topic_usage(client).await?;
        }
        Ok(state)
    }

    pub(crate) async fn read_topics(&mut self, client: &Client) -> Result<(), ClientError> {
        let response = client.admin().describe_topics(pb::DescribeTopicsRequest::default()).await?;
        if response.stale_ms.is_some() {
            let message = "the broker cannot confirm that its metadata is current";
            return Err(ClientError::Failed(ApiError::new(ErrorCode::NoQuorum, message)));
        }
        for topic in response.topics {
            if topic.overridden.iter().any(|key| key == "restoring") {
                self.topics_in_use.insert(topic.name.clone(), "it is being restored".to_owned());
            }
            self.resources.topics.insert(topic.name.clone(), (&topic).into());
            self.incarnations.insert(ResourceKind::Topic.id(&topic.name), topic.topic_id.clone());
            self.topic_configs.insert(topic.name, topic.config);
        }
        Ok(())
    }

    pub(crate) async fn read_queues(&mut self, client: &Client) -> Result<(), ClientError> {
        for queue in client.queues().list_queues(pb::ListQueuesRequest::default()).await?.queues {
            if !queue.name.starts_with(INTERNAL_PREFIX) {
                self.incarnations.insert(ResourceKind::Queue.id(&queue.name), queue.created_ms.to_string());
                self.paused.extend((!queue.paused.is_empty()).then(|| ResourceKind::Queue.id(&queue.name)));
                self.resources.queues.insert(queue.name, queue.settings.unwrap_or_default().into());
            }
        }
        if !self.resources.queues.is_empty() {
            for (name, details) in client.queues().resource_details().await?.queues {
                if let Some(queue) = self.resources.queues.get_mut(&name) {
                    queue.options = details.options.unwrap_or_default();
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn read_crons(&mut self, client: &Client) -> Result<(), ClientError> {
        for cron in client.crons().list().await? {
            self.paused.extend((cron.state == "paused").then(|| ResourceKind::Cron.id(&cron.name)));
            self.resources.crons.insert(cron.name, cron.settings.unwrap_or_default());
        }
        Ok(())
    }

    pub(crate) async fn read_subjects(&mut self, client: &Client) -> Result<(), ClientError> {
        let registry = client.schemas();
        let versions = registry.export().await?;
        for version in versions.into_iter().filter(|version| !version.deleted) {
            let spec =
                SchemaSpec { version: Some(version.version), schema: version.schema.unwrap_or_default() };
            self.resources.subjects.entry(version.subject).or_default().versions.push(spec);
        }
        let request = pb::ListSubjectsRequest { prefix: String::new(), include_deleted: true };
        for subject in registry.list_subjects(request).await?.subjects {
            self.subject_configs.insert(subject.name, subject.config.unwrap_or_default());
        }
        let global = default_if_denied(registry.get_schema_config(Default::default()).await)?;
        self.registry_config = global.effective_config.unwrap_or_default();
        Ok(())
    }

    /// The registry decides which spellings of a schema are equivalent.
    async fn look_up_schemas(&mut self, client: &Client, declared: &ResourceSet) -> Result<(), ClientError> {
        for (position, spec) in declared.schemas_in_order() {
            let schema = declared.with_registered_references(&spec.schema, &self.registered);
            if schema.is_none() || !self.resources.subjects.contains_key(&position.0) {
                continue;
            }
            let request =
                pb::LookupSchemaRequest { subject: position.0.clone(), schema, include_deleted: false };
            match client.schemas().lookup_schema(request).await {
                Ok(found) => _ = self.registered.insert(position, found.version),
                // The comparison reports invalid schemas.
                Err(error) if matches!(error.code(), ErrorCode::UnknownSchema | ErrorCode::InvalidSchema) => {
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads the users, ACLs and quotas. Returns the names of the ACLs by ID.
    pub(crate) async fn read_security(
        &mut self,
        client: &Client,
    ) -> Result<BTreeMap<String, String>, ClientError> {
        let (security, mut acl_names) = (client.security(), BTreeMap::new());
        self.caller = security.who_am_i(pb::WhoAmIRequest {}).await?;
        for user in security.list_users(pb::ListUsersRequest {}).await?.users {
            self.resources
                .users
                .insert(user.name, UserSpec { roles: user.roles.into_iter().collect(), password: None });
        }
        for rule in security.list_rules(pb::ListRulesRequest {}).await?.rules {
            let (id, acl) = (rule.id.clone(), AclEntry::from(rule));
            self.acl_ids.insert(ResourceKind::Acl.id(&acl), id.clone());
            acl_names.insert(id, acl.to_string());
            self.resources.acls.insert(acl);
        }
        for quota in security.list_quotas(pb::ListQuotasRequest {}).await?.quotas {
            self.resources.quotas.insert(format!("{}/{}", quota.kind, quota.name), quota);
        }
        Ok(acl_names)
    }

    fn add_claims(&mut self, claims: Vec<pb::Claim>, acl_names: &BTreeMap<String, String>) {
        for claim in claims {
            if let Some(id) = co_owned_acl(&claim) {
                self.acl_co_owners.entry(id.to_owned()).or_default().insert(claim.owner);
                continue;
            }
            let Some(kind) = ResourceKind::from_name(&claim.kind) else { continue };
            let acl_name = acl_names.get(&claim.name).filter(|_| kind == ResourceKind::Acl);
            let id = kind.id(acl_name.unwrap_or(&claim.name));
            if !claim.applied {
                self.reservations.insert(id.clone());
            }
            self.owners.insert(id, claim.owner);
        }
    }

    async fn check_secrets(&mut self, client: &Client, declared: &ResourceSet) -> Result<(), ClientError> {
        let provisioning = client.provisioning();
        for (name, user) in &declared.users {
            if let Some(password) = &user.password
                && self.resources.users.contains_key(name)
            {
                let request = pb::CheckPasswordRequest { user: name.clone(), password: password.0.clone() };
                if !provisioning.check_password(request).await?.matches {
                    self.changed_secrets.insert(ResourceKind::User.id(name));
                }
            }
        }
        for (name, queue) in &declared.queues {
            let (secret, headers) = (queue.secret.clone().unwrap_or_default().0, queue.header_values());
            let (has_secret, has_headers) = (!secret.is_empty(), !headers.is_empty());
            let is_webhook =
                self.resources.queues.get(name).is_some_and(|queue| queue.webhook_url().is_some());
            if !(is_webhook && (has_secret || has_headers)) {
                continue;
            }
            let request = pb::CheckWebhookRequest { name: name.clone(), secret, headers };
            let checked = provisioning.check_webhook(request).await?;
            if has_secret && !checked.secret_matches {
                self.changed_secrets.insert(ResourceKind::Queue.id(name));
            }
            if has_headers && !checked.headers_match {
                self.changed_headers.insert(name.clone());
            }
        }
        Ok(())
    }

    async fn read_topic_usage(&mut self, client: &Client) -> Result<(), ClientError> {
        for group in client.groups().list_groups(pb::ListGroupsRequest::default()).await?.groups {
            if group.members > 0 && !self.resources.queues.contains_key(&group.group_id) {
                let reason = format!("consumer group {} is reading it", group.group_id);
                self.topics_in_use.extend(group.topics.into_iter().map(|topic| (topic, reason.clone())));
            }
        }
        let read_only = client.mirrors().list_read_only_topics(Default::default()).await;
        for topic in default_if_denied(read_only)?.topics {
            self.topics_in_use.insert(topic.topic, format!("it is {}", topic.state));
        }
        Ok(())
    }
}

fn default_if_denied<T: Default>(response: Result<T, ClientError>) -> Result<T, ClientError> {
    response.or_else(|error| if error.code() == ErrorCode::Denied { Ok(T::default()) } else { Err(error) })
}
