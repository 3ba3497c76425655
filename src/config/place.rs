//! Where an error is in a configuration.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::id::Pid;

/// The place of an error in a configuration.
///
/// It is displayed as `config.json, server 3 (pid 7)`. If the configuration was not read from a
/// file, it begins with `the configuration`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigPlace {
    file: Option<PathBuf>,
    part: Part,
}

/// The part of a configuration that contains the error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Part {
    #[default]
    Whole,
    Object,
    Server {
        position: usize,
        pid: Option<Pid>,
    },
}

impl ConfigPlace {
    /// Returns the file, if the configuration was read from one.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Returns the position of the server in the list, counted from 1, if the error is in a server.
    pub fn position(&self) -> Option<usize> {
        match self.part {
            Part::Server { position, .. } => Some(position),
            Part::Whole | Part::Object => None,
        }
    }

    /// Returns the pid of the server, if the error is in a server and its pid is valid.
    pub fn pid(&self) -> Option<Pid> {
        match self.part {
            Part::Server { pid, .. } => pid,
            Part::Whole | Part::Object => None,
        }
    }

    pub(super) fn file_at(path: &Path) -> Self {
        Self { file: Some(path.to_owned()), part: Part::Whole }
    }

    pub(super) fn object(&self) -> Self {
        Self { file: self.file.clone(), part: Part::Object }
    }

    /// Returns the place of a server at this position of the list.
    pub(super) fn server(&self, position: usize, pid: Option<Pid>) -> Self {
        Self { file: self.file.clone(), part: Part::Server { position, pid } }
    }
}

impl fmt::Display for ConfigPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.file {
            Some(file) => file.display().fmt(f)?,
            None => f.write_str("the configuration")?,
        }
        match self.part {
            Part::Whole => Ok(()),
            Part::Object => f.write_str(", in `object`"),
            Part::Server { position, pid: None } => write!(f, ", server {position}"),
            Part::Server { position, pid: Some(pid) } => {
                write!(f, ", server {position} (pid {pid})")
            }
        }
    }
}
