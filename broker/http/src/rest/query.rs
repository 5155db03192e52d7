//! Parses query parameters. Each operation declares the parameters that it accepts, and all others are
//! rejected.

use super::lookup::nearest;
use crate::problem::Problem;
use crate::router::decoded;

/// Maximum number of characters of invalid input that an error message echoes.
const SHOWN: usize = 60;

/// The parameter list of operations that support a dry run.
pub(super) const DRY_RUN: &[Parameter] =
    &[Parameter::flag("dry_run", "Validate the request without changing anything")];

/// The declaration of a query parameter or request header.
#[derive(Debug, Clone, Copy)]
pub(super) struct Parameter {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) kind: Kind,
    /// Whether the parameter can be given more than once.
    pub(super) repeats: bool,
}

/// The type of a parameter's value.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Text,
    Number { least: u64, most: u64 },
    Flag,
}

impl Parameter {
    pub(super) const fn text(name: &'static str, about: &'static str) -> Self {
        Self { name, about, kind: Kind::Text, repeats: false }
    }

    pub(super) const fn number(name: &'static str, (least, most): (u64, u64), about: &'static str) -> Self {
        Self { name, about, kind: Kind::Number { least, most }, repeats: false }
    }

    pub(super) const fn flag(name: &'static str, about: &'static str) -> Self {
        Self { name, about, kind: Kind::Flag, repeats: false }
    }

    pub(super) const fn repeated(mut self) -> Self {
        self.repeats = true;
        self
    }

    fn check(&self, value: &str) -> Result<(), Problem> {
        let expected = match self.kind {
            Kind::Text => return Ok(()),
            Kind::Number { least, most } => {
                if value.parse().is_ok_and(|number: u64| (least..=most).contains(&number)) {
                    return Ok(());
                }
                if most == u64::MAX {
                    format!("an integer of at least {least}")
                } else {
                    format!("an integer from {least} to {most}")
                }
            }
            Kind::Flag if matches!(value, "" | "true" | "false") => return Ok(()),
            Kind::Flag => "true or false".to_owned(),
        };
        Err(Problem::invalid(
            format!("invalid value for {}: {}", self.name, shown(value)),
            format!("expected {expected}"),
        ))
    }
}

/// The validated query parameters of a request.
#[derive(Debug, Clone, Default)]
pub(super) struct Query(Vec<(&'static str, String)>);

impl Query {
    pub(super) fn parse(text: Option<&str>, takes: &[Parameter]) -> Result<Self, Problem> {
        let mut found: Vec<(&'static str, String)> = Vec::new();
        for pair in text.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (Some(name), Some(value)) = (plain(name), plain(value)) else {
                return Err(Problem::invalid(
                    "invalid percent-encoding in the query string",
                    "encode a percent sign as %25",
                ));
            };
            let Some(parameter) = takes.iter().find(|parameter| parameter.name == name) else {
                return Err(unknown(&name, takes));
            };
            if !parameter.repeats && found.iter().any(|(known, _)| *known == parameter.name) {
                let message = format!("duplicate query parameter {name}");
                return Err(Problem::invalid(message, "specify the parameter only once"));
            }
            parameter.check(&value)?;
            found.push((parameter.name, value));
        }
        Ok(Self(found))
    }

    /// Returns the value of a parameter. An empty value counts as absent.
    pub(super) fn text(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    /// Returns the value of a parameter, even if it is empty.
    pub(super) fn given(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, value)| value.as_str())
    }

    /// Returns all non-empty values of a repeatable parameter.
    pub(super) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let found = self.0.iter().filter(move |(known, value)| *known == name && !value.is_empty());
        found.map(|(_, value)| value.as_str())
    }

    pub(super) fn number(&self, name: &'static str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    /// Returns a numeric parameter as a `usize`, for use as a limit.
    pub(super) fn count(&self, name: &'static str) -> Option<usize> {
        self.number(name).map(|number| usize::try_from(number).unwrap_or(usize::MAX))
    }

    /// Sorts `items` by name and applies the `limit` and `after` parameters. Also returns the `after` value
    /// for the next page.
    pub(super) fn page<T>(
        &self,
        usual: usize,
        mut all: Vec<T>,
        name: impl Fn(&T) -> &str,
    ) -> (Vec<T>, Option<String>) {
        let after = self.text("after").unwrap_or_default();
        all.retain(|one| name(one) > after);
        all.sort_by(|one, other| name(one).cmp(name(other)));
        let limit = self.count("limit").unwrap_or(usual);
        let is_last = all.len() <= limit;
        all.truncate(limit);
        let next = all.last().filter(|_| !is_last).map(|one| name(one).to_owned());
        (all, next)
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        self.0.iter().any(|(known, value)| *known == name && value != "false")
    }
}

fn plain(text: &str) -> Option<String> {
    decoded(&text.replace('+', " "))
}

/// Truncates and quotes client input for use in an error message.
pub(super) fn shown(text: &str) -> String {
    format!("{:?}", text.chars().take(SHOWN).collect::<String>())
}

fn unknown(name: &str, takes: &[Parameter]) -> Problem {
    let known: Vec<&str> = takes.iter().map(|parameter| parameter.name).collect();
    let hint = match (nearest(name, &known), known.is_empty()) {
        (Some(near), _) => format!("did you mean {near}? Valid parameters: {}", known.join(", ")),
        (None, false) => format!("valid parameters: {}", known.join(", ")),
        (None, true) => "this endpoint has no query parameters".to_owned(),
    };
    Problem::invalid(format!("unknown query parameter {}", shown(name)), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAKES: &[Parameter] = &[
        Parameter::text("name", ""),
        Parameter::number("limit", (1, 100), ""),
        Parameter::flag("dry_run", ""),
        Parameter::number("partition", (0, u64::MAX), "").repeated(),
    ];

    #[test]
    fn parameters_are_checked_and_unknown_ones_refused_with_the_nearest() {
        let query =
            Query::parse(Some("name=a+b%26c&limit=7&dry_run&partition=1&partition=2"), TAKES).unwrap();
        assert_eq!(
            (query.text("name"), query.number("limit"), query.flag("dry_run")),
            (Some("a b&c"), Some(7), true)
        );
        assert_eq!(query.all("partition").collect::<Vec<_>>(), ["1", "2"]);
        assert!(!Query::parse(Some("dry_run=false"), TAKES).unwrap().flag("dry_run"));
        for (text, said) in [
            ("limti=7", "did you mean limit"),
            ("limit=0", "an integer from 1 to 100"),
            ("limit=1&limit=2", "only once"),
            ("dry_run=yes", "true or false"),
            ("name=%f", "%25"),
        ] {
            let problem =
                serde_json::to_string(&Query::parse(Some(text), TAKES).unwrap_err().document()).unwrap();
            assert!(problem.contains(said), "{text}: {problem}");
        }
    }
}
