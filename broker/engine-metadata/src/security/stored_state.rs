//! The cluster's stored security state: users, ACLs, API keys, quotas and revoked sessions, each stored as
//! JSON under its own path.
//!
//! The metadata group treats the entries as opaque text, so that brokers of different versions agree on them.
//! A broker ignores entries that it does not understand.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::{constant_time, digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use wire::scram::Verifier;

use super::acl::{AclIndex, AclRule, ROLE_PREFIX};
use super::quota::{Quota, QuotaKind, Quotas};
use crate::chunked_map::ChunkedMap;
use crate::metadata::secret_text::SecretText;

/// The prefix of every API key, so that people and secret scanners can recognize one.
pub const API_KEY_PREFIX: &str = "altair_key_";
/// The prefix of every session token.
pub const SESSION_PREFIX: &str = "altair_session_";
/// Lifetime of a session, in milliseconds.
pub const SESSION_TTL_MS: i64 = 12 * 3_600_000;

/// A stored user account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// A random value that changes with each password change, which invalidates all earlier sessions.
    pub stamp: u64,
    /// The SCRAM verifiers, sorted by hash algorithm. Empty if the user has no password. An algorithm has two,
    /// with the same salt, if the password is valid with and without a trailing line break.
    pub verifiers: Vec<Verifier>,
    /// The user's roles, without the `role:` prefix.
    #[serde(default)]
    pub roles: Vec<String>,
    /// Creation time, as Unix time in milliseconds.
    pub created_ms: i64,
}

/// A stored API key, with which an application authenticates as a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// The user that the key authenticates as.
    pub user: String,
    /// The base64-encoded SHA-256 digest of the key. The key has 256 random bits, so it cannot be
    /// brute-forced.
    pub digest: String,
    /// Creation time, as Unix time in milliseconds.
    pub created_ms: i64,
    /// Expiry time, as Unix time in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<i64>,
    /// A free-form note from the key's owner.
    #[serde(default)]
    pub note: String,
    /// True for the initial administrator's bootstrap key, which is valid only until that user has a
    /// password.
    #[serde(default)]
    #[serde(rename = "is_first")]
    pub is_bootstrap: bool,
}

/// A session that was revoked by logging out before it expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedSession {
    /// The user that the session belonged to.
    pub user: String,
    /// The latest time at which the session expires, as Unix time in milliseconds. The revocation is kept until
    /// then.
    pub until_ms: i64,
}

/// The cluster-wide HMAC key that signs session tokens, so that any broker can verify a token issued by
/// another.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionSigningKey(String);

impl fmt::Debug for SessionSigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey")
    }
}

impl SessionSigningKey {
    /// Creates a key from random bytes.
    #[must_use]
    pub fn new(random: [u8; 32]) -> Self {
        Self(BASE64.encode(random))
    }

    /// Computes an HMAC over `text`, domain-separated by `purpose`. Only brokers of this cluster can compute
    /// it.
    #[must_use]
    pub fn mac(&self, purpose: &str, text: &str) -> Vec<u8> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes());
        hmac::sign(&key, format!("{purpose}\0{text}").as_bytes()).as_ref().to_vec()
    }

    /// Issues a signed session token for a user who has logged in. A random `nonce` distinguishes logins in the
    /// same millisecond, so that a logout ends only one of them.
    #[must_use]
    pub fn issue_session(&self, user: &str, stamp: u64, until_ms: i64, nonce: u64) -> String {
        let payload = format!("{stamp:x}.{until_ms}.{}.{nonce:x}", BASE64.encode(user));
        let mac = BASE64.encode(self.mac("session", &payload));
        format!("{SESSION_PREFIX}{payload}.{mac}")
    }

    /// Verifies a session token's signature, and returns its user, password stamp and expiry time.
    #[must_use]
    pub fn verify_session(&self, text: &str) -> Option<(String, u64, i64)> {
        let (payload, mac) = text.strip_prefix(SESSION_PREFIX)?.rsplit_once('.')?;
        let mac = BASE64.decode(mac).ok()?;
        constant_time::verify_slices_are_equal(&mac, &self.mac("session", payload)).ok()?;
        let mut fields = payload.split('.');
        let stamp = u64::from_str_radix(fields.next()?, 16).ok()?;
        let until_ms = fields.next()?.parse().ok()?;
        let user = String::from_utf8(BASE64.decode(fields.next()?).ok()?).ok()?;
        Some((user, stamp, until_ms))
    }
}

/// One entry of the stored security state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecurityEntry {
    /// A user, stored at `user/NAME`.
    User(User),
    /// An ACL, stored at `rule/ID`.
    Rule(AclRule),
    /// An API key, stored at `key/ID`.
    Key(ApiKey),
    /// The session signing key, stored at `seal`.
    #[serde(rename = "seal")]
    SigningKey(SessionSigningKey),
    /// A quota, stored at `quota/KIND/NAME`.
    Quota(Quota),
    /// A revoked session, stored at `ended/ID`.
    #[serde(rename = "ended")]
    Revoked(RevokedSession),
    /// The time since which idempotency keys are scoped per user, as Unix time in milliseconds. Stored at
    /// `keys-own`.
    #[serde(rename = "keys_own")]
    PerUserKeysSince(i64),
}

/// Path of the entry that records since when idempotency keys are scoped per user.
pub const PER_USER_KEYS_PATH: &str = "keys-own";

/// Path of the session signing key's entry.
pub const SIGNING_KEY_PATH: &str = "seal";

/// Returns the path of a user's entry.
#[must_use]
pub fn user_path(name: &str) -> String {
    format!("user/{name}")
}

/// Returns the path of an API key's entry.
#[must_use]
pub fn api_key_path(id: &str) -> String {
    format!("key/{id}")
}

/// Returns the path of a revoked session's entry.
#[must_use]
pub fn revoked_session_path(id: &str) -> String {
    format!("ended/{id}")
}

/// The pseudo session ID of a user's revocation cutoff, which revokes all of their sessions with the same or
/// an earlier [`RevokedSession::until_ms`]. No real session ID starts with `@`.
#[must_use]
pub fn revocation_cutoff_id(user: &str) -> String {
    format!("@{user}")
}

/// The ID under which a session is revoked. It is a digest, so it does not reveal the token.
#[must_use]
pub fn session_id(session: &str) -> String {
    key_digest(session).chars().take(22).collect()
}

/// Returns the path of a quota's entry.
#[must_use]
pub fn quota_path(kind: QuotaKind, name: &str) -> String {
    format!("quota/{}/{name}", kind.name())
}

/// Returns the path of an ACL's entry. Identical ACLs have the same path.
#[must_use]
pub fn acl_path(rule: &AclRule) -> String {
    format!("rule/{}", acl_id(rule))
}

/// An ACL's ID, which is derived from its content and used to delete it.
#[must_use]
pub fn acl_id(rule: &AclRule) -> String {
    let text = serde_json::to_string(rule).unwrap_or_default();
    digest::digest(&digest::SHA256, text.as_bytes())
        .as_ref()
        .iter()
        .take(6)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// The base64-encoded SHA-256 digest of an API key or session token.
#[must_use]
pub fn key_digest(key: &str) -> String {
    BASE64.encode(digest::digest(&digest::SHA256, key.as_bytes()))
}

/// A copy-on-write map by name. Unchanged values are shared between copies.
type CopyOnWriteNameMap<T> = Arc<ChunkedMap<String, Arc<T>>>;

/// The parsed security state of the cluster.
#[derive(Debug, Clone, Default)]
pub struct SecurityState {
    /// Users by name.
    pub users: CopyOnWriteNameMap<User>,
    /// ACLs by ID.
    pub acls: CopyOnWriteNameMap<AclRule>,
    /// API keys by ID.
    pub api_keys: CopyOnWriteNameMap<ApiKey>,
    /// Revoked sessions by ID.
    pub revoked_sessions: CopyOnWriteNameMap<RevokedSession>,
    /// The time since which idempotency keys are scoped per user, as Unix time in milliseconds. Set only on
    /// clusters that were upgraded to per-user keys.
    pub per_user_keys_since_ms: Option<i64>,
    /// The session signing key. It exists as soon as there is a user.
    pub signing_key: Option<SessionSigningKey>,
    /// The ACLs, indexed for authorization.
    pub acl_index: AclIndex,
    /// All quotas.
    pub quotas: Quotas,
    /// The roles of each user, prefixed with `role:`.
    pub roles: CopyOnWriteNameMap<Vec<String>>,
}

/// Compares two sets of raw entries. Returns each changed path with its new text, or `None` if it was
/// removed.
#[must_use]
pub fn diff_entries<'t>(
    before: &'t ChunkedMap<String, SecretText>,
    after: &'t ChunkedMap<String, SecretText>,
) -> Vec<(&'t str, Option<&'t SecretText>)> {
    after.changes_since(before, |a, b| a == b).map(|change| (change.key.as_str(), change.after)).collect()
}

fn set<T>(all: &mut CopyOnWriteNameMap<T>, id: &str, value: T) {
    Arc::make_mut(all).insert(id.to_owned(), Arc::new(value));
}

fn unset<T>(all: &mut CopyOnWriteNameMap<T>, id: &str) -> Option<Arc<T>> {
    if all.contains_key(id) { Arc::make_mut(all).remove(id) } else { None }
}

impl SecurityState {
    /// The entry at `path` as JSON for the audit log, without any secrets.
    #[must_use]
    pub fn redacted_entry(&self, path: &str) -> Value {
        let Some((kind, id)) = path.split_once('/') else { return Value::Null };
        let value = match kind {
            "user" => self.users.get(id).map(|user| {
                json!({ "roles": user.roles, "has_password": !user.verifiers.is_empty(), "stamp": format!("{:x}", user.stamp) })
            }),
            "rule" => self.acls.get(id).map(|rule| Value::String(rule.to_string())),
            "key" => self.api_keys.get(id).map(
                |key| json!({ "user": key.user, "note": key.note, "expires_ms": key.expires_ms }),
            ),
            "quota" => self.quotas.get(id).and_then(|quota| serde_json::to_value(quota).ok()),
            _ => None,
        };
        value.unwrap_or_default()
    }

    /// Returns a copy with the changed entries applied. Unchanged entries are not parsed again.
    #[must_use]
    pub fn with_changes<'t>(
        &self,
        changes: impl IntoIterator<Item = (&'t str, Option<&'t SecretText>)>,
    ) -> Self {
        let mut state = self.clone();
        for (path, text) in changes {
            if let Some(rule) = state.remove_entry(path) {
                state.acl_index.remove(&rule);
            }
            let Some(text) = text else { continue };
            let id = path.split_once('/').map_or("", |(_, id)| id);
            match serde_json::from_str(&text.0) {
                Ok(SecurityEntry::User(user)) => {
                    let roles = user.roles.iter().map(|role| format!("{ROLE_PREFIX}{role}")).collect();
                    set(&mut state.roles, id, roles);
                    set(&mut state.users, id, user);
                }
                Ok(SecurityEntry::Rule(rule)) => {
                    let rule = Arc::new(rule);
                    state.acl_index.add(rule.clone());
                    if let Some(replaced) = Arc::make_mut(&mut state.acls).insert(id.to_owned(), rule) {
                        state.acl_index.remove(&replaced);
                    }
                }
                Ok(SecurityEntry::Key(key)) => set(&mut state.api_keys, id, key),
                Ok(SecurityEntry::Revoked(revoked)) => set(&mut state.revoked_sessions, id, revoked),
                Ok(SecurityEntry::SigningKey(signing_key)) => state.signing_key = Some(signing_key),
                Ok(SecurityEntry::PerUserKeysSince(since_ms)) => {
                    state.per_user_keys_since_ms = Some(since_ms)
                }
                Ok(SecurityEntry::Quota(quota)) => state.quotas.insert(quota),
                // The entry was written by a newer broker.
                Err(_) => tracing::debug!(at = %path, "ignoring unrecognized security entry"),
            }
        }
        state
    }

    /// Removes the entry at `path`, and returns it if it was an ACL.
    fn remove_entry(&mut self, path: &str) -> Option<Arc<AclRule>> {
        if path == SIGNING_KEY_PATH {
            self.signing_key = None;
        }
        let (kind, id) = path.split_once('/')?;
        match kind {
            "user" => {
                unset(&mut self.roles, id);
                unset(&mut self.users, id);
            }
            "rule" => return unset(&mut self.acls, id),
            "key" => _ = unset(&mut self.api_keys, id),
            "ended" => _ = unset(&mut self.revoked_sessions, id),
            "quota" => self.quotas.remove(id),
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::security::acl::{AclOperation, ResourceKind, WILDCARD};

    #[test]
    fn session_token_verifies_only_with_same_key_and_unmodified() {
        let signing_key = SessionSigningKey::new([7; 32]);
        let session = signing_key.issue_session("alice.b", 0xab, 99, 1);
        assert_eq!(signing_key.verify_session(&session), Some(("alice.b".into(), 0xab, 99)));
        assert_eq!(SessionSigningKey::new([8; 32]).verify_session(&session), None);
        for index in SESSION_PREFIX.len()..session.len() {
            let mut tampered = session.clone().into_bytes();
            tampered[index] = if tampered[index] == b'x' { b'y' } else { b'x' };
            let tampered = String::from_utf8(tampered).unwrap();
            // The last base64 character may contain unused bits.
            assert!(signing_key.verify_session(&tampered).is_none() || index + 1 == session.len(), "{index}");
        }
        assert!(!format!("{signing_key:?}").contains("Bw"));
    }

    #[test]
    fn logins_in_the_same_millisecond_have_different_sessions() {
        let signing_key = SessionSigningKey::new([7; 32]);
        let id = |nonce| session_id(&signing_key.issue_session("alice", 0xab, 99, nonce));
        assert_ne!(id(1), id(2));
    }

    #[test]
    fn session_token_without_a_nonce_is_valid() {
        let (signing_key, payload) = (SessionSigningKey::new([7; 32]), "ab.99.YQ");
        let session =
            format!("{SESSION_PREFIX}{payload}.{}", BASE64.encode(signing_key.mac("session", payload)));
        assert_eq!(signing_key.verify_session(&session), Some(("a".into(), 0xab, 99)));
    }

    #[test]
    fn unknown_entry_from_newer_broker_is_ignored() {
        let rule = AclRule {
            principal: "alice".into(),
            kind: ResourceKind::Topic,
            name: "orders".into(),
            prefix: false,
            permission: AclOperation::Read,
            allow: true,
            host: WILDCARD.into(),
        };
        let text = SecretText(serde_json::to_string(&SecurityEntry::Rule(rule.clone())).unwrap());
        let unknown = SecretText(r#"{"passkey":{"id":7}}"#.into());
        let state = SecurityState::default()
            .with_changes([(&*acl_path(&rule), Some(&text)), ("passkey/1", Some(&unknown))]);
        assert_eq!(state.acls.values().map(|rule| (**rule).clone()).collect::<Vec<_>>(), [rule]);
        assert!(state.users.is_empty());
    }

    #[test]
    fn quota_is_found_and_removed_by_its_path() {
        let [user, client] = [QuotaKind::User, QuotaKind::Client].map(|kind| {
            SecretText(serde_json::to_string(&SecurityEntry::Quota(Quota::new(kind, "a/b".into()))).unwrap())
        });
        let changes =
            [("quota/user/a/b", Some(&user)), ("quota/client/a/b", Some(&client)), ("quota/user/a/b", None)];
        let state = SecurityState::default().with_changes(changes);
        assert_eq!(state.redacted_entry("quota/user/a/b"), Value::Null);
        assert_eq!(state.redacted_entry("quota/client/a/b")["kind"], "client");
        assert!(state.with_changes([("quota/client/a/b", None)]).quotas.is_empty());
    }

    fn entry(seed: u8, value: u8) -> (String, SecretText) {
        let principal = ["alice", "role:ops", "*"][usize::from(value % 3)].to_owned();
        let (path, entry) = match seed % 5 {
            0 => {
                let user =
                    User { stamp: value.into(), verifiers: vec![], roles: vec![principal], created_ms: 0 };
                (user_path(&format!("user{seed}")), SecurityEntry::User(user))
            }
            1 => {
                let key = ApiKey {
                    user: principal,
                    digest: String::new(),
                    created_ms: 0,
                    expires_ms: None,
                    note: String::new(),
                    is_bootstrap: false,
                };
                (api_key_path(&seed.to_string()), SecurityEntry::Key(key))
            }
            2 => {
                let quota = Quota {
                    kind: QuotaKind::User,
                    name: seed.to_string(),
                    produced: Some(value.into()),
                    fetched: None,
                    requests: None,
                    connections: None,
                    request_time_us: None,
                };
                (quota_path(quota.kind, &quota.name), SecurityEntry::Quota(quota))
            }
            _ => {
                let (kind, permission, name) =
                    (ResourceKind::Topic, AclOperation::Read, format!("t{}", seed % 7));
                let rule = AclRule {
                    principal,
                    kind,
                    name,
                    prefix: seed.is_multiple_of(2),
                    permission,
                    allow: !value.is_multiple_of(4),
                    host: WILDCARD.into(),
                };
                (format!("rule/{seed}"), SecurityEntry::Rule(rule))
            }
        };
        (path, SecretText(serde_json::to_string(&entry).unwrap()))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]
        #[test]
        fn incremental_update_equals_full_parse(
            before in prop::collection::vec((0..40_u8, any::<u8>()), 0..30),
            after in prop::collection::vec((0..40_u8, any::<u8>()), 0..30),
        ) {
            let texts = |all: Vec<(u8, u8)>| -> ChunkedMap<_, _> {
                all.into_iter().map(|(at, value)| entry(at, value)).collect()
            };
            let (before, after, empty) = (texts(before), texts(after), ChunkedMap::default());
            let changed = diff_entries(&before, &after);
            let same = after.iter().filter(|(at, text)| before.get(at.as_str()) == Some(*text)).count();
            prop_assert!(changed.iter().filter(|(_, text)| text.is_some()).count() == after.len() - same);
            let incremental = SecurityState::default().with_changes(diff_entries(&empty, &before)).with_changes(changed);
            let full = SecurityState::default().with_changes(diff_entries(&empty, &after));
            prop_assert_eq!(format!("{incremental:?}"), format!("{full:?}"));
        }
    }
}
