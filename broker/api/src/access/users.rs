//! Management of users and ACLs. Both can be set up before security is enabled.

use std::collections::BTreeMap;

use engine::metadata::command::{Command, Expected, SecuredText};
use engine::metadata::level;
use engine::metadata::secret_text::SecretText;
use engine::security::{
    Decision, Entry, ROLE, ResourceKind, Right, Rule, SEAL, Seal, User, Vault, key_at, rule_at, rule_id,
    user_at,
};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::scram::{Hash, ITERATIONS, SALT_BYTES, Verifier};

use crate::access::Access;
use crate::access::rights::{CLUSTER, decide, decide_anywhere, has_administrator};
use crate::access::rule_check::{check_name, check_rule, check_thing};
use crate::invalid;
use crate::{Login, Operation, Principal, Proof, RequestContext};

const PASSWORD_BYTES_MAX: usize = 1_024;
/// Maximum number of attempts to update an entry that is being modified concurrently.
const ATTEMPTS: usize = 10;
/// Maximum number of ACLs that one request can change.
const RULES_MAX: usize = 1_000;

/// The non-secret attributes of a user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserDescription {
    /// The user name.
    pub name: String,
    /// The user's roles.
    pub roles: Vec<String>,
    /// Creation time, as Unix time in milliseconds.
    pub created_ms: i64,
    /// False if the user has no password and authenticates by other means.
    pub has_password: bool,
    /// The hash algorithm and iteration count of each of the user's SCRAM credentials.
    pub passwords: Vec<(Hash, u32)>,
}

/// A request to create or update a user.
#[derive(Debug, Clone, Default)]
pub struct PutUserRequest {
    /// The user name.
    pub name: String,
    /// The new password. With `None`, a new user has no password and an existing user keeps theirs.
    pub password: Option<SecretText>,
    /// The user's roles.
    pub roles: Vec<String>,
    /// True to update an existing user, false to create a new one.
    pub exists: bool,
}

/// A request to evaluate the ACLs for a user and a resource.
#[derive(Debug, Clone)]
pub struct CheckRightRequest {
    /// The user.
    pub user: String,
    /// The permission to check.
    pub right: Right,
    /// The resource type.
    pub kind: ResourceKind,
    /// The resource name.
    pub name: String,
}

fn check_password(password: &SecretText) -> Result<(), ApiError> {
    if (1..=PASSWORD_BYTES_MAX).contains(&password.0.len()) {
        return Ok(());
    }
    Err(invalid("invalid password: must be 1 to 1,024 bytes long", "choose a different password"))
}

fn text_of(entry: &Entry) -> SecretText {
    let text = serde_json::to_string(entry);
    assert!(text.is_ok(), "serializing a security entry cannot fail");
    SecretText(text.unwrap_or_default())
}

pub(crate) fn put(at: String, entry: &Entry, expected: Expected) -> SecuredText {
    SecuredText { at, text: Some(text_of(entry)), expected }
}

pub(crate) fn remove(at: String, expected: Expected) -> SecuredText {
    SecuredText { at, text: None, expected }
}

/// The changes to apply to a user.
struct UserChange {
    name: String,
    /// `None` keeps the current roles.
    roles: Option<Vec<String>>,
    password: Option<SecretText>,
    exists: bool,
}

impl Access {
    /// Creates a user, or updates the roles and password of an existing one.
    ///
    /// # Errors
    /// `UserExists`, `UnknownUser`, `InvalidRequest`.
    pub fn put_user(
        &self,
        context: &RequestContext,
        request: PutUserRequest,
    ) -> BoxFuture<'_, Result<UserDescription, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit(context, Operation::PutUser, &[CLUSTER]);
        let about = [user_at(&request.name)];
        self.serve(admitted.map(|pass| pass.about(self, about)), async move {
            let PutUserRequest { name, password, roles, exists } = request;
            self.save_user(UserChange { name, roles: Some(roles), password, exists }, deadline).await
        })
    }

    /// Changes a user's password. Users may change their own without further permission, unless they
    /// authenticated with an API key.
    ///
    /// # Errors
    /// `UnknownUser`, `InvalidRequest`.
    pub fn change_password(
        &self,
        context: &RequestContext,
        name: String,
        password: SecretText,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let is_own = context.is_self(&name);
        let names: &[&str] = if is_own { &[] } else { &[CLUSTER] };
        let admitted = self.admit(context, Operation::ChangePassword, names);
        let about = [user_at(&name)];
        self.serve(admitted.map(|pass| pass.about(self, about)), async move {
            let change = UserChange { name, roles: None, password: Some(password), exists: true };
            self.save_user(change, deadline).await.map(drop)
        })
    }

    /// Applies `change` to a user, preserving concurrent changes to the other fields.
    async fn save_user(&self, change: UserChange, deadline: Instant) -> Result<UserDescription, ApiError> {
        let UserChange { name, roles, password, exists } = change;
        check_name(&name)?;
        roles.iter().flatten().try_for_each(|role| check_name(role))?;
        let password = match password {
            Some(password) => {
                check_password(&password)?;
                Some((self.stamp(), self.verifiers(password).await))
            }
            None => None,
        };
        let edit = |known| {
            let mut user = match (known, exists) {
                (Some(Entry::User(user)), true) => user,
                (None, false) => {
                    let (stamp, created_ms) = (self.stamp(), self.now_ms());
                    User { stamp, verifiers: Vec::new(), roles: Vec::new(), created_ms }
                }
                (_, false) => {
                    let message = format!("user {name:?} already exists");
                    return Err(ApiError::new(ErrorCode::UserExists, message));
                }
                (_, true) => return Err(unknown(&name)),
            };
            if let Some(roles) = &roles {
                user.roles.clone_from(roles);
            }
            if let Some((stamp, verifiers)) = &password {
                (user.stamp, user.verifiers) = (*stamp, verifiers.clone());
            }
            Ok(Some(Entry::User(user)))
        };
        match self.edit(&user_at(&name), edit, deadline).await? {
            Some(Entry::User(user)) => Ok(description(&name, &user)),
            _ => Err(unknown(&name)),
        }
    }

    /// Replaces the entry at `path` with the result of `edit`, using compare-and-swap and retrying on
    /// conflict. `None` means that the entry is absent.
    pub(crate) async fn edit(
        &self,
        at: &str,
        edit: impl Fn(Option<Entry>) -> Result<Option<Entry>, ApiError> + Send + Sync,
        deadline: Instant,
    ) -> Result<Option<Entry>, ApiError> {
        for _ in 0..ATTEMPTS {
            let known = self.parts().metadata.image().secured.get(at).cloned();
            let entry: Option<Entry> = known.as_ref().and_then(|text| serde_json::from_str(&text.0).ok());
            let edited = edit(entry.clone())?;
            if edited == entry {
                return Ok(edited);
            }
            let expected = known.map_or(Expected::Nothing, Expected::Is);
            let text = edited.as_ref().map(text_of);
            match self.secure(vec![SecuredText { at: at.to_owned(), text, expected }], deadline).await {
                // The entry was modified concurrently.
                Err(error) if error.code == ErrorCode::UserExists => {
                    self.parts().metadata.refresh(deadline).await?;
                }
                saved => return saved.map(|()| edited),
            }
        }
        Err(ApiError::new(
            ErrorCode::Conflict,
            format!("failed to update {at:?}: too many concurrent modifications"),
        ))
    }

    /// Deletes a user, along with their API keys and the ACLs that name them. Their connections are closed
    /// within seconds.
    ///
    /// # Errors
    /// `UnknownUser`.
    pub fn delete_user(&self, context: &RequestContext, name: String) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit(context, Operation::DeleteUser, &[CLUSTER]);
        let about = [user_at(&name)];
        self.serve(admitted.map(|pass| pass.about(self, about)), async move {
            if !self.vault().users.contains_key(&name) {
                return Err(unknown(&name));
            }
            self.secure(self.removal_of(&name), deadline).await
        })
    }

    /// The changes that delete a user, their API keys and their ACLs.
    pub(crate) fn removal_of(&self, name: &str) -> Vec<SecuredText> {
        let vault = self.vault();
        let keys = vault.keys.iter().filter(|(_, key)| key.user == name);
        let keys = keys.map(|(id, _)| remove(key_at(id), Expected::Anything));
        let rules = vault.rules.values().filter(|rule| rule.who == name);
        let rules = rules.map(|rule| remove(rule_at(rule), Expected::Anything));
        let user = remove(user_at(name), Expected::Something);
        std::iter::once(user).chain(keys).chain(rules).collect()
    }

    /// Lists all users.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_users(&self, context: &RequestContext) -> Result<Vec<UserDescription>, ApiError> {
        self.admit(context, Operation::ListUsers, &[CLUSTER])?;
        Ok(self.vault().users.iter().map(|(name, user)| description(name, user)).collect())
    }

    /// Adds or removes ACLs. Returns those that were actually added or removed, with their IDs.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn change_rules(
        &self,
        context: &RequestContext,
        rules: Vec<Rule>,
        add: bool,
    ) -> BoxFuture<'_, Result<Vec<(String, Rule)>, ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit(context, Operation::ChangeRules, &[CLUSTER]);
        let about: Vec<String> = rules.iter().take(RULES_MAX).map(rule_at).collect();
        self.serve(admitted.map(|pass| pass.about(self, about)), async move {
            if !(1..=RULES_MAX).contains(&rules.len()) {
                return Err(invalid(
                    "a request must contain 1 to 1,000 ACLs",
                    "split larger changes into several requests",
                ));
            }
            // Validate only additions, so that ACLs accepted by older versions can still be removed.
            if add {
                rules.iter().try_for_each(check_rule)?;
                if rules.iter().any(|rule| Right::OF_KAFKA.contains(&rule.right)) {
                    let lacks = "the cluster does not support Kafka-specific permissions yet";
                    self.knows_level(level::RIGHTS_OF_KAFKA, lacks, deadline).await?;
                }
                let is_for_settings =
                    |rule: &&Rule| matches!(rule.right, Right::DescribeConfigs | Right::AlterConfigs);
                if rules.iter().filter(is_for_settings).any(|rule| rule.kind != ResourceKind::Topic) {
                    let lacks =
                        "the cluster does not support ACLs for the settings of brokers and groups yet";
                    self.knows_level(level::CONFIG_ACLS, lacks, deadline).await?;
                }
            }
            let vault = self.vault();
            let named: BTreeMap<String, Rule> =
                rules.into_iter().map(|rule| (rule_id(&rule), rule)).collect();
            let changed = named.into_iter().filter(|(id, _)| vault.rules.contains_key(id) != add);
            let changed: Vec<(String, Rule)> = changed.collect();
            let change = |(_, rule): &(String, Rule)| SecuredText {
                at: rule_at(rule),
                text: add.then(|| text_of(&Entry::Rule(rule.clone()))),
                expected: Expected::Anything,
            };
            if !changed.is_empty() {
                self.secure(changed.iter().map(change).collect(), deadline).await?;
            }
            Ok(changed)
        })
    }

    /// Lists all ACLs with their IDs.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_rules(&self, context: &RequestContext) -> Result<Vec<(String, Rule)>, ApiError> {
        self.admit(context, Operation::ListRules, &[CLUSTER])?;
        let vault = self.vault();
        let rules = vault.rules.iter().map(|(id, rule)| (id.clone(), Rule::clone(rule)));
        let mut rules: Vec<(String, Rule)> = rules.collect();
        rules.sort_by(|(_, a), (_, b)| a.cmp(b));
        Ok(rules)
    }

    /// Evaluates the ACLs for a user and a resource. Also returns whether the user is stored in the cluster,
    /// which users of certificates and OIDC tokens need not be.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn check_right(
        &self,
        context: &RequestContext,
        request: &CheckRightRequest,
    ) -> Result<(Decision, bool), ApiError> {
        self.admit(context, Operation::CheckRight, &[CLUSTER])?;
        let CheckRightRequest { user, right, kind, name } = request;
        check_thing((*kind, name), false)?;
        let (name_of, proof) = (user.clone(), Proof::Certificate);
        let login = Login { name: name_of, proof, until_ms: None, roles: Vec::new() };
        let asked = RequestContext { principal: Principal::User(login.into()), ..context.clone() };
        let vault = self.vault();
        Ok((decide(&vault, &asked, (*right, *kind), name), vault.users.contains_key(user)))
    }

    /// Describes the caller. The name is empty if the caller is not authenticated.
    ///
    /// # Errors
    /// `LoginExpired`.
    pub fn who_am_i(&self, context: &RequestContext) -> Result<UserDescription, ApiError> {
        self.admit(context, Operation::WhoAmI, &[])?;
        let name = context.principal.name();
        let mut found = self.vault().users.get(name).map(|user| description(name, user)).unwrap_or_default();
        name.clone_into(&mut found.name);
        if let Principal::User(login) = &context.principal {
            found.roles.extend(login.roles.iter().map(|role| role.trim_start_matches(ROLE).to_owned()));
        }
        Ok(found)
    }

    /// The caller's permissions on a resource or, if `name` is empty, on at least one resource of this kind.
    ///
    /// # Errors
    /// `LoginExpired`.
    pub fn own_rights(
        &self,
        context: &RequestContext,
        kind: ResourceKind,
        name: &str,
    ) -> Result<Vec<Right>, ApiError> {
        self.admit(context, Operation::ListOwnRights, &[])?;
        let vault = self.vault();
        let may = |right: &Right| {
            !self.is_secured()
                || if name.is_empty() {
                    decide_anywhere(&vault, context, (*right, kind))
                } else {
                    decide(&vault, context, (*right, kind), name).allowed
                }
        };
        Ok(Right::EVERY.into_iter().filter(|right| *right != Right::All).filter(may).collect())
    }

    /// Fails unless the caller may read this broker's metrics.
    ///
    /// # Errors
    /// `LoginRequired`, `Denied`.
    pub fn may_read_metrics(&self, context: &RequestContext) -> Result<(), ApiError> {
        self.admit(context, Operation::ReadMetrics, &[CLUSTER]).map(drop)
    }

    pub(crate) fn secret_bytes(&self) -> [u8; 32] {
        self.parts().seams.random.bytes()
    }

    pub(crate) fn stamp(&self) -> u64 {
        self.parts().seams.random.uuid().as_u64_pair().1
    }

    /// Derives a SCRAM verifier from the password for each hash algorithm.
    pub(crate) async fn verifiers(&self, password: SecretText) -> Vec<Verifier> {
        let salts = [Hash::Sha256, Hash::Sha512].map(|hash| (hash, self.secret_bytes()));
        let make = move || {
            salts.map(|(hash, salt)| {
                Verifier::new(
                    hash,
                    &password.0,
                    salt.get(..SALT_BYTES).unwrap_or_default().to_vec(),
                    ITERATIONS,
                )
            })
        };
        self.parts().seams.io.run(make).await.into()
    }

    /// Commits changes to the security entries, first creating the session signing key if it does not exist.
    pub(crate) async fn secure(&self, changes: Vec<SecuredText>, deadline: Instant) -> Result<(), ApiError> {
        self.knows_security(deadline).await?;
        if self.vault().seal.is_none() {
            let seal = put(SEAL.to_owned(), &Entry::Seal(Seal::new(self.secret_bytes())), Expected::Nothing);
            match self.change(Command::Secure(vec![seal]), deadline).await {
                // Another broker created the signing key first.
                Err(error) if error.code == ErrorCode::UserExists => {}
                made => drop(made?),
            }
        }
        let turn = self.securing.lock().await;
        self.leaves_administrator(&changes)?;
        self.change(Command::Secure(changes), deadline).await?;
        drop(turn);
        self.parts().metadata.shown_by_all().await;
        Ok(())
    }

    /// The security state that would result from these changes.
    pub(crate) fn vault_after(&self, changes: &[SecuredText]) -> Vault {
        self.vault().with(changes.iter().map(|change| (change.at.as_str(), change.text.as_ref())))
    }

    /// Fails if these changes would remove the cluster's last administrator.
    pub(crate) fn leaves_administrator(&self, changes: &[SecuredText]) -> Result<(), ApiError> {
        if !self.is_secured() || !has_administrator(&self.vault()) {
            return Ok(());
        }
        if has_administrator(&self.vault_after(changes)) {
            return Ok(());
        }
        Err(ApiError::new(
            ErrorCode::Conflict,
            "this change would leave the cluster without an administrator",
        )
        .hint("first give another user the admin role and a password"))
    }

    pub(crate) async fn knows_security(&self, deadline: Instant) -> Result<(), ApiError> {
        self.knows_level(level::SECURED, "the cluster does not support users yet", deadline).await
    }
}

pub(crate) fn unknown(name: &str) -> ApiError {
    let shown: String = name.chars().take(60).collect();
    ApiError::new(ErrorCode::UnknownUser, format!("user {shown:?} does not exist"))
}

fn description(name: &str, user: &User) -> UserDescription {
    UserDescription {
        name: name.to_owned(),
        roles: user.roles.clone(),
        created_ms: user.created_ms,
        has_password: !user.verifiers.is_empty(),
        passwords: user.verifiers.iter().map(|one| (one.hash, one.iterations)).collect(),
    }
}
