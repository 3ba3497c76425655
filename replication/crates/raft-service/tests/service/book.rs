//! A reader who follows a page of the book ends with the files in `tests/programs`, which are
//! compiled and tested.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use harness::{Process, Site};

/// The reader's source files, by their names in `src/`.
#[derive(Default)]
struct Sources(BTreeMap<&'static str, String>);

#[test]
fn the_code_blocks_of_each_page_add_up_to_its_tested_program() {
    assert_adds_up(include_str!("../../../../docs/start/tutorial.md"), "tutorial");
    assert_adds_up(include_str!("../../../../docs/writing/feeds.md"), "recipes/shop");
}

#[test]
#[ignore = "needs clippy"]
fn the_clippy_toml_of_the_tutorial_forbids_each_way_to_read_a_clock() {
    let (_, rest) = include_str!("../../../../docs/start/tutorial.md")
        .split_once("```toml\n# clippy.toml")
        .unwrap();
    let (settings, _) = rest.split_once("```").unwrap();
    let site = Site::empty();
    site.write("clippy.toml", settings);
    let source = "use std::time::*; pub fn apply(a: SystemTime, b: Instant) -> impl Sized {
        (SystemTime::now(), Instant::now(), a.elapsed(), b.elapsed(), a.duration_since(UNIX_EPOCH))
    }";
    site.write("lib.rs", source);

    let mut clippy = site.command("clippy-driver");
    clippy.args(["--crate-type=lib", "--emit=metadata", "lib.rs"]);
    let report = Process::spawn(clippy.env("CLIPPY_CONF_DIR", site.directory())).finish().text();
    assert_eq!(report.matches("use of a disallowed method").count(), 4, "{report}");
}

fn assert_adds_up(page: &'static str, program: &str) {
    let mut sources = Sources::default();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("rust,ignore", code) => sources.create(code),
            ("diff", diff) => sources.edit(diff),
            ("sh", script) => sources.copy(script),
            // `recipes.rs` runs this straight from the page.
            ("python", _) => {}
            // The tutorial's `clippy.toml` has a test of its own.
            ("toml", _) => {}
            (language, _) => panic!("{program}: a block is in the unknown language {language:?}"),
        }
    }

    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/programs").join(program);
    assert_eq!(sources.0.len(), fs::read_dir(&program).unwrap().count());
    for (name, text) in sources.0 {
        let file = program.join(name);
        assert_eq!(text, fs::read_to_string(&file).unwrap(), "{file:?} differs");
    }
}

impl Sources {
    /// Creates the file that the first line names.
    fn create(&mut self, code: &'static str) {
        let (comment, text) = code.split_once('\n').unwrap();
        self.0.insert(comment.strip_prefix("// src/").unwrap(), text.to_owned());
    }

    /// Applies the hunks of a diff. A hunk that names no file continues in the previous one.
    fn edit(&mut self, diff: &'static str) {
        let mut name = "";
        for hunk in diff.split("@@").skip(1) {
            let (header, lines) = hunk.split_once('\n').unwrap();
            name = header.strip_prefix(" src/").unwrap_or(name);
            let before = lines_without('+', lines);
            let after = lines_without('-', lines);
            let text = self.0.get_mut(name).unwrap();
            assert_eq!(text.matches(&before).count(), 1, "{name} must contain once:\n{before}");
            *text = text.replace(&before, &after);
        }
    }

    /// Follows a script if it copies a source file.
    fn copy(&mut self, script: &'static str) {
        if let Some(names) = script.trim().strip_prefix("cp src/") {
            let (from, to) = names.split_once(" src/").unwrap();
            self.0.insert(to, self.0[from].clone());
        }
    }
}

/// Returns one side of a hunk: the lines that lack this marker, without their first column.
fn lines_without(marker: char, hunk: &str) -> String {
    let lines = hunk.split_inclusive('\n').filter(|line| !line.starts_with(marker));
    lines.map(|line| &line[1..]).collect()
}
