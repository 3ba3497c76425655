//! Checks that the sink of the pipeline stores each record once and in order.

use std::ops::Range;

use anyhow::{Result, bail, ensure};

/// The records are numbered from 0, across all processes of the source.
#[derive(Default)]
pub struct Records {
    /// How many records the source has reported so far.
    pub produced: i64,
    /// The runs of consecutive numbers that the sink has reported so far.
    pub stored: Vec<Range<i64>>,
}

impl Records {
    /// Returns whether the sink has stored this record, or a later one.
    pub fn has_reached(&self, number: i64) -> bool {
        self.stored.last().is_some_and(|run| run.end > number)
    }

    /// Checks the records that the sink has stored so far, and returns how many there are.
    pub fn audit_order(&self) -> Result<i64> {
        let mut next = 0;
        for run in &self.stored {
            if run.start != next {
                bail!("the sink has got record {} instead of {next}", run.start);
            }
            next = run.end;
        }
        Ok(next)
    }

    /// Checks a pipeline whose processes have all ended, and returns the number of records.
    pub fn audit(&self) -> Result<i64> {
        let stored = self.audit_order()?;
        ensure!(stored == self.produced, "the sink has got {stored} of {} records", self.produced);
        Ok(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Audits 30 records, of which the sink has stored these runs.
    fn verdict(stored: &[Range<i64>]) -> String {
        let records = Records { produced: 30, stored: stored.to_vec() };
        records.audit().map_or_else(|error| error.to_string(), |_| "passes".to_owned())
    }

    #[test]
    fn each_record_must_arrive() {
        assert_eq!(verdict(&[0..10, 10..30]), "passes");
        assert!(verdict(&[1..10, 10..30]).contains("record 1 instead of 0"));
        assert!(verdict(&[0..10, 11..30]).contains("record 11 instead of 10"));
        assert!(verdict(&[0..10, 10..29]).contains("29 of 30"));
    }

    #[test]
    fn no_record_may_arrive_twice() {
        assert!(verdict(&[0..10, 9..30]).contains("record 9 instead of 10"));
        assert!(verdict(&[0..30, 29..30]).contains("record 29 instead of 30"));
    }

    #[test]
    fn no_record_may_overtake_another() {
        assert!(verdict(&[0..10, 20..30, 10..20]).contains("record 20 instead of 10"));
    }
}
