//! Management of users and ACLs. Both can be set up before security is enabled.

use std::collections::BTreeMap;

use engine::metadata::command::{Command, SecurityEntryPrecondition, SecurityEntryWrite};
use engine::metadata::feature_level;
use engine::metadata::secret_text::SecretText;
use engine::security::{
    AclOperation, AclRule, AuthorizationDecision, ROLE_PREFIX, ResourceKind, SIGNING_KEY_PATH, SecurityEntry,
    SecurityState, SessionSigningKey, User, acl_id, acl_path, api_key_path, subject_principals, user_path,
};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::scram::{Hash, ITERATIONS, SALT_BYTES, Verifier};

use crate::access::AccessLayer;
use crate::access::auth::acl_validation::{validate_acl, validate_principal_name, validate_resource_name};
use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::access::auth::built_in_acls::is_built_in_acl;
use crate::invalid;
use crate::{AuthMethod, AuthenticatedUser, Operation, Principal, RequestContext};

const PASSWORD_BYTES_MAX: usize = 1_024;
/// Maximum number of attempts to update an entry that is being modified concurrently.
const MAX_UPDATE_ATTEMPTS: usize = 10;
/// Maximum number of ACLs that one request can change.
const MAX_ACLS_PER_REQUEST: usize = 1_000;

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
    pub scram_credentials: Vec<(Hash, u32)>,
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
pub struct CheckPermissionRequest {
    /// The user.
    pub user: String,
    /// The permission to check.
    pub permission: AclOperation,
    /// The resource type.
    pub kind: ResourceKind,
    /// The resource name.
    pub name: String,
}

pub(crate) fn validate_password(password: &SecretText) -> Result<(), ApiError> {
    if (1..=PASSWORD_BYTES_MAX).contains(&password.0.len()) {
        return Ok(());
    }
    Err(invalid("invalid password: must be 1 to 1,024 bytes long", "choose a different password"))
}

fn serialize_entry(entry: &SecurityEntry) -> SecretText {
    let text = serde_json::to_string(entry);
    assert!(text.is_ok(), "serializing a security entry cannot fail");
    SecretText(text.unwrap_or_default())
}

pub(crate) fn put_entry(
    path: String,
    entry: &SecurityEntry,
    expected: SecurityEntryPrecondition,
) -> SecurityEntryWrite {
    SecurityEntryWrite { key: path, text: Some(serialize_entry(entry)), expected }
}

pub(crate) fn remove_entry(path: String, expected: SecurityEntryPrecondition) -> SecurityEntryWrite {
    SecurityEntryWrite { key: path, text: None, expected }
}

/// The changes to apply to a user.
struct UserChange {
    name: String,
    /// `None` keeps the current roles.
    roles: Option<Vec<String>>,
    password: Option<SecretText>,
    exists: bool,
}

impl AccessLayer {
    /// Creates a user, or updates the roles and password of an existing one.
    ///
    /// # Errors
    /// `UserExists`, `UnknownUser`, `InvalidRequest`.
    pub fn put_user(
        &self,
        context: &RequestContext,
        request: PutUserRequest,
    ) -> BoxFuture<'_, Result<UserDescription, ApiError>> {
        let caller = context.clone();
        let admitted = self.admit(context, Operation::PutUser, &[CLUSTER_RESOURCE]);
        let user = User { stamp: 0, verifiers: Vec::new(), roles: request.roles.clone(), created_ms: 0 };
        let role_change =
            put_entry(user_path(&request.name), &SecurityEntry::User(user), SecurityEntryPrecondition::Any);
        let audited = || self.audited_paths(vec![role_change]);
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, audited())), async move {
            let PutUserRequest { name, password, roles, exists } = request;
            self.save_user(UserChange { name, roles: Some(roles), password, exists }, &caller).await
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
        let caller = context.clone();
        let admitted = self.admit_credential_change(context, &name, |names| {
            self.admit(context, Operation::ChangePassword, names)
        });
        let audited = [user_path(&name)];
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, audited)), async move {
            let change = UserChange { name, roles: None, password: Some(password), exists: true };
            self.save_user(change, &caller).await.map(drop)
        })
    }

    /// Returns whether all of a user's credentials match `password`. This allows guessing, so it is audited and
    /// requires the permission to replace the password. It also works while security is disabled.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn check_user_password(
        &self,
        context: &RequestContext,
        name: String,
        password: SecretText,
    ) -> BoxFuture<'_, Result<bool, ApiError>> {
        let admitted = self.admit(context, Operation::CheckPassword, &[CLUSTER_RESOURCE]);
        let audited = [user_path(&name)];
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, audited)), async move {
            validate_password(&password)?;
            let Some(user) = self.security().users.get(&name).cloned() else { return Ok(false) };
            let compare = move || {
                !user.verifiers.is_empty()
                    && user
                        .verifiers
                        .chunk_by(|a, b| a.hash == b.hash)
                        .all(|forms| forms.iter().any(|stored| stored.matches_password(&password.0)))
            };
            Ok(self.deps().env.io.run(compare).await)
        })
    }

    /// Applies `change` to a user, preserving concurrent changes to the other fields.
    async fn save_user(
        &self,
        change: UserChange,
        caller: &RequestContext,
    ) -> Result<UserDescription, ApiError> {
        let UserChange { name, roles, password, exists } = change;
        validate_principal_name(&name)?;
        roles.iter().flatten().try_for_each(|role| validate_principal_name(role))?;
        let password = match password {
            Some(password) => {
                validate_password(&password)?;
                Some((self.new_password_stamp(), self.derive_verifiers(vec![password]).await))
            }
            None => None,
        };
        let edit = |existing| {
            let mut user = match (existing, exists) {
                (Some(SecurityEntry::User(user)), true) => user,
                (None, false) => {
                    let (stamp, created_ms) = (self.new_password_stamp(), self.now_ms());
                    User { stamp, verifiers: Vec::new(), roles: Vec::new(), created_ms }
                }
                (_, false) => {
                    let message = format!("user {name:?} already exists");
                    return Err(ApiError::new(ErrorCode::UserExists, message));
                }
                (_, true) => return Err(unknown_user(&name)),
            };
            if let Some(roles) = &roles {
                user.roles.clone_from(roles);
            }
            if let Some((stamp, verifiers)) = &password {
                (user.stamp, user.verifiers) = (*stamp, verifiers.clone());
            }
            Ok(Some(SecurityEntry::User(user)))
        };
        match self.edit_security_entry(&user_path(&name), edit, caller).await? {
            Some(SecurityEntry::User(user)) => Ok(describe_user(&name, &user)),
            _ => Err(unknown_user(&name)),
        }
    }

    /// Replaces the entry at `path` with the result of `edit`, using compare-and-swap and retrying on
    /// conflict. `None` means that the entry is absent.
    pub(crate) async fn edit_security_entry(
        &self,
        path: &str,
        edit: impl Fn(Option<SecurityEntry>) -> Result<Option<SecurityEntry>, ApiError> + Send + Sync,
        caller: &RequestContext,
    ) -> Result<Option<SecurityEntry>, ApiError> {
        let deadline = caller.deadline;
        for _ in 0..MAX_UPDATE_ATTEMPTS {
            let existing = self.deps().metadata.image().security_entries.get(path).cloned();
            let entry: Option<SecurityEntry> =
                existing.as_ref().and_then(|text| serde_json::from_str(&text.0).ok());
            let edited = edit(entry.clone())?;
            if edited == entry {
                return Ok(edited);
            }
            let expected =
                existing.map_or(SecurityEntryPrecondition::Absent, SecurityEntryPrecondition::Equals);
            let text = edited.as_ref().map(serialize_entry);
            match self
                .commit_security_changes_as(
                    Some(caller),
                    vec![SecurityEntryWrite { key: path.to_owned(), text, expected }],
                    deadline,
                )
                .await
            {
                // The entry was modified concurrently.
                Err(error) if error.code == ErrorCode::UserExists => {
                    self.deps().metadata.refresh(deadline).await?;
                }
                saved => return saved.map(|()| edited),
            }
        }
        Err(ApiError::new(
            ErrorCode::Conflict,
            format!("failed to update {path:?}: too many concurrent modifications"),
        ))
    }

    /// Deletes a user, along with their API keys and the allow ACLs that name them. Their connections are closed
    /// within seconds.
    ///
    /// # Errors
    /// `UnknownUser`.
    pub fn delete_user(&self, context: &RequestContext, name: String) -> BoxFuture<'_, Result<(), ApiError>> {
        let (caller, deadline) = (context.clone(), context.deadline);
        let admitted = self.admit(context, Operation::DeleteUser, &[CLUSTER_RESOURCE]);
        let audited = || self.audited_paths(self.user_deletion_changes(&name));
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, audited())), async move {
            if !self.security().users.contains_key(&name) {
                return Err(unknown_user(&name));
            }
            self.check_owner(caller.required_owner.as_deref(), &crate::ClaimKind::User.named(&name))?;
            self.commit_security_changes_as(Some(&caller), self.user_deletion_changes(&name), deadline).await
        })
    }

    /// The paths of the entries that `changes` write, and of the deny ACLs that users inherit through them.
    fn audited_paths(&self, mut changes: Vec<SecurityEntryWrite>) -> Vec<String> {
        changes.extend(self.inherited_denials(&changes, &|_| true));
        changes.into_iter().take(MAX_ACLS_PER_REQUEST).map(|change| change.key).collect()
    }

    /// The changes that delete a user, their API keys and their allow ACLs. Deny ACLs stay, because a certificate or
    /// an access token can still present the name.
    pub(crate) fn user_deletion_changes(&self, name: &str) -> Vec<SecurityEntryWrite> {
        let security = self.security();
        let keys = security.api_keys.iter().filter(|(_, key)| key.user == name);
        let keys = keys.map(|(id, _)| remove_entry(api_key_path(id), SecurityEntryPrecondition::Any));
        let rules = security.acls.values().filter(|rule| rule.allow && rule.principal == name);
        let rules = rules.map(|rule| remove_entry(acl_path(rule), SecurityEntryPrecondition::Any));
        let user = remove_entry(user_path(name), SecurityEntryPrecondition::Present);
        std::iter::once(user).chain(keys).chain(rules).collect()
    }

    /// Lists all users.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_users(&self, context: &RequestContext) -> Result<Vec<UserDescription>, ApiError> {
        self.admit(context, Operation::ListUsers, &[CLUSTER_RESOURCE])?;
        Ok(self.security().users.iter().map(|(name, user)| describe_user(name, user)).collect())
    }

    /// Adds or removes ACLs. Returns those that were actually added or removed, with their IDs.
    ///
    /// # Errors
    /// `InvalidRequest`; `Conflict` for the removal of a built-in ACL, or if the caller would be locked out.
    pub fn alter_acls(
        &self,
        context: &RequestContext,
        rules: Vec<AclRule>,
        add: bool,
    ) -> BoxFuture<'_, Result<Vec<(String, AclRule)>, ApiError>> {
        let (caller, deadline) = (context.clone(), context.deadline);
        let admitted = self.admit(context, Operation::ChangeRules, &[CLUSTER_RESOURCE]);
        let audited: Vec<String> = rules.iter().take(MAX_ACLS_PER_REQUEST).map(acl_path).collect();
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, audited)), async move {
            if !(1..=MAX_ACLS_PER_REQUEST).contains(&rules.len()) {
                return Err(invalid(
                    "a request must contain 1 to 1,000 ACLs",
                    "split larger changes into several requests",
                ));
            }
            // Validate only additions, so that ACLs accepted by older versions can still be removed.
            if add {
                rules.iter().try_for_each(validate_acl)?;
                if rules.iter().any(|rule| AclOperation::KAFKA_SPECIFIC.contains(&rule.permission)) {
                    let message = "Kafka-specific permissions are not available until the cluster upgrade \
                        is finalized";
                    let level = match rules.iter().any(|rule| rule.permission == AclOperation::ClusterAction) {
                        true => feature_level::KAFKA_SECURITY_ENTRIES,
                        false => feature_level::KAFKA_ACL_OPERATIONS,
                    };
                    self.require_feature_level(level, message, deadline).await?;
                }
                if rules.iter().any(|rule| rule.kind == ResourceKind::Subject) {
                    let message = "ACLs on schema subjects are not available until the cluster upgrade is \
                        finalized";
                    self.require_feature_level(feature_level::SCHEMAS, message, deadline).await?;
                }
                let is_for_settings = |rule: &&AclRule| {
                    matches!(rule.permission, AclOperation::DescribeConfigs | AclOperation::AlterConfigs)
                };
                if rules.iter().filter(is_for_settings).any(|rule| rule.kind != ResourceKind::Topic) {
                    let message =
                        "ACLs for the settings of brokers and groups are not available until the cluster \
                         upgrade is finalized";
                    self.require_feature_level(feature_level::CONFIG_ACLS, message, deadline).await?;
                }
            }
            let security = self.security();
            let by_id: BTreeMap<String, AclRule> =
                rules.into_iter().map(|rule| (acl_id(&rule), rule)).collect_map();
            let changed = by_id.into_iter().filter(|(id, _)| security.acls.contains_key(id) != add);
            let changed: Vec<(String, AclRule)> = changed.collect();
            let mut removed = changed.iter().filter_map(|(id, _)| security.acls.get(id));
            if let Some(rule) = removed.find(|rule| is_built_in_acl(rule)) {
                let message = format!("the ACL \"{rule}\" is built in and cannot be removed");
                return Err(ApiError::new(ErrorCode::Conflict, message)
                    .hint("to restrict a user, remove the admin role from that user"));
            }
            let change = |(_, rule): &(String, AclRule)| SecurityEntryWrite {
                key: acl_path(rule),
                text: add.then(|| serialize_entry(&SecurityEntry::Rule(rule.clone()))),
                expected: SecurityEntryPrecondition::Any,
            };
            if !changed.is_empty() {
                self.commit_security_changes_as(Some(&caller), changed.iter().map(change).collect(), deadline).await?;
            }
            Ok(changed)
        })
    }

    /// Lists all ACLs with their IDs.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_acls(&self, context: &RequestContext) -> Result<Vec<(String, AclRule)>, ApiError> {
        self.admit(context, Operation::ListRules, &[CLUSTER_RESOURCE])?;
        let security = self.security();
        let rules = security.acls.iter().map(|(id, rule)| (id.clone(), AclRule::clone(rule)));
        let mut rules: Vec<(String, AclRule)> = rules.collect();
        rules.sort_by(|(_, a), (_, b)| a.cmp(b));
        Ok(rules)
    }

    /// Evaluates the ACLs for a user and a resource. Also returns whether the user is stored in the cluster,
    /// which users of certificates and OIDC tokens need not be.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn test_permission(
        &self,
        context: &RequestContext,
        request: &CheckPermissionRequest,
    ) -> Result<(AuthorizationDecision, bool), ApiError> {
        self.admit(context, Operation::CheckRight, &[CLUSTER_RESOURCE])?;
        let CheckPermissionRequest { user, permission, kind, name } = request;
        validate_resource_name(*kind, name, false)?;
        let security = self.security();
        let tls = self.deps().tls.as_ref().filter(|_| !security.users.contains_key(user));
        let (user, roles) = match tls.and_then(|tls| tls.user_for_subject(user)) {
            Some(short_name) => (short_name, subject_principals(user)),
            None => (user.clone(), Vec::new()),
        };
        let login = AuthenticatedUser {
            name: user.clone(),
            auth_method: AuthMethod::Certificate,
            expires_ms: None,
            roles,
        };
        let user_context = RequestContext { principal: Principal::User(login.into()), ..context.clone() };
        Ok((
            self.evaluate_acls(&security, &user_context, (*permission, *kind), name),
            security.users.contains_key(&user),
        ))
    }

    /// Describes the caller. The name is empty if the caller is not authenticated.
    ///
    /// # Errors
    /// `LoginExpired`.
    pub fn who_am_i(&self, context: &RequestContext) -> Result<UserDescription, ApiError> {
        self.admit(context, Operation::WhoAmI, &[])?;
        let name = context.principal.name();
        let mut caller =
            self.security().users.get(name).map(|user| describe_user(name, user)).unwrap_or_default();
        name.clone_into(&mut caller.name);
        if let Principal::User(login) = &context.principal {
            caller.roles.extend(
                login.roles.iter().filter_map(|role| role.strip_prefix(ROLE_PREFIX)).map(str::to_owned),
            );
        }
        Ok(caller)
    }

    /// The caller's permissions on a resource or, if `name` is empty, on at least one resource of this kind.
    ///
    /// # Errors
    /// `LoginExpired`.
    pub fn list_own_permissions(
        &self,
        context: &RequestContext,
        kind: ResourceKind,
        name: &str,
    ) -> Result<Vec<AclOperation>, ApiError> {
        self.admit(context, Operation::ListOwnRights, &[])?;
        let security = self.security();
        let is_granted = |permission: &AclOperation| {
            !self.is_security_enabled()
                || if name.is_empty() {
                    self.is_allowed_on_any(&security, context, (*permission, kind))
                } else {
                    self.evaluate_acls(&security, context, (*permission, kind), name).allowed
                }
        };
        Ok(AclOperation::NATIVE
            .into_iter()
            .filter(|permission| *permission != AclOperation::All)
            .filter(is_granted)
            .collect())
    }

    /// Fails unless the caller may read this broker's metrics.
    ///
    /// # Errors
    /// `LoginRequired`, `Denied`.
    pub fn authorize_metrics(&self, context: &RequestContext) -> Result<(), ApiError> {
        self.admit(context, Operation::ReadMetrics, &[CLUSTER_RESOURCE]).map(drop)
    }

    pub(crate) fn random_secret(&self) -> [u8; 32] {
        self.deps().env.random.bytes()
    }

    pub(crate) fn new_password_stamp(&self) -> u64 {
        self.deps().env.random.uuid().as_u64_pair().1
    }

    /// Derives a SCRAM verifier from each form of a password, for each hash algorithm.
    pub(crate) async fn derive_verifiers(&self, forms: Vec<SecretText>) -> Vec<Verifier> {
        let salts = [Hash::Sha256, Hash::Sha512].map(|hash| (hash, self.random_secret()));
        let derive = move || {
            let mut verifiers = Vec::new();
            for (hash, salt) in salts {
                let salt = salt.get(..SALT_BYTES).unwrap_or_default();
                verifiers
                    .extend(forms.iter().map(|form| Verifier::new(hash, &form.0, salt.to_vec(), ITERATIONS)));
            }
            verifiers
        };
        self.deps().env.io.run(derive).await
    }

    /// Commits changes to the security entries, first creating the session signing key if it does not exist.
    pub(crate) async fn commit_security_changes(
        &self,
        changes: Vec<SecurityEntryWrite>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        self.commit_security_changes_as(None, changes, deadline).await
    }

    /// Like [`Self::commit_security_changes`], but also rejects changes that would lock out `caller`, and adds the
    /// deny ACLs that users inherit.
    pub(super) async fn commit_security_changes_as(
        &self,
        caller: Option<&RequestContext>,
        mut changes: Vec<SecurityEntryWrite>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        self.require_security_support(deadline).await?;
        if self.security().signing_key.is_none() {
            let signing_key = put_entry(
                SIGNING_KEY_PATH.to_owned(),
                &SecurityEntry::SigningKey(SessionSigningKey::new(self.random_secret())),
                SecurityEntryPrecondition::Absent,
            );
            match self.propose_metadata(Command::UpdateSecurity(vec![signing_key]), deadline).await {
                // Another broker created the signing key first.
                Err(error) if error.code == ErrorCode::UserExists => {}
                result => drop(result?),
            }
        }
        let guard = self.security_update_lock.lock().await;
        if caller.is_some() {
            changes.extend(self.inherited_denials(&changes, &|_| true));
        }
        // The preconditions are read first, so that they also cover a change during the checks.
        let preconditions =
            caller.map(|caller| self.caller_preconditions(caller, &changes)).unwrap_or_default();
        self.check_admin_remains(&changes)?;
        if let Some(caller) = caller {
            self.check_caller_remains_admin(caller, &changes)?;
        }
        changes.extend_from_slice(&preconditions);
        let result = self.propose_metadata(Command::UpdateSecurity(changes), deadline).await;
        drop(guard);
        if let Err(error) = result {
            if matches!(error.code, ErrorCode::UserExists | ErrorCode::UnknownUser) {
                self.check_caller_unchanged(&preconditions, deadline).await?;
            }
            return Err(error);
        }
        self.deps().metadata.wait_for_propagation().await;
        Ok(())
    }

    /// The security state that would result from these changes.
    pub(crate) fn security_after(&self, changes: &[SecurityEntryWrite]) -> SecurityState {
        self.security().with_changes(changes.iter().map(|change| (change.key.as_str(), change.text.as_ref())))
    }

    pub(crate) async fn require_security_support(&self, deadline: Instant) -> Result<(), ApiError> {
        self.require_feature_level(
            feature_level::SECURITY,
            "user management is not available until the cluster upgrade is finalized",
            deadline,
        )
        .await
    }
}

pub(crate) fn unknown_user(name: &str) -> ApiError {
    let truncated: String = name.chars().take(60).collect();
    ApiError::new(ErrorCode::UnknownUser, format!("user {truncated:?} does not exist"))
}

fn describe_user(name: &str, user: &User) -> UserDescription {
    let mut scram_credentials: Vec<_> =
        user.verifiers.iter().map(|stored| (stored.hash, stored.iterations)).collect();
    scram_credentials.dedup();
    UserDescription {
        name: name.to_owned(),
        roles: user.roles.clone(),
        created_ms: user.created_ms,
        has_password: !user.verifiers.is_empty(),
        scram_credentials,
    }
}
