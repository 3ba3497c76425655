//! The clients that users copy work with the example `bookings`.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::{env, fs};

use tempfile::TempDir;

/// A running example. Dropping this kills it.
struct Example {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
    _temporary_directory: TempDir,
}

impl Example {
    fn start(name: &str, arguments: &[&str]) -> Self {
        let test_program = env::current_exe().unwrap();
        let program = test_program.with_file_name("../examples").join(name);
        let temporary_directory = tempfile::tempdir().unwrap();
        let mut command = Command::new(program);
        command.args(arguments).env("TMPDIR", temporary_directory.path()).stdout(Stdio::piped());
        let mut process =
            command.spawn().expect("`cargo test` without `--test` builds the examples");
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process, output, _temporary_directory: temporary_directory }
    }

    /// Skips the output up to the next line with this prefix, and returns the rest of that line.
    fn expect(&mut self, prefix: &str) -> String {
        for line in &mut self.output {
            if let Some(rest) = line.unwrap().strip_prefix(prefix) {
                return rest.to_owned();
            }
        }
        panic!("the example has ended before it printed {prefix:?}");
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

#[test]
fn the_example_client_books_two_seats() {
    let mut service = Example::start("bookings", &["--local", "1"]);
    let url = service.expect("server 1: ");

    let mut client = Example::start("bookings_client", &[&url]);

    assert_eq!(client.expect("restocked to "), "2");
    assert_ne!(client.expect("booked as "), client.expect("booked as "));
    assert_eq!(client.expect("refused: "), "SoldOut");
    assert_eq!(client.expect("in stock: "), "0");
}

#[test]
#[ignore = "needs python3; `.ci/run` runs it"]
fn the_python_client_of_the_readme_applies_each_command_once() {
    let (_, from_code) = include_str!("../../README.md").split_once("```python\n").unwrap();
    let (code, _) = from_code.split_once("```").unwrap();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("readme.py"), code).unwrap();
    fs::write(directory.path().join("check.py"), include_str!("check_readme.py")).unwrap();
    let mut service = Example::start("bookings", &["--local", "1"]);
    let url = service.expect("server 1: ");

    let run = |script: &str| {
        let output = Command::new("python3").arg(directory.path().join(script)).arg(&url).output();
        let output = output.expect("python3 is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };

    assert_eq!(run("readme.py").lines().last(), Some("{'Stock': 1}"));
    run("check.py");
}
