//! Parses one line of a history.

use serde::Deserialize;

use super::event::{CallId, Event, EventKind, OpName, read};

/// The common fields of a line, which determine how to parse the rest. They are parsed first because
/// `#[serde(flatten)]` would buffer every line.
#[derive(Deserialize)]
struct Head {
    t: u64,
    #[serde(default)]
    w: u32,
    e: LineName,
    id: Option<CallId>,
    op: Option<OpName>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LineName {
    Begin,
    Expect,
    Invoke,
    Ok,
    Fail,
    Info,
    Fault,
    End,
}

#[derive(Deserialize)]
struct Begin {
    version: u32,
}

#[derive(Deserialize)]
struct Error {
    #[serde(default)]
    err: String,
}

#[derive(Deserialize)]
struct End {
    events: u64,
}

impl Event {
    /// Parses one line of a history.
    ///
    /// # Errors
    /// Returns a description of the problem if the line is not a valid event.
    pub fn parse(line: &[u8]) -> Result<Self, String> {
        let head: Head = read(line)?;
        let id = || head.id.ok_or_else(|| "call event is missing \"id\"".to_owned());
        let op = || head.op.ok_or_else(|| "call event is missing \"op\"".to_owned());
        let kind = match head.e {
            LineName::Begin => EventKind::Begin { version: read::<Begin>(line)?.version },
            LineName::Expect => EventKind::Expect(read(line)?),
            LineName::Invoke => EventKind::Invoke { id: id()?, op: op()?.op(line)? },
            LineName::Ok => EventKind::Ok { id: id()?, answer: op()?.answer(line)? },
            LineName::Fail => EventKind::Fail { id: id()?, err: read::<Error>(line)?.err },
            LineName::Info => EventKind::Info { id: id()?, err: read::<Error>(line)?.err },
            LineName::Fault => EventKind::Fault(read(line)?),
            LineName::End => EventKind::End { events: read::<End>(line)?.events },
        };
        Ok(Self { t: head.t, w: head.w, kind })
    }
}
