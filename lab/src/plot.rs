//! Draws ratios as a bar chart.

use std::path::Path;

use anyhow::Result;
use plotters::prelude::*;

const FONT: (&str, u32) = ("sans-serif", 17);
const FASTER: RGBColor = RGBColor(0x1f, 0x6f, 0xb4);
const SLOWER: RGBColor = RGBColor(0xd9, 0x6a, 0x1c);

/// Writes an SVG file. The bars start at 1 on a logarithmic axis, so a loss looks as large as a
/// win.
pub fn draw_ratios(path: &Path, title: &str, ratios: &[(&str, f64)]) -> Result<()> {
    let rows = u32::try_from(ratios.len())?;
    let extent = ratios.iter().map(|(_, ratio)| ratio.log2().abs()).fold(1.0, f64::max) * 1.25;
    let root = SVGBackend::new(path, (860, 90 + 30 * rows)).into_drawing_area();
    root.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&root)
        .caption(title, (FONT.0, 21))
        .margin(12)
        .margin_left(330)
        .build_cartesian_2d(-extent..extent, f64::from(rows)..-1.0)?;
    for (y, &(name, ratio)) in (0..).map(f64::from).zip(ratios) {
        let x = ratio.log2();
        let (color, offset) = if ratio < 1.0 { (SLOWER, -38) } else { (FASTER, 6) };
        chart.draw_series([Rectangle::new([(0.0, y - 0.35), (x, y + 0.35)], color.filled())])?;
        chart.draw_series([
            EmptyElement::at((-extent, y)) + Text::new(name.to_owned(), (-315, -6), FONT),
            EmptyElement::at((x, y)) + Text::new(format!("{ratio:.2}"), (offset, -6), FONT),
        ])?;
    }
    let bottom = f64::from(rows) - 0.4;
    chart.draw_series([PathElement::new([(0.0, -0.6), (0.0, bottom)], BLACK)])?;
    let legend = |(text, x)| EmptyElement::at((0.0, bottom)) + Text::new(text, (x, 6), FONT);
    chart.draw_series([("← slower", -85), ("1", -4), ("faster →", 25)].map(legend))?;
    Ok(root.present()?)
}
