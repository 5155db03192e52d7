//! Extracts the key from the text of an input record.

use bytes::Bytes;

use super::delimiter_splitter::find;

/// How to extract a record's key from its text.
#[derive(Debug, Clone)]
pub(crate) enum KeyExtractor {
    /// The record has no key.
    None,
    /// The key is the text before the separator, and the value is the text after it.
    Separator(Vec<u8>),
    /// The key is the text after `NAME:` at the start of a line, and the value is the whole record.
    Field(String),
}

impl KeyExtractor {
    /// Splits a record into key and value. The error is a sentence fragment that says what the record lacks.
    pub(crate) fn extract(&self, record: Bytes) -> Result<(Option<Bytes>, Bytes), String> {
        match self {
            Self::None => Ok((None, record)),
            Self::Separator(separator) => match find(&record, separator, 0) {
                Some(index) => Ok((Some(record.slice(..index)), record.slice(index + separator.len()..))),
                None => Err("has no key separator".to_owned()),
            },
            Self::Field(name) => match find_field(&record, name) {
                Some(key) => Ok((Some(record.slice_ref(key)), record)),
                None => Err(format!("has no line that begins with {name}:")),
            },
        }
    }
}

/// Returns the trimmed value of `name:` in a text of `Name: value` lines.
fn find_field<'a>(record: &'a [u8], name: &str) -> Option<&'a [u8]> {
    record
        .split(|byte| *byte == b'\n')
        .find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b":"))
        .map(<[u8]>::trim_ascii)
        .filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_extracted_by_field_or_separator() {
        let record = Bytes::from_static(b"Package: zlib \nSize: 5\nPackages: no");
        let (key, value) = KeyExtractor::Field("Package".into()).extract(record.clone()).unwrap();
        assert_eq!((key.as_deref(), &value), (Some(&b"zlib"[..]), &record));
        let size = KeyExtractor::Field("Size".into()).extract(record.clone()).unwrap().0;
        assert_eq!(size.as_deref(), Some(&b"5"[..]));
        assert!(KeyExtractor::Field("Missing".into()).extract(record.clone()).is_err());
        let (key, value) = KeyExtractor::Separator(b": ".to_vec()).extract(record.clone()).unwrap();
        assert_eq!((key.as_deref(), &value[..4]), (Some(&b"Package"[..]), &b"zlib"[..]));
        assert!(KeyExtractor::Separator(b"|".to_vec()).extract(record.clone()).is_err());
        assert_eq!(KeyExtractor::None.extract(record.clone()).unwrap(), (None, record));
    }
}
