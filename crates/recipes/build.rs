//! Extracts the *recipes*: the Rust blocks of the documentation that are marked `no_run` or `ignore`.
//!
//! | block | becomes | in the tests |
//! |---|---|---|
//! | `no_run` | a program in this package's binary | a constant, which starts it |
//! | `diff` | the same, made from the last program with the same first line | a constant |
//! | `ignore` | a module of functions | that module |
//!
//! A recipe is named after its file, and its heading or the item that it documents. The tests deny
//! dead code, so they do not compile unless they use every recipe.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// This block only shows a call into another library, and has neither a program nor a function.
const NO_RECIPE: &str = "host_program_with_tls_rustls";

struct Block {
    name: String,
    tags: String,
    code: String,
}

fn main() {
    let mut files = Vec::new();
    for source in ["../../README.md", "../../docs", "../../src"] {
        println!("cargo::rerun-if-changed={source}");
        find_files(Path::new(source), &mut files);
    }

    let mut programs: BTreeMap<String, String> = BTreeMap::new();
    let mut latest_versions: BTreeMap<String, String> = BTreeMap::new();
    let mut for_tests = String::new();
    for Block { mut name, tags, mut code } in files.iter().flat_map(|file| blocks(file)) {
        if tags.contains("ignore") && name != NO_RECIPE {
            let functions = format!("\n{code}").replace("\nfn ", "\npub fn ");
            for_tests += &format!("mod {name} {{{functions}}}\n");
        }
        if !tags.contains("no_run") && tags != "diff" {
            continue;
        }
        let first_line = code.lines().next().unwrap_or_default().trim().to_owned();
        if let Some(file) = first_line.strip_prefix("// src/bin/") {
            name = format!("{name}_{}", file.trim_end_matches(".rs"));
        }
        if tags == "diff" {
            code = patch(&latest_versions[&first_line], &code);
        }
        while programs.contains_key(&name) {
            name += "_again";
        }
        for_tests += &format!("const {}: Program = Program({name:?});\n", name.to_uppercase());
        latest_versions.insert(first_line, code.clone());
        programs.insert(name, code);
    }

    let output = PathBuf::from(env::var_os("OUT_DIR").unwrap());
    fs::write(output.join("programs.rs"), binary(&programs)).unwrap();
    fs::write(output.join("recipes.rs"), for_tests).unwrap();
}

fn find_files(path: &Path, files: &mut Vec<PathBuf>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            find_files(&entry.unwrap().path(), files);
        }
    } else if path.extension().is_some_and(|extension| extension == "md" || extension == "rs") {
        files.push(path.to_owned());
    }
}

/// Returns the code blocks of a Markdown file, or of the documentation in a Rust file.
fn blocks(file: &Path) -> Vec<Block> {
    let text = fs::read_to_string(file).unwrap();
    let stem = file.file_stem().unwrap().to_str().unwrap();
    let is_rust = file.extension().unwrap() == "rs";
    let mut lines = text.lines();
    let mut heading = "";
    let mut blocks = Vec::new();
    while let Some(line) = lines.next() {
        let line = if is_rust { documentation(line).unwrap_or_default() } else { line };
        if line.starts_with('#') {
            heading = line;
        }
        let Some(tags) = line.strip_prefix("```") else { continue };
        let mut code = String::new();
        for line in lines.by_ref().take_while(|line| !line.ends_with("```")) {
            let line = if is_rust { documentation(line).unwrap_or_default() } else { line };
            // Rustdoc hides the lines that begin with `#`, but compiles them.
            code += line.trim_prefix("# ");
            code += "\n";
        }
        let subject = if is_rust { next_item(lines.clone()) } else { heading };
        blocks.push(Block {
            name: snake_case(&format!("{stem} {subject}")),
            tags: tags.into(),
            code,
        });
    }
    blocks
}

/// Returns the text of a line that is a doc comment.
fn documentation(line: &str) -> Option<&str> {
    let line = line.trim_start();
    let text = line.strip_prefix("///").or(line.strip_prefix("//!"))?;
    Some(text.trim_prefix(' '))
}

/// Returns the name of the next public item.
fn next_item<'a>(mut lines: impl Iterator<Item = &'a str>) -> &'a str {
    let declaration = lines.find_map(|line| line.trim_start().strip_prefix("pub "));
    declaration.and_then(|words| words.split([' ', '(', '<']).nth(1)).unwrap_or_default()
}

fn snake_case(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    Vec::from_iter(words).join("_").to_lowercase()
}

/// Applies a diff that has the name of its file in the first line, and then one hunk.
fn patch(program: &str, diff: &str) -> String {
    let side = |left_out: char| -> String {
        let lines = diff.lines().skip(1).filter(|line| !line.starts_with(left_out));
        lines.map(|line| format!("{}\n", &line[1..])).collect()
    };
    let before = side('+');
    assert_eq!(program.matches(&before).count(), 1, "this diff does not apply:\n{diff}");
    program.replace(&before, &side('-'))
}

/// Returns a module for each program, and a function that runs one by its name.
fn binary(programs: &BTreeMap<String, String>) -> String {
    let mut modules = String::new();
    let mut arms = String::new();
    for (name, code) in programs {
        let mut code = code.clone();
        if !code.contains("fn main(") {
            code = format!("fn main() -> Result<(), impl std::fmt::Debug> {{\n{code}}}\n");
        }
        modules += &format!("mod {name} {{\n{}}}\n", code.replace("fn main(", "pub fn main("));
        arms += &format!("{name:?} => {name}::main().report(),\n");
    }
    format!(
        "{modules}fn run(name: &str) -> ExitCode {{ match name {{\n{arms}_ => unreachable!(),\n}} }}"
    )
}
