//! Collects samples, and prints them as a Markdown table.

use std::collections::{HashMap, HashSet};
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
    pub(crate) fn value(self) -> f64 {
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
            Self::Time(_) if self.value() < 1.0 => (self.value() * 1e3, " µs"),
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
    /// The column with which the others are compared.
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

    /// Replaces the candidates with one column, which gets the samples of the candidate with the
    /// best median in each row.
    pub fn keep_fastest(&mut self, candidates: &[&str], column: &str) {
        let mut fastest = HashMap::new();
        for row in self.rows() {
            fastest.insert(row.to_owned(), self.fastest(row, candidates));
        }
        for recorded in &mut self.samples {
            if fastest[&recorded.row] == Some(recorded.column.as_str()) {
                recorded.column = column.to_owned();
            }
        }
        self.samples.retain(|recorded| !candidates.contains(&recorded.column.as_str()));
    }

    fn fastest<'a>(&self, row: &str, columns: &[&'a str]) -> Option<&'a str> {
        let with_median = |&column| Some((column, self.median(row, column)?));
        let medians = columns.iter().filter_map(with_median);
        let (column, _) =
            medians.max_by(|(_, a), (_, b)| a.times_as_fast_as(*b).total_cmp(&1.0))?;
        Some(column)
    }

    /// Returns `None` if the cell has no samples.
    pub fn median(&self, row: &str, column: &str) -> Option<Sample> {
        Some(self.cell(row, column)?.median)
    }

    /// Compares the samples of each round with each other, since the speed of a machine drifts.
    fn ratio(&self, row: &str, column: &str) -> Option<Spread<f64>> {
        let baseline = self.baseline.filter(|baseline| *baseline != column)?;
        let rounds = self.samples(row, column).zip(self.samples(row, baseline));
        let mut ratios: Vec<_> =
            rounds.map(|(ours, theirs)| ours.times_as_fast_as(theirs)).collect();
        ratios.sort_by(f64::total_cmp);
        Spread::quartiles(&ratios)
    }

    fn samples(&self, row: &str, column: &str) -> impl Iterator<Item = Sample> {
        let is_in_cell = move |it: &&Recorded| it.row == row && it.column == column;
        self.samples.iter().filter(is_in_cell).map(|recorded| recorded.sample)
    }

    fn cell(&self, row: &str, column: &str) -> Option<Spread<Sample>> {
        let mut samples: Vec<_> = self.samples(row, column).collect();
        samples.sort_by(|a, b| a.value().total_cmp(&b.value()));
        match self.baseline {
            Some(_) => Spread::quartiles(&samples),
            None => Spread::range(&samples),
        }
    }

    fn rows(&self) -> Vec<&str> {
        distinct(self.samples.iter().map(|cell| cell.row.as_str()))
    }

    fn columns(&self) -> Vec<&str> {
        distinct(self.samples.iter().map(|cell| cell.column.as_str()))
    }
}

/// Prints the median of each cell. A comparison adds the ratio to the baseline, and quartiles.
/// Other tables add the range.
impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.columns();
        writeln!(f, "| | {} |\n|---|{}", columns.join(" | "), "---|".repeat(columns.len()))?;
        for row in self.rows() {
            write!(f, "| {row} |")?;
            for column in &columns {
                let Some(cell) = self.cell(row, column) else {
                    write!(f, " |")?;
                    continue;
                };
                write!(f, " {}", cell.median)?;
                if let Some(Spread { low, median, high }) = self.ratio(row, column) {
                    write!(f, ", **{median:.2}** ({low:.2} to {high:.2})")?;
                } else if cell.low != cell.high {
                    write!(f, " ({} to {})", cell.low, cell.high)?;
                }
                write!(f, " |")?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// A median, and a value on each side of it.
struct Spread<T> {
    low: T,
    median: T,
    high: T,
}

impl<T: Copy> Spread<T> {
    fn range(sorted: &[T]) -> Option<Self> {
        Some(Self {
            low: *sorted.first()?,
            median: sorted[sorted.len() / 2],
            high: *sorted.last()?,
        })
    }

    fn quartiles(sorted: &[T]) -> Option<Self> {
        let quarter = sorted.len() / 4;
        Self::range(&sorted[quarter..sorted.len() - quarter])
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

    fn ratios(table: &Table) -> [f64; 2] {
        ["rate", "time"].map(|row| table.ratio(row, "ours").unwrap().median)
    }

    #[test]
    fn ratios_compare_rounds_and_are_above_one_for_the_faster() {
        let mut table = Table::with_baseline("theirs");
        for (ours, theirs) in [(90, 1), (1, 2), (4, 1), (16, 8), (3, 3)] {
            for (column, value) in [("ours", ours), ("theirs", theirs)] {
                table.record("rate", column, Sample::PerSecond(value as f64));
                table.record("time", column, Sample::Time(Duration::from_secs(value)));
            }
        }
        assert_eq!(ratios(&table), [2.0, 0.5]);
        let row = "| rate | 4.00, **2.00** (1.00 to 4.00) | 2.00 (1.00 to 3.00) |";
        assert_eq!(table.to_string().lines().nth(2), Some(row));
    }

    #[test]
    fn each_row_is_compared_with_the_candidate_that_has_the_best_median() {
        let mut table = Table::with_baseline("theirs");
        for (column, values) in [("ours", [4, 4, 4]), ("low", [2, 2, 90]), ("high", [8, 8, 1])] {
            for value in values {
                table.record("rate", column, Sample::PerSecond(value as f64));
                table.record("time", column, Sample::Time(Duration::from_secs(value)));
            }
        }
        table.keep_fastest(&["low", "high"], "theirs");
        assert_eq!(table.columns(), ["ours", "theirs"]);
        assert_eq!(ratios(&table), [0.5, 0.5]);
    }
}
