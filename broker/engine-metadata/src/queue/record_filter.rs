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

use super::json_field;

/// Maximum length of a filter, in bytes.
const MAX_FILTER_BYTES: usize = 4_096;
/// Maximum nesting depth of parentheses and `not`.
const DEPTH_MAX: usize = 64;

/// A parsed filter expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    text: String,
    expr: Expr,
}

/// A syntax error in a filter expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} at character {at}")]
pub struct FilterSyntaxError {
    /// Description of the error.
    what: String,
    /// Character position of the error, starting at 1.
    at: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Expr {
    Or(Vec<Expr>),
    And(Vec<Expr>),
    Not(Box<Expr>),
    Match(Field, Option<WildcardPattern>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Field {
    Key,
    Header(String),
    /// A path into a JSON value. An empty path selects the whole value.
    Value(Vec<String>),
}

/// The parts of a record that a filter is evaluated against.
struct FilterInput<'a, N, V> {
    key: Option<&'a [u8]>,
    headers: &'a [(N, V)],
    value: Option<&'a [u8]>,
}

/// A wildcard pattern, stored as the literal segments between the `*` wildcards.
#[derive(Debug, Clone, PartialEq, Eq)]
struct WildcardPattern(Vec<String>);

impl Filter {
    /// Parses a stored filter. Unlike [`Filter::from_input`], it accepts unquoted `<` and `>` as part of a name or value, because stored
    /// filters can contain them.
    ///
    /// # Errors
    /// The syntax error and its position.
    pub fn parse(text: &str) -> Result<Self, FilterSyntaxError> {
        Self::parse_with(text, false)
    }

    /// Parses a filter that a client supplies for a queue or a reader.
    ///
    /// # Errors
    /// The syntax error and its position.
    pub fn from_input(text: &str) -> Result<Self, FilterSyntaxError> {
        reject_comparisons(text)?;
        Self::parse_with(text, false)
    }

    /// Parses a search filter, which may also refer to record values. Queue filters cannot, because every
    /// broker in the cluster must support them.
    ///
    /// # Errors
    /// The syntax error and its position.
    pub fn from_search(text: &str) -> Result<Self, FilterSyntaxError> {
        reject_comparisons(text)?;
        Self::parse_with(text, true)
    }

    fn parse_with(text: &str, allows_values: bool) -> Result<Self, FilterSyntaxError> {
        if text.len() > MAX_FILTER_BYTES {
            let what = format!("filter exceeds the limit of {MAX_FILTER_BYTES} bytes");
            return Err(FilterSyntaxError { what, at: MAX_FILTER_BYTES + 1 });
        }
        let mut parser =
            Parser { tokens: tokenize(text)?, cursor: 0, end: text.chars().count() + 1, allows_values };
        let expr = parser.parse_or(0)?;
        match parser.peek() {
            None => Ok(Self { text: text.to_owned(), expr }),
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
    pub fn matches<N: AsRef<str>, V: AsRef<[u8]>>(&self, key: Option<&[u8]>, headers: &[(N, V)]) -> bool {
        self.expr.evaluate(&FilterInput { key, headers, value: None })
    }

    /// Like [`Filter::matches`], for a search filter that may also refer to the value.
    #[must_use]
    pub fn matches_with_value<N: AsRef<str>, V: AsRef<[u8]>>(
        &self,
        key: Option<&[u8]>,
        headers: &[(N, V)],
        value: Option<&[u8]>,
    ) -> bool {
        self.expr.evaluate(&FilterInput { key, headers, value })
    }
}

impl Expr {
    fn evaluate<N: AsRef<str>, V: AsRef<[u8]>>(&self, record: &FilterInput<'_, N, V>) -> bool {
        let is_match = |pattern: &Option<WildcardPattern>, text: &[u8]| {
            pattern.as_ref().is_none_or(|pattern| pattern.is_match(text))
        };
        match self {
            Self::Or(operands) => operands.iter().any(|expr| expr.evaluate(record)),
            Self::And(operands) => operands.iter().all(|expr| expr.evaluate(record)),
            Self::Not(expr) => !expr.evaluate(record),
            Self::Match(Field::Key, pattern) => record.key.is_some_and(|key| is_match(pattern, key)),
            Self::Match(Field::Header(name), pattern) => record
                .headers
                .iter()
                .any(|(key, value)| key.as_ref() == name && is_match(pattern, value.as_ref())),
            Self::Match(Field::Value(path), pattern) if path.is_empty() => {
                record.value.is_some_and(|value| is_match(pattern, value))
            }
            Self::Match(Field::Value(path), pattern) => record.value.is_some_and(|value| {
                json_field::any_matches(value, path, &mut |text| is_match(pattern, text.as_bytes()))
            }),
        }
    }
}

impl WildcardPattern {
    fn is_match(&self, text: &[u8]) -> bool {
        let Some((first, others)) = self.0.split_first() else { return text.is_empty() };
        let Some(mut rest) = text.strip_prefix(first.as_bytes()) else { return false };
        let Some((last, middle)) = others.split_last() else { return rest.is_empty() };
        for segment in middle.iter().filter(|segment| !segment.is_empty()) {
            let Some(index) = rest.windows(segment.len()).position(|part| part == segment.as_bytes()) else {
                return false;
            };
            rest = &rest[index + segment.len()..];
        }
        rest.ends_with(last.as_bytes())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    /// An unquoted keyword, name or value.
    Bare(String),
    Quoted(String),
    /// One of `( ) = ~`, or `!=`.
    Symbol(&'static str),
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bare(text) => write!(f, "{text:?}"),
            Self::Quoted(text) => write!(f, "string {text:?}"),
            Self::Symbol(symbol) => write!(f, "{symbol:?}"),
        }
    }
}

/// Splits a filter into tokens, each with the position of its first character.
fn tokenize(text: &str) -> Result<Vec<(usize, Token)>, FilterSyntaxError> {
    let mut tokens = Vec::new();
    let mut rest = (1..).zip(text.chars()).peekable();
    while let Some((position, c)) = rest.next() {
        let token = match c {
            c if c.is_whitespace() => continue,
            '(' => Token::Symbol("("),
            ')' => Token::Symbol(")"),
            '~' => Token::Symbol("~"),
            '=' => {
                // Accept `==` as a synonym for `=`.
                rest.next_if(|(_, c)| *c == '=');
                Token::Symbol("=")
            }
            '!' if rest.next_if(|(_, c)| *c == '=').is_some() => Token::Symbol("!="),
            '!' => {
                return Err(FilterSyntaxError {
                    what: "expected \"not\", found \"!\"".to_owned(),
                    at: position,
                });
            }
            '"' | '\'' => Token::Quoted(read_quoted(c, position, &mut rest)?),
            first => {
                let mut bare = String::from(first);
                let is_token_char = |c: char| !c.is_whitespace() && !"()=~!\"'".contains(c);
                while let Some((_, c)) = rest.next_if(|(_, c)| is_token_char(*c)) {
                    bare.push(c);
                }
                Token::Bare(bare)
            }
        };
        tokens.push((position, token));
    }
    Ok(tokens)
}

/// Rejects unquoted `<` and `>`. Otherwise `header.n>=5` would test a header named `n>` and match nothing.
fn reject_comparisons(text: &str) -> Result<(), FilterSyntaxError> {
    let mut rest = (1..).zip(text.chars().take(MAX_FILTER_BYTES));
    while let Some((position, c)) = rest.next() {
        match c {
            // The parser reports an unterminated string.
            '"' | '\'' => drop(read_quoted(c, position, &mut rest)),
            '<' | '>' => {
                let what = format!(
                    "unsupported operator \"{c}\": the supported operators are =, != and ~ (pattern); quote a \
                     value that contains < or >"
                );
                return Err(FilterSyntaxError { what, at: position });
            }
            _ => {}
        }
    }
    Ok(())
}

/// Reads a quoted string up to the closing quote. A backslash escapes the next character.
fn read_quoted(
    quote: char,
    position: usize,
    rest: &mut impl Iterator<Item = (usize, char)>,
) -> Result<String, FilterSyntaxError> {
    let mut text = String::new();
    while let Some((_, c)) = rest.next() {
        match c {
            c if c == quote => return Ok(text),
            '\\' => text.extend(rest.next().map(|(_, c)| c)),
            c => text.push(c),
        }
    }
    Err(FilterSyntaxError { what: "unterminated string".to_owned(), at: position })
}

struct Parser {
    tokens: Vec<(usize, Token)>,
    cursor: usize,
    /// The position just past the last character, reported for errors at the end of the filter.
    end: usize,
    /// True if the filter may refer to record values.
    allows_values: bool,
}

impl Parser {
    fn peek(&self) -> Option<&Token> {
        self.tokens.get(self.cursor).map(|(_, token)| token)
    }

    fn accept(&mut self, token_text: &str) -> bool {
        let is_match = match self.peek() {
            Some(Token::Bare(token)) => token.eq_ignore_ascii_case(token_text),
            Some(Token::Symbol(symbol)) => *symbol == token_text,
            Some(Token::Quoted(_)) | None => false,
        };
        self.cursor += usize::from(is_match);
        is_match
    }

    fn expected(&self, expected: &str) -> FilterSyntaxError {
        match self.tokens.get(self.cursor) {
            Some((position, token)) => {
                FilterSyntaxError { what: format!("expected {expected}, found {token}"), at: *position }
            }
            None => FilterSyntaxError {
                what: format!("expected {expected}, found the end of the filter"),
                at: self.end,
            },
        }
    }

    fn parse_or(&mut self, depth: usize) -> Result<Expr, FilterSyntaxError> {
        let mut operands = vec![self.parse_and(depth)?];
        while self.accept("or") {
            operands.push(self.parse_and(depth)?);
        }
        Ok(if operands.len() == 1 { operands.remove(0) } else { Expr::Or(operands) })
    }

    fn parse_and(&mut self, depth: usize) -> Result<Expr, FilterSyntaxError> {
        let mut operands = vec![self.parse_term(depth)?];
        while self.accept("and") {
            operands.push(self.parse_term(depth)?);
        }
        Ok(if operands.len() == 1 { operands.remove(0) } else { Expr::And(operands) })
    }

    fn parse_term(&mut self, depth: usize) -> Result<Expr, FilterSyntaxError> {
        if depth > DEPTH_MAX {
            return Err(self.expected("a less deeply nested expression"));
        }
        if self.accept("not") {
            return Ok(Expr::Not(Box::new(self.parse_term(depth + 1)?)));
        }
        if self.accept("(") {
            let expr = self.parse_or(depth + 1)?;
            return if self.accept(")") { Ok(expr) } else { Err(self.expected("\")\"")) };
        }
        let field = self.parse_field()?;
        if self.accept("=") {
            return Ok(Expr::Match(field, Some(WildcardPattern(vec![self.parse_value()?]))));
        }
        if self.accept("!=") {
            return Ok(Expr::Not(Box::new(Expr::Match(
                field,
                Some(WildcardPattern(vec![self.parse_value()?])),
            ))));
        }
        if self.accept("~") {
            let segments = self.parse_value()?.split('*').map(str::to_owned).collect();
            return Ok(Expr::Match(field, Some(WildcardPattern(segments))));
        }
        Ok(Expr::Match(field, None))
    }

    fn parse_field(&mut self) -> Result<Field, FilterSyntaxError> {
        let field = match self.peek() {
            Some(Token::Bare(token)) if token == "key" => Some(Field::Key),
            Some(Token::Bare(token)) if self.allows_values && token == "value" => {
                Some(Field::Value(Vec::new()))
            }
            Some(Token::Bare(token)) if self.allows_values && token.starts_with("value.") => {
                let path: Vec<String> = token.split('.').skip(1).map(str::to_owned).collect();
                path.iter().all(|name| !name.is_empty()).then_some(Field::Value(path))
            }
            Some(Token::Bare(token)) => {
                let name = token.strip_prefix("header.").or_else(|| token.strip_prefix("headers."));
                name.filter(|name| !name.is_empty()).map(|name| Field::Header(name.to_owned()))
            }
            _ => None,
        };
        self.cursor += usize::from(field.is_some());
        field.ok_or_else(|| {
            self.expected(if self.allows_values {
                "\"key\", \"header.NAME\" or \"value.FIELD\""
            } else {
                "\"key\" or \"header.NAME\""
            })
        })
    }

    fn parse_value(&mut self) -> Result<String, FilterSyntaxError> {
        let value = match self.peek() {
            Some(Token::Bare(text) | Token::Quoted(text)) => text.clone(),
            _ => return Err(self.expected("a value")),
        };
        self.cursor += 1;
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn passes(filter: &str, key: Option<&str>, headers: &[(&str, &str)]) -> bool {
        Filter::parse(filter).unwrap().matches(key.map(str::as_bytes), headers)
    }

    #[test]
    fn filter_matches_on_key_and_headers() {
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
    fn search_matches_raw_json_fields() {
        let value = r#"{"order":4711,"id":12345678901234567891,"who":{"name":"Ann \"A\""},"items":[{"sku":"a"},{"sku":"b"}],"none":null}"#;
        let finds = |filter: &str, value: &str| {
            Filter::from_search(filter).unwrap().matches_with_value(None, &[("", "")], Some(value.as_bytes()))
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
        assert!(!Filter::from_search("value").unwrap().matches_with_value(None, &[("", "")], None));
        assert!(Filter::from_search("value. = 1").is_err());
    }

    #[test]
    fn syntax_error_reports_its_position() {
        let deep = "(".repeat(200) + "key" + &")".repeat(200);
        for (text, message) in [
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
            assert_eq!(Filter::parse(text).unwrap_err().to_string(), message, "{text}");
        }
        assert!(Filter::parse(&"x".repeat(MAX_FILTER_BYTES + 1)).is_err());
    }

    #[test]
    fn comparisons_are_rejected_in_new_filters_and_kept_in_stored_ones() {
        for text in
            ["header.n>=5", "header.n >= 5", "header.n<5", "header.n<>5", "header.n=>5", "key = 'a' or key>1"]
        {
            for parsed in [Filter::from_input(text), Filter::from_search(text)] {
                assert!(parsed.unwrap_err().to_string().contains("=, != and ~"), "{text}");
            }
        }
        assert!(
            Filter::from_search("value.total > 290").unwrap_err().to_string().ends_with("at character 13")
        );
        let quoted = Filter::from_input(r#"key = "a\">b" or key = '<'"#).unwrap();
        assert!(quoted.matches(Some(b"a\">b"), &[("", "")]));
        assert!(passes("key = a->b", Some("a->b"), &[]) && passes("header.n>=5", None, &[("n>", "5")]));
    }

    proptest! {
        #[test]
        fn filter_never_panics_on_arbitrary_text(text in "[kheyadr.=!~()\"' *notrx]{0,60}|\\PC{0,40}") {
            if let Ok(filter) = Filter::from_search(&text) {
                let _ = filter.matches_with_value(Some(b"key"), &[("a", b"b")], Some(b"{}"));
            }
        }

        #[test]
        fn pattern_matches_its_segments_joined_by_any_text(segments in proptest::collection::vec("[ab]{0,3}", 1..5), fill in "[abc]{0,3}") {
            prop_assert!(WildcardPattern(segments.clone()).is_match(segments.join(&fill).as_bytes()));
        }
    }
}
