//! `init`: writes the files of a deployment from the templates in this package.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tempfile::Builder;

use crate::args::Init;
use crate::output::Outcome;

macro_rules! templates {
    ($($name:literal),* $(,)?) => {
        [$(($name, include_str!(concat!("../templates/", $name)))),*]
    };
}

/// The file name and the content of each template. `NAME` in a file name is replaced by the name of
/// the user's program.
const TEMPLATES: &[(&str, &str)] = &templates![
    "cluster",
    "settings",
    "config.json",
    "NAME.service",
    "NAME-backup",
    "NAME-backup.service",
    "NAME-backup.timer",
    "Dockerfile",
    "kubernetes.json",
    "kubernetes.yaml",
    "kubernetes-backups.yaml",
    "kubernetes-maintenance.yaml",
];

/// The names that the user's program must not have. The script `./cluster` keeps the program in the
/// same directory as its own files and folders, which have these names.
const RESERVED_NAMES: [&str; 7] =
    ["backups", "clients", "cluster", "next", "raftctl", "replaced", "settings"];

/// The template of `.gitignore`. Under that name, it would apply to this package.
const GITIGNORE: &str = include_str!("../templates/gitignore");

pub fn run(args: &Init) -> Result<Outcome> {
    if args.update_script {
        return update_script(args);
    }
    let name = &args.name;
    ensure!(
        !RESERVED_NAMES.contains(&name.as_str()),
        "the deployment has a file or folder of its own with the name {name}; rename your program"
    );
    let files: Vec<String> = TEMPLATES.iter().map(|(file, _)| file.replace("NAME", name)).collect();
    for file in &files {
        ensure!(!Path::new(file).exists(), "{file} exists already; use an empty directory");
    }
    fs::create_dir_all("clients").context("cannot create the folder clients")?;
    for (file, (_, template)) in files.iter().zip(TEMPLATES) {
        write(file, &fill(template, args)).with_context(|| format!("cannot write {file}"))?;
    }
    extend_gitignore(args).context("cannot write .gitignore")?;
    let text = format!(
        "The files for {name} are written. To deploy it under systemd:\n\n\
         1. Copy your program and raftctl, both built for the servers, into this directory.\n\
         2. Write the addresses of your machines into config.json, and check the file `settings`.\n\
         3. Put the files that these options name into clients/: {}\n\
         4. Run ./cluster install\n\n\
         If the cluster exists already, check the file `settings`, and run: ./cluster pull HOST",
        args.options
    );
    Ok(Outcome::new(text, json!({"files": files})))
}

fn update_script(args: &Init) -> Result<Outcome> {
    let unit = format!("{}.service", args.name);
    ensure!(Path::new(&unit).exists(), "{unit} is missing; run this in the working directory");
    // A shell reads its script bit by bit, so a running `./cluster` must keep the old file.
    let mut script = Builder::new().permissions(Permissions::from_mode(0o777)).tempfile_in(".")?;
    script.write_all(include_bytes!("../templates/cluster"))?;
    script.persist("cluster").context("cannot replace ./cluster")?;
    extend_gitignore(args).context("cannot write .gitignore")?;
    let text = "./cluster is now the script of this raftctl.".to_owned();
    Ok(Outcome::new(text, json!({"files": ["cluster"]})))
}

/// Appends the rules to `.gitignore` unless it has them. A new repository often has that file
/// already.
fn extend_gitignore(args: &Init) -> Result<()> {
    let mut file = OpenOptions::new().read(true).append(true).create(true).open(".gitignore")?;
    let existing = io::read_to_string(&file)?;
    let rules = fill(GITIGNORE, args);
    if existing.contains(&rules) {
        return Ok(());
    }
    let separator = if existing.is_empty() { "" } else { "\n" };
    Ok(write!(file, "{separator}{rules}")?)
}

fn fill(template: &str, args: &Init) -> String {
    template
        .replace("__NAME__", &args.name)
        .replace("__PORT__", &args.port.to_string())
        .replace("__OPTIONS__", &args.options)
}

fn write(path: &str, text: &str) -> Result<()> {
    let mode = if text.starts_with("#!") { 0o777 } else { 0o666 };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    Ok(file.write_all(text.as_bytes())?)
}
