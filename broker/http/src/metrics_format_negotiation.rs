//! Serves metrics in the format that the scraper requests: OpenMetrics or the older Prometheus text format.

use std::collections::BTreeSet;

use http::{HeaderMap, StatusCode, header};

use super::response::{HttpResponse, full_response};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Builds the response from `metrics`, which is in the OpenMetrics format, and converts it if the client
/// prefers Prometheus text.
pub(super) fn metrics_response(request_headers: &HeaderMap, metrics: String) -> HttpResponse {
    if prefers_prometheus_text(request_headers) {
        full_response(StatusCode::OK, PROMETHEUS_TEXT, to_prometheus_text(&metrics))
    } else {
        full_response(StatusCode::OK, OPEN_METRICS, metrics)
    }
}

/// Returns true if `Accept` explicitly prefers the Prometheus text format. OpenMetrics is the default.
fn prefers_prometheus_text(request_headers: &HeaderMap) -> bool {
    let (mut open_metrics_weight, mut text_weight) = (0.0_f32, 0.0_f32);
    let values = request_headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    for accepted in values.flat_map(|value| value.split(',')) {
        let mut parts = accepted.split(';').map(str::trim);
        let media_type = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0);
        match media_type.to_ascii_lowercase().as_str() {
            "application/openmetrics-text" => open_metrics_weight = open_metrics_weight.max(weight),
            "text/plain" | "text/*" => text_weight = text_weight.max(weight),
            _ => {}
        }
    }
    text_weight > open_metrics_weight
}

/// Converts OpenMetrics to the Prometheus text format, where the `HELP` and `TYPE` lines of a counter include
/// `_total`, and `UNIT` and `EOF` do not exist.
fn to_prometheus_text(metrics: &str) -> String {
    let counter = |line: &'_ str| line.strip_prefix("# TYPE ")?.strip_suffix(" counter").map(str::to_owned);
    let counters: BTreeSet<String> = metrics.lines().filter_map(counter).collect();
    let mut output = String::with_capacity(metrics.len());
    for line in metrics.lines() {
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        match words.as_slice() {
            ["#", "EOF" | "UNIT", ..] => continue,
            ["#", keyword @ ("HELP" | "TYPE"), name, rest] if counters.contains(*name) => {
                output.push_str(&format!("# {keyword} {name}_total {rest}"));
            }
            ["#", "TYPE", name, "unknown"] => output.push_str(&format!("# TYPE {name} untyped")),
            _ => output.push_str(line),
        }
        output.push('\n');
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prometheus_text_is_served_only_when_explicitly_preferred() {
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
            assert_eq!(prefers_prometheus_text(&headers), expected, "{accept}");
        }
    }

    #[test]
    fn metric_names_match_in_both_formats() {
        let open_metrics = "# HELP a_b Calls made.\n# TYPE a_b counter\na_b_total{x=\"# TYPE\"} 5\n\
            # HELP size_bytes Size.\n# TYPE size_bytes gauge\n# UNIT size_bytes bytes\nsize_bytes 1\n\
            # TYPE odd unknown\nodd 2\n# EOF\n";
        let expected = "# HELP a_b_total Calls made.\n# TYPE a_b_total counter\na_b_total{x=\"# TYPE\"} 5\n\
            # HELP size_bytes Size.\n# TYPE size_bytes gauge\nsize_bytes 1\n# TYPE odd untyped\nodd 2\n";
        assert_eq!(to_prometheus_text(open_metrics), expected);
    }
}
