//! Validates Avro's binary encoding, and converts it to JSON.

use apache_avro::BigDecimal;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value};

use super::types::{AvroTypeTable, Decimal, Field, MAX_DECIMAL_DIGITS, Type, TypeId};
use crate::error::PayloadError;
use crate::frame::{as_utf8, read_bytes, read_zigzag};
use crate::limits::{ExpansionBudget, VALUE_COST, descend};

pub(super) struct Decoder<'a> {
    types: &'a AvroTypeTable,
    input: &'a [u8],
    budget: ExpansionBudget,
    /// If false, the decoder only validates, allocates nothing and returns placeholders.
    keeps_values: bool,
}

impl<'a> Decoder<'a> {
    pub(super) fn for_validating(types: &'a AvroTypeTable, input: &'a [u8]) -> Self {
        Self { types, input, budget: ExpansionBudget::for_validating(input.len()), keeps_values: false }
    }

    pub(super) fn for_decoding(types: &'a AvroTypeTable, input: &'a [u8]) -> Self {
        Self { types, input, budget: ExpansionBudget::for_converting(input.len()), keeps_values: true }
    }

    pub(super) fn read_to_end(mut self, root: TypeId) -> Result<Value, PayloadError> {
        let value = self.read(root, 0)?;
        match self.input.len() {
            0 => Ok(value),
            left => Err(PayloadError::new(format_args!("{left} bytes remain after the value"))),
        }
    }

    fn read(&mut self, ty: TypeId, depth: usize) -> Result<Value, PayloadError> {
        self.budget.charge(VALUE_COST)?;
        match &self.types[ty] {
            Type::Union(branches) => {
                let branch = *self.read_choice(branches, "union branch")?;
                self.read(branch, depth)
            }
            Type::Record(_, fields) => self.read_record(fields, descend(depth)?),
            Type::Array(items) => self.read_array(*items, descend(depth)?),
            Type::Map(values) => self.read_map(*values, descend(depth)?),
            scalar => self.read_scalar(scalar),
        }
    }

    fn read_scalar(&mut self, ty: &Type) -> Result<Value, PayloadError> {
        Ok(match ty {
            Type::Boolean => match self.read_chunk()? {
                [byte @ (0 | 1)] => Value::Bool(byte == 1),
                [byte] => return Err(PayloadError::new(format_args!("{byte} is not a boolean"))),
            },
            Type::Int => i32::try_from(read_zigzag(&mut self.input)?)
                .map_err(|_| PayloadError::new("the number is out of range for an int"))?
                .into(),
            Type::Long => read_zigzag(&mut self.input)?.into(),
            Type::Float => {
                let float = f32::from_le_bytes(self.read_chunk()?);
                // Widening through text keeps 0.1 from becoming 0.10000000149.
                let shortest = self.keeps_values.then(|| float.to_string().parse().ok()).flatten();
                float_to_json(shortest.unwrap_or_default())
            }
            Type::Double => float_to_json(f64::from_le_bytes(self.read_chunk()?)),
            Type::String => {
                let text = as_utf8(self.read_prefixed()?)?;
                if self.keeps_values { text.into() } else { Value::Null }
            }
            Type::Bytes(decimal) => {
                let bytes = self.read_prefixed()?;
                self.bytes_to_json(bytes, *decimal)?
            }
            Type::Fixed(_, size, decimal) => {
                let bytes = read_bytes(&mut self.input, *size as u64)?;
                self.bytes_to_json(bytes, *decimal)?
            }
            Type::Enum { symbols, .. } => {
                let symbol = self.read_choice(symbols, "enum symbol")?;
                self.keep(symbol)?.map_or(Value::Null, Value::String)
            }
            _ => Value::Null,
        })
    }

    fn read_record(&mut self, fields: &[Field], depth: usize) -> Result<Value, PayloadError> {
        self.budget.charge(4 * VALUE_COST)?;
        let mut record = Map::new();
        for field in fields {
            let value = self.read(field.ty, depth).map_err(|error| error.in_field(&field.name))?;
            record.extend(self.keep(&field.name)?.map(|name| (name, value)));
        }
        Ok(record.into())
    }

    fn read_array(&mut self, ty: TypeId, depth: usize) -> Result<Value, PayloadError> {
        let mut items = Vec::new();
        self.read_blocks(|decoder, index| {
            let item = decoder.read(ty, depth).map_err(|error| error.in_item(index))?;
            items.extend(decoder.keeps_values.then_some(item));
            Ok(())
        })?;
        Ok(items.into())
    }

    fn read_map(&mut self, ty: TypeId, depth: usize) -> Result<Value, PayloadError> {
        let mut entries = Map::new();
        self.read_blocks(|decoder, _| {
            let key = as_utf8(decoder.read_prefixed()?)?;
            let value = decoder.read(ty, depth).map_err(|error| error.in_field(key))?;
            entries.extend(decoder.keep(key)?.map(|key| (key, value)));
            Ok(())
        })?;
        Ok(entries.into())
    }

    fn read_blocks(
        &mut self,
        mut read_item: impl FnMut(&mut Self, usize) -> Result<(), PayloadError>,
    ) -> Result<(), PayloadError> {
        let mut index = 0;
        loop {
            let count = read_zigzag(&mut self.input)?;
            if count == 0 {
                return Ok(());
            }
            // A negative count is followed by the size of the block, which readers may use to skip it.
            let size = if count < 0 { Some(read_zigzag(&mut self.input)?) } else { None };
            let start = self.input.len();
            for _ in 0..count.unsigned_abs() {
                read_item(self, index)?;
                index += 1;
            }
            if size.is_some_and(|size| usize::try_from(size) != Ok(start - self.input.len())) {
                return Err(PayloadError::new("the size of a block does not match its items"));
            }
        }
    }

    fn read_choice<'c, T>(&mut self, choices: &'c [T], what: &str) -> Result<&'c T, PayloadError> {
        let index = read_zigzag(&mut self.input)?;
        let choice = usize::try_from(index).ok().and_then(|index| choices.get(index));
        choice.ok_or_else(|| PayloadError::new(format_args!("there is no {what} with index {index}")))
    }

    fn read_prefixed(&mut self) -> Result<&'a [u8], PayloadError> {
        let length = u64::try_from(read_zigzag(&mut self.input)?);
        read_bytes(&mut self.input, length.map_err(|_| PayloadError::new("the length is negative"))?)
    }

    fn read_chunk<const N: usize>(&mut self) -> Result<[u8; N], PayloadError> {
        let mut chunk = [0; N];
        chunk.copy_from_slice(read_bytes(&mut self.input, N as u64)?);
        Ok(chunk)
    }

    /// Copies text for the output, unless the decoder only validates.
    fn keep(&mut self, text: &str) -> Result<Option<String>, PayloadError> {
        self.keeps_values.then(|| self.budget.charge(text.len()).map(|()| text.to_owned())).transpose()
    }

    fn bytes_to_json(&mut self, bytes: &[u8], decimal: Option<Decimal>) -> Result<Value, PayloadError> {
        let text = match decimal {
            Some(_) if bytes.len() > MAX_DECIMAL_DIGITS => {
                return Err(PayloadError::new("the decimal is too long"));
            }
            _ if !self.keeps_values => return Ok(Value::Null),
            Some(Decimal { scale, .. }) => {
                let unscaled = apache_avro::Decimal::new(bytes).map_err(PayloadError::new)?;
                BigDecimal::new(unscaled.into(), scale).to_plain_string()
            }
            None => BASE64_STANDARD.encode(bytes),
        };
        self.budget.charge(text.len())?;
        Ok(text.into())
    }
}

/// JSON has no numbers for infinity and NaN, so they become strings, as in Protobuf's JSON mapping.
fn float_to_json(float: f64) -> Value {
    match float {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if float.is_nan() => "NaN".into(),
        _ => float.into(),
    }
}
