//! Parses configuration from key-value pairs, including the setting names used by the clients of other
//! brokers, such as Kafka.

use std::str::FromStr;

use wire::record::Compression;

use crate::config::{Acks, ClientConfig, ConsumerConfig, OffsetReset, ProducerConfig};
use crate::error::{ConfigProblem, ConfigProblems};
use crate::group::config::{GroupConfig, Guarantee};

/// The client, producer, consumer and group configuration of an application, parsed from one list of
/// key-value pairs.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// Configuration for [`Client::connect`](crate::Client::connect).
    pub client: ClientConfig,
    /// Configuration for [`Client::producer`](crate::Client::producer).
    pub producer: ProducerConfig,
    /// Configuration for [`Client::consumer`](crate::Client::consumer).
    pub consumer: ConsumerConfig,
    /// Configuration for [`Client::group_consumer`](crate::Client::group_consumer). It includes a copy of the
    /// `consumer` settings.
    pub group: GroupConfig,
}

impl Settings {
    /// Applies key-value pairs on top of the defaults. Keys are matched ignoring case, dots, dashes and
    /// underscores, so `batch.size`, `batch_size` and `batchSize` are equivalent. Many keys also have aliases
    /// from the clients of other brokers.
    ///
    /// # Errors
    /// Returns all problems found: unknown keys (with the closest valid key), values that cannot be parsed
    /// and values that are out of range.
    pub fn from_pairs<K: AsRef<str>, V: AsRef<str>>(
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigProblems> {
        let mut settings = Self::default();
        let mut problems = Vec::new();
        for (key, value) in pairs {
            if let Err(message) = apply_setting(&mut settings, key.as_ref(), value.as_ref()) {
                problems.push(ConfigProblem { key: key.as_ref().to_owned(), message });
            }
        }
        settings.group.consumer = settings.consumer.clone();
        let mut results =
            vec![settings.client.validate(), settings.producer.validate(), settings.consumer.validate()];
        if !settings.group.group_id.is_empty() {
            let group = GroupConfig { consumer: ConsumerConfig::default(), ..settings.group.clone() };
            results.push(group.validate());
        }
        problems.extend(results.into_iter().filter_map(Result::err).flat_map(|invalid| invalid.0));
        if problems.is_empty() { Ok(settings) } else { Err(ConfigProblems(problems)) }
    }
}

type SettingParserFn = fn(&mut Settings, &str) -> Result<(), String>;

/// The names and setter of each setting. The documented name comes first, followed by its aliases. Names are
/// compared ignoring case and separators.
const SETTERS: &[(&[&str], SettingParserFn)] = &[
    (&["bootstrap", "bootstrap.servers", "brokers"], |s, v| {
        s.client.bootstrap = v.split(',').map(|a| a.trim().to_owned()).filter(|a| !a.is_empty()).collect();
        Ok(())
    }),
    (&["client_id"], |s, v| parse_into(&mut s.client.client_id, v)),
    (&["connect_timeout_ms"], |s, v| parse_into(&mut s.client.connect_timeout_ms, v)),
    (&["request_timeout_ms"], |s, v| {
        parse_into(&mut s.client.request_timeout_ms, v)?;
        s.producer.request_timeout_ms = s.client.request_timeout_ms;
        Ok(())
    }),
    (&["metadata_refresh_ms", "metadata.max.age.ms"], |s, v| {
        parse_into(&mut s.client.metadata_refresh_ms, v)
    }),
    (&["keep_alive_ms"], |s, v| parse_into(&mut s.client.keep_alive_ms, v)),
    (&["message_bytes_max"], |s, v| parse_into(&mut s.client.message_bytes_max, v)),
    (&["retries", "max_retries"], |s, v| parse_into(&mut s.client.retry.retries, v)),
    (&["retry_backoff_ms", "retry.backoff"], |s, v| parse_into(&mut s.client.retry.backoff_ms, v)),
    (&["retry_backoff_max_ms"], |s, v| parse_into(&mut s.client.retry.backoff_max_ms, v)),
    (&["acks", "ack_level"], |s, v| {
        s.producer.acks = match v.to_ascii_lowercase().as_str() {
            "0" | "none" => Acks::None,
            "1" | "leader" => Acks::Leader,
            "all" | "-1" => Acks::All,
            _ => return Err(format!("`{v}` is not one of 0, none, 1, leader, all")),
        };
        Ok(())
    }),
    (&["idempotent", "enable.idempotence"], |s, v| {
        parse_into(s.producer.idempotent.get_or_insert_default(), v)
    }),
    (&["batch_size"], |s, v| parse_into(&mut s.producer.batch_size, v)),
    (&["linger_ms", "linger"], |s, v| parse_into(&mut s.producer.linger_ms, v)),
    (&["compression", "compression.type"], |s, v| {
        s.producer.compression = Compression::from_str(v).map_err(|error| error.to_string())?;
        Ok(())
    }),
    (&["buffer_bytes", "buffer.memory"], |s, v| parse_into(&mut s.producer.buffer_bytes, v)),
    (&["buffer_records", "queue_size"], |s, v| parse_into(&mut s.producer.buffer_records, v)),
    (&["max_block_ms"], |s, v| parse_into(&mut s.producer.max_block_ms, v)),
    (&["delivery_timeout_ms"], |s, v| parse_into(&mut s.producer.delivery_timeout_ms, v)),
    (&["max_request_bytes", "max.request.size"], |s, v| parse_into(&mut s.producer.max_request_bytes, v)),
    (&["max_in_flight", "max.in.flight.requests.per.connection"], |s, v| {
        parse_into(&mut s.producer.max_in_flight, v)
    }),
    (&["rate_limit_per_s", "rate_limit"], |s, v| parse_into(&mut s.producer.rate_limit_per_s, v)),
    (&["halt_on_failure"], |s, v| parse_into(&mut s.producer.halt_on_failure, v)),
    (&["offset_reset", "auto.offset.reset"], |s, v| {
        s.consumer.offset_reset = match v.to_ascii_lowercase().as_str() {
            "earliest" => OffsetReset::Earliest,
            "latest" => OffsetReset::Latest,
            "none" | "error" => OffsetReset::Error,
            _ => return Err(format!("`{v}` is not one of earliest, latest, none")),
        };
        Ok(())
    }),
    (&["filter"], |s, v| {
        v.clone_into(&mut s.consumer.filter);
        Ok(())
    }),
    (&["fetch_min_bytes"], |s, v| parse_into(&mut s.consumer.fetch_min_bytes, v)),
    (&["fetch_max_wait_ms"], |s, v| parse_into(&mut s.consumer.fetch_max_wait_ms, v)),
    (&["fetch_max_bytes"], |s, v| parse_into(&mut s.consumer.fetch_max_bytes, v)),
    (&["partition_fetch_bytes", "max.partition.fetch.bytes"], |s, v| {
        parse_into(&mut s.consumer.partition_fetch_bytes, v)
    }),
    (&["prefetch_bytes"], |s, v| parse_into(&mut s.consumer.prefetch_bytes, v)),
    (&["max_poll_records"], |s, v| parse_into(&mut s.consumer.max_poll_records, v)),
    (&["check_crc", "check.crcs"], |s, v| parse_into(&mut s.consumer.check_crc, v)),
    (&["inflated_bytes_max"], |s, v| parse_into(&mut s.consumer.inflated_bytes_max, v)),
    (&["group_id", "group"], |s, v| parse_into(&mut s.group.group_id, v)),
    (&["instance_id", "group.instance.id"], |s, v| {
        s.group.instance_id = Some(v.to_owned()).filter(|id| !id.is_empty());
        Ok(())
    }),
    (&["assignor", "partition.assignment.strategy"], |s, v| {
        s.group.assignor = Some(v.parse().map_err(|error: wire::api_error::ApiError| error.message)?);
        Ok(())
    }),
    (&["session_timeout_ms"], |s, v| parse_into(&mut s.group.session_timeout_ms, v)),
    (&["max_poll_interval_ms"], |s, v| parse_into(&mut s.group.max_poll_interval_ms, v)),
    (&["guarantee"], |s, v| {
        s.group.guarantee = match v.to_ascii_lowercase().replace('-', "_").as_str() {
            "at_least_once" => Guarantee::AtLeastOnce,
            "at_most_once" => Guarantee::AtMostOnce,
            "manual" => Guarantee::Manual,
            _ => return Err(format!("`{v}` is not one of at_least_once, at_most_once, manual")),
        };
        Ok(())
    }),
    (&["auto_commit", "enable.auto.commit"], |s, v| {
        let mut enabled = true;
        parse_into(&mut enabled, v)?;
        s.group.guarantee = if enabled { Guarantee::AtLeastOnce } else { Guarantee::Manual };
        Ok(())
    }),
    (&["auto_commit_interval_ms"], |s, v| parse_into(&mut s.group.auto_commit_interval_ms, v)),
];

/// Parses `value` and assigns it to the setting named by `key`.
fn apply_setting(settings: &mut Settings, key: &str, value: &str) -> Result<(), String> {
    let normalized_key = normalize_key(key);
    let found =
        SETTERS.iter().find(|(names, _)| names.iter().any(|name| normalize_key(name) == normalized_key));
    match found {
        Some((_, setter)) => setter(settings, value.trim()),
        None => Err(unknown_key_message(&normalized_key)),
    }
}

fn unknown_key_message(normalized_key: &str) -> String {
    let nearest = SETTERS
        .iter()
        .flat_map(|(names, _)| {
            names
                .iter()
                .map(move |name| (strsim::damerau_levenshtein(&normalize_key(name), normalized_key), names))
        })
        .min_by_key(|(distance, _)| *distance);
    match nearest {
        Some((distance, [name, ..])) if distance <= 3 || distance * 3 <= normalized_key.len() => {
            format!("unknown setting; did you mean `{name}`?")
        }
        _ => "unknown setting".to_owned(),
    }
}

fn normalize_key(name: &str) -> String {
    name.chars().filter(|c| !matches!(c, '.' | '_' | '-')).flat_map(char::to_lowercase).collect()
}

fn parse_into<T: FromStr>(field: &mut T, value: &str) -> Result<(), String> {
    match value.parse() {
        Ok(parsed) => {
            *field = parsed;
            Ok(())
        }
        Err(_) => Err(format!("`{value}` is not a valid {}", std::any::type_name::<T>())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::config::Assignor;

    #[test]
    fn defaults_are_valid() {
        let settings = Settings::from_pairs([("", ""); 0]).unwrap();
        assert_eq!(settings.producer.batch_size, 16_384);
        assert!(settings.producer.is_idempotent());
    }

    #[test]
    fn aliases_from_other_clients_are_accepted() {
        let settings = Settings::from_pairs([
            ("bootstrap.servers", "a:1, b:2"),
            ("batch.size", "1000"),
            ("lingerMs", "100"),
            ("maxRetries", "3"),
            ("queueSize", "1000"),
            ("acks", "1"),
            ("compression.type", "zstd"),
            ("auto.offset.reset", "latest"),
            ("group.id", "billing"),
            ("enable.auto.commit", "false"),
            ("partition.assignment.strategy", "roundrobin"),
        ])
        .unwrap();
        assert_eq!(settings.client.bootstrap, ["a:1", "b:2"]);
        assert_eq!(settings.producer.batch_size, 1_000);
        assert_eq!(settings.producer.linger_ms, 100);
        assert_eq!(settings.client.retry.retries, 3);
        assert_eq!(settings.producer.buffer_records, 1_000);
        assert_eq!(settings.producer.acks, Acks::Leader);
        assert!(!settings.producer.is_idempotent());
        assert_eq!(settings.producer.compression, Compression::Zstd);
        assert_eq!(settings.consumer.offset_reset, OffsetReset::Latest);
        assert_eq!(settings.group.consumer.offset_reset, OffsetReset::Latest);
        assert_eq!(
            (settings.group.group_id.as_str(), settings.group.guarantee),
            ("billing", Guarantee::Manual)
        );
        assert_eq!(settings.group.assignor, Some(Assignor::RoundRobin));
    }

    #[test]
    fn all_problems_are_reported_with_the_nearest_name() {
        let problems = Settings::from_pairs([
            ("batch_sise", "1"),
            ("linger_ms", "soon"),
            ("fetch_max_bytes", "0"),
            ("bootstrap", "nowhere"),
            ("idempotent", "true"),
            ("acks", "0"),
            ("group_id", "billing"),
            ("session_timeout_ms", "5"),
            ("assignor", "fair"),
        ])
        .unwrap_err()
        .0;
        assert_eq!(problems.len(), 7, "{problems:?}");
        assert!(problems[0].message.contains("`batch_size`"), "{problems:?}");
    }
}
