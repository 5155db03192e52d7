//! Plots the results of the `scale` suite: broker memory and CPU usage by number of partitions.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use plotters::prelude::*;

use super::benchmark_framework::{ALTAIR, BenchmarkResult};

const IMAGE_SIZE: (u32, u32) = (860, 340);
const FONT: &str = "sans-serif";

/// One chart of the plot: its title, its unit, and the metric, label and colour of each line.
struct ChartSpec {
    title: &'static str,
    unit: &'static str,
    lines: &'static [(&'static str, &'static str, RGBColor)],
}

const BLUE_LINE: RGBColor = RGBColor(31, 119, 180);
const ORANGE_LINE: RGBColor = RGBColor(255, 127, 14);

const PANELS: [ChartSpec; 2] = [
    ChartSpec {
        title: "memory of the largest broker",
        unit: "MiB",
        lines: &[("idle_rss", "idle", BLUE_LINE), ("trickle_rss", "1 record/s per partition", ORANGE_LINE)],
    },
    ChartSpec {
        title: "CPU",
        unit: "% of a core",
        lines: &[
            ("idle_cpu", "idle, busiest broker", BLUE_LINE),
            ("trickle_cpu", "1 record/s per partition, all brokers", ORANGE_LINE),
        ],
    },
];

/// Plots the medians of `results` and writes the plot to an SVG file.
///
/// # Errors
/// Fails if there are fewer than two data points or the file cannot be written.
pub(super) fn draw(results: &[BenchmarkResult], path: &Path) -> Result<()> {
    let text = render_svg(results).map_err(|error| anyhow!("failed to draw the plot: {error}"))?;
    std::fs::write(path, text).with_context(|| format!("failed to write {}", path.display()))
}

fn render_svg(results: &[BenchmarkResult]) -> Result<String, Box<dyn std::error::Error>> {
    let mut text = String::new();
    {
        let area = SVGBackend::with_string(&mut text, IMAGE_SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        for (panel, panel_area) in PANELS.iter().zip(area.split_evenly((1, PANELS.len()))) {
            let lines: Vec<_> = panel
                .lines
                .iter()
                .map(|(metric, name, colour)| (metric_points(results, metric), *name, *colour))
                .collect();
            let all_points = || lines.iter().flat_map(|(points, ..)| points.iter().copied());
            if all_points().count() < 2 {
                return Err(
                    "the plot needs results for at least two partition counts; run the whole scale suite"
                        .into(),
                );
            }
            let (max_x, max_y) =
                all_points().fold((1.0_f64, 1.0_f64), |(x, y), point| (x.max(point.0), y.max(point.1)));
            let mut chart = ChartBuilder::on(&panel_area)
                .caption(panel.title, (FONT, 16))
                .margin(10)
                .x_label_area_size(34)
                .y_label_area_size(46)
                .build_cartesian_2d(0.0..max_x * 1.02, 0.0..max_y * 1.15)?;
            chart
                .configure_mesh()
                .x_desc("partitions")
                .y_desc(panel.unit)
                .light_line_style(TRANSPARENT)
                .draw()?;
            for (points, name, colour) in lines {
                chart
                    .draw_series(LineSeries::new(points.iter().copied(), colour.stroke_width(2)))?
                    .label(name)
                    .legend(move |(x, y)| PathElement::new([(x, y), (x + 16, y)], colour.stroke_width(2)));
                chart.draw_series(points.iter().map(|point| Circle::new(*point, 3, colour.filled())))?;
            }
            chart
                .configure_series_labels()
                .position(SeriesLabelPosition::UpperLeft)
                .background_style(WHITE.mix(0.8))
                .draw()?;
        }
        area.present()?;
    }
    Ok(text)
}

/// Returns the `(partition count, median)` points of a metric. The partition count is parsed from the
/// benchmark name.
fn metric_points(results: &[BenchmarkResult], metric: &str) -> Vec<(f64, f64)> {
    let point = |result: &BenchmarkResult| {
        let partitions = result.benchmark.strip_prefix("partitions-")?.parse().ok()?;
        Some((partitions, result.median(ALTAIR, metric)?))
    };
    results.iter().filter_map(point).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::benchmark_framework::Measurements;
    use super::*;

    fn sample_result(benchmark: &'static str, cpu: f64) -> BenchmarkResult {
        let measurements =
            Measurements::from([("idle_rss", 30.0), ("idle_cpu", cpu), ("trickle_cpu", 2.0 * cpu)]);
        let runs = BTreeMap::from([(ALTAIR, vec![measurements])]);
        BenchmarkResult {
            benchmark,
            durability: BTreeMap::new(),
            runs,
            errors: BTreeMap::new(),
            rows: Vec::new(),
        }
    }

    #[test]
    fn plot_has_one_point_per_partition_count() {
        let results = [
            sample_result("partitions-0", 1.0),
            sample_result("partitions-1000", 4.0),
            sample_result("other", 9.0),
        ];
        assert_eq!(metric_points(&results, "idle_cpu"), [(0.0, 1.0), (1_000.0, 4.0)]);
        let text = render_svg(&results).expect("two points are enough for a plot");
        assert!(text.starts_with("<svg") && text.contains("CPU") && text.matches("<circle").count() >= 6);
        assert!(render_svg(&results[..1]).is_err());
    }
}
