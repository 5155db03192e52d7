//! The value types of topic settings: how a value is parsed, and how the valid values are described.

/// The canonical value of a [`SettingType::Limit`] that sets no limit, and of an empty [`SettingType::List`].
pub const NO_LIMIT: &str = "none";
/// The value of a [`SettingType::LocalLimit`] that stands for the limit of the whole log, as in Kafka.
pub const SAME_AS_TOTAL: &str = "-2";

/// The unit of a numeric setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingUnit {
    /// A plain number.
    Count,
    /// Milliseconds, or a duration such as `7d`.
    Millis,
    /// Bytes, or a size such as `64MiB`.
    Bytes,
}

impl SettingUnit {
    /// Parses a number in this unit.
    pub fn parse(self, text: &str) -> Option<u64> {
        match self {
            Self::Count => text.parse().ok(),
            Self::Millis => wire::units::parse_millis(text),
            Self::Bytes => wire::units::parse_size(text),
        }
    }

    /// What users call a value in this unit, and an example.
    const fn wording(self) -> (&'static str, &'static str) {
        match self {
            Self::Count => ("number", "100"),
            Self::Millis => ("duration", "7d or 12h"),
            Self::Bytes => ("size", "10GiB"),
        }
    }
}

/// The values that a topic setting accepts. Bounds are inclusive, and written as a user would write them.
#[derive(Debug, Clone, Copy)]
pub enum SettingType {
    /// A number with a minimum and a maximum.
    Range(SettingUnit, &'static str, &'static str),
    /// A number with a minimum.
    AtLeast(SettingUnit, &'static str),
    /// A positive number, or [`NO_LIMIT`].
    Limit(SettingUnit),
    /// A number, [`NO_LIMIT`] or [`SAME_AS_TOTAL`].
    LocalLimit(SettingUnit),
    /// A decimal number from 0 to 1.
    Fraction,
    /// One of these values, each with its name in Kafka, which is also accepted.
    Choice(&'static [(&'static str, &'static str)]),
    /// One or more of these values, separated by commas, or [`NO_LIMIT`].
    List(&'static [&'static str]),
    /// A single line with at most this many bytes.
    Text(usize),
    /// A 32-bit integer without a unit, with a minimum and a maximum.
    Int(i32, i32),
    /// A 64-bit integer without a unit, with a minimum.
    Long(i64),
    /// 1 to 9, or -1 for the default.
    GzipLevel,
    /// A Kafka version.
    Version,
    /// A list of `partition:broker` pairs, or `*`.
    Replicas,
    /// One of these strings, which are case-sensitive.
    OneOf(&'static [&'static str]),
    /// Only `false`. The string explains why.
    False(&'static str),
}

impl SettingType {
    /// Returns the canonical form of a value, which is stored and displayed, or `None` if the value is invalid.
    pub fn canonical_value(self, value: &str) -> Option<String> {
        let text = value.trim();
        let in_range = |unit: SettingUnit, min: u64, max: u64| {
            unit.parse(text).filter(|number| (min..=max).contains(number)).map(|number| number.to_string())
        };
        let text_if = |is_valid: bool| is_valid.then(|| text.to_owned());
        match self {
            Self::Range(unit, min, max) => in_range(unit, unit.parse(min)?, unit.parse(max)?),
            Self::AtLeast(unit, min) => in_range(unit, unit.parse(min)?, u64::MAX),
            Self::Limit(_) | Self::LocalLimit(_)
                if matches!(text, NO_LIMIT | "-1" | "unlimited" | "infinite") =>
            {
                Some(NO_LIMIT.into())
            }
            Self::Limit(unit) => in_range(unit, 1, u64::MAX),
            Self::LocalLimit(_) if text == SAME_AS_TOTAL => Some(text.into()),
            Self::LocalLimit(unit) => in_range(unit, 0, i64::MAX.unsigned_abs()),
            Self::Fraction => {
                (0.0..=1.0).contains(&text.parse::<f64>().ok()?).then(|| text.to_ascii_lowercase())
            }
            Self::Choice(choices) => {
                // The name of a Java class is case-sensitive, and its package is optional.
                let is_match = |name: &str| match name.rsplit_once('.') {
                    Some((_, class)) => text == name || text == class,
                    None => text.eq_ignore_ascii_case(name),
                };
                let (name, _) = choices.iter().find(|(name, kafka)| is_match(name) || is_match(kafka))?;
                Some((*name).to_owned())
            }
            Self::List(_) if text == NO_LIMIT => Some(NO_LIMIT.into()),
            Self::List(items) => {
                let list = text.to_ascii_lowercase().replace(' ', "");
                let known = items.iter().filter(|item| list.split(',').any(|given| given == **item)).count();
                (known == list.split(',').count()).then_some(list)
            }
            Self::Text(max) => {
                (value.len() <= max && !value.contains(char::is_control)).then(|| value.into())
            }
            Self::Int(min, max) => text_if((min..=max).contains(&text.parse::<i32>().ok()?)),
            Self::Long(min) => text_if(text.parse::<i64>().ok()? >= min),
            Self::GzipLevel => text_if(matches!(text.parse::<i32>(), Ok(-1 | 1..=9))),
            Self::Version => text_if(is_version(text)),
            Self::Replicas => text_if(matches!(text, "*" | "") || text.split(',').all(is_replica)),
            Self::OneOf(choices) => text_if(choices.contains(&text)),
            Self::False(_) => text_if(text.eq_ignore_ascii_case("false")),
        }
    }

    /// Describes the valid values.
    pub fn expected(self) -> String {
        match self {
            Self::Range(unit, min, max) => format!("a {} from {min} to {max}", unit.wording().0),
            Self::AtLeast(unit, min) => {
                format!("a {} of at least {min}, such as {}", unit.wording().0, unit.wording().1)
            }
            Self::Limit(unit) => {
                format!("a positive {} such as {}, or none", unit.wording().0, unit.wording().1)
            }
            Self::LocalLimit(unit) => {
                format!("a {} such as {}, none, or -2", unit.wording().0, unit.wording().1)
            }
            Self::Fraction => "a number from 0 to 1".to_owned(),
            Self::Choice(choices) => join_alternatives(choices.iter().map(|(name, _)| *name).collect()),
            Self::List(items) => format!("{}, {}, or none", items.join(", "), items.join(",")),
            Self::Text(max) => format!("a single line of at most {max} bytes"),
            Self::Int(min, max) => format!("an integer from {min} to {max}"),
            Self::GzipLevel => "an integer from 1 to 9, or -1".to_owned(),
            Self::Long(min) => format!("an integer of at least {min}"),
            Self::Version => "a version such as 3.0".to_owned(),
            Self::Replicas => "* or a list of partition:broker pairs, such as 0:1,1:2".to_owned(),
            Self::OneOf(choices) => choices.join(", "),
            Self::False(reason) => format!("omit the setting or set it to false: {reason}"),
        }
    }
}

fn is_version(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_digit()) && text.contains('.')
}

/// True for a `partition:broker` pair.
fn is_replica(text: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    text.trim().split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
}

/// Formats names as `a, b or c`, without consecutive duplicates.
pub fn join_alternatives(mut names: Vec<&str>) -> String {
    names.dedup();
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { last.to_owned() } else { format!("{} or {last}", names.join(", ")) }
}
