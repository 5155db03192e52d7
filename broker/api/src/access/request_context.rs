//! [`RequestContext`], the first argument of every request: the principal, the client's origin, the deadline
//! and the trace context.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use engine::security::{Quota, Quotas};
use tokio::time::Instant;

use crate::access::quota_usage::ThrottleDelay;
use crate::access::response_memory::ResponseMemory;

/// Information about a request that the frontend supplies in addition to its payload. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RequestContext {
    /// The caller's identity.
    pub principal: Principal,
    /// The client ID, or empty if the client sent none.
    pub client_id: Arc<str>,
    /// The client's IP address, if it has one.
    pub host: Option<IpAddr>,
    /// Name of the listener that received the request.
    pub listener: Arc<str>,
    /// The time after which the response is useless. A request that is admitted later is rejected and has no
    /// effect.
    pub deadline: Instant,
    /// The client's trace context, if it sent one.
    pub trace: Option<TraceParent>,
    /// The value of the `tracestate` header, or empty if there is none.
    pub trace_state: Arc<str>,
    /// Whether the request may be forwarded to partition leaders on other brokers.
    pub routing_scope: PartitionRoutingScope,
    /// True if the protocol defines no order between this request and concurrent ones. A single record can then
    /// wait to share a batch, as it always can with [`PartitionRoutingScope::Cluster`].
    pub is_unordered: bool,
    /// If set, a request that exceeds a quota is served and the resulting delay is recorded here. If `None`,
    /// it is rejected.
    pub throttle_delay: Option<Arc<ThrottleDelay>>,
    /// If set, the request deletes a topic, queue, subject or user only if this owner has applied it.
    pub required_owner: Option<Arc<str>>,
    /// The memory of the response to a client. If `None`, a read never waits for memory.
    pub response_memory: Option<ResponseMemory>,
}

/// The set of partitions that a request may read and write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionRoutingScope {
    /// Only partitions on this broker. For other partitions, the client is redirected to the leader.
    #[default]
    Broker,
    /// All partitions. This broker forwards the request to the leaders and retries during leadership changes.
    Cluster,
}

/// The identity on whose behalf a request runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Principal {
    /// An unauthenticated client.
    #[default]
    Anonymous,
    /// The broker itself, performing internal work. It has all permissions.
    Broker,
    /// An authenticated user.
    User(Arc<AuthenticatedUser>),
}

/// A user who has authenticated, and the credentials that were used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthenticatedUser {
    /// The user's name.
    pub name: String,
    /// How the user authenticated. The authentication is valid only as long as this credential is.
    pub auth_method: AuthMethod,
    /// Expiry time, as Unix time in milliseconds.
    pub expires_ms: Option<i64>,
    /// Further principals whose ACLs apply: a token's roles, prefixed with `role:`, or a certificate's subject
    /// followed by its normalized form.
    pub roles: Vec<String>,
}

/// The credential with which a user authenticated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthMethod {
    /// A password, identified by its stamp.
    Password(u64),
    /// A session token: the stamp of the password that it was issued for, and the session ID by which the
    /// user can revoke it.
    Session(u64, String),
    /// The API key with this ID.
    ApiKey(String),
    /// The connection's TLS client certificate.
    Certificate,
    /// A token from the OIDC issuer.
    OidcToken,
    /// A session token from single sign-on.
    SsoSession {
        /// The session ID by which the user can revoke the session.
        id: String,
        /// The time of the login, as Unix time in milliseconds. Tokens from before feature level 14 lack it.
        issued_ms: Option<i64>,
        /// A readable name from the identity provider, which grants nothing.
        display_name: Option<String>,
    },
}

impl AuthenticatedUser {
    /// The distinguished name of the user's client certificate.
    pub(crate) fn certificate_subject(&self) -> Option<&str> {
        self.roles.first().filter(|_| self.auth_method == AuthMethod::Certificate).map(String::as_str)
    }

    /// The name whose quotas apply: the certificate's subject if it has the given limit, and otherwise the user's name.
    pub(crate) fn quota_name(
        &self,
        quotas: &Quotas,
        client_id: &str,
        has_limit: impl Fn(&Quota) -> bool,
    ) -> &str {
        let subject = self.certificate_subject();
        subject.filter(|subject| quotas.for_user(subject, client_id).any(has_limit)).unwrap_or(&self.name)
    }

    /// The time until which the revocation of this session is stored. It lies a fixed time after the login,
    /// whatever the session's lifetime, so that a revocation cutoff never covers a later login.
    pub(crate) fn revocation_expiry_ms(&self) -> Option<i64> {
        match self.auth_method {
            AuthMethod::SsoSession { issued_ms: Some(issued_ms), .. } => {
                self.expires_ms.max(Some(issued_ms.saturating_add(engine::security::SESSION_TTL_MS)))
            }
            _ => self.expires_ms,
        }
    }
}

impl Principal {
    /// The readable name of a single sign-on user, if it differs from the user's name.
    #[must_use]
    pub fn display_name(&self) -> Option<&str> {
        let Self::User(user) = self else { return None };
        let AuthMethod::SsoSession { display_name, .. } = &user.auth_method else { return None };
        display_name.as_deref()
    }

    /// The user's name, or an empty string if the principal is not a user.
    #[must_use]
    pub fn name(&self) -> &str {
        if let Self::User(user) = self { &user.name } else { "" }
    }
}

impl RequestContext {
    /// Creates the context for an unauthenticated request.
    #[must_use]
    pub fn anonymous(listener: &str, deadline: Instant) -> Self {
        Self {
            principal: Principal::Anonymous,
            client_id: Arc::default(),
            host: None,
            listener: listener.into(),
            deadline,
            trace: None,
            trace_state: Arc::default(),
            routing_scope: PartitionRoutingScope::Broker,
            is_unordered: false,
            throttle_delay: None,
            required_owner: None,
            response_memory: None,
        }
    }

    /// Creates the context for an internal request that the broker makes itself.
    #[must_use]
    pub fn internal(component: &str, deadline: Instant) -> Self {
        Self { principal: Principal::Broker, ..Self::anonymous(component, deadline) }
    }

    /// Copies the context with a new deadline, for the next request of a stream. The trace context is
    /// cleared, because it belongs to the first request.
    #[must_use]
    pub fn with_deadline(&self, deadline: Instant) -> Self {
        Self { deadline, trace: None, trace_state: Arc::default(), ..self.clone() }
    }
}

/// A request's position in a distributed trace, as carried by the `traceparent` header (W3C Trace Context,
/// level 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    /// The trace ID. Never 0.
    pub trace_id: u128,
    /// The ID of the caller's span. Never 0.
    pub parent_id: u64,
    /// Trace flags. Bit 0 is set if the trace is sampled.
    pub flags: u8,
}

/// The text is not a valid `traceparent` header. The standard requires such a header to be ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid traceparent header")]
pub struct InvalidTraceParent;

impl TraceParent {
    /// True if the caller has sampled the trace.
    #[must_use]
    pub fn is_sampled(self) -> bool {
        self.flags & 1 == 1
    }
}

impl FromStr for TraceParent {
    type Err = InvalidTraceParent;

    fn from_str(text: &str) -> Result<Self, InvalidTraceParent> {
        let mut fields = text.split('-');
        let mut field = |digits: usize| {
            let text = fields.next().filter(|text| text.len() == digits).ok_or(InvalidTraceParent)?;
            let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            if is_hex {
                u128::from_str_radix(text, 16).map_err(|_| InvalidTraceParent)
            } else {
                Err(InvalidTraceParent)
            }
        };
        let (version, trace_id, parent_id, flags) = (field(2)?, field(32)?, field(16)?, field(2)?);
        // Future versions may append more fields.
        let is_supported = version == 0 && fields.next().is_none() || (1..0xff).contains(&version);
        if !is_supported || trace_id == 0 || parent_id == 0 {
            return Err(InvalidTraceParent);
        }
        Ok(Self {
            trace_id,
            parent_id: u64::try_from(parent_id).map_err(|_| InvalidTraceParent)?,
            // The standard requires that unknown flags are not propagated.
            flags: u8::from(flags & 1 == 1),
        })
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.parent_id, self.flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traceparent_round_trips_and_malformed_values_are_rejected() {
        let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let parent: TraceParent = text.parse().unwrap();
        assert_eq!((parent.parent_id, parent.flags), (0x00f0_67aa_0ba9_02b7, 1));
        assert_eq!(parent.to_string(), text);
        let future_version = format!("cc{}-more", &text[2..]);
        assert_eq!(future_version.parse(), Ok(parent));
        assert_eq!(text.replace("-01", "-ff").parse(), Ok(parent), "unknown flags are cleared");
        let malformed = [
            String::new(),
            format!("{text}-more"),
            format!("ff{}", &text[2..]),
            text.to_uppercase(),
            text.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
            text.replace("00f067aa0ba902b7", &"0".repeat(16)),
            text.replace("4bf9", "+bf9"),
            text[..54].to_owned(),
        ];
        for text in malformed {
            assert_eq!(text.parse::<TraceParent>(), Err(InvalidTraceParent), "{text:?}");
        }
    }
}
