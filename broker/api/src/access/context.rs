//! Who asks, by which way, and until when: the first argument of every request.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use tokio::time::Instant;

use crate::access::usage::Debt;

/// What a door knows of a request beside the request itself. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RequestContext {
    /// Who asks.
    pub principal: Principal,
    /// What the client calls itself; empty if it does not say.
    pub client_id: Arc<str>,
    /// Where it asks from; `None` if it has no address.
    pub host: Option<IpAddr>,
    /// Name of the listener that the request came in by.
    pub listener: Arc<str>,
    /// When the answer is of no use any more. A request that comes later than that is refused and has no effect.
    pub deadline: Instant,
    /// The client's trace, if it sent one.
    pub trace: Option<TraceParent>,
    /// What else it says of its trace, as the header `tracestate` has it; empty = nothing.
    pub trace_state: Arc<str>,
    /// Where the partitions may be that it reads and writes.
    pub reach: Reach,
    /// Where to note what it takes beyond its quotas; without that it is refused instead.
    pub debt: Option<Arc<Debt>>,
}

/// Whose partitions a request may read and write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Reach {
    /// Those of this broker. For all others the client is told who leads them.
    #[default]
    Broker,
    /// Those of all brokers: this one asks the leaders, and again while a leadership moves.
    Cluster,
}

/// Who asks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Principal {
    /// Nobody has logged in.
    #[default]
    Anonymous,
    /// The broker itself, for the cluster's own work: it may do everything.
    Broker,
    /// A user.
    User(Arc<Login>),
}

/// Somebody who has proved who they are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The user's name.
    pub name: String,
    /// What it was proved by: the login ends with it.
    pub proof: Proof,
    /// When it ends in any case. Unit: ms since 1970.
    pub until_ms: Option<i64>,
    /// Roles that the login itself brings, with `role:` in front.
    pub roles: Vec<String>,
}

/// What a login was proved by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proof {
    /// The password that has this stamp.
    Password(u64),
    /// A session that the password with this stamp gave, by its id: its user can end it.
    Session(u64, String),
    /// The key of this id.
    Key(String),
    /// A certificate of the connection.
    Certificate,
    /// A token of the issuer.
    Token,
}

impl Principal {
    /// The user's name; empty if nobody has logged in.
    #[must_use]
    pub fn name(&self) -> &str {
        if let Self::User(login) = self { &login.name } else { "" }
    }
}

impl RequestContext {
    /// A request of nobody in particular.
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
            reach: Reach::Broker,
            debt: None,
        }
    }

    /// A request that the broker makes for the cluster's own work.
    #[must_use]
    pub fn of_broker(part: &str, deadline: Instant) -> Self {
        Self { principal: Principal::Broker, ..Self::anonymous(part, deadline) }
    }

    /// The same caller with another deadline: for the next request of a stream, which has no part in the trace of its first.
    #[must_use]
    pub fn until(&self, deadline: Instant) -> Self {
        Self { deadline, trace: None, trace_state: Arc::default(), ..self.clone() }
    }
}

/// Place of a request in a distributed trace, as the header `traceparent` carries it (W3C Trace Context, level 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    /// The whole trace; not 0.
    pub trace_id: u128,
    /// The caller's span; not 0.
    pub parent_id: u64,
    /// Bit 0: the caller records the trace.
    pub flags: u8,
}

/// The text is no `traceparent`; the standard has it ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid traceparent header")]
pub struct NoTraceParent;

impl TraceParent {
    /// True if the caller records the trace.
    #[must_use]
    pub fn is_sampled(self) -> bool {
        self.flags & 1 == 1
    }
}

impl FromStr for TraceParent {
    type Err = NoTraceParent;

    fn from_str(text: &str) -> Result<Self, NoTraceParent> {
        let mut fields = text.split('-');
        let mut field = |digits: usize| {
            let text = fields.next().filter(|text| text.len() == digits).ok_or(NoTraceParent)?;
            let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            if is_hex {
                u128::from_str_radix(text, 16).map_err(|_| NoTraceParent)
            } else {
                Err(NoTraceParent)
            }
        };
        let (version, trace_id, parent_id, flags) = (field(2)?, field(32)?, field(16)?, field(2)?);
        // Later versions may say more behind these fields.
        let is_known = version == 0 && fields.next().is_none() || (1..0xff).contains(&version);
        if !is_known || trace_id == 0 || parent_id == 0 {
            return Err(NoTraceParent);
        }
        Ok(Self {
            trace_id,
            parent_id: u64::try_from(parent_id).map_err(|_| NoTraceParent)?,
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
    fn a_traceparent_survives_and_anything_else_is_none() {
        let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let parent: TraceParent = text.parse().unwrap();
        assert_eq!((parent.parent_id, parent.flags), (0x00f0_67aa_0ba9_02b7, 1));
        assert_eq!(parent.to_string(), text);
        let later = format!("cc{}-more", &text[2..]);
        assert_eq!(later.parse(), Ok(parent));
        assert_eq!(text.replace("-01", "-ff").parse(), Ok(parent), "unknown flags are cleared");
        let wrong = [
            String::new(),
            format!("{text}-more"),
            format!("ff{}", &text[2..]),
            text.to_uppercase(),
            text.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
            text.replace("00f067aa0ba902b7", &"0".repeat(16)),
            text.replace("4bf9", "+bf9"),
            text[..54].to_owned(),
        ];
        for text in wrong {
            assert_eq!(text.parse::<TraceParent>(), Err(NoTraceParent), "{text:?}");
        }
    }
}
