//! Plots Altair's rate and CPU time relative to Kafka's, with one bar per benchmark.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use plotters::coord::Shift;
use plotters::prelude::*;

use super::KAFKA;
use crate::benchmark_framework::BenchmarkResult;

type Canvas<'a> = DrawingArea<SVGBackend<'a>, Shift>;

const FONT: (&str, u32) = ("sans-serif", 16);
const GRAY: RGBColor = RGBColor(70, 70, 70);
/// Colors of the Okabe-Ito palette, which color-blind readers can distinguish.
const BETTER: RGBColor = RGBColor(0, 114, 178);
const WORSE: RGBColor = RGBColor(230, 159, 0);

/// The layout, in pixels.
const LABEL_WIDTH: i32 = 270;
const PANEL_WIDTH: i32 = 310;
const MAX_BAR_WIDTH: f64 = 230.0;
const ROW_HEIGHT: i32 = 32;

/// The metric and the title of each panel, and whether higher values are better.
const PANELS: [(&str, &str, bool); 2] = [
    ("records", "Altair's rate (higher is better)", true),
    ("cpu", "Altair's CPU time (lower is better)", false),
];

pub(crate) fn draw(results: &[BenchmarkResult], path: &Path) -> Result<()> {
    let rows: Vec<_> = results.iter().filter_map(labeled_ratios).collect();
    ensure!(!rows.is_empty(), "nothing to plot: no benchmark was compared with Kafka");
    let size = (LABEL_WIDTH + 2 * PANEL_WIDTH, ROW_HEIGHT * i32::try_from(rows.len() + 2)? + 10);
    let canvas = &SVGBackend::new(path, (size.0.try_into()?, size.1.try_into()?)).into_drawing_area();
    // An opaque background keeps the plot readable on dark pages.
    canvas.fill(&WHITE)?;
    for (row, (label, _)) in (1..).zip(&rows) {
        draw_label(canvas, label, 12, row)?;
    }
    draw_label(canvas, "Altair with fsync, Kafka without", 12, 0)?;
    let (_, panels) = canvas.split_horizontally(LABEL_WIDTH);
    for (index, panel) in panels.split_evenly((1, PANELS.len())).iter().enumerate() {
        let (_, title, is_higher_better) = PANELS[index];
        draw_label(panel, title, 0, 0)?;
        draw_bars(
            panel,
            &rows.iter().map(|(_, ratios)| ratios[index]).collect::<Vec<_>>(),
            is_higher_better,
        )?;
    }
    canvas.present().with_context(|| format!("failed to write {}", path.display()))
}

fn labeled_ratios(result: &BenchmarkResult) -> Option<(&'static str, [f64; 2])> {
    let [rate, cpu] = PANELS.map(|(metric, ..)| {
        result.rows.iter().find(|row| row.metric == metric && row.baseline == Some(KAFKA))
    });
    Some((rate?.description, [result.checked_value(rate?)?, result.checked_value(cpu?)?]))
}

fn draw_bars(panel: &Canvas, ratios: &[f64], is_higher_better: bool) -> Result<()> {
    let max_ratio = ratios.iter().copied().fold(1.0, f64::max);
    #[expect(clippy::cast_possible_truncation, reason = "at most MAX_BAR_WIDTH")]
    let width = |ratio: f64| (ratio / max_ratio * MAX_BAR_WIDTH) as i32;
    for (row, &ratio) in (1..).zip(ratios) {
        let color = if (ratio >= 1.0) == is_higher_better { BETTER } else { WORSE };
        let corners = [(0, row * ROW_HEIGHT + 8), (width(ratio), (row + 1) * ROW_HEIGHT - 2)];
        panel.draw(&Rectangle::new(corners, color.filled()))?;
        draw_label(panel, &format!("{ratio:.2}×"), width(ratio.max(1.0)) + 6, row)?;
    }
    let (x, last_row) = (width(1.0), i32::try_from(ratios.len() + 1)?);
    panel.draw(&PathElement::new(
        [(x, ROW_HEIGHT + 2), (x, last_row * ROW_HEIGHT + 6)],
        GRAY.stroke_width(2),
    ))?;
    draw_label(panel, "Kafka = 1", x - 30, last_row)
}

fn draw_label(canvas: &Canvas, text: &str, x: i32, row: i32) -> Result<()> {
    Ok(canvas.draw_text(text, &FONT.into(), (x, row * ROW_HEIGHT + 14))?)
}
