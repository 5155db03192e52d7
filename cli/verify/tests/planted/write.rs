//! Writes an in-memory history to files in the recorder's format.

use std::path::Path;

use verify::history::{CallId, Event, EventKind, EventTime, History, Outcome, VERSION};

/// Writes each of the history's files to `dir`, as their recorders would have. Calls are renumbered so that a
/// mutated history still has consecutive IDs.
pub(crate) fn write(history: &History, dir: &Path) -> std::io::Result<()> {
    for (file, name) in (0_u16..).zip(&history.files) {
        let name = Path::new(name).file_name().unwrap_or_else(|| "history.jsonl".as_ref());
        let lines: Result<Vec<String>, _> = events(history, file).iter().map(serde_json::to_string).collect();
        std::fs::write(dir.join(name), lines?.join("\n") + "\n")?;
    }
    Ok(())
}

fn events(history: &History, file: u16) -> Vec<Event> {
    // Each event with its time, and a tie-breaker for events with the same time.
    let mut timed_events: Vec<(EventTime, u64, u32, EventKind)> = Vec::new();
    let mut calls: Vec<_> = history.calls.iter().filter(|call| call.invoked.file == file).collect();
    calls.sort_by_key(|call| call.invoked);
    for (call_number, call) in (1_u64..).zip(calls) {
        let id = CallId(call_number);
        timed_events.push((
            call.invoked,
            call_number,
            call.worker,
            EventKind::Invoke { id, op: call.op.clone() },
        ));
        let Some(completed) = call.completed else { continue };
        let kind = match call.outcome.clone() {
            Outcome::Ok(response) => EventKind::Ok { id, response },
            Outcome::Fail(err) => EventKind::Fail { id, err },
            Outcome::Info(err) => EventKind::Info { id, err },
        };
        timed_events.push((completed.max(call.invoked), call_number, call.worker, kind));
    }
    let faults = history.faults.iter().filter(|fault| fault.at.file == file);
    timed_events.extend(faults.map(|fault| (fault.at, 0, 0, EventKind::Fault(fault.fault.clone()))));
    // The sort is stable, so an outcome never precedes its invocation, even in a mutated history.
    timed_events.sort_by_key(|(at, call_number, ..)| (*at, *call_number));
    let begin = EventKind::Begin { version: VERSION };
    let expect = history.expectations.filter(|_| file == 0).map(EventKind::Expect);
    let mut events: Vec<Event> =
        std::iter::once(begin).chain(expect).map(|kind| Event { t: 0, w: 0, kind }).collect();
    events.extend(timed_events.into_iter().map(|(at, _, w, kind)| Event { t: at.t, w, kind }));
    let (t, lines) = (events.last().map_or(0, |last| last.t).max(history.end), events.len() as u64);
    events.push(Event { t, w: 0, kind: EventKind::End { events: lines } });
    events
}
