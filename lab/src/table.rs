//! Collects samples, and prints them as a Markdown table.

use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// One measurement.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Sample {
    PerSecond(f64),
    Time(Duration),
    Count(usize),
}

impl Sample {
    fn value(self) -> f64 {
        match self {
            Self::PerSecond(rate) => rate,
            Self::Time(time) => time.as_secs_f64() * 1e3,
            Self::Count(count) => count as f64,
        }
    }

    fn times_as_fast_as(self, other: Self) -> f64 {
        match self {
            Self::PerSecond(_) | Self::Count(_) => self.value() / other.value(),
            Self::Time(_) => other.value() / self.value(),
        }
    }
}

/// Prints three significant digits.
impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (value, unit) = match *self {
            Self::PerSecond(rate @ 1e6..) => (rate / 1e6, " M"),
            Self::PerSecond(rate @ 1e3..) => (rate / 1e3, " k"),
            Self::PerSecond(rate) => (rate, ""),
            Self::Time(_) => (self.value(), " ms"),
            Self::Count(count) => return write!(f, "{count}"),
        };
        let decimals = (2.0 - value.log10().floor()).clamp(0.0, 4.0) as usize;
        write!(f, "{value:.decimals$}{unit}")
    }
}

/// Samples by row and column, both in the order of their first use.
#[derive(Default)]
pub struct Table {
    samples: Vec<Recorded>,
    /// The column with which the first one is compared.
    baseline: Option<&'static str>,
}

/// A sample, and the cell that it belongs to.
struct Recorded {
    row: String,
    column: String,
    sample: Sample,
}

impl Table {
    pub fn with_baseline(column: &'static str) -> Self {
        Self { samples: Vec::new(), baseline: Some(column) }
    }

    pub fn record(&mut self, row: &str, column: &str, sample: Sample) {
        self.samples.push(Recorded { row: row.to_owned(), column: column.to_owned(), sample });
    }

    pub fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    /// Returns for each row how many times as fast as the baseline the first column is.
    pub fn ratios(&self) -> Vec<(&str, f64)> {
        self.rows().into_iter().filter_map(|row| Some((row, self.ratio(row)?))).collect()
    }

    fn ratio(&self, row: &str) -> Option<f64> {
        let median = |column| self.cell(row, column).map(|[_, median, _]| median);
        Some(median(self.columns()[0])?.times_as_fast_as(median(self.baseline?)?))
    }

    /// Returns the lowest and the highest ratio of a single turn.
    fn ratio_range(&self, row: &str) -> Option<[f64; 2]> {
        let turns = self.samples(row, self.columns()[0]).zip(self.samples(row, self.baseline?));
        let mut ratios: Vec<_> =
            turns.map(|(ours, theirs)| ours.times_as_fast_as(theirs)).collect();
        ratios.sort_by(f64::total_cmp);
        Some([*ratios.first()?, *ratios.last()?])
    }

    fn samples(&self, row: &str, column: &str) -> impl Iterator<Item = Sample> {
        let is_in_cell = move |it: &&Recorded| it.row == row && it.column == column;
        self.samples.iter().filter(is_in_cell).map(|recorded| recorded.sample)
    }

    /// Returns the lowest sample, the median and the highest one.
    fn cell(&self, row: &str, column: &str) -> Option<[Sample; 3]> {
        let mut samples: Vec<_> = self.samples(row, column).collect();
        samples.sort_by(|a, b| a.value().total_cmp(&b.value()));
        Some([*samples.first()?, samples[samples.len() / 2], *samples.last()?])
    }

    fn rows(&self) -> Vec<&str> {
        distinct(self.samples.iter().map(|cell| cell.row.as_str()))
    }

    fn columns(&self) -> Vec<&str> {
        distinct(self.samples.iter().map(|cell| cell.column.as_str()))
    }
}

/// Prints the median and the range of each cell, and the ratio of the medians with the range of the turns' ratios.
impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut header = self.columns();
        let baseline = self.baseline.filter(|name| header.contains(name));
        let ratio = baseline.map(|name| format!("times as fast as {name}"));
        if let Some(ratio) = &ratio {
            header.push(ratio);
        }
        writeln!(f, "| | {} |\n|---|{}", header.join(" | "), "---|".repeat(header.len()))?;
        for row in self.rows() {
            write!(f, "| {row} |")?;
            for column in self.columns() {
                match self.cell(row, column) {
                    Some([low, _, high]) if low == high => write!(f, " {low} |")?,
                    Some([low, median, high]) => write!(f, " {median} ({low} to {high}) |")?,
                    None => write!(f, " |")?,
                }
            }
            match self.ratio(row).zip(self.ratio_range(row)) {
                Some((ratio, [low, high])) => writeln!(f, " {ratio:.2} ({low:.2} to {high:.2}) |")?,
                None => writeln!(f)?,
            }
        }
        Ok(())
    }
}

fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = HashSet::new();
    names.filter(|name| seen.insert(*name)).collect()
}

/// Returns a percentile below 100, such as the median for 50. Panics if there are no times.
pub fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    let (_, time, _) = times.select_nth_unstable(times.len() * percent / 100);
    *time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_compare_medians_and_are_above_one_for_the_faster() {
        let mut table = Table::with_baseline("theirs");
        for (column, value) in
            [("ours", 90), ("theirs", 2), ("ours", 1), ("ours", 4), ("theirs", 2)]
        {
            table.record("rate", column, Sample::PerSecond(value as f64));
            table.record("time", column, Sample::Time(Duration::from_secs(value)));
        }
        assert_eq!(table.ratios(), [("rate", 2.0), ("time", 0.5)]);
        assert_eq!(table.ratio_range("rate"), Some([0.5, 45.0]));
    }
}
