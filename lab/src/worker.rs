//! Workers: child processes that run the current program in another role.
//!
//! A program checks [`role`] before it parses its arguments. A test program does so in an ignored
//! test named `worker`. Requests and responses are lines of JSON on a socket, which is the worker's
//! standard input. Notifications use its standard output.

use std::fmt::Debug;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{self, ChildStdout, Command, ExitStatus, Stdio};
use std::thread::{self, JoinHandle};
use std::{env, panic};

use anyhow::{Context, Result, ensure};
use harness::{BOUND, Process, try_poll};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use serde::Serialize;
use serde::de::DeserializeOwned;
use socket2::SockRef;

/// The environment variable that has the role of a worker, as JSON.
pub const ROLE: &str = "LAB_WORKER_ROLE";

/// The parent's handle of a worker. Dropping it kills the worker and handles its last
/// notifications.
pub struct Worker {
    process: Process,
    socket: BufReader<UnixStream>,
    notifications: Option<ChildStdout>,
    subscriber: Option<JoinHandle<()>>,
}

impl Worker {
    /// Starts a worker. It ends with the calling thread at the latest.
    pub fn spawn(role: &impl Serialize) -> Result<Self> {
        Self::spawn_by(Command::new(program()), role)
    }

    /// Starts a worker by a command that runs the [`program`], and passes further arguments to it.
    pub fn spawn_by(mut command: Command, role: &impl Serialize) -> Result<Self> {
        let (socket, remote) = UnixStream::pair()?;
        socket.set_read_timeout(Some(2 * BOUND))?;
        command.env(ROLE, serde_json::to_string(role)?).stdin(OwnedFd::from(remote));
        command.args(["worker", "--ignored", "--nocapture"]).stdout(Stdio::piped());
        let mut child = command.spawn().context("cannot start a worker")?;
        let notifications = child.stdout.take();
        let process = Process::adopt(child);
        Ok(Self { process, socket: BufReader::new(socket), notifications, subscriber: None })
    }

    /// Calls `handle` in another thread for each value that the worker passes to [`notify`].
    pub fn subscribe<T: DeserializeOwned>(&mut self, handle: impl Fn(T) + Send + 'static) {
        let output = BufReader::new(self.notifications.take().expect("there is one subscriber"));
        self.subscriber = Some(thread::spawn(move || {
            for notification in serde_json::Deserializer::from_reader(output).into_iter() {
                match notification {
                    // The worker was killed in the middle of a line.
                    Err(error) if error.is_eof() => break,
                    notification => handle(notification.expect("a notification is valid")),
                }
            }
        }));
    }

    /// Sends a request, and waits for the response.
    pub fn call<T: DeserializeOwned>(&mut self, request: &(impl Serialize + Debug)) -> Result<T> {
        self.send(request)?;
        self.receive().with_context(|| format!("no response to {request:?}"))
    }

    pub fn send(&mut self, request: &impl Serialize) -> Result<()> {
        let outcome = write_line(self.socket.get_ref(), request);
        outcome.with_context(|| self.describe_end())
    }

    pub fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let line = (&mut self.socket).lines().next();
        let line = line.with_context(|| self.describe_end())??;
        Ok(serde_json::from_str(&line)?)
    }

    /// Says how the worker ended after it closed its socket. A fatal signal leaves no other trace.
    fn describe_end(&mut self) -> String {
        let status = self.process.kill();
        format!("a worker ended with {status}")
    }

    pub fn process_id(&self) -> u32 {
        self.process.id()
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.process_id().try_into()?), signal)?)
    }

    /// Sends a signal to the process group that the worker's command leads, as a terminal does.
    pub fn signal_group(&self, signal: Signal) -> Result<()> {
        Ok(killpg(Pid::from_raw(self.process_id().try_into()?), signal)?)
    }

    /// Returns the exit status if the worker has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.exit_status()
    }

    /// Kills the worker. Fails if it already exited, so that a kill cannot hide a failure.
    pub fn kill(&mut self) -> Result<()> {
        let status = self.process.kill();
        ensure!(status.signal() == Some(Signal::SIGKILL as i32), "a worker ended with {status}");
        Ok(())
    }

    /// Waits until the worker ends successfully.
    pub fn join(mut self) -> Result<()> {
        let status =
            try_poll("a worker to end", || Ok(self.process.exit_status()), Option::is_some)?;
        let status = status.context("the worker still runs")?;
        ensure!(status.success(), "a worker ended with {status}");
        Ok(())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(subscriber) = self.subscriber.take() {
            self.process.kill();
            subscriber.join().expect("the subscriber does not panic");
        }
    }
}

/// Returns a path to the current program, which stays valid if a build replaces its file meanwhile.
pub fn program() -> String {
    format!("/proc/{}/exe", process::id())
}

/// Returns the role of this process if it is a worker. A panic in any thread then ends the process.
pub fn role<T: DeserializeOwned>() -> Result<Option<T>> {
    let Some(role) = env::var_os(ROLE) else { return Ok(None) };
    set_pdeathsig(Signal::SIGKILL)?;
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        print(info);
        process::exit(101);
    }));
    Ok(Some(serde_json::from_slice(role.as_encoded_bytes())?))
}

/// Waits for the parent's next request.
pub fn request<T: DeserializeOwned>() -> Result<T> {
    let line = io::stdin().lines().next().context("the parent has ended")??;
    Ok(serde_json::from_str(&line)?)
}

pub fn respond(response: &impl Serialize) -> Result<()> {
    write_line(&*SockRef::from(&io::stdin()), response)
}

/// Sends a value to the parent's subscriber. It arrives even if this process is killed next.
pub fn notify(notification: &impl Serialize) -> Result<()> {
    write_line(io::stdout(), notification)
}

fn write_line(mut writer: impl Write, value: &impl Serialize) -> Result<()> {
    let line = serde_json::to_string(value)? + "\n";
    Ok(writer.write_all(line.as_bytes())?)
}
