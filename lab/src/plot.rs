//! Draws the medians of a table as bar charts.

use std::path::Path;
use std::{fs, thread};

use anyhow::{Context, Result};
use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::table::{Sample, Table};

// The picture has no background, so these colors must be readable on light and on dark pages.
const TEXT: RGBColor = RGBColor(0x76, 0x7f, 0x8b);
const OURS: RGBColor = RGBColor(0x2f, 0x81, 0xd6);
const THEIRS: RGBColor = RGBColor(0x96, 0x9e, 0xa8);

// All lengths are in pixels.
const PANEL_WIDTH: u32 = 420;
const LINE_HEIGHT: i32 = 23;
const LABEL_WIDTH: i32 = 160;
const LONGEST_BAR: f64 = 170.0;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// A picture with one panel for each of some rows of a table, two side by side.
///
/// Each panel has its own linear scale, which begins at zero.
pub struct Plot {
    /// The name of each row, and the title of its panel.
    pub rows: &'static [(&'static str, &'static str)],
    /// The name of each column that shows our library, and the label of its bars.
    pub ours: &'static [(&'static str, &'static str)],
    /// The same for the baselines.
    pub theirs: &'static [(&'static str, &'static str)],
}

struct Bar {
    label: &'static str,
    color: RGBColor,
    median: Sample,
}

impl Plot {
    /// Writes an SVG file. Fails if one of the rows was not measured.
    pub fn draw(&self, table: &Table, path: &Path) -> Result<()> {
        let lines_per_panel = self.ours.len() + self.theirs.len() + 2;
        let grid = (self.rows.len().div_ceil(2), 2);
        let height = LINE_HEIGHT * i32::try_from(grid.0 * lines_per_panel)?;
        let size = (2 * PANEL_WIDTH, u32::try_from(height + LINE_HEIGHT)?);
        let root = SVGBackend::new(path, size).into_drawing_area();
        let (panels, footer) = root.split_vertically(height);
        for (area, &(row, title)) in panels.split_evenly(grid).iter().zip(self.rows) {
            let bars = self.bars(table, row);
            draw_panel(area, title, &bars).with_context(|| format!("cannot draw {row:?}"))?;
        }
        let caption = format!("Medians on {}. Each panel has its own scale.", this_machine()?);
        footer.draw_text(&caption, &style(FontStyle::Normal), (0, middle_of_line(0)))?;
        Ok(root.present()?)
    }

    fn bars(&self, table: &Table, row: &str) -> Vec<Bar> {
        let mut bars = Vec::new();
        for (columns, color) in [(self.ours, OURS), (self.theirs, THEIRS)] {
            for &(column, label) in columns {
                bars.extend(table.median(row, column).map(|median| Bar { label, color, median }));
            }
        }
        bars
    }
}

fn draw_panel(area: &Area, title: &str, bars: &[Bar]) -> Result<()> {
    let values = bars.iter().map(|bar| bar.median.value());
    let greatest = values.reduce(f64::max).context("it was not measured")?;
    area.draw_text(title, &style(FontStyle::Bold), (0, middle_of_line(0)))?;
    for (line, Bar { label, color, median }) in (1..).zip(bars) {
        let y = middle_of_line(line);
        let end = LABEL_WIDTH + (LONGEST_BAR * median.value() / greatest).round() as i32;
        area.draw_text(label, &style(FontStyle::Normal), (0, y))?;
        area.draw(&Rectangle::new([(LABEL_WIDTH, y - 8), (end, y + 8)], color.filled()))?;
        area.draw_text(&median.to_string(), &style(FontStyle::Normal), (end + 6, y))?;
    }
    Ok(())
}

fn middle_of_line(line: i32) -> i32 {
    line * LINE_HEIGHT + LINE_HEIGHT / 2
}

fn style(weight: FontStyle) -> TextStyle<'static> {
    let font = FontDesc::new(FontFamily::SansSerif, 17.0, weight);
    font.color(&TEXT).pos(Pos::new(HPos::Left, VPos::Center))
}

/// Returns a text such as "2 virtual cores of AMD EPYC".
fn this_machine() -> Result<String> {
    let cpu_info = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpu_info.lines().find_map(|line| line.strip_prefix("model name\t: "));
    let model = model.unwrap_or("an unnamed processor");
    let kind = if cpu_info.contains(" hypervisor") { "virtual cores" } else { "cores" };
    Ok(format!("{} {kind} of {model}", thread::available_parallelism()?))
}
