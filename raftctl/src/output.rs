//! Results, tables and progress bars. Colours and bars appear only at a terminal.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use console::{Alignment, measure_text_width, pad_str, style};
use indicatif::{ProgressBar, ProgressStyle};
use raft_replica::Pid;
use serde_json::Value;

/// The result of a command, for people and for programs.
pub struct Outcome {
    pub text: String,
    pub json: Value,
    pub status: ExitCode,
}

impl Outcome {
    pub fn new(text: String, json: Value) -> Self {
        Self { text, json, status: ExitCode::SUCCESS }
    }

    pub fn failed(self) -> Self {
        Self { status: ExitCode::FAILURE, ..self }
    }
}

/// Prints a line on stderr.
pub fn note(line: impl Display) {
    // There is nowhere else to report the error.
    let _ = writeln!(io::stderr(), "{line}");
}

/// Prints a warning on stderr.
pub fn warn(warning: impl Display) {
    let label = style("warning:").for_stderr().yellow().bold();
    note(format_args!("{label} {warning}"));
}

/// Aligns the cells in columns.
pub fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let mut widths = [0; N];
    for row in rows {
        for (cell, width) in row.iter().zip(&mut widths) {
            *width = measure_text_width(cell).max(*width);
        }
    }
    let mut lines = Vec::new();
    for row in rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(widths) {
            line.push_str(&pad_str(cell, width + 2, Alignment::Left, None));
        }
        lines.push(line.trim_end().to_owned());
    }
    lines.join("\n")
}

/// Returns a text such as "server 1" or "servers 1, 2".
pub fn servers(pids: &[Pid]) -> String {
    let noun = if pids.len() == 1 { "server" } else { "servers" };
    let numbers: Vec<String> = pids.iter().map(Pid::to_string).collect();
    format!("{noun} {}", numbers.join(", "))
}

/// Returns the text of a value, or a dash if it is unknown.
pub fn cell(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Shows that work is under way, until the result is dropped.
pub fn spinner(message: &'static str) -> ProgressBar {
    progress(message, "{spinner} {elapsed} {wide_msg}")
}

/// Shows how many bytes are done, until the result is dropped.
pub fn byte_bar(message: &'static str, total: Option<u64>) -> ProgressBar {
    let Some(total) = total else {
        return progress(message, "{spinner} {msg} {bytes}, {bytes_per_sec}");
    };
    let bar = progress(message, "{msg} {wide_bar} {bytes} of {total_bytes}, {eta} left");
    bar.set_length(total);
    bar
}

fn progress(message: &'static str, template: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    let bar = ProgressBar::no_length().with_style(style).with_message(message);
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}
