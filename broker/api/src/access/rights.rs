//! Authorization: checks requests against the ACLs, for all protocol frontends.

use std::borrow::Cow;
use std::sync::Arc;

use engine::security::{Decision, Question, ResourceKind, Right, User, Vault, ended_before, is_user};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::Access;
use crate::access::context::{Login, Proof};
use crate::{Operation, Principal, RequestContext};

/// The resource name of the cluster in ACL checks.
pub(crate) const CLUSTER: &str = "cluster";
/// The permission required to read a topic.
pub(crate) const READ_TOPIC: (Right, ResourceKind) = (Right::Read, ResourceKind::Topic);

impl Access {
    /// The cluster's current users, ACLs, API keys and quotas.
    pub(crate) fn vault(&self) -> Arc<Vault> {
        self.guard.read(&self.parts().metadata.image().secured)
    }

    /// True if security is enabled, so that requests are authenticated and authorized.
    pub fn is_secured(&self) -> bool {
        self.parts().config.security.enabled
    }

    /// True if neither ACLs nor quotas restrict any request.
    pub(crate) fn asks_nothing(&self) -> bool {
        !self.is_secured() && self.vault().quotas.is_empty()
    }

    /// Fails unless the caller has the permission on all named resources. The error does not reveal whether a
    /// resource exists.
    pub(crate) fn allow(
        &self,
        context: &RequestContext,
        (right, kind): (Right, ResourceKind),
        names: &[&str],
    ) -> Result<(), ApiError> {
        self.refused(context, (right, kind), names).map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Returns the first resource on which the caller lacks the permission, with the error to report.
    pub(crate) fn refused<'n>(
        &self,
        context: &RequestContext,
        (right, kind): (Right, ResourceKind),
        names: &[&'n str],
    ) -> Option<(&'n str, ApiError)> {
        if !self.is_secured() || context.principal == Principal::Broker {
            return None;
        }
        let vault = self.vault();
        if let Principal::User(login) = &context.principal
            && let Err(error) = check_login(&vault, login, self.now_ms())
        {
            return Some((names.first()?, error));
        }
        let name = names.iter().find(|name| !decide(&vault, context, (right, kind), name).allowed)?;
        Some((name, denied(context, (right, kind), name)))
    }

    /// Fails unless the caller may read these topics and every topic that the patterns could match. Topics
    /// that are created later are not authorized again.
    pub(crate) fn may_subscribe<'n>(
        &self,
        context: &RequestContext,
        topics: impl IntoIterator<Item = &'n str>,
        patterns: impl IntoIterator<Item = &'n str>,
    ) -> Result<(), ApiError> {
        self.allow(context, READ_TOPIC, &topics.into_iter().collect::<Vec<_>>())?;
        match patterns.into_iter().find(|pattern| !self.may_read_all(context, pattern)) {
            None => Ok(()),
            Some(pattern) => Err(denied(context, READ_TOPIC, pattern).hint(
                "a pattern requires an ACL that allows its whole prefix, with no deny ACL under that \
                     prefix; alternatively, list the topics by name",
            )),
        }
    }

    /// True if the caller may read every topic that `pattern` could match.
    pub(crate) fn may_read_all(&self, context: &RequestContext, pattern: &str) -> bool {
        if !self.is_secured() || context.principal == Principal::Broker {
            return true;
        }
        let vault = self.vault();
        let begin: String = pattern.chars().take_while(|sign| !"*>".contains(*sign)).collect();
        // Probe with a name that no topic can have: only a prefix or wildcard ACL matches it.
        decide(&vault, context, READ_TOPIC, &format!("{begin}\u{10ffff}")).allowed
            && !denies_below(&vault, context, READ_TOPIC, &begin)
    }

    /// True if the caller may read `topic`. Used by frontends that select topics themselves and skip
    /// unauthorized ones.
    pub fn may_read(&self, context: &RequestContext, topic: &str) -> bool {
        self.allow(context, READ_TOPIC, &[topic]).is_ok()
    }

    /// Fails unless the ACLs allow the caller to read at least one possible topic.
    pub(crate) fn may_read_some(&self, context: &RequestContext, pattern: &str) -> Result<(), ApiError> {
        let may = self.may_read_all(context, pattern) || decide_anywhere(&self.vault(), context, READ_TOPIC);
        let refused =
            || denied(context, READ_TOPIC, pattern).hint("add an ACL that allows reading at least one topic");
        may.then_some(()).ok_or_else(refused)
    }

    /// Authorizes `operation` on one of the resources that a request names, and audits a denial.
    pub(crate) fn may(
        &self,
        context: &RequestContext,
        operation: Operation,
        name: &str,
    ) -> Result<(), ApiError> {
        self.allow(context, (operation.right(), operation.resource()), &[name])
            .inspect_err(|error| self.note_refusal(context, operation, name, error))
    }

    /// True if the caller may perform `operation` on the resource. Used to filter lists, so denials are not
    /// audited.
    pub(crate) fn is_allowed(&self, context: &RequestContext, operation: Operation, name: &str) -> bool {
        self.allow(context, (operation.right(), operation.resource()), &[name]).is_ok()
    }

    /// True if the caller has the describe permission on the resource, and so may know that it exists.
    pub(crate) fn sees(&self, context: &RequestContext, kind: ResourceKind, name: &str) -> bool {
        self.allow(context, (Right::Describe, kind), &[name]).is_ok()
    }

    /// Rejects an anonymous list request if no ACL allows it any resource, because an empty list would
    /// suggest that none exist.
    pub(crate) fn may_find_something(
        &self,
        context: &RequestContext,
        right: (Right, ResourceKind),
    ) -> Result<(), ApiError> {
        if !self.is_secured() || context.principal != Principal::Anonymous {
            return Ok(());
        }
        if decide_anywhere(&self.vault(), context, right) {
            return Ok(());
        }
        self.needs_login(context)
    }

    /// Fails if security is enabled and the caller is not authenticated.
    pub(crate) fn needs_login(&self, context: &RequestContext) -> Result<(), ApiError> {
        if self.is_secured() && context.principal == Principal::Anonymous {
            return Err(ApiError::new(ErrorCode::LoginRequired, "authentication required"));
        }
        Ok(())
    }

    /// Fails if the caller's credentials have expired or were revoked since it authenticated.
    ///
    /// # Errors
    /// `LoginExpired`.
    pub fn check_caller(&self, context: &RequestContext) -> Result<(), ApiError> {
        match &context.principal {
            Principal::User(login) if self.is_secured() => check_login(&self.vault(), login, self.now_ms()),
            _ => Ok(()),
        }
    }
}

/// Evaluates the ACLs for the caller and one resource.
pub(crate) fn decide(
    vault: &Vault,
    context: &RequestContext,
    (right, kind): (Right, ResourceKind),
    name: &str,
) -> Decision {
    let roles = roles(vault, context);
    let (who, host) = (context.principal.name(), context.host);
    vault.arranged.decide(&Question { who, roles: &roles, host, right, kind, name })
}

/// True if the ACLs allow `principal` to alter the cluster from any host. `token_roles` are the roles granted
/// by the credential itself.
pub(crate) fn may_administer(vault: &Vault, who: &str, of_login: &[String]) -> bool {
    let own = vault.roles.get(who).map_or(&[][..], |roles| roles.as_slice());
    let roles = &[own, of_login].concat();
    let (right, kind, name) = (Right::Alter, ResourceKind::Cluster, CLUSTER);
    vault.arranged.decide(&Question { who, roles, host: None, right, kind, name }).allowed
}

/// True if the cluster has an administrator: either a stored user who can log in, or a user named in an ACL.
pub(crate) fn has_administrator(vault: &Vault) -> bool {
    let may_log_in = |(name, user): &(&String, &Arc<User>)| {
        !user.verifiers.is_empty() || vault.keys.values().any(|key| key.user == **name && !key.is_first)
    };
    let users = vault.users.iter().filter(may_log_in).map(|(name, _)| name.as_str());
    // Users named in ACLs may authenticate with a certificate or an OIDC token.
    let named = vault.rules.values().map(|rule| rule.who.as_str()).filter(|who| is_user(who));
    users.chain(named).any(|who| may_administer(vault, who, &[]))
}

/// True if the ACLs grant the caller the permission on at least one possible resource of this kind.
pub(crate) fn decide_anywhere(
    vault: &Vault,
    context: &RequestContext,
    (right, kind): (Right, ResourceKind),
) -> bool {
    let roles = roles(vault, context);
    let (who, host) = (context.principal.name(), context.host);
    vault.arranged.decide_anywhere(&Question { who, roles: &roles, host, right, kind, name: "" })
}

/// True if a deny ACL applies to any name that starts with `prefix`.
fn denies_below(
    vault: &Vault,
    context: &RequestContext,
    (right, kind): (Right, ResourceKind),
    begin: &str,
) -> bool {
    let roles = roles(vault, context);
    let (who, host) = (context.principal.name(), context.host);
    vault.arranged.denies_below(&Question { who, roles: &roles, host, right, kind, name: begin })
}

/// The caller's stored roles plus the roles granted by its credential.
fn roles<'a>(vault: &'a Vault, context: &'a RequestContext) -> Cow<'a, [String]> {
    let own = vault.roles.get(context.principal.name()).map_or(&[][..], |roles| roles.as_slice());
    match &context.principal {
        Principal::User(login) if !login.roles.is_empty() => Cow::Owned([own, &login.roles].concat()),
        _ => Cow::Borrowed(own),
    }
}

/// Fails if the authentication has expired, or if its credential was changed or revoked.
pub(crate) fn check_login(vault: &Vault, login: &Login, now_ms: i64) -> Result<(), ApiError> {
    let has_stamp = |stamp: &u64| vault.users.get(&*login.name).is_some_and(|user| user.stamp == *stamp);
    let holds = match &login.proof {
        Proof::Password(stamp) => has_stamp(stamp),
        Proof::Session(stamp, id) => {
            let before = vault.ended.get(&ended_before(&login.name));
            let is_over = before.is_some_and(|last| login.until_ms.is_none_or(|ms| ms <= last.until_ms));
            has_stamp(stamp) && !vault.ended.contains_key(id) && !is_over
        }
        Proof::Key(id) => vault.keys.get(id).is_some_and(|key| {
            let owner = vault.users.get(&key.user);
            key.user == *login.name && owner.is_some_and(|owner| !key.is_first || owner.verifiers.is_empty())
        }),
        Proof::Certificate | Proof::Token => true,
    };
    if holds && login.until_ms.is_none_or(|until_ms| now_ms < until_ms) {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::LoginExpired,
        format!("the credentials of user {:?} have expired or were revoked", login.name),
    ))
}

fn denied(context: &RequestContext, (right, kind): (Right, ResourceKind), name: &str) -> ApiError {
    let shown: String = name.chars().take(wire::limits::TOPIC_NAME_LEN_MAX).collect();
    let what = if kind == ResourceKind::Cluster { String::new() } else { format!(" {shown:?}") };
    let what = format!("{} {}{what}", right.name(), kind.name());
    match &context.principal {
        Principal::User(login) => {
            ApiError::new(ErrorCode::Denied, format!("user {:?} may not {what}", login.name))
        }
        Principal::Anonymous | Principal::Broker => {
            ApiError::new(ErrorCode::LoginRequired, format!("authentication required to {what}"))
        }
    }
}
