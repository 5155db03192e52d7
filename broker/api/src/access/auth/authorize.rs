//! Authorization: checks requests against the ACLs, for all protocol frontends.

use std::borrow::Cow;
use std::sync::Arc;

use engine::security::{
    AclOperation, AclRule, AuthorizationDecision, AuthorizationRequest, ROLE_PREFIX, ResourceKind,
    SecurityState, UNKNOWN_ROLES, acl_id, revocation_cutoff_id,
};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::AccessLayer;
use crate::access::request_context::{AuthMethod, AuthenticatedUser};
use crate::{Operation, Principal, RequestContext};

pub(crate) use engine::security::CLUSTER_RESOURCE;

/// The permission required to read a topic.
pub(crate) const READ_TOPIC: (AclOperation, ResourceKind) = (AclOperation::Read, ResourceKind::Topic);

impl AccessLayer {
    /// The cluster's current users, ACLs, API keys and quotas.
    pub(crate) fn security(&self) -> Arc<SecurityState> {
        self.security_cache.get(&self.deps().metadata.image().security_entries)
    }

    /// True if security is enabled, so that requests are authenticated and authorized.
    pub fn is_security_enabled(&self) -> bool {
        self.deps().config.security.enabled
    }

    /// True if neither ACLs nor quotas restrict any request.
    pub(crate) fn is_unrestricted(&self) -> bool {
        !self.is_security_enabled() && self.security().quotas.is_empty()
    }

    /// Fails unless the caller has the permission on all named resources, and audits a denial. The error does
    /// not reveal whether a resource exists.
    pub(crate) fn check_permission(
        &self,
        context: &RequestContext,
        (permission, kind): (AclOperation, ResourceKind),
        names: &[&str],
    ) -> Result<(), ApiError> {
        let Some((name, error)) = self.first_denied(context, (permission, kind), names) else {
            return Ok(());
        };
        self.audit_missing_permission(context, (permission, kind), name, &error);
        Err(error)
    }

    /// Returns the first resource on which the caller lacks the permission, with the error to report.
    pub(crate) fn first_denied<'n>(
        &self,
        context: &RequestContext,
        (permission, kind): (AclOperation, ResourceKind),
        names: &[&'n str],
    ) -> Option<(&'n str, ApiError)> {
        if !self.is_security_enabled() || context.principal == Principal::Broker {
            return None;
        }
        let security = self.security();
        if let Principal::User(login) = &context.principal
            && let Err(error) = self.check_login(&security, login)
        {
            return Some((names.first()?, error));
        }
        names.iter().find_map(|name| {
            let AuthorizationDecision { allowed, rule } =
                self.evaluate_acls(&security, context, (permission, kind), name);
            (!allowed).then(|| (*name, denied_error(context, (permission, kind), name, rule.as_deref())))
        })
    }

    /// Fails unless the caller may read these topics and every topic that the patterns could match. Topics
    /// that are created later are not authorized again.
    pub(crate) fn authorize_topics_and_patterns<'n>(
        &self,
        context: &RequestContext,
        topics: impl IntoIterator<Item = &'n str>,
        patterns: impl IntoIterator<Item = &'n str>,
    ) -> Result<(), ApiError> {
        self.check_permission(context, READ_TOPIC, &topics.into_iter().collect::<Vec<_>>())?;
        match patterns.into_iter().find(|pattern| !self.may_read_pattern(context, pattern)) {
            None => Ok(()),
            Some(pattern) => Err(self.deny_pattern(context, pattern).hint(
                "to subscribe to a topic pattern, the user needs an allow ACL for all topics that start \
                 with the pattern's prefix, and no deny ACL on any of them; alternatively, list the topics \
                 by name",
            )),
        }
    }

    /// Audits the denial of a topic pattern, and returns its error.
    fn deny_pattern(&self, context: &RequestContext, pattern: &str) -> ApiError {
        let rule = self.evaluate_pattern(&self.security(), context, pattern).rule;
        let error = denied_error(context, READ_TOPIC, pattern, rule.as_deref());
        self.audit_missing_permission(context, READ_TOPIC, pattern, &error);
        error
    }

    /// True if the caller may read every topic that `pattern` could match.
    pub(crate) fn may_read_pattern(&self, context: &RequestContext, pattern: &str) -> bool {
        if !self.is_security_enabled() || context.principal == Principal::Broker {
            return true;
        }
        self.evaluate_pattern(&self.security(), context, pattern).allowed
    }

    /// True if the caller may read `topic`. Used by frontends that select topics themselves and skip
    /// unauthorized ones.
    pub fn may_read(&self, context: &RequestContext, topic: &str) -> bool {
        self.first_denied(context, READ_TOPIC, &[topic]).is_none()
    }

    /// Fails unless the ACLs allow the caller to read at least one possible topic.
    pub(crate) fn authorize_read_any(&self, context: &RequestContext, pattern: &str) -> Result<(), ApiError> {
        let allowed = self.may_read_pattern(context, pattern)
            || self.is_allowed_on_any(&self.security(), context, READ_TOPIC);
        let denial = || match self.deny_pattern(context, pattern) {
            error if error.hint.is_empty() => error.hint("add an ACL that allows reading at least one topic"),
            by_deny_acl => by_deny_acl,
        };
        allowed.then_some(()).ok_or_else(denial)
    }

    /// Authorizes `operation` on one of the resources that a request names, and audits a denial.
    pub(crate) fn authorize(
        &self,
        context: &RequestContext,
        operation: Operation,
        name: &str,
    ) -> Result<(), ApiError> {
        self.first_denied(context, (operation.permission(), operation.resource()), &[name])
            .map_or(Ok(()), |(_, error)| Err(error))
            .inspect_err(|error| self.audit_denial(context, operation, name, error))
    }

    /// True if the caller may perform `operation` on the resource. Used to filter lists, so denials are not
    /// audited.
    pub fn is_allowed(&self, context: &RequestContext, operation: Operation, name: &str) -> bool {
        self.first_denied(context, (operation.permission(), operation.resource()), &[name]).is_none()
    }

    /// True if the caller has the permission on the resource. A denial is not audited.
    pub fn has_permission(
        &self,
        context: &RequestContext,
        permission: (AclOperation, ResourceKind),
        name: &str,
    ) -> bool {
        self.first_denied(context, permission, &[name]).is_none()
    }

    /// Returns a text that is equal for callers with the same permissions on topics.
    pub(crate) fn topic_permission_scope(&self, context: &RequestContext) -> String {
        let (security, name) = (self.security(), context.principal.name());
        let roles = effective_roles(&security, context);
        let host =
            context.host.filter(|_| security.acl_index.depends_on_host(name, &roles, ResourceKind::Topic));
        // The stored roles are the same for all logins of the user.
        let login_roles = match &context.principal {
            Principal::User(login) => login.roles.as_slice(),
            _ => &[],
        };
        serde_json::json!([name, login_roles, host]).to_string()
    }

    /// True if the caller has the describe permission on the resource, and so may know that it exists.
    pub(crate) fn may_describe(&self, context: &RequestContext, kind: ResourceKind, name: &str) -> bool {
        self.first_denied(context, (AclOperation::Describe, kind), &[name]).is_none()
    }

    /// Rejects an anonymous list request if no ACL allows it any resource, because an empty list would
    /// suggest that none exist.
    pub(crate) fn authorize_listing(
        &self,
        context: &RequestContext,
        permission: (AclOperation, ResourceKind),
    ) -> Result<(), ApiError> {
        if !self.is_security_enabled() || context.principal != Principal::Anonymous {
            return Ok(());
        }
        if self.is_allowed_on_any(&self.security(), context, permission) {
            return Ok(());
        }
        self.require_authentication(context)
    }

    /// Fails if security is enabled and the caller is not authenticated.
    pub(crate) fn require_authentication(&self, context: &RequestContext) -> Result<(), ApiError> {
        if self.is_security_enabled() && context.principal == Principal::Anonymous {
            return Err(ApiError::new(ErrorCode::LoginRequired, "authentication required"));
        }
        Ok(())
    }

    /// Fails if the caller's credentials have expired or were revoked since it authenticated.
    ///
    /// # Errors
    /// `LoginExpired`.
    pub fn check_credentials(&self, context: &RequestContext) -> Result<(), ApiError> {
        match &context.principal {
            Principal::User(login) if self.is_security_enabled() => self.check_login(&self.security(), login),
            _ => Ok(()),
        }
    }

    /// Fails if a login has expired or was revoked, or if a stored user has taken the name of an external one.
    pub(super) fn check_login(
        &self,
        security: &SecurityState,
        login: &AuthenticatedUser,
    ) -> Result<(), ApiError> {
        check_not_revoked(security, login, self.now_ms())?;
        let name_check = match login.auth_method {
            AuthMethod::OidcToken => self.check_token_user_name(security, &login.name),
            AuthMethod::SsoSession { .. } => self.check_sso_user_name(security, &login.name),
            _ => Ok(()),
        };
        name_check.map_err(|error| ApiError { code: ErrorCode::LoginExpired, ..error })
    }

    /// Evaluates the ACLs for the caller and one resource.
    pub(crate) fn evaluate_acls(
        &self,
        security: &SecurityState,
        context: &RequestContext,
        (permission, kind): (AclOperation, ResourceKind),
        name: &str,
    ) -> AuthorizationDecision {
        let roles = effective_roles(security, context);
        let (principal, host) = (context.principal.name(), context.host);
        let decision = security.acl_index.authorize(&AuthorizationRequest {
            principal,
            roles: &roles,
            host,
            permission,
            kind,
            name,
        });
        AuthorizationDecision { allowed: decision.allowed && self.may_use_acls(context), ..decision }
    }

    /// True if the ACLs grant the caller the permission on at least one possible resource of this kind.
    pub(crate) fn is_allowed_on_any(
        &self,
        security: &SecurityState,
        context: &RequestContext,
        (permission, kind): (AclOperation, ResourceKind),
    ) -> bool {
        let roles = effective_roles(security, context);
        let (principal, host) = (context.principal.name(), context.host);
        self.may_use_acls(context)
            && security.acl_index.allows_any(&AuthorizationRequest {
                principal,
                roles: &roles,
                host,
                permission,
                kind,
                name: "",
            })
    }

    /// Evaluates whether the caller may read every topic that `pattern` could match.
    fn evaluate_pattern(
        &self,
        security: &SecurityState,
        context: &RequestContext,
        pattern: &str,
    ) -> AuthorizationDecision {
        let prefix: String = pattern.chars().take_while(|character| !"*>".contains(*character)).collect();
        // Probe with a name that no topic can have: only a prefix or wildcard ACL matches it.
        let decision = self.evaluate_acls(security, context, READ_TOPIC, &format!("{prefix}\u{10ffff}"));
        if !decision.allowed {
            return decision;
        }
        let (roles, (permission, kind)) = (effective_roles(security, context), READ_TOPIC);
        let (principal, host) = (context.principal.name(), context.host);
        let request =
            AuthorizationRequest { principal, roles: &roles, host, permission, kind, name: &prefix };
        let denial = security.acl_index.find_denial_under_prefix(&request);
        AuthorizationDecision { allowed: denial.is_none(), rule: denial.or(decision.rule) }
    }

    /// False for a client without credentials, unless the ACLs for all users are configured to cover it.
    fn may_use_acls(&self, context: &RequestContext) -> bool {
        let config = &self.deps().config.security;
        context.principal != Principal::Anonymous || !config.enabled || config.allow_anonymous
    }
}

/// True if the ACLs allow `principal` to alter the cluster from any host. `token_roles` are the roles granted
/// by the credential itself.
pub(crate) fn may_administer(security: &SecurityState, principal: &str, token_roles: &[String]) -> bool {
    let stored_roles = security.roles.get(principal).map_or(&[][..], |roles| roles.as_slice());
    let roles = &[stored_roles, token_roles].concat();
    let (permission, kind, name) = (AclOperation::Alter, ResourceKind::Cluster, CLUSTER_RESOURCE);
    security
        .acl_index
        .authorize(&AuthorizationRequest { principal, roles, host: None, permission, kind, name })
        .allowed
}

/// The caller's stored roles plus the roles granted by its credential.
pub(crate) fn effective_roles<'a>(
    security: &'a SecurityState,
    context: &'a RequestContext,
) -> Cow<'a, [String]> {
    let stored_roles = security.roles.get(context.principal.name()).map_or(&[][..], |roles| roles.as_slice());
    match &context.principal {
        Principal::User(login) if !login.roles.is_empty() => {
            Cow::Owned([stored_roles, &login.roles].concat())
        }
        _ => Cow::Borrowed(stored_roles),
    }
}

/// Fails if the authentication has expired, or if its credential was changed or revoked.
pub(crate) fn check_not_revoked(
    security: &SecurityState,
    login: &AuthenticatedUser,
    now_ms: i64,
) -> Result<(), ApiError> {
    let has_stamp = |stamp: &u64| security.users.get(&*login.name).is_some_and(|user| user.stamp == *stamp);
    let is_session_active = |id: &String| {
        let cutoff = security.revoked_sessions.get(&revocation_cutoff_id(&login.name));
        let is_cut_off =
            cutoff.is_some_and(|last| login.revocation_expiry_ms().is_none_or(|ms| ms <= last.until_ms));
        !security.revoked_sessions.contains_key(id) && !is_cut_off
    };
    let is_valid = match &login.auth_method {
        AuthMethod::Password(stamp) => has_stamp(stamp),
        AuthMethod::Session(stamp, id) => has_stamp(stamp) && is_session_active(id),
        AuthMethod::SsoSession { id, .. } => is_session_active(id),
        AuthMethod::ApiKey(id) => security.api_keys.get(id).is_some_and(|key| {
            let owner = security.users.get(&key.user);
            key.user == *login.name
                && owner.is_some_and(|owner| !key.is_bootstrap || owner.verifiers.is_empty())
        }),
        AuthMethod::Certificate | AuthMethod::OidcToken => true,
    };
    if is_valid && login.expires_ms.is_none_or(|until_ms| now_ms < until_ms) {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::LoginExpired,
        format!("the credentials of user {:?} have expired or were revoked", login.name),
    ))
}

fn denied_error(
    context: &RequestContext,
    (permission, kind): (AclOperation, ResourceKind),
    name: &str,
    rule: Option<&AclRule>,
) -> ApiError {
    let truncated: String = name.chars().take(wire::limits::TOPIC_NAME_LEN_MAX).collect();
    let resource = if kind == ResourceKind::Cluster { String::new() } else { format!(" {truncated:?}") };
    let action = format!("{} {}{resource}", permission.name(), kind.name());
    match &context.principal {
        Principal::User(login) => {
            let alias = context.principal.display_name().map(|name| format!(" ({name})")).unwrap_or_default();
            let error =
                ApiError::new(ErrorCode::Denied, format!("user {:?}{alias} may not {action}", login.name));
            let Some(rule) = rule.filter(|rule| !rule.allow) else {
                let subject = login
                    .certificate_subject()
                    .map(|subject| format!("the subject of the client certificate is {subject}"));
                return error.reason(subject.unwrap_or_default());
            };
            if rule.principal.starts_with(ROLE_PREFIX) && login.roles.iter().any(|role| role == UNKNOWN_ROLES)
            {
                return error
                    .reason(format!("the token's roles are unknown, so ACL {} applies: {rule}", acl_id(rule)))
                    .hint("have the issuer put the roles into the token, as a list of strings");
            }
            // Clients read the ID from the reason.
            error
                .reason(format!("denied by ACL {}: {rule}", acl_id(rule)))
                .hint("ask an administrator to remove or narrow that ACL, which overrides every allow ACL")
        }
        Principal::Anonymous | Principal::Broker => {
            let error =
                ApiError::new(ErrorCode::LoginRequired, format!("authentication required to {action}"));
            match rule.filter(|rule| rule.allow) {
                Some(_) => {
                    error.reason("an ACL for all users covers this client only with security.allow_anonymous")
                }
                None => error,
            }
        }
    }
}
