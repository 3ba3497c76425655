//! Lines that are typed at a terminal, or come from a pipe.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use harness::{Finished, Process, Site, in_shell};
use serde_json::Value;

use crate::support::{NODE, RunNode, Terminal};

#[test]
fn a_typed_line_is_broadcast_or_goes_to_the_addressed_server() {
    let site = Site::of(&[1, 2, 3]);
    let mut typist = Terminal::server(&site, 1, &["--json", "--linger=60"]);
    let listeners = ["--pid=2", "--pid=3"].map(|pid| site.node(&[pid, "--json", "--linger=60"]));
    typist.node.stdout.until_all(&[r#""from":2"#, r#""from":3"#]);
    for line in ["good morning", "@3 only for you", "@x", "@9 who?", "@1 me?", "good bye"] {
        typist.types(line);
    }
    typist.ends_input();

    let first = typist.node.finish();
    let [second, third] = listeners.map(|mut server| server.finish());
    let all = |text: &str| (Value::from("broadcast"), text.to_owned());
    let hello = all("hello there");
    let morning = all("good morning");
    let bye = all("good bye");
    let only = (Value::from(3), "only for you".to_owned());
    assert_eq!(messages_from(1, &second), [hello.clone(), morning.clone(), all("@x"), bye.clone()]);
    assert_eq!(messages_from(1, &third), [hello, morning, only, all("@x"), bye]);

    assert_eq!(first.stderr.len(), 2, "{:#?}", first.stderr);
    assert!(first.stderr[0].contains("server 9 is not a peer: the peers are 2, 3"), "{first:#?}");
    assert!(first.stderr[1].contains("server 1 is not a peer"), "{first:#?}");
}

/// Returns the recipients and the texts of the messages that a server received from this peer.
fn messages_from(peer: u32, server: &Finished) -> Vec<(Value, String)> {
    assert_eq!(server.code, Some(0), "{server:#?}");
    let lines = server.stdout.iter().map(|line| serde_json::from_str(line).unwrap());
    lines
        .filter(|line: &Value| line["event"] == "message" && line["from"] == peer)
        .map(|line| (line["to"].clone(), line["msg"].as_str().unwrap().to_owned()))
        .collect()
}

/// The linger time is longer than the test waits, so the server must not wait for its peer to
/// leave.
#[test]
fn the_end_of_the_input_ends_a_server_whose_peer_stays() {
    let site = Site::of(&[1, 2]);
    let [mut leaves, stays] = Terminal::two_servers(&site, &["--linger=3600"]);
    leaves.ends_input();
    assert_eq!(leaves.node.finish().code, Some(0));
    stays.node.stdout.until("peer 1 has finished");
}

#[test]
fn a_server_leaves_when_its_terminal_is_closed() {
    let site = Site::of(&[1, 2]);
    let server = Terminal::server(&site, 1, &["--linger=0.2"]);
    let Finished { code, stdout, stderr } = server.hangs_up().finish();
    assert!(!stderr.iter().any(|line| line.contains("cannot read")), "{stderr:#?}");
    assert_eq!(code, Some(1));
    assert!(stdout.last().unwrap().starts_with("server 1 has ended: "), "{stdout:#?}");
}

/// The system would stop a background job that reads the terminal.
#[test]
fn a_background_job_does_not_read_the_terminal() {
    let site = Site::of(&[1, 2]);
    let mut shell = Command::new("sh");
    let script = r#"set -m; "$@" & wait $!; echo "exit status $?""#;
    shell.args(["-c", script, "sh", NODE, "--pid=1"]);
    shell.current_dir(site.directory());
    let job = Terminal::run(shell);
    assert_eq!(site.node(&["--pid=2"]).finish().code, Some(0));
    job.node.stdout.until("exit status 0");
}

#[test]
fn with_all_the_first_server_or_the_named_one_sends_a_typed_line() {
    let site = Site::of(&[1, 2, 3]);
    let mut all = Terminal::node(&site, &["--all", "--linger=20"]);
    all.node.stderr.until("a line typed goes from the first server to all");
    for (line, shown) in [
        (
            "good morning",
            &["[2] peer 1 to all: good morning", "[3] peer 1 to all: good morning"][..],
        ),
        ("@3 only for you", &["[3] peer 1 to 3: only for you"]),
        ("@1 and you?", &["[1] peer 2 to 1: and you?"]),
        ("3> me too", &["[1] peer 3 to all: me too", "[2] peer 3 to all: me too"]),
    ] {
        all.types(line);
        all.node.stdout.until_all(shown);
    }
    all.types("9> who?");
    all.node.stderr.until("the running servers are 1, 2, 3");
    all.ends_input();
    let Finished { code, stdout, stderr } = all.node.finish();
    assert_eq!(code, Some(0), "{stdout:#?}");
    assert!(stderr.is_empty(), "{stdout:#?}: {stderr:#?}");
}

#[test]
fn piped_lines_are_sent_on_request() {
    let site = Site::of(&[1, 2]);
    let listener = site.server(2, &["--stay"]);
    let sender = site.node_command(&["--pid=1", "--stdin", "--linger=60", "--idle-timeout=0"]);
    let mut sender = in_shell("exec <<END\none\n@2 two\nEND", &sender);
    let Finished { code, stderr, .. } = Process::spawn(&mut sender).finish();
    assert_eq!(code, Some(0), "{stderr:#?}");
    assert!(stderr.is_empty(), "{stderr:#?}");
    listener.stdout.until("peer 1 to all: one");
    listener.stdout.until("peer 1 to 2: two");
}

/// The listener's inbox is full while its output is blocked, and the sender's linger time is short.
#[test]
fn piped_lines_wait_for_a_slow_reader() {
    let site = Site::of(&[1, 2]);
    let (reader, writer) = UnixStream::pair().unwrap();
    let mut listener = site.node_command(&["--pid=2", "--linger=60"]);
    let _listener = Process::spawn(listener.stdout(OwnedFd::from(writer)));
    drop(listener);
    let sender = site.node_command(&["--pid=1", "--stdin", "--linger=0.5"]);
    let mut sender = Process::spawn(&mut in_shell("seq 30000 >lines; exec <lines", &sender));
    sender.stdout.until("messages wait for it");

    let lines = BufReader::new(reader).lines().map(Result::unwrap);
    assert_eq!(lines.filter(|line| line.starts_with("peer 1 to all")).count(), 30_001);
    assert_eq!(sender.finish().code, Some(0));
}

#[test]
fn two_piped_servers_receive_each_others_lines() {
    let site = Site::of(&[1, 2]);
    let servers = ["--pid=1", "--pid=2"].map(|pid| {
        let server = site.node_command(&[pid, "--stdin", "--linger=60"]);
        Process::spawn(&mut in_shell("exec <<END\na piped line\nEND", &server))
    });
    for mut server in servers {
        let Finished { code, stdout, .. } = server.finish();
        assert_eq!(code, Some(0), "{stdout:#?}");
        assert!(stdout.iter().any(|line| line.ends_with("to all: a piped line")), "{stdout:#?}");
    }
}

#[test]
fn a_piped_line_that_cannot_be_sent_sets_the_exit_status() {
    let site = Site::of(&[1]);
    for (mode, line) in [("--pid=1", "@9 hi"), ("--all", "@9 hi"), ("--all", "9> hi")] {
        let node = site.node_command(&[mode, "--stdin", "--linger=60"]);
        let mut node = in_shell(&format!("exec <<END\n{line}\nEND"), &node);
        let Finished { code, stderr, .. } = Process::spawn(&mut node).finish();
        assert_eq!(code, Some(1), "{mode} {line}: {stderr:#?}");
    }
}

#[test]
fn input_that_cannot_be_read_is_named_and_sets_the_exit_status() {
    let site = Site::of(&[1]);
    for mode in [&["--pid=1"][..], &["--all"], &["--pid=1", "--stay"]] {
        let mut node = site.node_command(&["--stdin", "--linger=0.2"]);
        let directory = File::open(site.directory()).unwrap();
        let Finished { code, stderr, .. } =
            Process::spawn(node.args(mode).stdin(directory)).finish();
        assert_eq!(code, Some(1), "{mode:?}: {stderr:#?}");
        assert!(stderr[0].contains("cannot read stdin: Is a directory"), "{mode:?}: {stderr:#?}");
    }
}

#[test]
fn input_that_is_not_lines_of_text_is_refused() {
    let site = Site::of(&[1]);
    let utf_16 = site.write("input", b"\xff\xfe@\x002\x00 \x00a\x00\n\x00");
    let returns = site.write("returns", "@2 a\r@3 b\r");
    let endless_line = site.path("zeros");
    File::create(&endless_line).unwrap().set_len(65 << 20).unwrap();
    for (input, cause) in
        [(utf_16, "is UTF-16"), (returns, "CR alone"), (endless_line, "longer than 64 MiB")]
    {
        let mut node = site.node_command(&["--pid=1", "--stdin"]);
        let Finished { code, stderr, .. } =
            Process::spawn(node.stdin(File::open(input).unwrap())).finish();
        assert_eq!(code, Some(1), "{stderr:#?}");
        assert!(stderr[0].contains(cause), "{stderr:#?}");
    }
}

#[test]
fn piped_lines_cause_a_warning_unless_they_are_requested() {
    let site = Site::of(&[1, 2]);
    let server = Process::spawn(site.node_command(&["--pid=1", "--stay"]).stdin(Stdio::piped()));
    server.stdout.until("listens on");
    server.write_line("is anybody there?");
    server.stderr.until("the standard input is ignored; to send its lines, pass `--stdin`");
}

#[test]
fn a_silent_pipe_does_not_keep_a_server_running() {
    let site = Site::of(&[1]);
    let mut server = Process::spawn(site.node_command(&["--pid=1"]).stdin(Stdio::piped()));
    let Finished { code, stderr, .. } = server.finish();
    assert_eq!(code, Some(0));
    assert!(stderr.is_empty(), "{stderr:#?}");
}

/// Gives `node --stdin` this input, and returns how its peer, server 2, prints the messages.
fn received_by_server_2(input: impl AsRef<[u8]>, arguments: &[&str]) -> Vec<String> {
    let site = Site::of(&[1, 2, 3]);
    let input = File::open(site.write("input", input)).unwrap();
    let mut sender = site.node_command(&["--pid=1", "--stdin", "--linger=60"]);
    let mut sender = Process::spawn(sender.stdin(input));
    let _third = site.node(&["--pid=3", "--linger=60"]);
    let second = site.node(&[&["--pid=2", "--linger=60"], arguments].concat()).finish();
    let Finished { code, stderr, .. } = sender.finish();
    assert_eq!(code, Some(0), "{stderr:#?}");
    let is_message = |line: &String| line.starts_with("peer 1 to ") || line.contains(r#""from":1"#);
    second.stdout.into_iter().filter(is_message).skip(1).collect() // the first is the greeting
}

#[test]
fn the_last_line_of_a_file_needs_no_newline() {
    let received = received_by_server_2("pay 1\npay 2", &[]);
    assert_eq!(received, ["peer 1 to all: pay 1", "peer 1 to all: pay 2"]);
}

/// The second mark is that of a file which `cat` has appended.
#[test]
fn byte_order_marks_and_line_ends_are_no_part_of_a_line() {
    let input = "\u{feff}@3 for three\r\n@2 for two\r\n\u{feff}@3 again\r\nfor all\r\n";
    let received = received_by_server_2(input, &[]);
    assert_eq!(received, ["peer 1 to 2: for two", "peer 1 to all: for all"]);
}

#[test]
fn separators_and_controls_of_direction_are_escaped() {
    let text = "one\u{2028}two\u{85} \u{9b}31m \u{202e}thgir schön 👩\u{200d}💻";
    let escaped = r"one\u{2028}two\u{85} \u{9b}31m \u{202e}thgir";
    let line = format!("peer 1 to all: {escaped} schön 👩\u{200d}💻");
    assert_eq!(received_by_server_2(text, &[]), [line]);

    let [line] = &received_by_server_2(text, &["--json"])[..] else { panic!("one message") };
    assert!(line.contains(r#""one\u2028two\u0085 \u009b31m \u202ethgir schön "#), "{line}");
    assert_eq!(serde_json::from_str::<Value>(line).unwrap()["msg"], text);
}

#[test]
fn json_shows_a_message_that_is_not_utf8_as_its_bytes() {
    let received = received_by_server_2(b"M\xc3\xbc\nM\xfc\n", &["--json"]);
    assert!(received[0].contains(r#","msg":"Mü","#), "{received:#?}");
    assert!(received[1].contains(r#","bytes":[77,252],"#), "{received:#?}");
}

/// These lines are longer than the pieces in which the parent copies them.
#[test]
fn with_all_long_lines_of_several_servers_stay_whole() {
    let site = Site::of(&[1, 2, 3]);
    let text = "ü".repeat(100_000);
    let input = File::open(site.write("input", format!("{text}\n").repeat(5))).unwrap();
    let mut node = site.node_command(&["--all", "--stdin", "--linger=60"]);
    let Finished { code, stdout, stderr } = Process::spawn(node.stdin(input)).finish();
    assert_eq!(code, Some(0), "{stderr:#?}");
    for pid in [2, 3] {
        let expected = format!("[{pid}] peer 1 to all: {text}");
        assert_eq!(stdout.iter().filter(|line| **line == expected).count(), 5);
    }
}
