//! Plots a sweep on logarithmic scales, with one row of charts per axis and one line per codec.

use std::path::Path;

use anyhow::Result;
use plotters::prelude::*;

use super::series::{Metric, Series};
use crate::svg_canvas::{COLORS, Canvas, FONT, write_svg};

/// The layout, in pixels.
const WIDTH: u32 = 900;
const LEGEND_HEIGHT: u32 = 36;
const CHART_HEIGHT: u32 = 210;
/// A logarithmic scale cannot show zero.
const MIN_PLOTTED_VALUE: f64 = 0.01;

pub(super) fn draw(results: &[Vec<Series>], path: &Path) -> Result<()> {
    write_svg(path, (WIDTH, LEGEND_HEIGHT + CHART_HEIGHT * u32::try_from(results.len())?), |canvas| {
        let (legend, charts) = canvas.split_vertically(LEGEND_HEIGHT);
        for ((series, color), x) in results[0].iter().zip(COLORS).zip((70..).step_by(85)) {
            legend.draw(&Circle::new((x, 19), 5, color.filled()))?;
            legend.draw_text(&series.codec, &FONT.into(), (x + 10, 14))?;
        }
        legend.draw_text("hollow point: saturated; red ring: cliff", &FONT.into(), (580, 14))?;
        for (by_codec, row) in results.iter().zip(charts.split_evenly((results.len(), 1))) {
            for (metric, area) in Metric::ALL.into_iter().zip(row.split_evenly((1, Metric::ALL.len()))) {
                draw_chart(&area, by_codec, metric)?;
            }
        }
        Ok(())
    })
}

/// The coordinates are the index of a step and the binary logarithm of its result.
fn draw_chart(area: &Canvas, by_codec: &[Series], metric: Metric) -> Result<()> {
    let points = |series: &Series| -> Vec<_> {
        series.steps.iter().map(|step| step.get(metric).max(MIN_PLOTTED_VALUE).log2()).enumerate().collect()
    };
    let (last, low, high) =
        by_codec.iter().flat_map(points).fold((1, f64::MAX, f64::MIN), |(last, low, high), (x, y)| {
            (last.max(x), low.min(y.floor()), high.max(y.ceil()))
        });
    let axis = by_codec[0].axis;
    let mut chart = ChartBuilder::on(area)
        .margin(8)
        .margin_right(26)
        .x_label_area_size(40)
        .y_label_area_size(62)
        .build_cartesian_2d(0..last, low..high.max(low + 3.0))?;
    chart
        .configure_mesh()
        .label_style(FONT)
        .max_light_lines(1)
        .light_line_style(TRANSPARENT)
        .x_desc(axis.label())
        .x_label_formatter(&|index| axis.values().nth(*index).unwrap_or_default().to_string())
        .y_desc(metric.label())
        .y_labels(6)
        .y_label_formatter(&|exponent| ((exponent.exp2() * 100.0).round() / 100.0).to_string())
        .draw()?;
    for (series, color) in by_codec.iter().zip(COLORS) {
        chart.draw_series(LineSeries::new(points(series), color.stroke_width(2)))?;
        for point @ (index, _) in points(series) {
            let hole = series.steps[index].is_saturated().then(|| Circle::new(point, 3, WHITE.filled()));
            let ring = series.cliff(index, metric).map(|_| Circle::new(point, 9, RED.stroke_width(2)));
            chart.draw_series([Circle::new(point, 4, color.filled())].into_iter().chain(hole).chain(ring))?;
        }
    }
    Ok(())
}
