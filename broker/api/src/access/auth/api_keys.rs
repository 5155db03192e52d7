//! Management of API keys, with which applications authenticate as a user. User-facing text calls them API
//! tokens.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use engine::metadata::command::SecurityEntryPrecondition;
use engine::metadata::secret_text::SecretText;
use engine::security::{API_KEY_PREFIX, ApiKey, SecurityEntry, api_key_path, key_digest};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::redaction::api_token_id;

use crate::access::AccessLayer;
use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::access::auth::security_admin::{put_entry, remove_entry, unknown_user};
use crate::invalid;
use crate::{AuthMethod, Operation, Principal, RequestContext};

/// Maximum number of unexpired API keys per user.
const MAX_KEYS_PER_USER: usize = 1_000;
/// Maximum length of an API key's note, in bytes.
const NOTE_BYTES_MAX: usize = 1_000;

/// The non-secret attributes of an API key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiKeyDescription {
    /// The key's ID, which is used to delete it.
    pub id: String,
    /// The user that the key authenticates as.
    pub user: String,
    /// Creation time, as Unix time in milliseconds.
    pub created_ms: i64,
    /// Expiry time, as Unix time in milliseconds.
    pub expires_ms: Option<i64>,
    /// A free-form note from the key's owner.
    pub note: String,
}

/// A request to create an API key.
#[derive(Debug, Clone, Default)]
pub struct CreateApiKeyRequest {
    /// The user that the key authenticates as.
    pub user: String,
    /// The key's lifetime, or `None` if it never expires.
    pub ttl: Option<Duration>,
    /// A free-form note from the key's owner.
    pub note: String,
}

impl AccessLayer {
    /// Admits a change of `user`'s credentials. Users need no permission for their own, unless they have authenticated
    /// with an API key, which may have leaked, or would escape a deny ACL that is bound to their certificate or token.
    pub(super) fn admit_credential_change(
        &self,
        context: &RequestContext,
        user: &str,
        admit: impl Fn(&[&str]) -> Result<AdmittedRequestAudit, ApiError>,
    ) -> Result<AdmittedRequestAudit, ApiError> {
        let as_administrator = || admit(&[CLUSTER_RESOURCE]);
        let Principal::User(login) = &context.principal else { return as_administrator() };
        if login.name != user || matches!(login.auth_method, AuthMethod::ApiKey(_)) {
            return as_administrator();
        }
        let security = self.security();
        let Some(restricted) = login.roles.iter().find(|principal| security.acl_index.has_deny(principal))
        else {
            return admit(&[]);
        };
        let restricted = login.certificate_subject().unwrap_or(restricted).trim_start_matches('\0');
        as_administrator().map_err(|error| match error.code {
            ErrorCode::Denied => ApiError::new(
                error.code,
                format!("only an administrator can create credentials for user {user:?}"),
            )
            .reason(format!("the deny ACLs of {restricted} would not apply to them"))
            .hint("ask an administrator for the password or token"),
            _ => error,
        })
    }

    /// Creates an API key. The secret is returned only once, because the cluster stores only its digest.
    ///
    /// # Errors
    /// `UnknownUser`.
    pub fn create_api_key(
        &self,
        context: &RequestContext,
        request: CreateApiKeyRequest,
    ) -> BoxFuture<'_, Result<(ApiKeyDescription, SecretText), ApiError>> {
        let deadline = context.deadline;
        let admitted = self.admit_credential_change(context, &request.user, |names| {
            self.admit(context, Operation::CreateKey, names)
        });
        let id = self.deps().env.random.uuid().simple().to_string().chars().take(12).collect::<String>();
        let audited = [api_key_path(&id)];
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, audited)), async move {
            let (security, now_ms) = (self.security(), self.now_ms());
            if !security.users.contains_key(&request.user) {
                return Err(unknown_user(&request.user));
            }
            if request.note.len() > NOTE_BYTES_MAX {
                return Err(invalid("the API token's note is longer than 1,000 bytes", "shorten the note"));
            }
            let user_keys = security.api_keys.iter().filter(|(_, key)| key.user == request.user);
            let (expired, valid): (Vec<_>, Vec<_>) =
                user_keys.partition(|(_, key)| key.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms));
            if valid.len() >= MAX_KEYS_PER_USER {
                return Err(invalid(
                    "the user has reached the limit of 1,000 API tokens",
                    "delete unused tokens",
                ));
            }
            let (secret, key) = self.generate_api_key(&id, &request.user);
            let ttl = request.ttl.map(|ttl| i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX));
            let expires_ms = ttl.map(|ttl| self.now_ms().saturating_add(ttl));
            let key = ApiKey { expires_ms, note: request.note, ..key };
            let insertion = put_entry(
                api_key_path(&id),
                &SecurityEntry::Key(key.clone()),
                SecurityEntryPrecondition::Absent,
            );
            let removals = expired
                .into_iter()
                .map(|(id, _)| remove_entry(api_key_path(id), SecurityEntryPrecondition::Any));
            self.commit_security_changes(std::iter::once(insertion).chain(removals).collect(), deadline)
                .await?;
            Ok((describe_key(&id, &key), secret))
        })
    }

    /// Deletes an API key, given its ID or the key itself.
    ///
    /// # Errors
    /// `UnknownUser` if the key does not exist.
    pub fn delete_api_key(
        &self,
        context: &RequestContext,
        id: String,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let (caller, deadline) = (context.clone(), context.deadline);
        let id = api_token_id(&id).unwrap_or(&id).to_owned();
        let owner = self.security().api_keys.get(&id).map(|key| key.user.clone());
        // Any other text may be a password, or a part of a token.
        let is_id = owner.is_some() || api_token_id(&format!("{API_KEY_PREFIX}{id}_")) == Some(id.as_str());
        let id = if is_id { id } else { "(invalid ID)".to_owned() };
        let is_own = owner.is_some_and(|owner| context.principal.name() == owner);
        let names: &[&str] = if is_own { &[] } else { &[CLUSTER_RESOURCE] };
        let admitted = self.admit(context, Operation::DeleteKey, names);
        let audited = [api_key_path(&id)];
        self.run_admitted(admitted.map(|audit| audit.with_resources(self, audited)), async move {
            self.commit_security_changes_as(
                Some(&caller),
                vec![remove_entry(api_key_path(&id), SecurityEntryPrecondition::Present)],
                deadline,
            )
            .await
        })
    }

    /// Lists all API keys, without their secrets. A stored user without permission gets only their own.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_api_keys(&self, context: &RequestContext) -> Result<Vec<ApiKeyDescription>, ApiError> {
        let (security, caller) = (self.security(), context.principal.name());
        let names: &[&str] = if security.users.contains_key(caller) { &[] } else { &[CLUSTER_RESOURCE] };
        self.admit(context, Operation::ListKeys, names)?;
        let sees_all = self.is_allowed(context, Operation::ListKeys, CLUSTER_RESOURCE);
        let keys = security.api_keys.iter().filter(|(_, key)| sees_all || key.user == caller);
        Ok(keys.map(|(id, key)| describe_key(id, key)).collect())
    }

    pub(crate) fn generate_api_key(&self, id: &str, user: &str) -> (SecretText, ApiKey) {
        let secret = format!("{API_KEY_PREFIX}{id}_{}", BASE64.encode(self.random_secret()));
        let key = ApiKey {
            user: user.to_owned(),
            digest: key_digest(&secret),
            created_ms: self.now_ms(),
            expires_ms: None,
            note: String::new(),
            is_bootstrap: false,
        };
        (SecretText(secret), key)
    }
}

fn describe_key(id: &str, key: &ApiKey) -> ApiKeyDescription {
    ApiKeyDescription {
        id: id.to_owned(),
        user: key.user.clone(),
        created_ms: key.created_ms,
        expires_ms: key.expires_ms,
        note: key.note.clone(),
    }
}
