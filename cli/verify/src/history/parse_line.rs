//! Parses one line of a history.

use serde::Deserialize;

use super::event::{CallId, HistoryEvent, HistoryEventPayload, OpName, parse_json};

/// The common fields of a line, which determine how to parse the rest. They are parsed first because
/// `#[serde(flatten)]` would buffer every line.
#[derive(Deserialize)]
struct HistoryLineHeader {
    t: u64,
    #[serde(default)]
    w: u32,
    e: EventType,
    id: Option<CallId>,
    op: Option<OpName>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum EventType {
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
struct BeginFields {
    version: u32,
}

#[derive(Deserialize)]
struct ErrorFields {
    #[serde(default)]
    err: String,
}

#[derive(Deserialize)]
struct EndFields {
    events: u64,
}

impl HistoryEvent {
    /// Parses one line of a history.
    ///
    /// # Errors
    /// Returns a description of the problem if the line is not a valid event.
    pub fn parse(line: &[u8]) -> Result<Self, String> {
        let header: HistoryLineHeader = parse_json(line)?;
        let id = || header.id.ok_or_else(|| "call event is missing \"id\"".to_owned());
        let op = || header.op.ok_or_else(|| "call event is missing \"op\"".to_owned());
        let kind = match header.e {
            EventType::Begin => {
                HistoryEventPayload::Begin { version: parse_json::<BeginFields>(line)?.version }
            }
            EventType::Expect => HistoryEventPayload::Expect(parse_json(line)?),
            EventType::Invoke => HistoryEventPayload::Invoke { id: id()?, op: op()?.op(line)? },
            EventType::Ok => HistoryEventPayload::Ok { id: id()?, response: op()?.parse_response(line)? },
            EventType::Fail => {
                HistoryEventPayload::Fail { id: id()?, err: parse_json::<ErrorFields>(line)?.err }
            }
            EventType::Info => {
                HistoryEventPayload::Info { id: id()?, err: parse_json::<ErrorFields>(line)?.err }
            }
            EventType::Fault => HistoryEventPayload::Fault(parse_json(line)?),
            EventType::End => HistoryEventPayload::End { events: parse_json::<EndFields>(line)?.events },
        };
        Ok(Self { t: header.t, w: header.w, kind })
    }
}
