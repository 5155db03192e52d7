//! Parses backslash escapes in separators, because shells pass `'\n\n'` as four literal characters.

/// Converts `\n`, `\t`, `\r`, `\0`, `\\` and `\xNN` to their bytes. Other text is unchanged.
///
/// # Errors
/// A message for the user if an escape is invalid.
pub(crate) fn unescape(text: &str) -> Result<Vec<u8>, String> {
    let mut out = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            continue;
        }
        match chars.next() {
            Some('n') => out.push(b'\n'),
            Some('t') => out.push(b'\t'),
            Some('r') => out.push(b'\r'),
            Some('0') => out.push(0),
            Some('\\') => out.push(b'\\'),
            Some('x') => out.push(hex_byte(&mut chars)?),
            Some(other) => {
                return Err(format!(
                    "unknown escape \\{other}; supported escapes are \\n \\t \\r \\0 \\\\ \\xNN"
                ));
            }
            None => return Err("trailing backslash; use \\\\ for a literal backslash".to_owned()),
        }
    }
    Ok(out)
}

fn hex_byte(chars: &mut std::str::Chars<'_>) -> Result<u8, String> {
    let digits: String = chars.take(2).collect();
    if digits.len() != 2 || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err("\\x needs two hexadecimal digits".to_owned());
    }
    u8::from_str_radix(&digits, 16).map_err(|_| format!("\\x{digits} is not a hexadecimal byte"))
}

/// Parses a separator from the command line and resolves its escapes.
///
/// # Errors
/// A message for the user if the separator is empty or an escape is invalid.
pub(crate) fn parse_separator(text: &str) -> Result<Vec<u8>, String> {
    let bytes = unescape(text)?;
    if bytes.is_empty() { Err("the separator is empty".to_owned()) } else { Ok(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_converted_to_bytes() {
        for (text, bytes) in [
            (r"\n\n", &b"\n\n"[..]),
            (r"\t|\r", b"\t|\r"),
            (r"\x00\xff\0", &[0, 255, 0]),
            (r"a\\n", br"a\n"),
            ("ü", "ü".as_bytes()),
        ] {
            assert_eq!(unescape(text).unwrap(), bytes);
        }
    }

    #[test]
    fn invalid_escapes_are_rejected() {
        for text in [r"\q", r"\", r"\x1", r"\xzz", r"\x+1", r"\xü"] {
            assert!(unescape(text).is_err(), "{text}");
        }
        assert!(parse_separator("").is_err());
    }
}
