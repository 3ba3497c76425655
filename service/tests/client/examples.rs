//! The clients that users copy work with the example `bookings`.

use std::io::{BufRead, BufReader, Lines};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::{env, fs};

use serde_json::json;

/// A running example. Dropping this kills it.
struct Example {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Example {
    fn start(name: &str, arguments: &[&str]) -> Self {
        let test_program = env::current_exe().unwrap();
        let program = test_program.with_file_name("../examples").join(name);
        let mut command = Command::new(program);
        command.args(arguments).env("RUST_LOG", "info").stdout(Stdio::piped());
        let mut process =
            command.spawn().expect("`cargo test` without `--test` builds the examples");
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process, output }
    }

    /// Skips the output up to the next line with this text, and returns the rest of that line.
    fn expect(&mut self, text: &str) -> String {
        for line in &mut self.output {
            if let Some((_, rest)) = line.unwrap().split_once(text) {
                return rest.to_owned();
            }
        }
        panic!("the example has ended before it printed {text:?}");
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

/// Starts one server at a free port.
fn start_bookings(directory: &Path) -> Example {
    let url = format!("ipc://{}/socket", directory.display());
    let info = json!({ "clients": "127.0.0.1:0", "folder": directory.join("data") });
    let server = json!({ "mypid": 1, "url": url, "info": info });
    let config = json!({ "object": { "total": 1, "Servers": [server] } });
    let path = directory.join("config.json");
    fs::write(&path, config.to_string()).unwrap();
    Example::start("bookings", &["--pid", "1", "--config", path.to_str().unwrap()])
}

#[test]
fn the_example_client_books_two_seats() {
    let directory = tempfile::tempdir().unwrap();
    let mut service = start_bookings(directory.path());
    let url = service.expect("waits for clients at ");

    let mut client = Example::start("bookings_client", &[&url]);

    assert_eq!(client.expect("restocked to "), "2");
    assert_ne!(client.expect("booked as "), client.expect("booked as "));
    assert_eq!(client.expect("refused: "), "SoldOut");
    assert_eq!(client.expect("in stock: "), "0");
}

#[test]
#[ignore = "needs python3; `.ci/run` runs it"]
fn the_python_client_applies_each_command_once() {
    let (_, from_code) = include_str!("../../HTTP.md").split_once("```python\n").unwrap();
    let (code, _) = from_code.split_once("```").unwrap();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("client.py"), code).unwrap();
    fs::write(directory.path().join("check.py"), include_str!("check_python.py")).unwrap();
    let mut service = start_bookings(directory.path());
    let url = service.expect("waits for clients at ");

    let run = |script: &str| {
        let output = Command::new("python3").arg(directory.path().join(script)).arg(&url).output();
        let output = output.expect("python3 is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };

    assert_eq!(run("client.py").lines().last(), Some("{'Stock': 1}"));
    run("check.py");
}
