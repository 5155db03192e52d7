//! Bounds the CPU time and the stack of `jsonschema`, which has no such limits.
//!
//! A recursive schema can make validation exponential in the depth of the document. The library accepts any
//! representation of JSON, so this one counts every access and unwinds when a limit is exceeded.

use std::borrow::Cow;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use jsonschema::JsonType;
use jsonschema::json::{Array, Json, Node, NodeIdentity, Object, SerdeJson};
use serde_json::{Map, Value};

use crate::limits::measure;

const BASE_STEPS: usize = 200_000;
const STEPS_PER_BYTE: usize = 100;
const MAX_STACK_BYTES: usize = 1 << 20;

thread_local! {
    /// The remaining steps, and the stack address at which the validation started.
    static METER: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

/// Runs a validation of a document of `size` bytes. Returns `None` if it exceeds a limit or panics.
pub(super) fn run<T>(size: usize, validate: impl FnOnce() -> T) -> Option<T> {
    METER.set((size.saturating_mul(STEPS_PER_BYTE).saturating_add(BASE_STEPS), stack_address()));
    catch_unwind(AssertUnwindSafe(validate)).ok()
}

fn charge(steps: usize) {
    let (remaining, stack_start) = METER.get();
    if remaining < steps || stack_address().abs_diff(stack_start) > MAX_STACK_BYTES {
        // Unlike `panic!`, this does not run the panic hook.
        resume_unwind(Box::new(()));
    }
    METER.set((remaining - steps, stack_start));
}

fn stack_address() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}

pub(super) struct MeteredJson;

#[derive(Clone, Copy)]
pub(super) struct MeteredValue<'a>(pub(super) &'a Value);

pub(super) struct MeteredObject<'a>(&'a Map<String, Value>);

pub(super) struct MeteredArray<'a>(&'a [Value]);

impl Json for MeteredJson {
    type Node<'a> = MeteredValue<'a>;
    type PreparedKey = String;
    type StringBuffer = Value;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>(buffer: &mut Value, string: &str, f: impl FnOnce(MeteredValue<'_>) -> T) -> T {
        *buffer = string.into();
        f(MeteredValue(buffer))
    }
}

impl<'a> MeteredValue<'a> {
    fn access(&self) -> &'a Value {
        charge(1);
        self.0
    }
}

impl<'a> Node<'a, MeteredJson> for MeteredValue<'a> {
    type Object = MeteredObject<'a>;
    type Array = MeteredArray<'a>;
    type Number = <&'a Value as Node<'a, SerdeJson>>::Number;

    fn as_object(&self) -> Option<Self::Object> {
        self.access().as_object().map(MeteredObject)
    }

    fn as_array(&self) -> Option<Self::Array> {
        self.access().as_array().map(|items| MeteredArray(items))
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        self.access().as_str().inspect(|text| charge(text.len() / 8)).map(Cow::Borrowed)
    }

    fn as_number(&self) -> Option<Self::Number> {
        Node::<SerdeJson>::as_number(&self.access())
    }

    fn as_boolean(&self) -> Option<bool> {
        self.access().as_bool()
    }

    fn is_null(&self) -> bool {
        self.access().is_null()
    }

    fn json_type(&self) -> JsonType {
        Node::<SerdeJson>::json_type(&self.access())
    }

    fn equals_value(&self, expected: &Value) -> bool {
        jsonschema::json::cmp::equal(self.access(), expected)
    }

    /// The library copies the value into errors, so the charge is its size.
    fn to_value(&self) -> Cow<'a, Value> {
        charge(measure(self.0, 0).unwrap_or(usize::MAX));
        Cow::Borrowed(self.0)
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Node::<SerdeJson>::identity(&self.access())
    }
}

impl<'a> Object<'a, MeteredJson> for MeteredObject<'a> {
    type Node = MeteredValue<'a>;
    type MemberName = &'a str;
    type MembersIter =
        std::iter::Map<serde_json::map::Iter<'a>, fn((&'a String, &'a Value)) -> (&'a str, Self::Node)>;

    fn len(&self) -> usize {
        self.0.len()
    }

    fn get(&self, key: &String) -> Option<Self::Node> {
        charge(1);
        self.0.get(key).map(MeteredValue)
    }

    fn members(&self) -> Self::MembersIter {
        self.0.iter().map(|(name, value)| {
            charge(1 + name.len() / 8);
            (name, MeteredValue(value))
        })
    }
}

impl<'a> Array<'a, MeteredJson> for MeteredArray<'a> {
    type Node = MeteredValue<'a>;
    type ElementsIter = std::iter::Map<std::slice::Iter<'a, Value>, fn(&'a Value) -> Self::Node>;

    fn len(&self) -> usize {
        self.0.len()
    }

    fn elements(&self) -> Self::ElementsIter {
        self.0.iter().map(|item| {
            charge(1);
            MeteredValue(item)
        })
    }
}
