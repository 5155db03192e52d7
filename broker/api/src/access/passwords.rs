//! Pre-salted SCRAM credentials, as sent by Kafka's admin tools. A user can have one credential per hash
//! algorithm.

use std::collections::BTreeMap;

use engine::metadata::command::Expected;
use engine::security::{Entry, User, key_at, user_at};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::scram::{Hash, Verifier};

use crate::access::Access;
use crate::access::rights::CLUSTER;
use crate::access::rule_check::check_name;
use crate::access::users::{remove, unknown};
use crate::{Operation, RequestContext};

impl Access {
    /// Sets or removes (`None`) a user's SCRAM credentials for the given hash algorithms, leaving the others
    /// unchanged.
    ///
    /// A missing user is created. A user left without a password, role or API key is deleted, but the ACLs
    /// for that name remain. Existing sessions are invalidated only if a credential is replaced by a
    /// different one or removed. The same password with a new salt cannot be recognized, so it counts as
    /// different.
    ///
    /// # Errors
    /// `UnknownUser` if a credential to remove does not exist; `Conflict` if the cluster would be left
    /// without an administrator; `InvalidRequest`.
    pub fn put_salted(
        &self,
        context: &RequestContext,
        name: String,
        passwords: BTreeMap<Hash, Option<Verifier>>,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit(context, Operation::SaltPassword, &[CLUSTER]);
        let about = [user_at(&name)];
        self.serve(admitted.map(|pass| pass.about(self, about)), async move {
            check_name(&name)?;
            let vault = self.vault();
            if vault.users.get(&name).is_some_and(|user| !user.verifiers.is_empty()) {
                // Delete the bootstrap key. It became invalid when the first password was set, and would
                // become valid again if all passwords were removed.
                let first = vault.keys.iter().filter(|(_, key)| key.is_first && key.user == name);
                let first: Vec<_> = first.map(|(id, _)| remove(key_at(id), Expected::Anything)).collect();
                if !first.is_empty() {
                    self.secure(first, deadline).await?;
                }
            }
            let (stamp, created_ms) = (self.stamp(), self.now_ms());
            let edit = |known| {
                let mut user = match known {
                    Some(Entry::User(user)) => user,
                    _ => User { stamp, verifiers: Vec::new(), roles: Vec::new(), created_ms },
                };
                let before = user.verifiers.clone();
                for (hash, verifier) in &passwords {
                    if verifier.is_none() && !before.iter().any(|one| one.hash == *hash) {
                        return Err(unknown(&name));
                    }
                    user.verifiers.retain(|one| one.hash != *hash);
                    user.verifiers.extend(verifier.clone());
                }
                user.verifiers.sort_by_key(|one| one.hash);
                if before.iter().any(|old| !user.verifiers.contains(old)) {
                    user.stamp = stamp;
                }
                let has_key = || self.vault().keys.values().any(|key| key.user == name);
                let may_log_in = !user.verifiers.is_empty() || has_key();
                if !may_log_in && !before.is_empty() {
                    // ACLs that still name this user must not count as providing an administrator.
                    self.leaves_administrator(&self.removal_of(&name))?;
                }
                let is_left = may_log_in || !user.roles.is_empty();
                Ok(is_left.then_some(Entry::User(user)))
            };
            self.edit(&user_at(&name), edit, deadline).await.map(drop)
        })
    }
}
