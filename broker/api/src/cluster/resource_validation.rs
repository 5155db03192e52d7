//! Validates declared resources, so that a client can check a whole file before its first change.

use engine::queue::QueueSettings;
use engine::security::{AclOperation, AclRule, CLUSTER_RESOURCE, Quota, ResourceKind, SecurityState};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::auth::acl_validation::{validate_acl, validate_principal_name};
use crate::access::auth::security_admin::validate_password;
use crate::cluster::Api;
use crate::queues::validate_settings;
use crate::schemas::validate_subject;
use crate::topics::check_replica_limit;
use crate::{
    CheckPermissionRequest, CreateTopicRequest, Operation, PutQueueRequest, PutUserRequest, QuotaUpdate,
    RequestContext, TopicDescription, invalid,
};

const CHECKS_MAX: usize = 1_000;

/// One item of [`Api::validate_resources`].
pub enum ResourceCheck {
    /// The name, settings and labels of a topic.
    Topic(CreateTopicRequest),
    /// The name and settings of a queue, without its dead-letter topic.
    Queue(Box<PutQueueRequest>),
    /// The name of a subject.
    Subject(String),
    /// The name, roles and password length of a user.
    User(PutUserRequest),
    /// An ACL.
    Acl(AclRule),
    /// A quota.
    Quota(Quota),
    /// A permission of the caller, which the deny ACLs of the earlier checks must not remove. The request's
    /// user is ignored.
    Permission(CheckPermissionRequest),
    /// The brokers' capacity for this many more partition replicas.
    AddedReplicas(u32),
}

/// The canonical settings of a valid resource, including the defaults.
#[derive(Default)]
pub struct ResolvedSettings {
    /// Set for [`ResourceCheck::Topic`].
    pub topic: Option<TopicDescription>,
    /// Set for [`ResourceCheck::Queue`].
    pub queue: Option<QueueSettings>,
}

impl Api {
    /// Runs each check, and passes on the errors of those that the frontend could not decode. No result depends on
    /// which resources exist, so the caller needs no permission on them.
    ///
    /// # Errors
    /// `InvalidRequest` for more than 1,000 checks; `NoQuorum`.
    pub fn validate_resources(
        &self,
        context: &RequestContext,
        checks: Vec<Result<ResourceCheck, ApiError>>,
    ) -> BoxFuture<'_, Result<Vec<Result<ResolvedSettings, ApiError>>, ApiError>> {
        let admitted = self.access.admit(context, Operation::ValidateResources, &[]);
        let context = context.clone();
        self.access.run_admitted(admitted, async move {
            if checks.len() > CHECKS_MAX {
                return Err(invalid("a request can contain at most 1,000 checks", "send several requests"));
            }
            let mut results = Vec::new();
            let mut planned = SecurityState::clone(&self.access.security());
            for check in checks {
                results.push(check.and_then(|check| self.run_resource_check(&context, check, &mut planned)));
                tokio::task::yield_now().await;
            }
            // The client lists the resources next, possibly on another broker.
            self.access.deps().metadata.wait_for_propagation().await;
            Ok(results)
        })
    }

    fn run_resource_check(
        &self,
        context: &RequestContext,
        check: ResourceCheck,
        planned: &mut SecurityState,
    ) -> Result<ResolvedSettings, ApiError> {
        let (image, mut resolved) = (self.access.deps().metadata.image(), ResolvedSettings::default());
        match check {
            ResourceCheck::Topic(request) => resolved.topic = Some(self.topics.resolve_settings(request)?),
            ResourceCheck::Queue(request) => {
                let PutQueueRequest { name, mut update, .. } = *request;
                validate_settings::new_queue_name(&name)?;
                if update.dead_letters.take().is_some_and(|topic| !topic.is_empty()) {
                    update.discard = Some(true);
                }
                let defaults = QueueSettings::default();
                resolved.queue = Some(validate_settings::apply_update(&image, defaults, update, true)?);
            }
            ResourceCheck::Subject(name) => validate_subject(&name)?,
            ResourceCheck::User(user) => {
                user.roles.iter().chain([&user.name]).try_for_each(|name| validate_principal_name(name))?;
                user.password.iter().try_for_each(validate_password)?;
            }
            ResourceCheck::Acl(rule) => {
                validate_acl(&rule)?;
                if !rule.allow {
                    planned.acl_index.add(rule.into());
                }
            }
            ResourceCheck::Quota(quota) => _ = QuotaUpdate::from(quota).merge(None)?,
            ResourceCheck::Permission(CheckPermissionRequest { permission, kind, name, .. }) => {
                let name = if kind == ResourceKind::Cluster { CLUSTER_RESOURCE } else { name.as_str() };
                if let Some((_, denial)) = self.access.first_denied(context, (permission, kind), &[name]) {
                    return Err(denial);
                }
                if self.access.is_security_enabled() {
                    check_not_denied(&self.access, planned, context, (permission, kind), name)?;
                }
            }
            ResourceCheck::AddedReplicas(count) => check_replica_limit(&image, count, 1)?,
        }
        Ok(resolved)
    }
}

/// Fails if the caller would lack a permission in the `planned` state.
fn check_not_denied(
    access: &crate::AccessLayer,
    planned: &SecurityState,
    context: &RequestContext,
    (permission, kind): (AclOperation, ResourceKind),
    name: &str,
) -> Result<(), ApiError> {
    let decision = access.evaluate_acls(planned, context, (permission, kind), name);
    if decision.allowed || context.principal == crate::Principal::Broker {
        return Ok(());
    }
    let cause = decision.rule.map_or("a deny ACL".to_owned(), |rule| format!("the ACL \"{rule}\""));
    let message =
        format!("{cause} would remove your own permission to {} the {}", permission.name(), kind.name());
    Err(ApiError::new(ErrorCode::Conflict, message).hint(
        "a deny ACL also applies to administrators: limit it to other principals, hosts or permissions",
    ))
}
