//! Clusters whose servers run, but cannot talk to each other because of a mistake.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::{io, thread};

use raft_cluster::{Pid, SecretKey};
use serde_json::{Value, json};

use crate::address::{free_address, loopback_host};
use crate::site::Site;
use crate::wait::poll;

/// The files of a misconfigured cluster.
pub struct Mistake {
    /// The directory with the files.
    pub site: Site,
    /// The server that can tell what is wrong.
    pub witness: Setup,
    /// The other servers that must run.
    pub others: Vec<Setup>,
    /// What the witness must say about one of its peers.
    pub diagnosis: String,
}

/// How to start one server.
pub struct Setup {
    /// Its pid.
    pub pid: Pid,
    /// Its configuration file.
    pub config: PathBuf,
    /// The file with its secret key.
    pub secret_key: Option<PathBuf>,
}

/// Prepares a cluster for each mistake.
pub fn all() -> Vec<Mistake> {
    all_at(&loopback_host().to_string())
}

/// Works like [`all`], with this host in the urls.
pub fn all_at(host: &str) -> Vec<Mistake> {
    let mut mistakes = vec![
        keys_on_one_side(host),
        keys_generated_on_each_machine(host),
        another_cluster_name(host),
        typo_in_a_host_name(host),
        wrong_port(host),
        duplicate_pid(host),
        another_protocol_version(host),
    ];
    // Other systems have no second loopback address.
    if cfg!(target_os = "linux") {
        mistakes.push(listening_on_loopback(host));
    }
    mistakes
}

fn free_url(host: &str) -> String {
    format!("{host}:{}", free_address().port())
}

/// A directory, and an address for each of the servers 1 to 3.
struct Draft {
    site: Site,
    urls: [String; 3],
}

impl Draft {
    fn new(host: &str) -> Self {
        Self { site: Site::empty(), urls: [(); 3].map(|()| free_url(host)) }
    }

    /// Returns a correct configuration for this many servers.
    fn config(&self, total: usize) -> Value {
        let entry = |(pid, url): (u32, &String)| json!({"mypid": pid, "url": url});
        let servers: Vec<_> = (1..).zip(&self.urls).take(total).map(entry).collect();
        json!({"total": total, "cluster": "prod", "Servers": servers})
    }

    /// Saves the configuration of one machine.
    fn server(&self, machine: &str, pid: u32, config: &Value) -> Setup {
        let text = json!({"object": config}).to_string();
        let config = self.site.write(&format!("{machine}.json"), text);
        Setup { pid: Pid::new(pid), config, secret_key: None }
    }

    /// Generates keys for both servers on one machine, as `node keygen --all` does.
    fn server_with_keys(&self, machine: &str, pid: u32) -> Setup {
        let mut config = self.config(2);
        let keys = [(); 2].map(|()| SecretKey::generate().unwrap());
        for (index, key) in keys.iter().enumerate() {
            config["Servers"][index]["public_key"] = json!(key.public_key().to_string());
        }
        let path = self.site.path(&format!("{machine}.key"));
        keys[pid as usize - 1].save(&path).unwrap();
        Setup { secret_key: Some(path), ..self.server(machine, pid, &config) }
    }

    /// Completes a mistake with which server 2 never answers server 1.
    fn never_answers(self, witness: Setup, others: Vec<Setup>, cause: &str) -> Mistake {
        let diagnosis = format!("peer 2 at {} never answered: {cause}", self.urls[1]);
        Mistake { site: self.site, witness, others, diagnosis }
    }

    /// Completes a mistake with which server 1 has the wrong url for server 2.
    fn wrong_url(self, url: &str, cause: &str) -> Mistake {
        let mut wrong = self.config(2);
        wrong["Servers"][1]["url"] = json!(url);
        let witness = self.server("a", 1, &wrong);
        let others = vec![self.server("b", 2, &self.config(2))];
        let diagnosis = format!("peer 2 at {url} does not hear this server: {cause}");
        Mistake { site: self.site, witness, others, diagnosis }
    }
}

fn keys_on_one_side(host: &str) -> Mistake {
    let draft = Draft::new(host);
    let witness = draft.server_with_keys("a", 1);
    let other = draft.server("b", 2, &draft.config(2));
    draft.never_answers(witness, vec![other], "it has no keys, whereas this server has keys")
}

fn keys_generated_on_each_machine(host: &str) -> Mistake {
    let draft = Draft::new(host);
    let witness = draft.server_with_keys("a", 1);
    let other = draft.server_with_keys("b", 2);
    draft.never_answers(witness, vec![other], "its key differs from the one in this server's")
}

fn another_cluster_name(host: &str) -> Mistake {
    let draft = Draft::new(host);
    let mut renamed = draft.config(2);
    renamed["cluster"] = json!("Prod");
    let witness = draft.server("a", 1, &draft.config(2));
    let other = draft.server("b", 2, &renamed);
    draft.never_answers(witness, vec![other], "a server with its pid has another cluster name")
}

fn typo_in_a_host_name(host: &str) -> Mistake {
    // The label is too long for DNS, so the lookup fails without a query.
    let url = format!("{}.invalid:4002", "x".repeat(64));
    Draft::new(host).wrong_url(&url, "the host name cannot be resolved")
}

fn wrong_port(host: &str) -> Mistake {
    let url = free_url(host);
    Draft::new(host)
        .wrong_url(&url, "it runs, but connections are refused, so it listens on another port")
}

/// Server 2 lists itself with a loopback address, whereas server 1 knows another address of its machine.
fn listening_on_loopback(host: &str) -> Mistake {
    let draft = Draft::new(host);
    let url = draft.urls[1].replace(host, "127.0.0.2");
    let cause = "it runs, but connections are refused, so it listens on another port or address, \
                 such as 127.0.0.1";
    draft.wrong_url(&url, cause)
}

/// The machine of server 3 starts as server 2, and listens on the port that all machines use.
fn duplicate_pid(host: &str) -> Mistake {
    let draft = Draft::new(host);
    let mut third = draft.config(3);
    third["Servers"][1]["listen"] = json!(draft.urls[2].replace("localhost", "127.0.0.1"));
    let witness = draft.server("c", 2, &third);
    let others =
        vec![draft.server("a", 1, &draft.config(3)), draft.server("b", 2, &draft.config(3))];
    let diagnosis = format!(
        "peer 1 at {} never answered: it takes this server for server 3, so this server has the \
         wrong pid",
        draft.urls[0]
    );
    Mistake { site: draft.site, witness, others, diagnosis }
}

/// A thread plays server 2, and sends a frame as soon as server 1 listens.
fn another_protocol_version(host: &str) -> Mistake {
    let draft = Draft::new(host);
    let url = draft.urls[0].clone();
    thread::spawn(move || poll("server 1", || send_old_frame(&url), Result::is_ok));
    let witness = draft.server("a", 1, &draft.config(2));
    let diagnosis = "This server has rejected a frame of another protocol version (3)".to_owned();
    Mistake { site: draft.site, witness, others: Vec::new(), diagnosis }
}

/// Speaks ZMTP 3.0 as a DEALER socket, until the server closes the connection.
fn send_old_frame(url: &str) -> io::Result<()> {
    let mut greeting = b"\xff\0\0\0\0\0\0\0\0\x7f\x03\0NULL".to_vec();
    greeting.resize(64, 0);
    let mut stream = TcpStream::connect(url)?;
    stream.write_all(&greeting)?;
    stream.write_all(b"\x04\x1c\x05READY\x0bSocket-Type\0\0\0\x06DEALER")?;
    // libzmq accepts messages only once it has sent its greeting and begun its own READY.
    stream.read_exact(&mut [0; 65])?;
    stream.write_all(b"\0\x04rcl\x03")?;
    io::copy(&mut stream, &mut io::sink())?;
    Ok(())
}
