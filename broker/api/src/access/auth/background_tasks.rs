//! Creates the initial administrator and the `admin` role when security is enabled, and closes connections
//! with expired credentials.

use std::future::ready;
use std::time::Duration;

use engine::metadata::command::{SecurityEntryPrecondition, SecurityEntryWrite};
use engine::runtime::{TaskInterval, TaskScope};
use engine::security::{ADMIN_ROLE, AclRule, ApiKey, SecurityEntry, User, acl_path, api_key_path, user_path};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::SecretText;
use crate::access::AccessLayer;
use crate::access::auth::acl_validation::validate_acl;
use crate::access::auth::built_in_acls::built_in_acls;
use crate::access::auth::lockout::has_administrator;
use crate::access::auth::security_admin::{put_entry, unknown_user};

/// Interval between scans for connections whose credentials are no longer valid.
const CREDENTIAL_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Backoff between attempts to create the initial administrator.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Time to wait for an empty cluster to raise its feature level automatically to the level that its brokers
/// support.
pub(crate) const LEVEL_RAISE_TIMEOUT: Duration = Duration::from_secs(10);
/// ID of the bootstrap API key, which is used to set the initial administrator's password.
const BOOTSTRAP_KEY_ID: &str = "first";

/// The start of the only log event that is meant to contain a secret.
pub const BOOTSTRAP_TOKEN_NOTICE: &str = "the cluster has no administrator yet; set a password for user";

impl AccessLayer {
    /// Spawns the tasks that create the initial administrator and that close connections with invalid
    /// credentials. If no administrator password is configured, a bootstrap API key is logged instead.
    pub(crate) fn spawn_user_tasks(&self, tasks: &TaskScope) {
        let interval = TaskInterval::new(CREDENTIAL_CHECK_INTERVAL);
        tasks.every("closing expired connections", interval, self.clone(), |access| {
            access.close_expired_connections();
            Box::pin(ready(Ok(())))
        });
        let (api, stop) = (self.clone(), tasks.token());
        tasks.spawn("first-user", async move {
            loop {
                let result = tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    result = api.create_initial_admin() => result,
                };
                match result {
                    Ok(()) => return api.warn_about_ineffective_acls(),
                    Err(error) => {
                        tracing::debug!(%error, "failed to create the initial administrator; retrying")
                    }
                }
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(RETRY_BACKOFF) => {}
                }
            }
        });
    }

    /// Logs a warning for each ACL that has no effect. Older versions accepted such ACLs, and an operator may
    /// believe that they protect something.
    fn warn_about_ineffective_acls(&self) {
        for rule in self.security().acls.values() {
            if let Err(error) = validate_acl(rule) {
                tracing::warn!(%rule, reason = %format_args!("{error:#}"), "ACL has no effect");
            }
        }
    }

    /// Closes connections whose credentials have expired or were revoked.
    fn close_expired_connections(&self) {
        let security = self.security();
        self.connections.registry().close_invalid(|login| self.check_login(&security, login).is_ok());
    }

    async fn create_initial_admin(&self) -> Result<(), ApiError> {
        self.deps().metadata.wait_until_joined().await;
        let deadline = Instant::now() + LEVEL_RAISE_TIMEOUT;
        self.deps().metadata.refresh(deadline).await?;
        self.require_security_support(deadline).await?;
        let security = self.security();
        let rules: Vec<AclRule> = built_in_acls().collect();
        let missing =
            rules.iter().filter(|rule| !security.acls.values().any(|existing| **existing == **rule));
        let mut changes: Vec<SecurityEntryWrite> = missing
            .map(|rule| {
                put_entry(acl_path(rule), &SecurityEntry::Rule(rule.clone()), SecurityEntryPrecondition::Any)
            })
            .collect();
        if has_administrator(&self.security_after(&changes)) {
            return if changes.is_empty() {
                Ok(())
            } else {
                self.commit_security_changes(changes, deadline).await
            };
        }
        let admin = self.deps().config.admin.clone();
        let name = if admin.name.is_empty() { ADMIN_ROLE.to_owned() } else { admin.name };
        // The user may already exist without the admin role.
        let existing = self.deps().metadata.image().security_entries.get(&user_path(&name)).cloned();
        let expected = existing.map_or(SecurityEntryPrecondition::Absent, SecurityEntryPrecondition::Equals);
        let mut user = security.users.get(&name).map(|user| User::clone(user)).unwrap_or_else(|| User {
            stamp: 0,
            verifiers: Vec::new(),
            roles: Vec::new(),
            created_ms: self.now_ms(),
        });
        user.stamp = self.new_password_stamp();
        if !user.roles.iter().any(|role| role == ADMIN_ROLE) {
            user.roles.push(ADMIN_ROLE.to_owned());
        }
        if admin.password.is_set() {
            // A Kubernetes Secret often ends with a line break. A shell drops it, but a client that gets the
            // same Secret in its environment sends it.
            let password = admin.password.reveal();
            let trimmed = Some(password.trim_end_matches(['\r', '\n']));
            let trimmed = trimmed.filter(|trimmed| !trimmed.is_empty() && *trimmed != password);
            let forms = std::iter::once(password).chain(trimmed).map(|form| SecretText(form.to_owned()));
            user.verifiers = self.derive_verifiers(forms.collect()).await;
            changes.push(put_entry(user_path(&name), &SecurityEntry::User(user), expected));
            return match self.commit_security_changes(changes, deadline).await {
                // Another broker created the user first.
                Err(error) if error.code == ErrorCode::UserExists => Ok(()),
                result => result,
            };
        }
        if self.controller() != Some(self.broker_id) {
            // Only the controller creates and logs the bootstrap key.
            return if security.users.contains_key(&name) { Ok(()) } else { Err(unknown_user(&name)) };
        }
        let (token, key) = self.generate_api_key(BOOTSTRAP_KEY_ID, &name);
        changes.push(put_entry(user_path(&name), &SecurityEntry::User(user), expected));
        changes.push(put_entry(
            api_key_path(BOOTSTRAP_KEY_ID),
            &SecurityEntry::Key(ApiKey { is_bootstrap: true, ..key }),
            SecurityEntryPrecondition::Any,
        ));
        self.commit_security_changes(changes, deadline).await?;
        tracing::warn!("{BOOTSTRAP_TOKEN_NOTICE} {name:?} with this token: {}", token.0);
        Ok(())
    }
}
