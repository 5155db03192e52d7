//! The SVG file, the font and the colors of all plots.

use std::path::Path;

use anyhow::{Context, Result};
use plotters::coord::Shift;
use plotters::prelude::*;

pub(super) type Canvas<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub(super) const FONT: (&str, u32) = ("sans-serif", 16);
/// Gray, and colors of the Okabe-Ito palette, which color-blind readers can distinguish.
pub(super) const COLORS: [RGBColor; 5] = [
    RGBColor(70, 70, 70),
    RGBColor(230, 159, 0),
    RGBColor(0, 158, 115),
    RGBColor(0, 114, 178),
    RGBColor(204, 121, 167),
];

/// Writes a plot. Its background is opaque, so that it is readable on light and dark pages.
pub(super) fn write_svg(
    path: &Path,
    size: (u32, u32),
    draw: impl FnOnce(&Canvas) -> Result<()>,
) -> Result<()> {
    let canvas = SVGBackend::new(path, size).into_drawing_area();
    canvas.fill(&WHITE)?;
    draw(&canvas)?;
    canvas.present().with_context(|| format!("failed to write {}", path.display()))
}
