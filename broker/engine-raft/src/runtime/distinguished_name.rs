//! Formats a certificate's subject as Kafka does for the principal of an mTLS client (RFC 2253).

use x509_parser::asn1_rs::ToDer as _;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

pub(super) fn format_distinguished_name(name: &X509Name<'_>) -> String {
    let mut components: Vec<String> = name
        .iter()
        .map(|component| Vec::from_iter(component.iter().map(format_attribute)).join("+"))
        .collect();
    components.reverse();
    components.join(",")
}

/// Returns the common name that comes first in the certificate, and therefore last in the formatted name.
pub(super) fn common_name(name: &str) -> Option<String> {
    let (mut attributes, mut characters) = (vec![String::new()], name.chars());
    while let Some(character) = characters.next() {
        match character {
            ',' | '+' => attributes.push(String::new()),
            '\\' => attributes.last_mut()?.push(characters.next()?),
            _ => attributes.last_mut()?.push(character),
        }
    }
    // A role, such as `role:OU=eu,CN=ops`, is not a subject.
    let is_subject = attributes.first()?.split_once('=').is_some_and(|(key, _)| !key.contains(':'));
    attributes
        .iter()
        .rev()
        .find_map(|attribute| attribute.strip_prefix("CN="))
        .filter(|_| is_subject)
        .map(str::to_owned)
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type().to_id_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    if let Some((keyword, text)) = keyword.zip(attribute.as_str().ok()) {
        return format!("{keyword}={}", escape(text));
    }
    let encoded = attribute.attr_value().to_der_vec().unwrap_or_default();
    let digits = Vec::from_iter(encoded.iter().map(|byte| format!("{byte:02x}")));
    format!("{}=#{}", keyword.unwrap_or(&oid), digits.concat())
}

/// Escapes the separators, and the spaces at both ends.
fn escape(text: &str) -> String {
    let inner = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    let mut escaped = String::new();
    for (position, character) in text.char_indices() {
        if ",=+<>#;\"\\".contains(character) || !inner.contains(&position) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn common_name_reverses_the_escaping(name in r"[ ,+=\\CNü]{0,9}", unit in r"[ ,+=\\CN]{0,9}") {
            let subject = format!("CN={},OU={}", escape(&name), escape(&unit));
            proptest::prop_assert_eq!(common_name(&subject), Some(name));
        }
    }
}
