//! Results, tables and progress bars. Colours and bars appear only at a terminal.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use console::{Alignment, measure_text_width, pad_str, style};
use indicatif::{ProgressBar, ProgressStyle};
use raft_replica::Pid;
use serde_json::Value;

/// The result of a command, as text for people and as JSON for programs, together with the exit
/// status.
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
    // If writing to stderr fails, there is nowhere left to report that error.
    let _ = writeln!(io::stderr(), "{line}");
}

/// Prints a warning on stderr.
pub fn warn(warning: impl Display) {
    let label = style("warning:").for_stderr().yellow().bold();
    note(format_args!("{label} {warning}"));
}

/// Asks the operator for confirmation, and fails unless the answer is yes. If there is no terminal
/// to ask at, fails with the message `refusal`.
pub fn ask(refusal: &str) -> Result<()> {
    let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
    ensure!(has_terminal, "{refusal}");
    note("Continue? [y/N]");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("cannot read the answer")?;
    let answer = answer.trim().to_lowercase();
    ensure!(answer == "y" || answer == "yes", "cancelled; nothing was changed");
    Ok(())
}

/// Makes untrusted text safe to print on a terminal, by replacing each dangerous character with a
/// JSON escape such as `\u001b`.
///
/// Escaping a line of JSON does not change its meaning, because these characters can occur only
/// inside its strings.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_dangerous(character) {
            for unit in character.encode_utf16(&mut [0; 2]) {
                let code = format!("\\u{unit:04x}");
                escaped.push_str(&code);
            }
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Works like [`escape`], but keeps the line feeds.
pub fn escape_lines(text: &str) -> String {
    let lines: Vec<String> = text.split('\n').map(escape).collect();
    lines.join("\n")
}

/// Returns whether a character can control a terminal, reorder the text around it, or hide in it.
fn is_dangerous(character: char) -> bool {
    let is_bidi_control = matches!(
        character,
        '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    let is_separator = matches!(character, '\u{2028}' | '\u{2029}');
    let is_invisible =
        matches!(character, '\u{200b}' | '\u{2060}' | '\u{feff}' | '\u{e0000}'..='\u{e007f}');
    // `is_control` also covers DEL and the C1 control characters, such as U+009B, which terminals
    // treat like `ESC [`.
    character.is_control() || is_bidi_control || is_separator || is_invisible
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

/// Shows a spinner until the returned value is dropped.
pub fn spinner(message: &'static str) -> ProgressBar {
    progress(message, "{spinner} {elapsed} {wide_msg}")
}

/// Shows a progress bar that counts bytes, until the returned value is dropped.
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
