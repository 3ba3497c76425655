//! Operates any service that is built on `raft-replica`.
//!
//! Each command returns an `Outcome`, which `main` prints on stdout. Progress and errors go to
//! stderr, as does the text of a command that streams a backup.

mod args;
mod backup;
mod can_stop;
mod change;
mod choose;
mod compact;
mod config;
mod description;
mod init;
mod keygen;
mod log;
mod loss;
mod member;
mod new_file;
mod output;
mod plan;
mod reconfigure;
mod rehearse;
mod replay;
mod set_aside;
mod source;
mod status;
mod survey;

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::{CommandFactory, Parser};
use console::style;
use raft_replica::Pid;
use raft_replica::admin::{AdminError, Client};
use serde_json::json;

use crate::args::{Args, Command, Location, Restore, wrong_use};
use crate::backup::{Content, Stale};
use crate::can_stop::Divergence;
use crate::new_file::Existing;
use crate::output::{Outcome, escape_lines, note, spinner};
use crate::reconfigure::Consent;

fn main() -> ExitCode {
    let args = Args::parse();
    match run(&args) {
        Ok(status) => status,
        Err(error) => {
            if let Some(wrong_use) = error.downcast_ref::<clap::Error>() {
                wrong_use.exit();
            }
            let label = style("error:").for_stderr().red().bold();
            note(format_args!("{label} {}", escape_lines(&format!("{error:#}"))));
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<ExitCode> {
    let outcome = match &args.command {
        Command::Init(init) => init::run(init)?,
        Command::Status => status::describe(&args.client()?.cluster_status()?),
        Command::Ready => check("ready", args.client()?.ready(), "this server is ready")?,
        Command::CanStop { allow_diverged } => {
            let divergence = if *allow_diverged { Divergence::Allow } else { Divergence::Refuse };
            let result = can_stop::check(&args.client()?, divergence);
            check("can_stop", result, "the cluster works as before without this server")?
        }
        Command::TransferLeader { pid } => transfer_leader(&args.client()?, *pid)?,
        Command::Snapshot => snapshot(&args.slow_client()?)?,
        Command::Member(member) => member::run(args, member)?,
        Command::Config { config } => config::print(&args.client()?, config.as_deref())?,
        Command::Reconfigure { config, dry_run: true, .. } => {
            reconfigure::dry_run(&args.client()?, config)?
        }
        Command::Reconfigure { config, yes, .. } => {
            let consent = if *yes { Consent::Given } else { Consent::Ask };
            reconfigure::run(args, config, consent)?
        }
        Command::Backup { file, base, force, allow_stale } => {
            let existing = if *force { Existing::Replace } else { Existing::Keep };
            let stale = if *allow_stale { Stale::Allow } else { Stale::Refuse };
            let content = match base {
                Some(base) => Content::WithBase(backup::open(base)?),
                None => Content::Latest(stale),
            };
            backup::write(&args.client()?, file, existing, &content)?
        }
        Command::Restore(restore) => backup::restore(restore, args.directory()?)?,
        Command::ChooseLog(choose) => choose::run(choose)?,
        Command::SetAside(set_aside) => set_aside::run(set_aside, args.directory()?)?,
        Command::Compact(compact) => compact::run(compact)?,
        Command::Log { source, from, applied } => {
            let filter = log::Filter { from: *from, only_applied: *applied };
            log::print(args, source.as_ref(), filter)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Rehearse(rehearse) => rehearse::run(rehearse)?,
        Command::Inspect { file: Some(file) } => backup::inspect_file(file)?,
        Command::Inspect { file: None } => backup::inspect_directory(args.directory()?)?,
        Command::Survey { config } => survey::run(&args.client()?, args.directory()?, config)?,
        Command::Plan => plan::run()?,
        Command::Keygen(_) | Command::Completions { .. } if args.json => {
            return Err(wrong_use("this command has no output in JSON").into());
        }
        Command::Keygen(keygen) => {
            keygen::run(args, keygen)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Args::command(), "raftctl", &mut script);
            Outcome::new(String::from_utf8(script)?, json!(null))
        }
    };
    print(args, &outcome)?;
    Ok(outcome.status)
}

fn print(args: &Args, outcome: &Outcome) -> Result<()> {
    let text =
        if args.json { escape_lines(&format!("{:#}", outcome.json)) } else { outcome.text.clone() };
    let is_for_stderr = match &args.command {
        Command::Backup { file: Location::Standard, .. } => true,
        Command::Restore(Restore { file: Location::Standard, .. })
        | Command::Inspect { file: Some(Location::Standard) } => !args.json,
        _ => false,
    };
    if is_for_stderr {
        note(text);
        return Ok(());
    }
    match writeln!(io::stdout(), "{text}") {
        // A reader such as `head` may close the pipe early.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.context("cannot write to stdout"),
    }
}

fn check(field: &str, result: Result<(), AdminError>, yes: &str) -> Result<Outcome> {
    match result {
        Ok(()) => {
            let text = format!("{} {yes}", style("yes:").green());
            Ok(Outcome::new(text, json!({field: true})))
        }
        Err(AdminError::Failed(reason)) => {
            let text = format!("{} {reason}", style("no:").red());
            Ok(Outcome::new(text, json!({field: false, "reason": reason})).failed())
        }
        Err(error) => Err(error.into()),
    }
}

fn transfer_leader(client: &Client, pid: Pid) -> Result<Outcome> {
    let _progress = spinner("transferring the leadership");
    // Check the target first, because the leader pauses all commands during a transfer, even one
    // that cannot succeed. Skip the check if the server that we ask is not healthy, since its list
    // of voters may be outdated.
    let cluster = client.cluster_status()?;
    let knows_voters =
        cluster.servers.iter().any(|server| server.pid == cluster.pid && server.healthy);
    if knows_voters {
        let voter = cluster.servers.iter().find(|server| server.pid == pid && server.voter);
        let Some(voter) = voter else { bail!("server {pid} is not a voter, so it cannot lead") };
        ensure!(voter.report.is_some(), "server {pid} does not answer; see `raftctl status`");
    }
    client.transfer_leadership(pid).map_err(|error| status::explain(error, client))?;
    Ok(Outcome::new(format!("server {pid} leads"), json!({"leader": pid})))
}

fn snapshot(client: &Client) -> Result<Outcome> {
    let _progress = spinner("writing a snapshot");
    let index = client.snapshot().map_err(|error| status::explain(error, client))?;
    let text = format!("the snapshot has all entries up to {index}");
    Ok(Outcome::new(text, json!({"snapshot": index})))
}
