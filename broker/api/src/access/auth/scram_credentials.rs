//! Pre-salted SCRAM credentials, as sent by Kafka's admin tools. A user can have one credential per hash
//! algorithm.

use std::collections::BTreeMap;

use engine::metadata::command::SecurityEntryPrecondition;
use engine::security::{SecurityEntry, User, api_key_path, user_path};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::scram::{Hash, Verifier};

use crate::access::AccessLayer;
use crate::access::auth::acl_validation::validate_principal_name;
use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::access::auth::security_admin::{remove_entry, unknown_user};
use crate::{Operation, RequestContext};

impl AccessLayer {
    /// Sets or removes (`None`) a user's SCRAM credentials for the given hash algorithms, leaving the others
    /// unchanged.
    ///
    /// A missing user is created. A user left without a password, role or API key is deleted, but the ACLs
    /// for that name remain. With an OIDC issuer the user stays, because an access token could otherwise take
    /// over those ACLs. Existing sessions are invalidated only if a credential is replaced by a
    /// different one or removed. The same password with a new salt cannot be recognized, so it counts as
    /// different.
    ///
    /// # Errors
    /// `UnknownUser` if a credential to remove does not exist; `Conflict` if the cluster would be left
    /// without an administrator; `InvalidRequest`.
    pub fn alter_scram_credentials(
        &self,
        context: &RequestContext,
        name: String,
        passwords: BTreeMap<Hash, Option<Verifier>>,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let (caller, deadline) = (context.clone(), context.deadline);
        let admitted = self.admit(context, Operation::SaltPassword, &[CLUSTER_RESOURCE]);
        let audited = [user_path(&name)];
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, audited)), async move {
            validate_principal_name(&name)?;
            let security = self.security();
            if security.users.get(&name).is_some_and(|user| !user.verifiers.is_empty()) {
                // Delete the bootstrap key. It became invalid when the first password was set, and would
                // become valid again if all passwords were removed.
                let bootstrap_keys =
                    security.api_keys.iter().filter(|(_, key)| key.is_bootstrap && key.user == name);
                let bootstrap_keys: Vec<_> = bootstrap_keys
                    .map(|(id, _)| remove_entry(api_key_path(id), SecurityEntryPrecondition::Any))
                    .collect();
                if !bootstrap_keys.is_empty() {
                    self.commit_security_changes(bootstrap_keys, deadline).await?;
                }
            }
            let (stamp, created_ms) = (self.new_password_stamp(), self.now_ms());
            let edit = |existing| {
                let mut user = match existing {
                    Some(SecurityEntry::User(user)) => user,
                    _ => User { stamp, verifiers: Vec::new(), roles: Vec::new(), created_ms },
                };
                let before = user.verifiers.clone();
                for (hash, verifier) in &passwords {
                    if verifier.is_none() && !before.iter().any(|stored| stored.hash == *hash) {
                        return Err(unknown_user(&name));
                    }
                    user.verifiers.retain(|stored| stored.hash != *hash);
                    user.verifiers.extend(verifier.clone());
                }
                user.verifiers.sort_by_key(|stored| stored.hash);
                if before.iter().any(|old| !user.verifiers.contains(old)) {
                    user.stamp = stamp;
                }
                let has_key = || self.security().api_keys.values().any(|key| key.user == name);
                let may_log_in = !user.verifiers.is_empty() || has_key();
                if !may_log_in && !before.is_empty() {
                    // ACLs that still name this user must not count as providing an administrator.
                    self.check_admin_remains(&self.user_deletion_changes(&name))?;
                }
                let reserves_name = !self.deps().config.oidc.issuer.is_empty();
                let keep_user = may_log_in || !user.roles.is_empty() || reserves_name;
                Ok(keep_user.then_some(SecurityEntry::User(user)))
            };
            let owners = self.owner_warning(&[crate::ClaimKind::User.named(&name)]);
            self.edit_security_entry(&user_path(&name), edit, &caller).await?;
            if let Some(warning) = owners {
                tracing::warn!(%warning, "a user's credentials were changed");
            }
            if passwords.values().any(Option::is_none) {
                self.log_remaining_access(&name, deadline);
            }
            Ok(())
        })
    }
}
