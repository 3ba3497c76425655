//! `init`: writes the files of a deployment from the templates in this package.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::json;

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
    "ansible.cfg",
    "inventory.yml",
    "group_vars/all.yml",
    "backup.yml",
    "deploy.yml",
    "rejoin.yml",
    "restore.yml",
    "survey.yml",
    "tasks/checkout.yml",
    "tasks/convert.yml",
    "tasks/describe.yml",
    "tasks/directory.yml",
    "tasks/fetch.yml",
    "tasks/give-up.yml",
    "tasks/hold.yml",
    "tasks/install.yml",
    "tasks/plan.yml",
    "tasks/prepare.yml",
    "tasks/ready.yml",
    "tasks/stage.yml",
    "tasks/switch.yml",
    "tasks/try-addresses.py",
    "tasks/upload.yml",
    "templates/check-clients.sh.j2",
    "templates/config.json.j2",
    "templates/plan.json.j2",
    "templates/question.j2",
    "templates/server.service.j2",
    "templates/server-backup.service.j2",
    "templates/server-backup.timer.j2",
    "NAME-backup",
    "Dockerfile",
    "kubernetes.json",
    "kubernetes.yaml",
    "kubernetes-backups.yaml",
    "kubernetes-maintenance.yaml",
];

const FOLDERS: [&str; 5] = ["clients", "group_vars", "releases", "tasks", "templates"];

/// The template of `.gitignore`. Under that name, it would apply to this package.
const GITIGNORE: &str = include_str!("../templates/gitignore");

pub fn run(args: &Init) -> Result<Outcome> {
    let name = &args.name;
    ensure!(name != "raftctl", "the servers have a raftctl of their own; rename your program");
    let files: Vec<String> = TEMPLATES.iter().map(|(file, _)| file.replace("NAME", name)).collect();
    for file in &files {
        ensure!(!Path::new(file).exists(), "{file} exists already; use an empty directory");
    }
    for folder in FOLDERS {
        fs::create_dir_all(folder).with_context(|| format!("cannot create the folder {folder}"))?;
    }
    for (file, (_, template)) in files.iter().zip(TEMPLATES) {
        write(file, &fill(template, args)).with_context(|| format!("cannot write {file}"))?;
    }
    extend_gitignore().context("cannot write .gitignore")?;
    let text = format!(
        "The files for {name} are written. To deploy it under systemd:\n\n\
         1. Copy your program to releases/{name}-1, and raftctl to ./raftctl, both built for the servers.\n\
         2. Write the addresses of your machines into inventory.yml, and check group_vars/all.yml.\n\
         3. Put the files that these options name into clients/: {}\n\
         4. Run: ansible-playbook deploy.yml -e bootstrap=true",
        args.options
    );
    Ok(Outcome::new(text, json!({"files": files})))
}

/// Appends the rules to `.gitignore` unless it has them. A new repository often has that file
/// already.
fn extend_gitignore() -> Result<()> {
    let mut file = OpenOptions::new().read(true).append(true).create(true).open(".gitignore")?;
    let existing = io::read_to_string(&file)?;
    if existing.contains(GITIGNORE) {
        return Ok(());
    }
    let separator = if existing.is_empty() { "" } else { "\n" };
    Ok(write!(file, "{separator}{GITIGNORE}")?)
}

fn fill(template: &str, args: &Init) -> String {
    template
        .replace("__NAME__", &args.name)
        .replace("__PORT__", &args.port.to_string())
        .replace("__QUOTED_OPTIONS__", &json!(args.options).to_string())
        .replace("__OPTIONS__", &args.options)
}

fn write(path: &str, text: &str) -> Result<()> {
    let mode = if text.starts_with("#!") { 0o777 } else { 0o666 };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    Ok(file.write_all(text.as_bytes())?)
}
