//! Passwords that come salted, as Kafka's tools send them: each is for one hash, and a user may have one for each.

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
    /// Gives a user other passwords, or takes them away (`None`), and leaves those for other hashes. A user who is not there is made; one who
    /// is left without password, role and key is gone, and the rules for that name stay. Logins end only if a credential is replaced
    /// by a different one or removed. The same password with a new salt cannot be recognized, so it counts as different.
    ///
    /// # Errors
    /// `UnknownUser` if a password is to go that is not there; `Conflict` if nobody could administer the cluster any more; `InvalidRequest`.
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
                // It ended with the first password, and would count again without one.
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
                    // Rules that still name it are nobody's.
                    self.leaves_administrator(&self.removal_of(&name))?;
                }
                let is_left = may_log_in || !user.roles.is_empty();
                Ok(is_left.then_some(Entry::User(user)))
            };
            self.edit(&user_at(&name), edit, deadline).await.map(drop)
        })
    }
}
