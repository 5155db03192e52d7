//! Creates the initial administrator and the `admin` role when security is enabled, and closes connections
//! with expired credentials.

use std::time::Duration;

use engine::metadata::command::{Expected, SecuredText};
use engine::runtime::Tasks;
use engine::security::{
    ADMIN, ANY, Entry, Key, ROLE, ResourceKind, Right, Rule, User, key_at, rule_at, user_at,
};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::topic_name::INTERNAL_PREFIX;

use crate::SecretText;
use crate::access::Access;
use crate::access::rights::{check_login, has_administrator};
use crate::access::rule_check::check_rule;
use crate::access::upgrade::RISEN_WITHIN;
use crate::access::users::{put, unknown};

/// Interval between scans for connections whose credentials are no longer valid.
const LOGINS_CHECKED_EVERY: Duration = Duration::from_secs(3);
/// Backoff between attempts to create the initial administrator.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// ID of the bootstrap API key, which is used to set the initial administrator's password.
const FIRST: &str = "first";

/// The ACLs that grant `role` every permission. Internal topics need their own ACL, because `*` does not
/// match them.
fn all_rules(role: &str) -> impl Iterator<Item = Rule> {
    let who = format!("{ROLE}{role}");
    let things = ResourceKind::EVERY.into_iter().map(|kind| (kind, ANY));
    things.chain([(ResourceKind::Topic, INTERNAL_PREFIX)]).map(move |(kind, name)| Rule {
        who: who.clone(),
        kind,
        name: name.to_owned(),
        prefix: name != ANY,
        right: Right::All,
        allow: true,
        host: ANY.to_owned(),
    })
}

impl Access {
    /// Spawns the tasks that create the initial administrator and that close connections with invalid
    /// credentials. If no administrator password is configured, a bootstrap API key is logged instead.
    pub(crate) fn serve_users(&self, tasks: &Tasks) {
        tasks.spawn("ended-logins", 0, self.clone().end_logins(tasks.clone()));
        let (api, stop) = (self.clone(), tasks.token());
        tasks.spawn("first-user", 0, async move {
            loop {
                let made = tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    made = api.make_first_user() => made,
                };
                match made {
                    Ok(()) => return api.tell_of_idle_rules(),
                    Err(error) => {
                        tracing::debug!(%error, "failed to create the initial administrator; retrying")
                    }
                }
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(AGAIN_AFTER) => {}
                }
            }
        });
    }

    /// Logs a warning for each ACL that has no effect. Older versions accepted such ACLs, and an operator may
    /// believe that they protect something.
    fn tell_of_idle_rules(&self) {
        for rule in self.vault().rules.values() {
            if let Err(error) = check_rule(rule) {
                tracing::warn!(%rule, why = %format_args!("{error:#}"), "ACL has no effect");
            }
        }
    }

    /// Periodically closes connections whose credentials have expired or were revoked.
    async fn end_logins(self, tasks: Tasks) {
        let stop = tasks.token();
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = tokio::time::sleep(LOGINS_CHECKED_EVERY) => {}
            }
            let (vault, now_ms) = (self.vault(), self.now_ms());
            self.connections.open().check(|login| check_login(&vault, login, now_ms).is_ok());
        }
    }

    async fn make_first_user(&self) -> Result<(), ApiError> {
        self.parts().metadata.joined().await;
        let deadline = Instant::now() + RISEN_WITHIN;
        self.parts().metadata.refresh(deadline).await?;
        self.knows_security(deadline).await?;
        let vault = self.vault();
        let rules: Vec<Rule> = all_rules(ADMIN).collect();
        let missing = rules.iter().filter(|rule| !vault.rules.values().any(|known| **known == **rule));
        let mut changes: Vec<SecuredText> =
            missing.map(|rule| put(rule_at(rule), &Entry::Rule(rule.clone()), Expected::Anything)).collect();
        if has_administrator(&self.vault_after(&changes)) {
            return if changes.is_empty() { Ok(()) } else { self.secure(changes, deadline).await };
        }
        let admin = self.parts().config.admin.clone();
        let name = if admin.name.is_empty() { ADMIN.to_owned() } else { admin.name };
        // The user may already exist without the admin role.
        let known = self.parts().metadata.image().secured.get(&user_at(&name)).cloned();
        let expected = known.map_or(Expected::Nothing, Expected::Is);
        let mut user = vault.users.get(&name).map(|user| User::clone(user)).unwrap_or_else(|| User {
            stamp: 0,
            verifiers: Vec::new(),
            roles: Vec::new(),
            created_ms: self.now_ms(),
        });
        user.stamp = self.stamp();
        if !user.roles.iter().any(|role| role == ADMIN) {
            user.roles.push(ADMIN.to_owned());
        }
        if admin.password.is_set() {
            user.verifiers = self.verifiers(SecretText(admin.password.reveal().to_owned())).await;
            changes.push(put(user_at(&name), &Entry::User(user), expected));
            return match self.secure(changes, deadline).await {
                // Another broker created the user first.
                Err(error) if error.code == ErrorCode::UserExists => Ok(()),
                made => made,
            };
        }
        if self.controller() != Some(self.me) {
            // Only the controller creates and logs the bootstrap key.
            return if vault.users.contains_key(&name) { Ok(()) } else { Err(unknown(&name)) };
        }
        let (text, key) = self.new_key(FIRST, &name);
        changes.push(put(user_at(&name), &Entry::User(user), expected));
        changes.push(put(key_at(FIRST), &Entry::Key(Key { is_first: true, ..key }), Expected::Anything));
        self.secure(changes, deadline).await?;
        tracing::warn!(
            "the cluster has no administrator yet; set a password for user {name:?} with this token: {}",
            text.0
        );
        Ok(())
    }
}
