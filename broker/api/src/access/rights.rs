//! Whether somebody may do what they ask for: decided here, once for all doors.

use std::borrow::Cow;
use std::sync::Arc;

use engine::security::{Decision, Question, ResourceKind, Right, User, Vault, ended_before, is_user};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::Access;
use crate::access::context::{Login, Proof};
use crate::{Operation, Principal, RequestContext};

/// The name of the cluster where rules speak of it.
pub(crate) const CLUSTER: &str = "cluster";
/// What whoever reads a topic needs.
pub(crate) const READ_TOPIC: (Right, ResourceKind) = (Right::Read, ResourceKind::Topic);

impl Access {
    /// Users, rules and keys of the cluster.
    pub(crate) fn vault(&self) -> Arc<Vault> {
        self.guard.read(&self.parts().metadata.image().secured)
    }

    /// True if requests need a login.
    pub fn is_secured(&self) -> bool {
        self.parts().config.security.enabled
    }

    /// True if everybody may do everything, as much as they like.
    pub(crate) fn asks_nothing(&self) -> bool {
        !self.is_secured() && self.vault().quotas.is_empty()
    }

    /// Fails unless the one who asks may do this to all the things that are named. Who may not is told the same whether there is
    /// such a thing or not.
    pub(crate) fn allow(
        &self,
        context: &RequestContext,
        (right, kind): (Right, ResourceKind),
        names: &[&str],
    ) -> Result<(), ApiError> {
        self.refused(context, (right, kind), names).map_or(Ok(()), |(_, error)| Err(error))
    }

    /// The first of the things that the one who asks may not do this to, and what is told.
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

    /// Fails unless the one who asks may read these topics, and whatever these patterns will cover: a name that comes to be later
    /// is not asked for again.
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

    /// True if the one who asks may read whatever a pattern will cover.
    pub(crate) fn may_read_all(&self, context: &RequestContext, pattern: &str) -> bool {
        if !self.is_secured() || context.principal == Principal::Broker {
            return true;
        }
        let vault = self.vault();
        let begin: String = pattern.chars().take_while(|sign| !"*>".contains(*sign)).collect();
        // Only a rule for all that begin so covers a name that nobody has.
        decide(&vault, context, READ_TOPIC, &format!("{begin}\u{10ffff}")).allowed
            && !denies_below(&vault, context, READ_TOPIC, &begin)
    }

    /// True if the one who asks may read a topic: for doors that look for topics themselves, and leave out the others.
    pub fn may_read(&self, context: &RequestContext, topic: &str) -> bool {
        self.allow(context, READ_TOPIC, &[topic]).is_ok()
    }

    /// Fails unless there can be a topic that the one who asks may read.
    pub(crate) fn may_read_some(&self, context: &RequestContext, pattern: &str) -> Result<(), ApiError> {
        let may = self.may_read_all(context, pattern) || decide_anywhere(&self.vault(), context, READ_TOPIC);
        let refused =
            || denied(context, READ_TOPIC, pattern).hint("add an ACL that allows reading at least one topic");
        may.then_some(()).ok_or_else(refused)
    }

    /// The same for a request that names the thing among others.
    pub(crate) fn may(
        &self,
        context: &RequestContext,
        operation: Operation,
        name: &str,
    ) -> Result<(), ApiError> {
        self.allow(context, (operation.right(), operation.resource()), &[name])
            .inspect_err(|error| self.note_refusal(context, operation, name, error))
    }

    /// True if the one who asks may do this: for lists, which leave out the rest.
    pub(crate) fn is_allowed(&self, context: &RequestContext, operation: Operation, name: &str) -> bool {
        self.allow(context, (operation.right(), operation.resource()), &[name]).is_ok()
    }

    /// True if the one who asks may know that the thing is there.
    pub(crate) fn sees(&self, context: &RequestContext, kind: ResourceKind, name: &str) -> bool {
        self.allow(context, (Right::Describe, kind), &[name]).is_ok()
    }

    /// Fails if nobody has logged in, and no rule for everybody lets them find anything: an empty list would say that there is nothing.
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

    /// Fails unless somebody has logged in, where that is asked for.
    pub(crate) fn needs_login(&self, context: &RequestContext) -> Result<(), ApiError> {
        if self.is_secured() && context.principal == Principal::Anonymous {
            return Err(ApiError::new(ErrorCode::LoginRequired, "authentication required"));
        }
        Ok(())
    }

    /// Fails if the login has ended since.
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

/// What the rules say of one thing.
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

/// True if the rules let somebody change the cluster, from wherever; `of_login` are roles that the login itself brings.
pub(crate) fn may_administer(vault: &Vault, who: &str, of_login: &[String]) -> bool {
    let own = vault.roles.get(who).map_or(&[][..], |roles| roles.as_slice());
    let roles = &[own, of_login].concat();
    let (right, kind, name) = (Right::Alter, ResourceKind::Cluster, CLUSTER);
    vault.arranged.decide(&Question { who, roles, host: None, right, kind, name }).allowed
}

/// True if somebody can administer the cluster: a user who can log in, or somebody whom a rule names.
pub(crate) fn has_administrator(vault: &Vault) -> bool {
    let may_log_in = |(name, user): &(&String, &Arc<User>)| {
        !user.verifiers.is_empty() || vault.keys.values().any(|key| key.user == **name && !key.is_first)
    };
    let users = vault.users.iter().filter(may_log_in).map(|(name, _)| name.as_str());
    // They may have certificates, or tokens of an issuer.
    let named = vault.rules.values().map(|rule| rule.who.as_str()).filter(|who| is_user(who));
    users.chain(named).any(|who| may_administer(vault, who, &[]))
}

/// The same of all things of a kind: true if there can be one.
pub(crate) fn decide_anywhere(
    vault: &Vault,
    context: &RequestContext,
    (right, kind): (Right, ResourceKind),
) -> bool {
    let roles = roles(vault, context);
    let (who, host) = (context.principal.name(), context.host);
    vault.arranged.decide_anywhere(&Question { who, roles: &roles, host, right, kind, name: "" })
}

/// True if some name that begins so is denied.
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

/// Roles of the user in the cluster, and those that the login brings.
fn roles<'a>(vault: &'a Vault, context: &'a RequestContext) -> Cow<'a, [String]> {
    let own = vault.roles.get(context.principal.name()).map_or(&[][..], |roles| roles.as_slice());
    match &context.principal {
        Principal::User(login) if !login.roles.is_empty() => Cow::Owned([own, &login.roles].concat()),
        _ => Cow::Borrowed(own),
    }
}

/// A login ends with its time, and with what it was proved by.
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
