//! Prints the steps of a sweep as a Markdown table.

use super::series::{Metric, Series, Step};
use crate::result_formatting::print;

pub(super) fn print_header() {
    print("| step | codec | p50, ms | p99, ms | CPU per record, µs | achieved rate | idle CPU | runs | |");
    print("|---|---|---|---|---|---|---|---|---|");
}

pub(super) fn print_rows(series: &Series) {
    for (index, step) in series.steps.iter().enumerate() {
        let cliffs = Metric::ALL.into_iter().filter_map(|metric| {
            Some(format!("CLIFF: {:.1}× the {}", series.cliff(index, metric)?, metric.label()))
        });
        let notes: Vec<_> = cliffs.chain(step.is_saturated().then(|| "saturated".to_owned())).collect();
        let Step { value, runs, p50_ms, p99_ms, cpu_micros, achieved_percent, idle_percent } = step;
        print(&format!(
            "| {value} {} | {} | {p50_ms:.2} | {p99_ms:.1} | {cpu_micros:.1} | {achieved_percent:.0}% \
             | {idle_percent:.0}% | {runs} | {} |",
            series.axis.label(),
            series.codec,
            notes.join("; ")
        ));
    }
}

/// Returns the number of cliffs.
pub(super) fn print_summary(results: &[Vec<Series>]) -> usize {
    let steps = || {
        results.iter().flatten().flat_map(|series| (0..series.steps.len()).map(move |index| (series, index)))
    };
    let saturated = steps().filter(|(series, index)| series.steps[*index].is_saturated()).count();
    let cliffs = steps().filter(|(series, index)| series.has_cliff(*index)).count();
    print(&format!("\nSteps: {}. Saturated: {saturated}. Cliffs: {cliffs}.", steps().count()));
    cliffs
}
