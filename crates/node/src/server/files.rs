//! Loads the configuration and the secret key at startup. Reloads them on SIGHUP and, with
//! `--watch-config`, whenever the files change.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use crossbeam_channel::{Receiver, after, bounded, never, select};
use raft_cluster::{Config, Pid, PublicKey, SecretKey};

use crate::args::Args;
use crate::console::warn;
use crate::signals::Trigger;
use crate::threads;

/// How often `--watch-config` reads the configuration and the secret key. It polls because file
/// change notifications are unreliable: Kubernetes updates a file by replacing a symbolic link on
/// its path, and network file systems send no notifications.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The contents of the configuration file and of the secret key file.
#[derive(Clone)]
pub struct Settings {
    pub config: Config,
    pub secret_key: Option<SecretKey>,
}

pub struct Files {
    pid: Pid,
    config: PathBuf,
    secret_key: Option<PathBuf>,
    poll_interval: Option<Duration>,
}

impl Files {
    pub fn new(args: &Args, pid: Pid) -> Self {
        let config = args.config.clone();
        let secret_key = args.secret_key.clone();
        Self { pid, config, secret_key, poll_interval: args.watch_config.then_some(POLL_INTERVAL) }
    }

    pub fn load(&self) -> Result<Settings> {
        let config = Config::load(&self.config)?;
        let secret_key = self.secret_key.as_ref().map(|path| raft_keygen::load(path, self.pid));
        Ok(Settings { config, secret_key: secret_key.transpose()? })
    }

    /// Reloads the configuration and the secret key when `reload` fires, or when `--watch-config`
    /// finds a change. Returns the channel on which the results arrive. The files are read on a
    /// separate thread, because a file system can hang.
    pub fn watch(self, initial: &Settings, reload: Trigger) -> Result<Receiver<Result<Settings>>> {
        let (sender, reloads) = bounded(0);
        let mut applied = fingerprint(&Ok(initial.clone()));
        threads::spawn("reload", move || {
            loop {
                let current = self.wait_for_change(applied, &reload);
                applied = fingerprint(&current);
                if let Ok(settings) = &current {
                    for warning in settings.config.warnings() {
                        warn(warning);
                    }
                }
                if sender.send(current).is_err() {
                    return;
                }
            }
        })?;
        Ok(reloads)
    }

    fn wait_for_change(&self, applied: Fingerprint, reload: &Trigger) -> Result<Settings> {
        let mut debouncer = Debouncer { applied, previous: None };
        loop {
            select! {
                recv(reload.fired()) -> _ => return self.load(),
                recv(self.poll_interval.map_or_else(never, after)) -> _ => {}
            }
            let settings = self.load();
            if debouncer.has_changed(fingerprint(&settings)) {
                return settings;
            }
        }
    }
}

/// The result of loading the configuration and the secret key, in a form that can be compared to
/// detect a change.
type Fingerprint = Result<(Config, Option<PublicKey>), String>;

fn fingerprint(settings: &Result<Settings>) -> Fingerprint {
    let Settings { config, secret_key } =
        settings.as_ref().map_err(|error| format!("{error:#}"))?;
    Ok((config.clone(), secret_key.as_ref().map(SecretKey::public_key)))
}

/// Reports a change only after the same new value was read twice in a row, so that a half-written
/// file is ignored.
struct Debouncer<T> {
    applied: T,
    previous: Option<T>,
}

impl<T: PartialEq> Debouncer<T> {
    fn has_changed(&mut self, value: T) -> bool {
        let has_changed = value != self.applied && self.previous.as_ref() == Some(&value);
        self.previous = Some(value);
        has_changed
    }
}

#[test]
fn only_a_stable_new_value_is_a_change() {
    let mut debouncer = Debouncer { applied: "old", previous: None };
    for value in ["old", "old", "", "ne", "old", "ne", "new"] {
        assert!(!debouncer.has_changed(value), "{value}");
    }
    assert!(debouncer.has_changed("new"));
}
