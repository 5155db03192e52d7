//! Authentication, authorization and quota logic, as pure functions of the state in the metadata group. The
//! `api` crate uses it for every request.

mod entry;
mod issuer;
mod quota;
mod rule;
mod signature;

pub use entry::{
    EndedSession, Entry, KEY, KEYS_OWN, Key, SEAL, SESSION, SESSION_MS, Seal, User, Vault, differences,
    ended_at, ended_before, key_at, key_digest, quota_at, rule_at, rule_id, session_id, user_at,
};
pub use issuer::{Bearer, Issuer, IssuerConfig, NoToken, is_token};
pub use quota::{Balance, Meter, Quota, QuotaKind, Quotas};
pub use rule::{
    ADMIN, ANY, Decision, Hosts, NoHost, Question, ROLE, ResourceKind, Right, Rule, Rules, is_user,
};
