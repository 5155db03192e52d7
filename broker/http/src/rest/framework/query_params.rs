//! Parses query parameters. Each operation declares the parameters that it accepts, and all others are
//! rejected.

use super::argument_lookup::closest_match;
use crate::problem_json::HttpProblem;
use crate::router::percent_decode;

/// Maximum number of characters of invalid input that an error message echoes.
const MAX_ECHOED_CHARS: usize = 60;

/// The parameter list of operations that support a dry run.
pub(crate) const DRY_RUN: &[ParameterSpec] =
    &[ParameterSpec::flag("dry_run", "Validate the request without changing anything")];

/// The declaration of a query parameter or request header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ParameterSpec {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) kind: ParameterValueType,
    /// Whether the parameter can be given more than once.
    pub(crate) is_repeatable: bool,
    allows_empty: bool,
}

/// The type of a parameter's value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ParameterValueType {
    Text,
    Number { min: u64, max: u64 },
    Flag,
}

impl ParameterSpec {
    /// Makes an operation ignore the parameters that it does not declare.
    pub(crate) const IGNORE_OTHERS: Self = Self::text("*", "Other parameters are ignored");

    pub(crate) const fn text(name: &'static str, description: &'static str) -> Self {
        Self { name, description, kind: ParameterValueType::Text, is_repeatable: false, allows_empty: true }
    }

    pub(crate) const fn number(name: &'static str, min: u64, max: u64, description: &'static str) -> Self {
        Self {
            name,
            description,
            kind: ParameterValueType::Number { min, max },
            is_repeatable: false,
            allows_empty: true,
        }
    }

    pub(crate) const fn flag(name: &'static str, description: &'static str) -> Self {
        Self { name, description, kind: ParameterValueType::Flag, is_repeatable: false, allows_empty: true }
    }

    pub(crate) const fn repeated(mut self) -> Self {
        self.is_repeatable = true;
        self
    }

    /// Rejects `name=`, which a script sends if its variable is unset. Use it where an absent text or a set flag
    /// makes the operation destroy more.
    pub(crate) const fn non_empty(mut self) -> Self {
        self.allows_empty = false;
        self
    }

    fn check(&self, value: &str) -> Result<(), HttpProblem> {
        let expected = match self.kind {
            ParameterValueType::Text => return Ok(()),
            ParameterValueType::Number { min, max } => {
                if value.parse().is_ok_and(|number: u64| (min..=max).contains(&number)) {
                    return Ok(());
                }
                if max == u64::MAX {
                    format!("an integer of at least {min}")
                } else {
                    format!("an integer from {min} to {max}")
                }
            }
            ParameterValueType::Flag if matches!(value, "" | "true" | "false") => return Ok(()),
            ParameterValueType::Flag => "true or false".to_owned(),
        };
        Err(HttpProblem::invalid(
            format!("invalid value for {}: {}", self.name, quote_input(value)),
            format!("expected {expected}"),
        ))
    }
}

/// The validated query parameters of a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct ValidatedQueryParams(Vec<(&'static str, String)>);

impl ValidatedQueryParams {
    pub(crate) fn parse(text: Option<&str>, accepted: &[ParameterSpec]) -> Result<Self, HttpProblem> {
        let mut values: Vec<(&'static str, String)> = Vec::new();
        for pair in text.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (Some(name), Some(value)) = (decode_component(name), decode_component(value)) else {
                return Err(HttpProblem::invalid(
                    "invalid percent-encoding in the query string",
                    "encode a percent sign as %25",
                ));
            };
            let Some(parameter) = accepted.iter().find(|parameter| parameter.name == name) else {
                if accepted.iter().any(|parameter| parameter.name == ParameterSpec::IGNORE_OTHERS.name) {
                    continue;
                }
                return Err(unknown_parameter(&name, accepted));
            };
            if !parameter.is_repeatable && values.iter().any(|(key, _)| *key == parameter.name) {
                let message = format!("duplicate query parameter {name}");
                return Err(HttpProblem::invalid(message, "specify the parameter only once"));
            }
            let is_bare_flag = matches!(parameter.kind, ParameterValueType::Flag) && !pair.contains('=');
            if value.is_empty() && !parameter.allows_empty && !is_bare_flag {
                let message = format!("query parameter {name} is empty");
                return Err(HttpProblem::invalid(message, "specify a value, or omit the parameter"));
            }
            parameter.check(&value)?;
            values.push((parameter.name, value));
        }
        Ok(Self(values))
    }

    /// Returns the value of a parameter. An empty value counts as absent.
    pub(crate) fn text(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    /// Returns the value of a parameter, even if it is empty.
    pub(crate) fn text_allow_empty(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| *key == name).map(|(_, value)| value.as_str())
    }

    /// Returns all non-empty values of a repeatable parameter.
    pub(crate) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let values = self.0.iter().filter(move |(key, value)| *key == name && !value.is_empty());
        values.map(|(_, value)| value.as_str())
    }

    pub(crate) fn number(&self, name: &'static str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    /// Returns a numeric parameter as a `usize`, for use as a limit.
    pub(crate) fn count(&self, name: &'static str) -> Option<usize> {
        self.number(name).map(|number| usize::try_from(number).unwrap_or(usize::MAX))
    }

    /// Sorts `items` by name and applies the `limit` and `after` parameters. Also returns the `after` value
    /// for the next page.
    pub(crate) fn paginate<T>(
        &self,
        default_limit: usize,
        mut items: Vec<T>,
        name: impl Fn(&T) -> &str,
    ) -> (Vec<T>, Option<String>) {
        let after = self.text("after").unwrap_or_default();
        items.retain(|item| name(item) > after);
        items.sort_by(|item, other| name(item).cmp(name(other)));
        let limit = self.count("limit").unwrap_or(default_limit);
        let is_last = items.len() <= limit;
        items.truncate(limit);
        let next = items.last().filter(|_| !is_last).map(|item| name(item).to_owned());
        (items, next)
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.0.iter().any(|(key, value)| *key == name && value != "false")
    }
}

fn decode_component(text: &str) -> Option<String> {
    percent_decode(&text.replace('+', " "))
}

/// Truncates and quotes client input for use in an error message.
pub(crate) fn quote_input(text: &str) -> String {
    format!("{:?}", text.chars().take(MAX_ECHOED_CHARS).collect::<String>())
}

fn unknown_parameter(name: &str, accepted: &[ParameterSpec]) -> HttpProblem {
    let known: Vec<&str> = accepted.iter().map(|parameter| parameter.name).collect();
    let hint = match (closest_match(name, &known), known.is_empty()) {
        (Some(suggestion), _) => format!("did you mean {suggestion}? Valid parameters: {}", known.join(", ")),
        (None, false) => format!("valid parameters: {}", known.join(", ")),
        (None, true) => "this endpoint has no query parameters".to_owned(),
    };
    HttpProblem::invalid(format!("unknown query parameter {}", quote_input(name)), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCEPTED: &[ParameterSpec] = &[
        ParameterSpec::text("name", ""),
        ParameterSpec::number("limit", 1, 100, ""),
        ParameterSpec::flag("dry_run", ""),
        ParameterSpec::number("partition", 0, u64::MAX, "").repeated(),
    ];

    #[test]
    fn parameters_are_validated_and_unknown_ones_get_a_suggestion() {
        let query = ValidatedQueryParams::parse(
            Some("name=a+b%26c&limit=7&dry_run&partition=1&partition=2"),
            ACCEPTED,
        )
        .unwrap();
        assert_eq!(
            (query.text("name"), query.number("limit"), query.flag("dry_run")),
            (Some("a b&c"), Some(7), true)
        );
        assert_eq!(query.all("partition").collect::<Vec<_>>(), ["1", "2"]);
        assert!(!ValidatedQueryParams::parse(Some("dry_run=false"), ACCEPTED).unwrap().flag("dry_run"));
        for (text, expected) in [
            ("limti=7", "did you mean limit"),
            ("limit=0", "an integer from 1 to 100"),
            ("limit=1&limit=2", "only once"),
            ("dry_run=yes", "true or false"),
            ("name=%f", "%25"),
        ] {
            let problem = serde_json::to_string(
                &ValidatedQueryParams::parse(Some(text), ACCEPTED).unwrap_err().to_document(),
            )
            .unwrap();
            assert!(problem.contains(expected), "{text}: {problem}");
        }
    }
}
