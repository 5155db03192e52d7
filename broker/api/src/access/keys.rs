//! Management of API keys, with which applications authenticate as a user. User-facing text calls them API
//! tokens.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use engine::metadata::command::Expected;
use engine::metadata::secret_text::SecretText;
use engine::security::{Entry, KEY, Key, key_at, key_digest};
use futures::future::BoxFuture;
use wire::api_error::ApiError;

use crate::access::Access;
use crate::access::rights::CLUSTER;
use crate::access::users::{put, remove, unknown};
use crate::invalid;
use crate::{Operation, Principal, Proof, RequestContext};

/// Maximum number of unexpired API keys per user.
const KEYS_MAX: usize = 1_000;
/// Maximum length of an API key's note, in bytes.
const NOTE_BYTES_MAX: usize = 1_000;

/// The non-secret attributes of an API key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDescription {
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
pub struct CreateKeyRequest {
    /// The user that the key authenticates as.
    pub user: String,
    /// The key's lifetime, or `None` if it never expires.
    pub lasts: Option<Duration>,
    /// A free-form note from the key's owner.
    pub note: String,
}

impl RequestContext {
    /// True if the caller is `user` and did not authenticate with an API key. A leaked key must not be able
    /// to create more credentials.
    pub(crate) fn is_self(&self, user: &str) -> bool {
        match &self.principal {
            Principal::User(login) => login.name == user && !matches!(login.proof, Proof::Key(_)),
            Principal::Anonymous | Principal::Broker => false,
        }
    }
}

impl Access {
    /// Creates an API key. The secret is returned only once, because the cluster stores only its digest.
    ///
    /// # Errors
    /// `UnknownUser`.
    pub fn create_key(
        &self,
        context: &RequestContext,
        request: CreateKeyRequest,
    ) -> BoxFuture<'_, Result<(KeyDescription, SecretText), ApiError>> {
        let deadline = context.deadline;
        let is_own = context.is_self(&request.user);
        let names: &[&str] = if is_own { &[] } else { &[CLUSTER] };
        let admitted = self.admit(context, Operation::CreateKey, names);
        let id = self.parts().seams.random.uuid().simple().to_string().chars().take(12).collect::<String>();
        let about = [key_at(&id)];
        self.serve(admitted.map(|pass| pass.about(self, about)), async move {
            let (vault, now_ms) = (self.vault(), self.now_ms());
            if !vault.users.contains_key(&request.user) {
                return Err(unknown(&request.user));
            }
            if request.note.len() > NOTE_BYTES_MAX {
                return Err(invalid("the API token's note is longer than 1,000 bytes", "shorten the note"));
            }
            let own = vault.keys.iter().filter(|(_, key)| key.user == request.user);
            let (ended, good): (Vec<_>, Vec<_>) =
                own.partition(|(_, key)| key.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms));
            if good.len() >= KEYS_MAX {
                return Err(invalid(
                    "the user has reached the limit of 1,000 API tokens",
                    "delete unused tokens",
                ));
            }
            let (text, key) = self.new_key(&id, &request.user);
            let lasts = request.lasts.map(|lasts| i64::try_from(lasts.as_millis()).unwrap_or(i64::MAX));
            let expires_ms = lasts.map(|lasts| self.now_ms().saturating_add(lasts));
            let key = Key { expires_ms, note: request.note, ..key };
            let made = put(key_at(&id), &Entry::Key(key.clone()), Expected::Nothing);
            let gone = ended.into_iter().map(|(id, _)| remove(key_at(id), Expected::Anything));
            self.secure(std::iter::once(made).chain(gone).collect(), deadline).await?;
            Ok((described(&id, &key), text))
        })
    }

    /// Deletes an API key.
    ///
    /// # Errors
    /// `UnknownUser` if the key does not exist.
    pub fn delete_key(&self, context: &RequestContext, id: String) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        let owner = self.vault().keys.get(&id).map(|key| key.user.clone());
        let is_own = owner.is_some_and(|owner| context.principal.name() == owner);
        let names: &[&str] = if is_own { &[] } else { &[CLUSTER] };
        let admitted = self.admit(context, Operation::DeleteKey, names);
        let about = [key_at(&id)];
        self.serve(admitted.map(|pass| pass.about(self, about)), async move {
            self.secure(vec![remove(key_at(&id), Expected::Something)], deadline).await
        })
    }

    /// Lists all API keys, without their secrets.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_keys(&self, context: &RequestContext) -> Result<Vec<KeyDescription>, ApiError> {
        self.admit(context, Operation::ListKeys, &[CLUSTER])?;
        Ok(self.vault().keys.iter().map(|(id, key)| described(id, key)).collect())
    }

    pub(crate) fn new_key(&self, id: &str, user: &str) -> (SecretText, Key) {
        let text = format!("{KEY}{id}_{}", BASE64.encode(self.secret_bytes()));
        let key = Key {
            user: user.to_owned(),
            digest: key_digest(&text),
            created_ms: self.now_ms(),
            expires_ms: None,
            note: String::new(),
            is_first: false,
        };
        (SecretText(text), key)
    }
}

fn described(id: &str, key: &Key) -> KeyDescription {
    KeyDescription {
        id: id.to_owned(),
        user: key.user.clone(),
        created_ms: key.created_ms,
        expires_ms: key.expires_ms,
        note: key.note.clone(),
    }
}
