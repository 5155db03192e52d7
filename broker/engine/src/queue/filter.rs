//! Record filters for queues, consumers and searches. Filters match on keys and headers; search filters can
//! also match on values.
//!
//! ```text
//! key = "7"                                   the key, as text
//! header.type = created                       a header with this name has the value
//! header.region ~ "eu-*" and not header.test  `*` matches any text; a bare name tests for presence
//! key != 7 or (header.a = 1 and header.b = 2)
//! value.order = 4711                          searches only: a field of a JSON value; `value` is the whole value
//! ```

use std::fmt;

use super::field;

/// Maximum length of a filter, in bytes.
const TEXT_BYTES_MAX: usize = 4_096;
/// Maximum nesting depth of parentheses and `not`.
const DEPTH_MAX: usize = 64;

/// A parsed filter expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    text: String,
    node: Node,
}

/// A syntax error in a filter expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} at character {at}")]
pub struct FilterError {
    /// Description of the error.
    what: String,
    /// Character position of the error, starting at 1.
    at: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Node {
    Any(Vec<Node>),
    All(Vec<Node>),
    Not(Box<Node>),
    Test(Field, Option<Pattern>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Field {
    Key,
    Header(String),
    /// A path into a JSON value. An empty path selects the whole value.
    Value(Vec<String>),
}

/// The parts of a record that a filter is evaluated against.
struct Looked<'a, N, V> {
    key: Option<&'a [u8]>,
    headers: &'a [(N, V)],
    value: Option<&'a [u8]>,
}

/// A wildcard pattern, stored as the literal segments between the `*` wildcards.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Pattern(Vec<String>);

impl Filter {
    /// Parses a stored filter. Unlike [`Filter::from_input`], it accepts unquoted `<` and `>` as part of a name or value, because stored
    /// filters can contain them.
    ///
    /// # Errors
    /// The syntax error and its position.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        Self::read(text, false)
    }

    /// Parses a filter that a client supplies for a queue or a reader.
    ///
    /// # Errors
    /// The syntax error and its position.
    pub fn from_input(text: &str) -> Result<Self, FilterError> {
        reject_comparisons(text)?;
        Self::read(text, false)
    }

    /// Parses a search filter, which may also refer to record values. Queue filters cannot, because every
    /// broker in the cluster must support them.
    ///
    /// # Errors
    /// The syntax error and its position.
    pub fn of_search(text: &str) -> Result<Self, FilterError> {
        reject_comparisons(text)?;
        Self::read(text, true)
    }

    fn read(text: &str, knows_values: bool) -> Result<Self, FilterError> {
        if text.len() > TEXT_BYTES_MAX {
            let what = format!("filter exceeds the limit of {TEXT_BYTES_MAX} bytes");
            return Err(FilterError { what, at: TEXT_BYTES_MAX + 1 });
        }
        let mut parser = Parser { words: words(text)?, at: 0, end: text.chars().count() + 1, knows_values };
        let node = parser.any(0)?;
        match parser.peek() {
            None => Ok(Self { text: text.to_owned(), node }),
            Some(_) => Err(parser.expected("\"and\", \"or\" or the end of the filter")),
        }
    }

    /// The source text of the filter.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// True if a record with this key and these headers matches the filter.
    #[must_use]
    pub fn passes<N: AsRef<str>, V: AsRef<[u8]>>(&self, key: Option<&[u8]>, headers: &[(N, V)]) -> bool {
        self.node.holds(&Looked { key, headers, value: None })
    }

    /// Like [`Filter::matches`], for a search filter that may also refer to the value.
    #[must_use]
    pub fn finds<N: AsRef<str>, V: AsRef<[u8]>>(
        &self,
        key: Option<&[u8]>,
        headers: &[(N, V)],
        value: Option<&[u8]>,
    ) -> bool {
        self.node.holds(&Looked { key, headers, value })
    }
}

impl Node {
    fn holds<N: AsRef<str>, V: AsRef<[u8]>>(&self, record: &Looked<'_, N, V>) -> bool {
        let fits =
            |wanted: &Option<Pattern>, text: &[u8]| wanted.as_ref().is_none_or(|wanted| wanted.fits(text));
        match self {
            Self::Any(nodes) => nodes.iter().any(|node| node.holds(record)),
            Self::All(nodes) => nodes.iter().all(|node| node.holds(record)),
            Self::Not(node) => !node.holds(record),
            Self::Test(Field::Key, wanted) => record.key.is_some_and(|key| fits(wanted, key)),
            Self::Test(Field::Header(name), wanted) => {
                record.headers.iter().any(|(key, value)| key.as_ref() == name && fits(wanted, value.as_ref()))
            }
            Self::Test(Field::Value(path), wanted) if path.is_empty() => {
                record.value.is_some_and(|value| fits(wanted, value))
            }
            Self::Test(Field::Value(path), wanted) => record
                .value
                .is_some_and(|value| field::any(value, path, &mut |text| fits(wanted, text.as_bytes()))),
        }
    }
}

impl Pattern {
    fn fits(&self, text: &[u8]) -> bool {
        let Some((first, others)) = self.0.split_first() else { return text.is_empty() };
        let Some(mut rest) = text.strip_prefix(first.as_bytes()) else { return false };
        let Some((last, middle)) = others.split_last() else { return rest.is_empty() };
        for piece in middle.iter().filter(|piece| !piece.is_empty()) {
            let Some(at) = rest.windows(piece.len()).position(|part| part == piece.as_bytes()) else {
                return false;
            };
            rest = &rest[at + piece.len()..];
        }
        rest.ends_with(last.as_bytes())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Word {
    /// An unquoted keyword, name or value.
    Plain(String),
    Quoted(String),
    /// One of `( ) = ~`, or `!=`.
    Sign(&'static str),
}

impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(text) => write!(f, "{text:?}"),
            Self::Quoted(text) => write!(f, "string {text:?}"),
            Self::Sign(sign) => write!(f, "{sign:?}"),
        }
    }
}

/// Splits a filter into tokens, each with the position of its first character.
fn words(text: &str) -> Result<Vec<(usize, Word)>, FilterError> {
    let mut words = Vec::new();
    let mut rest = (1..).zip(text.chars()).peekable();
    while let Some((at, c)) = rest.next() {
        let word = match c {
            c if c.is_whitespace() => continue,
            '(' => Word::Sign("("),
            ')' => Word::Sign(")"),
            '~' => Word::Sign("~"),
            '=' => {
                // Accept `==` as a synonym for `=`.
                rest.next_if(|(_, c)| *c == '=');
                Word::Sign("=")
            }
            '!' if rest.next_if(|(_, c)| *c == '=').is_some() => Word::Sign("!="),
            '!' => return Err(FilterError { what: "expected \"not\", found \"!\"".to_owned(), at }),
            '"' | '\'' => Word::Quoted(quoted(c, at, &mut rest)?),
            first => {
                let mut plain = String::from(first);
                let goes_on = |c: char| !c.is_whitespace() && !"()=~!\"'".contains(c);
                while let Some((_, c)) = rest.next_if(|(_, c)| goes_on(*c)) {
                    plain.push(c);
                }
                Word::Plain(plain)
            }
        };
        words.push((at, word));
    }
    Ok(words)
}

/// Rejects unquoted `<` and `>`. Otherwise `header.n>=5` would test a header named `n>` and match nothing.
fn reject_comparisons(text: &str) -> Result<(), FilterError> {
    let mut rest = (1..).zip(text.chars().take(TEXT_BYTES_MAX));
    while let Some((at, c)) = rest.next() {
        match c {
            // The parser reports an unterminated string.
            '"' | '\'' => drop(quoted(c, at, &mut rest)),
            '<' | '>' => {
                let what = format!(
                    "the supported operators are =, != and ~ (pattern), and a value that contains < or > must be quoted: \
                    found \"{c}\""
                );
                return Err(FilterError { what, at });
            }
            _ => {}
        }
    }
    Ok(())
}

/// Reads a quoted string up to the closing quote. A backslash escapes the next character.
fn quoted(
    quote: char,
    at: usize,
    rest: &mut impl Iterator<Item = (usize, char)>,
) -> Result<String, FilterError> {
    let mut text = String::new();
    while let Some((_, c)) = rest.next() {
        match c {
            c if c == quote => return Ok(text),
            '\\' => text.extend(rest.next().map(|(_, c)| c)),
            c => text.push(c),
        }
    }
    Err(FilterError { what: "unterminated string".to_owned(), at })
}

struct Parser {
    words: Vec<(usize, Word)>,
    at: usize,
    /// The position just past the last character, reported for errors at the end of the filter.
    end: usize,
    /// True if the filter may refer to record values.
    knows_values: bool,
}

impl Parser {
    fn peek(&self) -> Option<&Word> {
        self.words.get(self.at).map(|(_, word)| word)
    }

    fn take(&mut self, wanted: &str) -> bool {
        let is_it = match self.peek() {
            Some(Word::Plain(word)) => word.eq_ignore_ascii_case(wanted),
            Some(Word::Sign(sign)) => *sign == wanted,
            Some(Word::Quoted(_)) | None => false,
        };
        self.at += usize::from(is_it);
        is_it
    }

    fn expected(&self, what: &str) -> FilterError {
        match self.words.get(self.at) {
            Some((at, word)) => FilterError { what: format!("expected {what}, found {word}"), at: *at },
            None => {
                FilterError { what: format!("expected {what}, found the end of the filter"), at: self.end }
            }
        }
    }

    fn any(&mut self, depth: usize) -> Result<Node, FilterError> {
        let mut nodes = vec![self.all(depth)?];
        while self.take("or") {
            nodes.push(self.all(depth)?);
        }
        Ok(if nodes.len() == 1 { nodes.remove(0) } else { Node::Any(nodes) })
    }

    fn all(&mut self, depth: usize) -> Result<Node, FilterError> {
        let mut nodes = vec![self.one(depth)?];
        while self.take("and") {
            nodes.push(self.one(depth)?);
        }
        Ok(if nodes.len() == 1 { nodes.remove(0) } else { Node::All(nodes) })
    }

    fn one(&mut self, depth: usize) -> Result<Node, FilterError> {
        if depth > DEPTH_MAX {
            return Err(self.expected("a less deeply nested expression"));
        }
        if self.take("not") {
            return Ok(Node::Not(Box::new(self.one(depth + 1)?)));
        }
        if self.take("(") {
            let node = self.any(depth + 1)?;
            return if self.take(")") { Ok(node) } else { Err(self.expected("\")\"")) };
        }
        let field = self.field()?;
        if self.take("=") {
            return Ok(Node::Test(field, Some(Pattern(vec![self.value()?]))));
        }
        if self.take("!=") {
            return Ok(Node::Not(Box::new(Node::Test(field, Some(Pattern(vec![self.value()?]))))));
        }
        if self.take("~") {
            let pieces = self.value()?.split('*').map(str::to_owned).collect();
            return Ok(Node::Test(field, Some(Pattern(pieces))));
        }
        Ok(Node::Test(field, None))
    }

    fn field(&mut self) -> Result<Field, FilterError> {
        let field = match self.peek() {
            Some(Word::Plain(word)) if word == "key" => Some(Field::Key),
            Some(Word::Plain(word)) if self.knows_values && word == "value" => Some(Field::Value(Vec::new())),
            Some(Word::Plain(word)) if self.knows_values && word.starts_with("value.") => {
                let path: Vec<String> = word.split('.').skip(1).map(str::to_owned).collect();
                path.iter().all(|name| !name.is_empty()).then_some(Field::Value(path))
            }
            Some(Word::Plain(word)) => {
                let name = word.strip_prefix("header.").or_else(|| word.strip_prefix("headers."));
                name.filter(|name| !name.is_empty()).map(|name| Field::Header(name.to_owned()))
            }
            _ => None,
        };
        self.at += usize::from(field.is_some());
        field.ok_or_else(|| {
            self.expected(if self.knows_values {
                "\"key\", \"header.NAME\" or \"value.FIELD\""
            } else {
                "\"key\" or \"header.NAME\""
            })
        })
    }

    fn value(&mut self) -> Result<String, FilterError> {
        let value = match self.peek() {
            Some(Word::Plain(text) | Word::Quoted(text)) => text.clone(),
            _ => return Err(self.expected("a value")),
        };
        self.at += 1;
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn passes(filter: &str, key: Option<&str>, headers: &[(&str, &str)]) -> bool {
        Filter::parse(filter).unwrap().passes(key.map(str::as_bytes), headers)
    }

    #[test]
    fn records_pass_by_key_and_headers() {
        let headers = [("type", "created"), ("region", "eu-west"), ("n", "1"), ("n", "2")];
        for (filter, expected) in [
            ("key = 7", true),
            ("key == \"7\"", true),
            ("key != 7", false),
            ("key", true),
            ("header.type = created AND headers.region ~ 'eu-*'", true),
            ("header.region ~ *west", true),
            ("header.region ~ e*-*t", true),
            ("header.region ~ e*e", false),
            ("header.n = 2 and header.n = 1", true),
            ("header.n != 2", false),
            ("not header.missing", true),
            ("header.missing or key = 8", false),
            ("key = 8 or key = 7 and not (header.type = deleted)", true),
            ("header.type ~ \"*\"", true),
            ("header.type ~ createdcreated", false),
        ] {
            assert_eq!(passes(filter, Some("7"), &headers), expected, "{filter}");
        }
        assert!(!passes("key", None, &[]) && passes("key != 7", None, &[]));
    }

    #[test]
    fn a_search_finds_fields_of_json_as_they_were_written() {
        let value = r#"{"order":4711,"id":12345678901234567891,"who":{"name":"Ann \"A\""},"items":[{"sku":"a"},{"sku":"b"}],"none":null}"#;
        let finds = |filter: &str, value: &str| {
            Filter::of_search(filter).unwrap().finds(None, &[("", "")], Some(value.as_bytes()))
        };
        for (filter, expected) in [
            ("value.order = 4711", true),
            ("value.order = 471", false),
            ("value.order ~ 47*", true),
            ("value.id = 12345678901234567891", true),
            ("value.id = 12345678901234567890", false),
            ("value.who.name = 'Ann \"A\"'", true),
            ("value.items.sku = b", true),
            ("value.items.0.sku = b", false),
            ("value.items.1.sku = b", true),
            ("value.items", true),
            ("value.none = null", true),
            ("value.missing", false),
            ("value.order.deeper", false),
            ("value ~ *4711*", true),
            ("not value.order = 4711", false),
        ] {
            assert_eq!(finds(filter, value), expected, "{filter}");
        }
        assert!(
            finds("value.order = 4711", r#"{"order":"4711"}"#),
            "a numeric string should match the same number"
        );
        assert!(!finds("value.order = 4711", "no JSON") && !finds("value.a", r#"{"a":"#));
        assert!(!Filter::of_search("value").unwrap().finds(None, &[("", "")], None));
        assert!(Filter::of_search("value. = 1").is_err());
    }

    #[test]
    fn what_is_no_filter_is_told_with_its_place() {
        let deep = "(".repeat(200) + "key" + &")".repeat(200);
        for (text, told) in [
            ("", "expected \"key\" or \"header.NAME\", found the end of the filter at character 1"),
            ("key =", "expected a value, found the end of the filter at character 6"),
            ("value = 7", "expected \"key\" or \"header.NAME\", found \"value\" at character 1"),
            (
                "key = 7 header.x",
                "expected \"and\", \"or\" or the end of the filter, found \"header.x\" at character 9",
            ),
            ("(key = 7", "expected \")\", found the end of the filter at character 9"),
            ("key = \"7", "unterminated string at character 7"),
            ("!key", "expected \"not\", found \"!\" at character 1"),
            (&deep, "expected a less deeply nested expression, found \"(\" at character 66"),
        ] {
            assert_eq!(Filter::parse(text).unwrap_err().to_string(), told, "{text}");
        }
        assert!(Filter::parse(&"x".repeat(TEXT_BYTES_MAX + 1)).is_err());
    }

    #[test]
    fn comparisons_are_rejected_in_new_filters_and_kept_in_stored_ones() {
        for text in
            ["header.n>=5", "header.n >= 5", "header.n<5", "header.n<>5", "header.n=>5", "key = 'a' or key>1"]
        {
            for parsed in [Filter::from_input(text), Filter::of_search(text)] {
                assert!(parsed.unwrap_err().to_string().contains("=, != and ~"), "{text}");
            }
        }
        assert!(Filter::of_search("value.total > 290").unwrap_err().to_string().ends_with("at character 13"));
        let quoted = Filter::from_input(r#"key = "a\">b" or key = '<'"#).unwrap();
        assert!(quoted.passes(Some(b"a\">b"), &[("", "")]));
        assert!(passes("key = a->b", Some("a->b"), &[]) && passes("header.n>=5", None, &[("n>", "5")]));
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "[kheyadr.=!~()\"' *notrx]{0,60}|\\PC{0,40}") {
            if let Ok(filter) = Filter::of_search(&text) {
                let _ = filter.finds(Some(b"key"), &[("a", b"b")], Some(b"{}"));
            }
        }

        #[test]
        fn a_pattern_fits_what_it_was_made_from(pieces in proptest::collection::vec("[ab]{0,3}", 1..5), fill in "[abc]{0,3}") {
            prop_assert!(Pattern(pieces.clone()).fits(pieces.join(&fill).as_bytes()));
        }
    }
}
