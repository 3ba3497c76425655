//! A user's program, which `.ci/package` builds against the packaged library. It depends on nothing
//! else, so no other crate can enable a feature that the library has forgotten.

use std::thread;
use std::time::Duration;

#[cfg(feature = "tls")]
use raft_cluster::SecretKey;
use raft_cluster::{BoxError, Builder, Config, Envelope, Job, Pid, Server, ServerEntry};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const BOUND: Duration = Duration::from_secs(60);

/// An inexact parser changes the last bit of this number.
const NUMBER: f64 = 1.0 / 11.0;

fn main() -> Result<(), BoxError> {
    read_info(&Cluster::new()?);
    ask(&Cluster::new()?)?;
    run_job(&Cluster::new()?)?;
    println!("A configuration, a question and a job have kept their numbers.");
    Ok(())
}

fn read_info(cluster: &Cluster) {
    assert_eq!(cluster.config.info(ONE), Some(&NUMBER.into()));
}

fn ask(cluster: &Cluster) -> Result<(), BoxError> {
    let start = |pid| cluster.add_key(pid, Server::builder(&cluster.config, pid)).start();
    let (_mailbox, client) = start(ONE)?;
    let (mailbox, service) = start(TWO)?;

    let asker = client.asker();
    let asking = thread::spawn(move || asker.ask_json::<f64>(TWO, &NUMBER, BOUND));
    let question = mailbox.inbox.recv_timeout(BOUND)?;
    assert_eq!(question.parse_json::<f64>()?, NUMBER);
    service.asker().answer_json(&question, &NUMBER)?;
    assert_eq!(asking.join().unwrap()?, NUMBER);

    client.shutdown()?;
    service.shutdown()?;
    Ok(())
}

fn run_job(cluster: &Cluster) -> Result<(), BoxError> {
    let exchange = |pid, peer| {
        let job = Job::new(&cluster.config, pid, [peer]);
        job.options(|builder| cluster.add_key(pid, builder)).run(|mailbox| {
            mailbox.outbox.send(Envelope::json(peer, &NUMBER)?)?;
            Ok(mailbox.inbox.recv()?.parse_json::<f64>()?)
        })
    };
    thread::scope(|scope| {
        let second = scope.spawn(|| exchange(TWO, ONE));
        assert_eq!(exchange(ONE, TWO)?, NUMBER);
        assert_eq!(second.join().unwrap()?, NUMBER);
        Ok(())
    })
}

/// Two servers at free ports, with `NUMBER` as their `info`.
struct Cluster {
    config: Config,
    #[cfg(feature = "tls")]
    keys: [SecretKey; 2],
}

#[cfg(not(feature = "tls"))]
impl Cluster {
    fn new() -> Result<Self, BoxError> {
        let [one, two] = entries();
        Ok(Self { config: Config::builder().entry(one).entry(two).build()? })
    }

    fn add_key(&self, _pid: Pid, builder: Builder) -> Builder {
        builder
    }
}

#[cfg(feature = "tls")]
impl Cluster {
    fn new() -> Result<Self, BoxError> {
        let keys = [SecretKey::generate()?, SecretKey::generate()?];
        let mut config = Config::builder();
        for (entry, key) in entries().into_iter().zip(&keys) {
            config = config.entry(entry.public_key(key.public_key()));
        }
        Ok(Self { config: config.build()?, keys })
    }

    fn add_key(&self, pid: Pid, builder: Builder) -> Builder {
        builder.secret_key(self.keys[pid.as_u32() as usize - 1].clone())
    }
}

fn entries() -> [ServerEntry; 2] {
    let local = Config::local(2);
    [ONE, TWO].map(|pid| ServerEntry::new(pid, local.url(pid).unwrap()).info(NUMBER))
}
