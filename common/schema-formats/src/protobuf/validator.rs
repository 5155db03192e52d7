//! Checks Protobuf's wire format against a message type. Unlike the library's decoder, it names the field in
//! errors, checks required fields, keeps no values and bounds the nesting of `Any`.

use std::collections::HashMap;

use prost::encoding::{WireType, decode_key};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::printer::type_name;
use crate::error::PayloadError;
use crate::frame::{as_utf8, read_bytes, read_varint};
use crate::limits::{ExpansionBudget, VALUE_COST, descend};

type Outcome = Result<(), PayloadError>;

struct Validator {
    budget: ExpansionBudget,
    /// The required fields of each message type that was seen, by its full name.
    required: HashMap<String, Vec<FieldDescriptor>>,
    /// Whether a singular message occurred twice, so that decoders merge the occurrences.
    has_merge: bool,
    has_any: bool,
}

/// The values that were read from one message.
#[derive(Default)]
struct Occurrences<'a> {
    /// The number of values of each field.
    counts: HashMap<u32, usize>,
    /// The last length-delimited values of fields 1 and 2, which are the type and the payload of an `Any`.
    any: [&'a [u8]; 2],
}

pub(super) fn validate(message: &MessageDescriptor, mut payload: &[u8], budget: ExpansionBudget) -> Outcome {
    let mut validator = Validator { budget, required: HashMap::new(), has_merge: false, has_any: false };
    validator.read_message(Some(message), &mut payload, None, 0)?;
    // Merging could pair the type of one `Any` with the payload of another, which was not checked as that type.
    if validator.has_merge && validator.has_any {
        return Err(PayloadError::new(
            "a non-repeated message field occurs twice, which is not allowed in a payload that contains an \
             `Any`",
        ));
    }
    Ok(())
}

impl Validator {
    /// Reads to the end of the input, or of the group with the number `group`. `message` is `None` for an
    /// unknown group.
    fn read_message(
        &mut self,
        message: Option<&MessageDescriptor>,
        input: &mut &[u8],
        group: Option<u32>,
        depth: usize,
    ) -> Outcome {
        let depth = descend(depth)?;
        self.budget.charge(4 * VALUE_COST)?;
        let mut seen = Occurrences::default();
        while !input.is_empty() || group.is_some() {
            let (number, wire_type) =
                decode_key(input).map_err(|_| PayloadError::new("a field tag is invalid"))?;
            if wire_type == WireType::EndGroup && group == Some(number) {
                break;
            }
            if let (1 | 2, WireType::LengthDelimited) = (number, wire_type) {
                seen.any[number as usize - 1] = read_delimited(&mut &**input).unwrap_or_default();
            }
            let field = message.and_then(|message| message.get_field(number));
            let extension =
                message.filter(|_| field.is_none()).and_then(|message| message.get_extension(number));
            let (name, kind, is_repeated, is_group) = match (&field, &extension) {
                (Some(f), _) => (f.name(), f.kind(), f.is_list() || f.is_map(), f.is_group()),
                (_, Some(e)) => (e.full_name(), e.kind(), e.is_list(), e.is_group()),
                _ => {
                    self.skip(number, wire_type, input, depth)?;
                    continue;
                }
            };
            let index = seen.counts.entry(number).or_default();
            self.has_merge |= *index > 0 && !is_repeated && kind.as_message().is_some();
            self.budget.charge(name.len())?;
            let expected = if is_group { WireType::StartGroup } else { kind.wire_type() };
            let outcome = if wire_type == expected {
                self.read_value(&kind, (number, wire_type), input, depth)
            } else if is_repeated && !is_group && wire_type == WireType::LengthDelimited {
                self.read_packed(&kind, input, index)
            } else {
                Err(wrong_wire_type(&kind, wire_type))
            };
            outcome
                .map_err(|error| if is_repeated { error.in_item(*index) } else { error }.in_field(name))?;
            *index += usize::from(wire_type == expected);
        }
        message.map_or(Ok(()), |message| self.finish_message(message, &seen, depth))
    }

    fn finish_message(
        &mut self,
        message: &MessageDescriptor,
        seen: &Occurrences<'_>,
        depth: usize,
    ) -> Outcome {
        if !self.required.contains_key(message.full_name()) {
            let required = message.fields().filter(FieldDescriptor::is_required).collect();
            self.required.insert(message.full_name().to_owned(), required);
        }
        let required = &self.required[message.full_name()];
        if let Some(missing) = required.iter().find(|field| !seen.counts.contains_key(&field.number())) {
            return Err(PayloadError::new("the required field is missing").in_field(missing.name()));
        }
        if message.full_name() != "google.protobuf.Any" {
            return Ok(());
        }
        self.has_any = true;
        let [type_url, mut payload] = seen.any;
        let name = as_utf8(type_url)?.rsplit('/').next().unwrap_or_default();
        match message.parent_pool().get_message_by_name(name) {
            Some(packed) => self.read_message(Some(&packed), &mut payload, None, depth),
            None => Ok(()),
        }
    }

    fn read_value(&mut self, kind: &Kind, tag: (u32, WireType), input: &mut &[u8], depth: usize) -> Outcome {
        self.budget.charge(VALUE_COST)?;
        match (kind, tag) {
            (Kind::Message(group), (number, WireType::StartGroup)) => {
                self.read_message(Some(group), input, Some(number), depth)
            }
            (Kind::Message(message), _) => {
                self.read_message(Some(message), &mut read_delimited(input)?, None, depth)
            }
            (Kind::String, _) => as_utf8(read_delimited(input)?).map(drop),
            (Kind::Enum(enumeration), _) => {
                let value = i32::try_from(read_varint(input)?.cast_signed())
                    .ok()
                    .and_then(|n| enumeration.get_value(n));
                self.budget.charge(value.map_or(0, |value| value.name().len()))
            }
            (_, (number, wire_type)) => self.skip(number, wire_type, input, depth),
        }
    }

    fn read_packed(&mut self, kind: &Kind, input: &mut &[u8], index: &mut usize) -> Outcome {
        let mut items = read_delimited(input)?;
        while !items.is_empty() {
            self.read_value(kind, (0, kind.wire_type()), &mut items, 0)?;
            *index += 1;
        }
        Ok(())
    }

    fn skip(&mut self, number: u32, wire_type: WireType, input: &mut &[u8], depth: usize) -> Outcome {
        self.budget.charge(VALUE_COST / 2)?;
        match wire_type {
            WireType::Varint => read_varint(input).map(drop),
            WireType::ThirtyTwoBit => read_bytes(input, 4).map(drop),
            WireType::SixtyFourBit => read_bytes(input, 8).map(drop),
            WireType::LengthDelimited => read_delimited(input).map(drop),
            WireType::StartGroup => self.read_message(None, input, Some(number), depth),
            WireType::EndGroup => Err(PayloadError::new("a group ends that was not started")),
        }
    }
}

fn read_delimited<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], PayloadError> {
    let length = read_varint(input)?;
    read_bytes(input, length)
}

fn wrong_wire_type(kind: &Kind, found: WireType) -> PayloadError {
    let expected = type_name(kind);
    PayloadError::new(format_args!(
        "expected {}, but found wire type {}",
        expected.trim_start_matches('.'),
        found as u8
    ))
}
