//! A job that a launcher starts, such as Slurm or Kubernetes. Each server contributes its pid, and
//! learns the sum of all.
//!
//! The launcher chooses the machines, so the configuration comes from the environment.
//! `docs/launching.md` explains the variables. To try it without a launcher:
//!
//! ```text
//! export HOSTS="localhost localhost" PORT=4001 CLUSTER=trial
//! SLURM_PROCID=0 cargo run --example sum & SLURM_PROCID=1 cargo run --example sum
//! ```
//!
//! This program runs without TLS and listens on all addresses, so anyone who reaches its ports can
//! take part in the job.

use std::env;

use raft_cluster::{BoxError, Config, Envelope, Job, Pid, ServerEntry};

fn main() -> Result<(), BoxError> {
    let first_port: u32 = variable("PORT")?.parse()?;
    let mut builder = Config::builder().cluster(variable("CLUSTER")?);
    for (rank, host) in (0..).zip(variable("HOSTS")?.split_whitespace()) {
        let port = first_port + rank;
        let entry = ServerEntry::new(Pid::new(rank), format!("{host}:{port}"));
        builder = builder.entry(entry.listen(format!("*:{port}")));
    }
    let config = builder.build()?;
    let pid: Pid = variable("SLURM_PROCID").or(variable("JOB_COMPLETION_INDEX"))?.parse()?;

    let sum = Job::new(&config, pid, config.pids()).run(|mailbox| {
        for &server in config.pids() {
            mailbox.outbox.send(Envelope::json(server, &pid.as_u32())?)?;
        }
        drop(mailbox.outbox);
        let mut sum = 0;
        for part in mailbox.inbox {
            sum += part.parse_json::<u32>()?;
        }
        Ok(sum)
    })?;
    println!("the pids add up to {sum}");
    Ok(())
}

fn variable(name: &str) -> Result<String, BoxError> {
    env::var(name).map_err(|error| format!("{name}: {error}").into())
}
