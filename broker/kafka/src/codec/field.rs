//! The wire encoding of each field type.

use bytes::Bytes;
use uuid::Uuid;

use super::{DecodeError, Reader, Writer};

/// Maximum number of array elements to preallocate before they are decoded.
const MAX_PREALLOCATED_ELEMENTS: usize = 1_000;

/// A primitive value or structure that has a Kafka wire encoding.
pub trait WireField: Sized {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError>;
    fn write(&self, writer: &mut Writer);
}

/// A field type that has an encoding for null.
pub trait Nullable: Sized {
    fn read_or_null(reader: &mut Reader) -> Result<Option<Self>, DecodeError>;
    fn write_or_null(field: Option<&Self>, writer: &mut Writer);
}

macro_rules! numbers {
    ($($number:ty),+) => { $(
        impl WireField for $number {
            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                Ok(Self::from_be_bytes(reader.read_array()?))
            }

            fn write(&self, writer: &mut Writer) {
                writer.put(&self.to_be_bytes());
            }
        }
    )+ };
}

numbers!(i8, i16, u16, i32, i64, f64);

impl WireField for bool {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(i8::read(reader)? != 0)
    }

    fn write(&self, writer: &mut Writer) {
        i8::from(*self).write(writer);
    }
}

impl WireField for Uuid {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self::from_bytes(reader.read_array()?))
    }

    fn write(&self, writer: &mut Writer) {
        writer.put(self.as_bytes());
    }
}

impl Nullable for String {
    fn read_or_null(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        let Some(length) = reader.read_length(2)? else { return Ok(None) };
        let bytes = reader.take(length)?;
        reader.name_len = length;
        std::str::from_utf8(&bytes).map(|text| Some(text.to_owned())).map_err(|_| DecodeError::InvalidUtf8)
    }

    fn write_or_null(field: Option<&Self>, writer: &mut Writer) {
        let mut text = field.map(String::as_str);
        if let Some(value) = text
            && !writer.is_flexible()
            && value.len() > i16::MAX.unsigned_abs().into()
        {
            // Only an error message can exceed the `i16` length limit, so truncation is safe.
            text = Some(&value[..value.floor_char_boundary(i16::MAX.unsigned_abs().into())]);
        }
        writer.write_length(text.map(str::len), 2);
        writer.put(text.unwrap_or_default().as_bytes());
    }
}

impl Nullable for Bytes {
    fn read_or_null(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        let length = reader.read_length(4)?;
        length.map(|length| reader.take(length)).transpose()
    }

    fn write_or_null(field: Option<&Self>, writer: &mut Writer) {
        writer.write_length(field.map(Self::len), 4);
        field.into_iter().for_each(|bytes| writer.put_shared(bytes));
    }
}

impl<T: WireField> Nullable for Vec<T> {
    fn read_or_null(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        let Some(count) = reader.read_length(4)? else { return Ok(None) };
        reader.reserve_elements(count)?;
        let mut list = Self::with_capacity(count.min(MAX_PREALLOCATED_ELEMENTS));
        for _ in 0..count {
            list.push(T::read(reader)?);
            reader.name_len = 0;
        }
        Ok(Some(list))
    }

    fn write_or_null(field: Option<&Self>, writer: &mut Writer) {
        writer.write_length(field.map(Self::len), 4);
        field.into_iter().flatten().for_each(|element| element.write(writer));
    }
}

macro_rules! never_null {
    ($($field:ty $(, $element:ident)?;)+) => { $(
        impl$(<$element: WireField>)? WireField for $field {
            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                Self::read_or_null(reader)?.ok_or(DecodeError::UnexpectedNull)
            }

            fn write(&self, writer: &mut Writer) {
                Self::write_or_null(Some(self), writer);
            }
        }
    )+ };
}

never_null! {
    String;
    Bytes;
    Vec<T>, T;
}

impl<T: Nullable> WireField for Option<T> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        T::read_or_null(reader)
    }

    fn write(&self, writer: &mut Writer) {
        T::write_or_null(self.as_ref(), writer);
    }
}

/// Stored record batches in a fetch response.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FetchedRecordBatches(pub Vec<Bytes>);

impl WireField for FetchedRecordBatches {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self(Bytes::read_or_null(reader)?.into_iter().collect()))
    }

    fn write(&self, writer: &mut Writer) {
        // Encode no batches as empty bytes rather than null, because some clients do not accept null here.
        writer.write_length(Some(super::writer::total_len(&self.0)), 4);
        self.0.iter().for_each(|batch| writer.put_shared(batch));
    }
}
