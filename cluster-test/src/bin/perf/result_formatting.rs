//! Formats benchmark results as a Markdown table or as JSON.

use anyhow::Result;
use serde_json::{Value, json};

use super::benchmark_framework::{Benchmark, BenchmarkResult, PerformanceTarget, ResultTableRowSpec};

/// Prints a line of results to standard output.
#[expect(clippy::print_stdout, reason = "the output of a command-line tool")]
pub(super) fn print(text: &str) {
    println!("{text}");
}

/// The head of the Markdown table of results.
const MARKDOWN_HEADER: &str =
    "| benchmark | metric | measured | baseline | ratio | target | |\n|---|---|---|---|---|---|---|";

/// Prints a benchmark's line of `--list`.
pub(super) fn print_description(benchmark: &Benchmark) {
    print(&format!("{:<18} {}", benchmark.name, benchmark.description));
}

/// Prints the table rows of one benchmark. The first benchmark starts the table.
pub(super) fn print_markdown_rows(result: &BenchmarkResult, is_first: bool) {
    if is_first {
        print(MARKDOWN_HEADER);
    }
    result.rows.iter().for_each(|row| print(&format_row(result, row)));
}

fn format_row(result: &BenchmarkResult, row: &ResultTableRowSpec) -> String {
    let format_system = |name: &str| {
        let median = result.aggregate(row, name).map_or_else(|| "?".to_owned(), format_number);
        let durability = result.durability.get(name).copied().unwrap_or_default();
        format!("{median} {} ({name}, {durability})", row.unit)
    };
    let baseline = row.baseline.map_or_else(|| "–".to_owned(), format_system);
    let checked_value = result.checked_value(row);
    let ratio = match row.baseline {
        Some(_) => checked_value.map_or_else(|| "?".to_owned(), |ratio| format!("{ratio:.2}")),
        None => "–".to_owned(),
    };
    let status = match (row.target, checked_value) {
        (_, None) if !result.errors.is_empty() => "failed",
        (None, _) => "",
        (Some(bound), Some(value)) if bound.is_met_by(value) => "ok",
        _ => "missed",
    };
    format!(
        "| {} | {} | {} | {baseline} | {ratio} | {} | {status} |",
        result.benchmark,
        row.description,
        format_system(row.system),
        row.target.map_or_else(|| "–".to_owned(), format_target)
    )
}

fn format_target(bound: PerformanceTarget) -> String {
    match bound {
        PerformanceTarget::AtLeast(value) => format!("≥ {}", format_number(value)),
        PerformanceTarget::AtMost(value) => format!("≤ {}", format_number(value)),
    }
}

fn format_number(value: f64) -> String {
    match value.abs() {
        magnitude if magnitude >= 100.0 => format!("{value:.0}"),
        magnitude if magnitude >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// Formats the results, including every individual run, as one JSON document.
///
/// # Errors
/// Serialization cannot fail for these types.
pub(super) fn format_json(results: &[BenchmarkResult]) -> Result<String> {
    let benchmarks: Vec<Value> = results.iter().map(result_to_json).collect();
    Ok(serde_json::to_string_pretty(&json!({ "contests": benchmarks }))?)
}

fn result_to_json(result: &BenchmarkResult) -> Value {
    let rows: Vec<Value> = result
        .rows
        .iter()
        .map(|row| {
            let (bound, is_minimum) = match row.target {
                None => (None, false),
                Some(PerformanceTarget::AtLeast(value)) => (Some(value), true),
                Some(PerformanceTarget::AtMost(value)) => (Some(value), false),
            };
            json!({
                "what": row.description,
                "figure": row.metric,
                "unit": row.unit,
                "of": row.system,
                "against": row.baseline,
                "median": result.median(row.system, row.metric),
                "worst_counts": row.use_worst,
                "judged": result.checked_value(row),
                "at_least": bound.filter(|_| is_minimum),
                "at_most": bound.filter(|_| !is_minimum),
            })
        })
        .collect();
    json!({
        "contest": result.benchmark,
        "durability": result.durability,
        "runs": result.runs,
        "errors": result.errors,
        "rows": rows,
    })
}
