//! Checks offsets in real-time order: a linearizable end offset must not be stale, and no client may observe
//! an offset decrease.

use std::collections::BTreeMap;

use super::evidence::{Evidence, Place};
use super::findings::Anomaly;
use super::frontier::{Known, Step, falls_behind};
use crate::history::{Answer, Call, Moment, OffsetKind, Op, Outcome};

type Steps = Vec<(Moment, Step)>;

/// Identifies one client's view of the log start offset or high watermark of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BoundReader<'h> {
    place: Place<'h>,
    /// The name of the offset: log start or high watermark.
    bound: &'static str,
    client: Client,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Client {
    Worker(u32),
    Consumer(u64),
}

#[derive(Default)]
struct Timeline<'h> {
    /// For each partition: the observed end offsets and all linearizable end offset queries.
    ends: BTreeMap<Place<'h>, Steps>,
    /// The offsets returned to each client.
    readers: BTreeMap<BoundReader<'h>, Steps>,
}

pub(super) fn check(evidence: &Evidence<'_>) {
    let mut timeline = Timeline::default();
    for (index, call) in evidence.history.calls.iter().enumerate() {
        let (Outcome::Ok(answer), Some(at)) = (&call.outcome, call.completed) else { continue };
        timeline.take(index, call, answer, at);
    }
    for (place, steps) in timeline.ends {
        for (own, known) in falls_behind(steps) {
            evidence.found(Anomaly::RealtimeStale, &place, || {
                format!(
                    "the end offset is {} in {}, but {} was observed before that request started, in {}",
                    own.number,
                    evidence.tell(own.call),
                    known.number,
                    evidence.tell(known.call)
                )
            });
        }
    }
    for (reader, steps) in timeline.readers {
        for (own, known) in falls_behind(steps) {
            evidence.found(Anomaly::WatermarkRegress, &reader.place, || {
                format!(
                    "the {} is {} in {}, but was already {} in {}",
                    reader.bound,
                    own.number,
                    evidence.tell(own.call),
                    known.number,
                    evidence.tell(known.call)
                )
            });
        }
    }
}

impl<'h> Timeline<'h> {
    fn take(&mut self, index: usize, call: &'h Call, answer: &'h Answer, at: Moment) {
        match (&call.op, answer) {
            (Op::Send(send), Answer::Send(receipt)) => {
                let place = Place { topic: &send.topic, part: send.part };
                if let Some(last) = receipt.off.iter().max() {
                    self.end_known(place, at, Known { number: last.saturating_add(1), call: index });
                }
            }
            (Op::Poll(poll), Answer::Poll(answer)) => {
                for part in &answer.parts {
                    let place = Place { topic: &part.topic, part: part.part };
                    let after_last = part.recs.iter().map(|(offset, _)| offset.saturating_add(1)).max();
                    if let Some(number) = after_last.max(part.hw) {
                        self.end_known(place, at, Known { number, call: index });
                    }
                    let client = Client::Consumer(poll.consumer);
                    for (bound, told) in [("high watermark", part.hw), ("log start", part.start)] {
                        let Some(number) = told else { continue };
                        self.told(
                            BoundReader { place, bound, client },
                            call.invoked,
                            at,
                            Known { number, call: index },
                        );
                    }
                }
            }
            (Op::ListOffsets(ask), Answer::ListOffsets(answer)) => {
                let place = Place { topic: &ask.topic, part: ask.part };
                let known = Known { number: answer.off, call: index };
                let client = Client::Worker(call.worker);
                match ask.what {
                    OffsetKind::Start => {
                        self.told(BoundReader { place, bound: "log start", client }, call.invoked, at, known);
                    }
                    OffsetKind::End => {
                        self.end_known(place, at, known);
                        // Any replica may serve a non-linearizable query from its local state, which can be
                        // stale.
                        if ask.linearizable {
                            self.ends.entry(place).or_default().push((call.invoked, Step::Asked(known)));
                            self.told(
                                BoundReader { place, bound: "high watermark", client },
                                call.invoked,
                                at,
                                known,
                            );
                        }
                    }
                }
            }
            _ => {}
        }
    }

    fn end_known(&mut self, place: Place<'h>, at: Moment, known: Known) {
        self.ends.entry(place).or_default().push((at, Step::Told(known)));
    }

    fn told(&mut self, reader: BoundReader<'h>, invoked: Moment, at: Moment, known: Known) {
        let steps = self.readers.entry(reader).or_default();
        steps.push((invoked, Step::Asked(known)));
        steps.push((at, Step::Told(known)));
    }
}
