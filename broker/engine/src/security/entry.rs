//! The cluster's stored security state: users, ACLs, API keys, quotas and revoked sessions, each stored as
//! JSON under its own path.
//!
//! The metadata group treats the entries as opaque text, so that brokers of different versions agree on them.
//! A broker ignores entries that it does not understand.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use aws_lc_rs::{constant_time, digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use wire::scram::Verifier;

use super::quota::{Quota, QuotaKind, Quotas};
use super::rule::{ROLE, Rule, Rules};
use crate::metadata::secret_text::SecretText;

/// The prefix of every API key, so that people and secret scanners can recognize one.
pub const KEY: &str = "altair_key_";
/// The prefix of every session token.
pub const SESSION: &str = "altair_session_";
/// Lifetime of a session, in milliseconds.
pub const SESSION_MS: i64 = 12 * 3_600_000;

/// A stored user account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// A random value that changes with each password change, which invalidates all earlier sessions.
    pub stamp: u64,
    /// The SCRAM verifiers, one per hash algorithm. Empty if the user has no password.
    pub verifiers: Vec<Verifier>,
    /// The user's roles, without the `role:` prefix.
    #[serde(default)]
    pub roles: Vec<String>,
    /// Creation time, as Unix time in milliseconds.
    pub created_ms: i64,
}

/// A stored API key, with which an application authenticates as a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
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
    pub is_first: bool,
}

/// A session that was revoked by logging out before it expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedSession {
    /// The user that the session belonged to.
    pub user: String,
    /// The session's original expiry time, as Unix time in milliseconds. The revocation is kept until then.
    pub until_ms: i64,
}

/// The cluster-wide HMAC key that signs session tokens, so that any broker can verify a token issued by
/// another.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal(String);

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey")
    }
}

impl Seal {
    /// Creates a key from random bytes.
    #[must_use]
    pub fn new(random: [u8; 32]) -> Self {
        Self(BASE64.encode(random))
    }

    /// Computes an HMAC over `text`, domain-separated by `purpose`. Only brokers of this cluster can compute
    /// it.
    #[must_use]
    pub fn code(&self, what: &str, text: &str) -> Vec<u8> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes());
        hmac::sign(&key, format!("{what}\0{text}").as_bytes()).as_ref().to_vec()
    }

    /// Issues a signed session token for a user who has logged in.
    #[must_use]
    pub fn session(&self, user: &str, stamp: u64, until_ms: i64) -> String {
        let told = format!("{stamp:x}.{until_ms}.{}", BASE64.encode(user));
        let code = BASE64.encode(self.code("session", &told));
        format!("{SESSION}{told}.{code}")
    }

    /// Verifies a session token's signature, and returns its user, password stamp and expiry time.
    #[must_use]
    pub fn open_session(&self, text: &str) -> Option<(String, u64, i64)> {
        let (told, code) = text.strip_prefix(SESSION)?.rsplit_once('.')?;
        let code = BASE64.decode(code).ok()?;
        constant_time::verify_slices_are_equal(&code, &self.code("session", told)).ok()?;
        let mut fields = told.split('.');
        let stamp = u64::from_str_radix(fields.next()?, 16).ok()?;
        let until_ms = fields.next()?.parse().ok()?;
        let user = String::from_utf8(BASE64.decode(fields.next()?).ok()?).ok()?;
        Some((user, stamp, until_ms))
    }
}

/// One entry of the stored security state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    /// A user, stored at `user/NAME`.
    User(User),
    /// An ACL, stored at `rule/ID`.
    Rule(Rule),
    /// An API key, stored at `key/ID`.
    Key(Key),
    /// The session signing key, stored at `seal`.
    Seal(Seal),
    /// A quota, stored at `quota/KIND/NAME`.
    Quota(Quota),
    /// A revoked session, stored at `ended/ID`.
    Ended(EndedSession),
    /// The time since which idempotency keys are scoped per user, as Unix time in milliseconds. Stored at
    /// `keys-own`.
    KeysOwn(i64),
}

/// Path of the entry that records since when idempotency keys are scoped per user.
pub const KEYS_OWN: &str = "keys-own";

/// Path of the session signing key's entry.
pub const SEAL: &str = "seal";

/// Returns the path of a user's entry.
#[must_use]
pub fn user_at(name: &str) -> String {
    format!("user/{name}")
}

/// Returns the path of an API key's entry.
#[must_use]
pub fn key_at(id: &str) -> String {
    format!("key/{id}")
}

/// Returns the path of a revoked session's entry.
#[must_use]
pub fn ended_at(id: &str) -> String {
    format!("ended/{id}")
}

/// The pseudo session ID of a user's revocation cutoff, which revokes all of their sessions that expire no
/// later than it does. No real session ID starts with `@`.
#[must_use]
pub fn ended_before(user: &str) -> String {
    format!("@{user}")
}

/// The ID under which a session is revoked. It is a digest, so it does not reveal the token.
#[must_use]
pub fn session_id(session: &str) -> String {
    key_digest(session).chars().take(22).collect()
}

/// Returns the path of a quota's entry.
#[must_use]
pub fn quota_at(kind: QuotaKind, name: &str) -> String {
    format!("quota/{}/{name}", kind.name())
}

/// Returns the path of an ACL's entry. Identical ACLs have the same path.
#[must_use]
pub fn rule_at(rule: &Rule) -> String {
    format!("rule/{}", rule_id(rule))
}

/// An ACL's ID, which is derived from its content and used to delete it.
#[must_use]
pub fn rule_id(rule: &Rule) -> String {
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
type Shared<T> = Arc<BTreeMap<String, Arc<T>>>;

/// The parsed security state of the cluster.
#[derive(Debug, Clone, Default)]
pub struct Vault {
    /// Users by name.
    pub users: Shared<User>,
    /// ACLs by ID.
    pub rules: Shared<Rule>,
    /// API keys by ID.
    pub keys: Shared<Key>,
    /// Revoked sessions by ID.
    pub ended: Shared<EndedSession>,
    /// The time since which idempotency keys are scoped per user, as Unix time in milliseconds. Set only on
    /// clusters that were upgraded to per-user keys.
    pub keys_own_since_ms: Option<i64>,
    /// The session signing key. It exists as soon as there is a user.
    pub seal: Option<Seal>,
    /// The ACLs, indexed for authorization.
    pub arranged: Rules,
    /// All quotas.
    pub quotas: Quotas,
    /// The roles of each user, prefixed with `role:`.
    pub roles: Shared<Vec<String>>,
}

/// Compares two sets of raw entries. Returns each changed path with its new text, or `None` if it was
/// removed.
#[must_use]
pub fn differences<'t>(
    before: &'t BTreeMap<String, SecretText>,
    after: &'t BTreeMap<String, SecretText>,
) -> Vec<(&'t str, Option<&'t SecretText>)> {
    let (mut old, mut found) = (before.iter().peekable(), Vec::new());
    for (at, text) in after {
        while let Some((gone, _)) = old.next_if(|(known, _)| *known < at) {
            found.push((gone.as_str(), None));
        }
        if old.next_if(|(known, _)| *known == at).is_none_or(|(_, known)| known != text) {
            found.push((at.as_str(), Some(text)));
        }
    }
    found.extend(old.map(|(gone, _)| (gone.as_str(), None)));
    found
}

fn set<T>(all: &mut Shared<T>, id: &str, value: T) {
    Arc::make_mut(all).insert(id.to_owned(), Arc::new(value));
}

fn unset<T>(all: &mut Shared<T>, id: &str) -> Option<Arc<T>> {
    if all.contains_key(id) { Arc::make_mut(all).remove(id) } else { None }
}

impl Vault {
    /// The entry at `path` as JSON for the audit log, without any secrets.
    #[must_use]
    pub fn shown(&self, at: &str) -> Value {
        let Some((kind, id)) = at.split_once('/') else { return Value::Null };
        let shown = match kind {
            "user" => self.users.get(id).map(|user| {
                json!({ "roles": user.roles, "has_password": !user.verifiers.is_empty(), "stamp": format!("{:x}", user.stamp) })
            }),
            "rule" => self.rules.get(id).map(|rule| Value::String(rule.to_string())),
            "key" => self.keys.get(id).map(
                |key| json!({ "user": key.user, "note": key.note, "expires_ms": key.expires_ms }),
            ),
            "quota" => {
                let quota = self.quotas.all().find(|quota| quota_at(quota.kind, &quota.name) == at);
                quota.and_then(|quota| serde_json::to_value(quota).ok())
            }
            _ => None,
        };
        shown.unwrap_or_default()
    }

    /// Returns a copy with the changed entries applied. Unchanged entries are not parsed again.
    #[must_use]
    pub fn with<'t>(&self, changes: impl IntoIterator<Item = (&'t str, Option<&'t SecretText>)>) -> Self {
        let mut vault = self.clone();
        // The principals whose ACLs have changed.
        let mut whose = BTreeSet::new();
        for (at, text) in changes {
            whose.extend(vault.forget(at).map(|rule| rule.who.clone()));
            let Some(text) = text else { continue };
            let id = at.split_once('/').map_or("", |(_, id)| id);
            match serde_json::from_str(&text.0) {
                Ok(Entry::User(user)) => {
                    let roles = user.roles.iter().map(|role| format!("{ROLE}{role}")).collect();
                    set(&mut vault.roles, id, roles);
                    set(&mut vault.users, id, user);
                }
                Ok(Entry::Rule(rule)) => {
                    whose.insert(rule.who.clone());
                    set(&mut vault.rules, id, rule);
                }
                Ok(Entry::Key(key)) => set(&mut vault.keys, id, key),
                Ok(Entry::Ended(ended)) => set(&mut vault.ended, id, ended),
                Ok(Entry::Seal(seal)) => vault.seal = Some(seal),
                Ok(Entry::KeysOwn(since_ms)) => vault.keys_own_since_ms = Some(since_ms),
                Ok(Entry::Quota(quota)) => vault.quotas.insert(quota),
                // The entry was written by a newer broker.
                Err(_) => tracing::debug!(%at, "ignoring unrecognized security entry"),
            }
        }
        if !whose.is_empty() {
            vault.arranged.replace(&whose, vault.rules.values());
        }
        vault
    }

    /// Removes the entry at `path`, and returns it if it was an ACL.
    fn forget(&mut self, at: &str) -> Option<Arc<Rule>> {
        if at == SEAL {
            self.seal = None;
        }
        let (kind, id) = at.split_once('/')?;
        match kind {
            "user" => {
                unset(&mut self.roles, id);
                unset(&mut self.users, id);
            }
            "rule" => return unset(&mut self.rules, id),
            "key" => _ = unset(&mut self.keys, id),
            "ended" => _ = unset(&mut self.ended, id),
            "quota" => self.quotas.retain(|quota| quota_at(quota.kind, &quota.name) != at),
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::security::rule::{ANY, ResourceKind, Right};

    #[test]
    fn a_session_is_good_at_each_broker_and_cannot_be_changed() {
        let seal = Seal::new([7; 32]);
        let session = seal.session("alice.b", 0xab, 99);
        assert_eq!(seal.open_session(&session), Some(("alice.b".into(), 0xab, 99)));
        assert_eq!(Seal::new([8; 32]).open_session(&session), None);
        for at in SESSION.len()..session.len() {
            let mut other = session.clone().into_bytes();
            other[at] = if other[at] == b'x' { b'y' } else { b'x' };
            let other = String::from_utf8(other).unwrap();
            // The last base64 character may contain unused bits.
            assert!(seal.open_session(&other).is_none() || at + 1 == session.len(), "{at}");
        }
        assert!(!format!("{seal:?}").contains("Bw"));
    }

    #[test]
    fn what_a_newer_broker_wrote_is_left_alone() {
        let rule = Rule {
            who: "alice".into(),
            kind: ResourceKind::Topic,
            name: "orders".into(),
            prefix: false,
            right: Right::Read,
            allow: true,
            host: ANY.into(),
        };
        let text = SecretText(serde_json::to_string(&Entry::Rule(rule.clone())).unwrap());
        let later = SecretText(r#"{"passkey":{"id":7}}"#.into());
        let vault = Vault::default().with([(&*rule_at(&rule), Some(&text)), ("passkey/1", Some(&later))]);
        assert_eq!(vault.rules.values().map(|rule| (**rule).clone()).collect::<Vec<_>>(), [rule]);
        assert!(vault.users.is_empty());
    }

    fn entry(at: u8, value: u8) -> (String, SecretText) {
        let who = ["alice", "role:ops", "*"][usize::from(value % 3)].to_owned();
        let (at, entry) = match at % 5 {
            0 => {
                let user = User { stamp: value.into(), verifiers: vec![], roles: vec![who], created_ms: 0 };
                (user_at(&format!("user{at}")), Entry::User(user))
            }
            1 => {
                let key = Key {
                    user: who,
                    digest: String::new(),
                    created_ms: 0,
                    expires_ms: None,
                    note: String::new(),
                    is_first: false,
                };
                (key_at(&at.to_string()), Entry::Key(key))
            }
            2 => {
                let quota = Quota {
                    kind: QuotaKind::User,
                    name: at.to_string(),
                    produced: Some(value.into()),
                    fetched: None,
                    requests: None,
                    connections: None,
                };
                (quota_at(quota.kind, &quota.name), Entry::Quota(quota))
            }
            _ => {
                let (kind, right, name) = (ResourceKind::Topic, Right::Read, format!("t{}", at % 7));
                let rule = Rule {
                    who,
                    kind,
                    name,
                    prefix: at.is_multiple_of(2),
                    right,
                    allow: !value.is_multiple_of(4),
                    host: ANY.into(),
                };
                (format!("rule/{at}"), Entry::Rule(rule))
            }
        };
        (at, SecretText(serde_json::to_string(&entry).unwrap()))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]
        #[test]
        fn reading_what_changed_gives_the_same_as_reading_all(
            before in prop::collection::vec((0..40_u8, any::<u8>()), 0..30),
            after in prop::collection::vec((0..40_u8, any::<u8>()), 0..30),
        ) {
            let texts = |all: Vec<(u8, u8)>| -> BTreeMap<_, _> {
                all.into_iter().map(|(at, value)| entry(at, value)).collect()
            };
            let (before, after, nothing) = (texts(before), texts(after), BTreeMap::new());
            let changed = differences(&before, &after);
            let same = after.iter().filter(|(at, text)| before.get(*at) == Some(*text)).count();
            prop_assert!(changed.iter().filter(|(_, text)| text.is_some()).count() == after.len() - same);
            let step = Vault::default().with(differences(&nothing, &before)).with(changed);
            let whole = Vault::default().with(differences(&nothing, &after));
            prop_assert_eq!(format!("{step:?}"), format!("{whole:?}"));
        }
    }
}
