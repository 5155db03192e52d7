//! Rejects changes of users, API keys and ACLs after which no user could administer the cluster.

use engine::metadata::command::{SecurityEntryPrecondition, SecurityEntryWrite};
use engine::metadata::feature_level;
use engine::security::{
    AclOperation, CLUSTER_RESOURCE, ResourceKind, SecurityState, acl_path, is_valid_user_name, user_path,
};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::AccessLayer;
use crate::access::auth::authorize::may_administer;
use crate::{AuthMethod, AuthenticatedUser, Principal, RequestContext};

const ALTER_CLUSTER: (AclOperation, ResourceKind) = (AclOperation::Alter, ResourceKind::Cluster);

impl AccessLayer {
    /// Fails if the caller could not undo these changes from its current address. That another administrator
    /// exists is not enough, because the broker does not know from which address that user can connect.
    pub(super) fn check_caller_remains_admin(
        &self,
        caller: &RequestContext,
        changes: &[SecurityEntryWrite],
    ) -> Result<(), ApiError> {
        if !self.is_security_enabled() || caller.principal == Principal::Broker {
            return Ok(());
        }
        let evaluate =
            |security: &SecurityState| self.evaluate_acls(security, caller, ALTER_CLUSTER, CLUSTER_RESOURCE);
        let (current, changed) = (self.security(), self.security_after(changes));
        if !evaluate(&current).allowed {
            return Ok(());
        }
        let after = evaluate(&changed);
        if after.allowed {
            return self.check_login_remains(caller, &current, &changed);
        }
        let address = caller.host.map(|host| format!(" at {}", host.to_canonical())).unwrap_or_default();
        let message = format!(
            "this change would take the alter permission on the cluster from its own caller, {:?}{address}",
            caller.principal.name()
        );
        Err(ApiError::new(ErrorCode::Conflict, message)
            .reason(after.rule.map(|rule| format!("the ACL \"{rule}\" would apply")).unwrap_or_default())
            .hint("make the change as another administrator, or from an address that keeps the permission"))
    }

    /// Fails if these changes would remove the cluster's last administrator.
    pub(crate) fn check_admin_remains(&self, changes: &[SecurityEntryWrite]) -> Result<(), ApiError> {
        if !self.is_security_enabled() || !has_administrator(&self.security()) {
            return Ok(());
        }
        if has_administrator(&self.security_after(changes)) {
            return Ok(());
        }
        Err(ApiError::new(
            ErrorCode::Conflict,
            "this change would leave the cluster without an administrator",
        )
        .hint("keep a user with the admin role and a password, whom no ACL denies the alter permission on the cluster"))
    }

    /// Fails if an administrator gives up its last way to log in, and no stored user can take over at its address.
    fn check_login_remains(
        &self,
        caller: &RequestContext,
        current: &SecurityState,
        changed: &SecurityState,
    ) -> Result<(), ApiError> {
        let Principal::User(login) = &caller.principal else { return Ok(()) };
        let may_log_in = |security| match login.auth_method {
            AuthMethod::Password(_) | AuthMethod::Session(..) | AuthMethod::ApiKey(_) => {
                has_credentials(security, &login.name)
            }
            AuthMethod::SsoSession { .. } => self.check_sso_user_name(security, &login.name).is_ok(),
            AuthMethod::OidcToken => self.check_token_user_name(security, &login.name).is_ok(),
            AuthMethod::Certificate => true,
        };
        let can_take_over = |name: &str| {
            let user = AuthenticatedUser {
                name: name.to_owned(),
                auth_method: AuthMethod::Certificate,
                expires_ms: None,
                roles: Vec::new(),
            };
            let context = RequestContext { principal: Principal::User(user.into()), ..caller.clone() };
            self.evaluate_acls(changed, &context, ALTER_CLUSTER, CLUSTER_RESOURCE).allowed
        };
        if may_log_in(changed) || !may_log_in(current) || users_with_credentials(changed).any(can_take_over) {
            return Ok(());
        }
        let message =
            format!("this change would take the last way to log in from its own caller, {:?}", login.name);
        Err(ApiError::new(ErrorCode::Conflict, message).hint("make the change as another administrator"))
    }

    /// Returns writes without effect, which fail the command if the caller's user, or the ACL that makes it an
    /// administrator, has changed. Otherwise two administrators could delete each other through different brokers.
    pub(super) fn caller_preconditions(
        &self,
        caller: &RequestContext,
        changes: &[SecurityEntryWrite],
    ) -> Vec<SecurityEntryWrite> {
        let image = self.deps().metadata.image();
        let entries = &image.security_entries;
        // Below that level, these writes would count as new entries, and a full cluster could delete none.
        if image.feature_level < feature_level::STATE_LIMITS
            || !self.is_security_enabled()
            || !changes.iter().any(|change| entries.contains_key(&change.key))
        {
            return Vec::new();
        }
        let grant = self.evaluate_acls(&self.security(), caller, ALTER_CLUSTER, CLUSTER_RESOURCE).rule;
        let keys = grant.as_deref().map(acl_path).into_iter().chain([user_path(caller.principal.name())]);
        let unchanged = |key: String| {
            let text = entries.get(&key)?.clone();
            Some(SecurityEntryWrite {
                key,
                text: Some(text.clone()),
                expected: SecurityEntryPrecondition::Equals(text),
            })
        };
        keys.filter(|key| changes.iter().all(|change| change.key != *key)).filter_map(unchanged).collect()
    }

    /// Reports a failure of [`Self::caller_preconditions`] as a conflict. Its original error would tell the client that
    /// the entry to delete does not exist.
    pub(super) async fn check_caller_unchanged(
        &self,
        preconditions: &[SecurityEntryWrite],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        self.deps().metadata.refresh(deadline).await?;
        let image = self.deps().metadata.image();
        if preconditions.iter().all(|write| image.security_entries.get(&write.key) == write.text.as_ref()) {
            return Ok(());
        }
        Err(ApiError::new(
            ErrorCode::Conflict,
            "the caller's own user or ACL has changed during this request",
        ))
    }
}

/// True if the cluster has an administrator: either a stored user who can log in, or a user named in an ACL.
pub(crate) fn has_administrator(security: &SecurityState) -> bool {
    // Users named in ACLs may authenticate with a certificate or an OIDC token.
    let acl_users = security
        .acls
        .values()
        .map(|rule| rule.principal.as_str())
        .filter(|principal| is_valid_user_name(principal));
    users_with_credentials(security)
        .chain(acl_users)
        .any(|principal| may_administer(security, principal, &[]))
}

fn users_with_credentials(security: &SecurityState) -> impl Iterator<Item = &str> {
    security.users.keys().map(String::as_str).filter(|name| has_credentials(security, name))
}

fn has_credentials(security: &SecurityState, name: &str) -> bool {
    security.users.get(name).is_some_and(|user| !user.verifiers.is_empty())
        || security.api_keys.values().any(|key| key.user == name && !key.is_bootstrap)
}
