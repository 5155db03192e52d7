//! Serves metrics in the format that the scraper requests: OpenMetrics or the older Prometheus text format.

use std::collections::BTreeSet;

use http::{HeaderMap, StatusCode, header};

use super::answer::{Answer, whole};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Builds the response from `metrics`, which is in the OpenMetrics format, and converts it if the client
/// prefers Prometheus text.
pub(super) fn page(asked: &HeaderMap, metrics: String) -> Answer {
    if prefers_plain(asked) {
        whole(StatusCode::OK, PLAIN, plain(&metrics))
    } else {
        whole(StatusCode::OK, OPEN_METRICS, metrics)
    }
}

/// Returns true if `Accept` explicitly prefers the Prometheus text format. OpenMetrics is the default.
fn prefers_plain(asked: &HeaderMap) -> bool {
    let (mut open, mut plain) = (0.0_f32, 0.0_f32);
    let values = asked.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    for accepted in values.flat_map(|value| value.split(',')) {
        let mut parts = accepted.split(';').map(str::trim);
        let kind = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0);
        match kind.to_ascii_lowercase().as_str() {
            "application/openmetrics-text" => open = open.max(weight),
            "text/plain" | "text/*" => plain = plain.max(weight),
            _ => {}
        }
    }
    plain > open
}

/// Converts OpenMetrics to the Prometheus text format, where the `HELP` and `TYPE` lines of a counter include
/// `_total`, and `UNIT` and `EOF` do not exist.
fn plain(metrics: &str) -> String {
    let counter = |line: &'_ str| line.strip_prefix("# TYPE ")?.strip_suffix(" counter").map(str::to_owned);
    let counters: BTreeSet<String> = metrics.lines().filter_map(counter).collect();
    let mut page = String::with_capacity(metrics.len());
    for line in metrics.lines() {
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        match words.as_slice() {
            ["#", "EOF" | "UNIT", ..] => continue,
            ["#", what @ ("HELP" | "TYPE"), name, rest] if counters.contains(*name) => {
                page.push_str(&format!("# {what} {name}_total {rest}"));
            }
            ["#", "TYPE", name, "unknown"] => page.push_str(&format!("# TYPE {name} untyped")),
            _ => page.push_str(line),
        }
        page.push('\n');
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_older_format_is_for_those_who_prefer_it_by_name() {
        for (accept, expected) in [
            ("", false),
            ("*/*", false),
            ("text/plain;version=0.0.4", true),
            ("text/plain;version=0.0.4;q=1,*/*;q=0.1", true),
            ("application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.4", false),
            ("application/openmetrics-text;q=0.3, Text/Plain; q=0.4", true),
            ("application/openmetrics-text, text/plain", false),
            ("text/plain;q=nonsense", true),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, accept.parse().expect("valid header value"));
            assert_eq!(prefers_plain(&headers), expected, "{accept}");
        }
    }

    #[test]
    fn names_are_the_same_in_both_formats() {
        let open = "# HELP a_b Calls made.\n# TYPE a_b counter\na_b_total{x=\"# TYPE\"} 5\n\
            # HELP size_bytes Size.\n# TYPE size_bytes gauge\n# UNIT size_bytes bytes\nsize_bytes 1\n\
            # TYPE odd unknown\nodd 2\n# EOF\n";
        let expected = "# HELP a_b_total Calls made.\n# TYPE a_b_total counter\na_b_total{x=\"# TYPE\"} 5\n\
            # HELP size_bytes Size.\n# TYPE size_bytes gauge\nsize_bytes 1\n# TYPE odd untyped\nodd 2\n";
        assert_eq!(plain(open), expected);
    }
}
