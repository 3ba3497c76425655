//! Writes a file that appears under its final name only when it is complete.
//!
//! On Linux, the file has no name at all until then (`O_TMPFILE`), so nothing is left behind,
//! however the process ends. On other systems, and on file systems such as NFS, the file needs a
//! temporary name. That file is deleted if a signal such as SIGINT or SIGTERM ends the process, but
//! it is left behind after SIGKILL.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{process, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use tempfile::{NamedTempFile, TempPath};

const TEMPORARY_PREFIX: &str = "unfinished-backup-";

/// How to treat an existing file of the same name.
#[derive(Clone, Copy, PartialEq)]
pub enum Existing {
    Keep,
    Replace,
}

/// A file that is still being written. Dropping this value deletes the file, unless it was
/// [published](Self::publish).
pub struct NewFile {
    file: File,
    path: PathBuf,
    directory: PathBuf,
    existing: Existing,
    name: Name,
}

enum Name {
    #[cfg(target_os = "linux")]
    None,
    Temporary(TemporaryName),
}

/// The path of a temporary file. The file is deleted when this value is dropped, or when a signal
/// ends the process.
struct TemporaryName(Arc<Mutex<Option<TempPath>>>);

impl NewFile {
    /// Creates a file that only its owner can read.
    pub fn create(path: &Path, existing: Existing) -> io::Result<Self> {
        check_destination(path, existing)?;
        let path = path::absolute(path)?;
        let directory = path.parent().ok_or(ErrorKind::IsADirectory)?.to_owned();
        #[cfg(target_os = "linux")]
        if let Some(file) = unnamed::create(&directory) {
            return Ok(Self { file, path, directory, existing, name: Name::None });
        }
        Self::create_named(path, directory, existing)
    }

    fn create_named(path: PathBuf, directory: PathBuf, existing: Existing) -> io::Result<Self> {
        // Catch the signals before creating the file. A signal that arrives from now on is queued
        // for the cleanup thread, instead of ending the process and leaving the file behind.
        let signals = Signals::new([SIGHUP, SIGINT, SIGQUIT, SIGTERM])?;
        let (file, name) =
            NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, &directory)?.into_parts();
        let name = Name::Temporary(TemporaryName::new(name, signals)?);
        Ok(Self { file, path, directory, existing, name })
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    /// Gives the file its final name, and syncs the directory. The caller must sync the file's
    /// content first.
    ///
    /// With `Existing::Keep`, this fails if the name is taken. Where the file system supports it,
    /// the check is atomic, so even a file that another process creates at the last moment is not
    /// overwritten.
    pub fn publish(self) -> io::Result<()> {
        check_destination(&self.path, self.existing)?;
        match (&self.name, self.existing) {
            #[cfg(target_os = "linux")]
            (Name::None, Existing::Keep) => unnamed::link(&self.file, &self.path)?,
            // A hard link cannot replace a file, so link to a temporary name and rename that. The
            // file is already complete when it gets the temporary name.
            #[cfg(target_os = "linux")]
            (Name::None, Existing::Replace) => {
                let link = |path: &Path| unnamed::link(&self.file, path);
                let linked = tempfile::Builder::new().make_in(&self.directory, link)?;
                linked.persist(&self.path)?;
            }
            (Name::Temporary(name), Existing::Keep) => {
                // `persist_noclobber` needs hard links or `RENAME_NOREPLACE`, and a mounted cloud
                // storage bucket has neither. File systems report the missing support with various
                // errors, so fall back to a plain rename after any error. If the error had a
                // different cause, the fallback fails too.
                if let Err(failure) = name.take()?.persist_noclobber(&self.path) {
                    check_destination(&self.path, Existing::Keep)?;
                    failure.path.persist(&self.path)?;
                }
            }
            (Name::Temporary(name), Existing::Replace) => name.take()?.persist(&self.path)?,
        }
        File::open(&self.directory)?.sync_all()
    }
}

fn check_destination(path: &Path, existing: Existing) -> io::Result<()> {
    let metadata = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        result => result?,
    };
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file; for standard output, use -"));
    }
    if existing == Existing::Keep {
        return Err(io::Error::other("it exists already; choose another name, or use --force"));
    }
    Ok(())
}

impl TemporaryName {
    fn new(path: TempPath, mut signals: Signals) -> io::Result<Self> {
        let name = Self(Arc::new(Mutex::new(Some(path))));
        let shared = Self(Arc::clone(&name.0));
        thread::Builder::new().spawn(move || {
            if let Some(signal) = signals.forever().next() {
                drop(shared);
                // Exit with the status that a shell reports for a process that was killed by this
                // signal.
                process::exit(128 + signal);
            }
        })?;
        Ok(name)
    }

    /// Takes the path, so that the thread that handles signals can no longer delete the file. Fails
    /// if a signal has already made that thread delete it.
    fn take(&self) -> io::Result<TempPath> {
        let mut path = self.0.lock().expect("no thread panics with this lock");
        Ok(path.take().ok_or(ErrorKind::Interrupted)?)
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        // Dropping the `TempPath` deletes its file. If `take` fails, the file has already been
        // published or deleted.
        drop(self.take());
    }
}

#[cfg(target_os = "linux")]
mod unnamed {
    use std::fs::File;
    use std::io;
    use std::os::fd::AsRawFd;
    use std::path::{Path, PathBuf};

    use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open};

    /// Creates a file without a name in `directory`. Returns `None` on any error. The caller then
    /// falls back to a named temporary file, which either works or produces an error that can be
    /// reported.
    pub fn create(directory: &Path) -> Option<File> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = File::from(open(directory, flags, Mode::RUSR | Mode::WUSR).ok()?);
        path_in_proc(&file).exists().then_some(file)
    }

    pub fn link(file: &File, path: &Path) -> io::Result<()> {
        Ok(linkat(CWD, path_in_proc(file), CWD, path, AtFlags::SYMLINK_FOLLOW)?)
    }

    fn path_in_proc(file: &File) -> PathBuf {
        format!("/proc/self/fd/{}", file.as_raw_fd()).into()
    }
}

/// These tests cover files with a temporary name. The integration tests of `raftctl` cover files
/// without a name.
#[cfg(test)]
mod tests {
    use std::env;
    use std::io::Write;
    use std::process::Command;

    use super::*;

    fn named(directory: &Path, existing: Existing, content: &str) -> NewFile {
        let path = directory.join("file");
        let new = NewFile::create_named(path, directory.to_owned(), existing).unwrap();
        new.file().write_all(content.as_bytes()).unwrap();
        new
    }

    #[test]
    fn a_temporary_name_never_stays_and_replaces_a_file_only_on_request() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let content = || fs::read_to_string(directory.join("file")).unwrap();
        let first = named(directory, Existing::Keep, "first");
        let second = named(directory, Existing::Keep, "second");
        first.publish().unwrap();
        second.publish().unwrap_err();
        assert_eq!(content(), "first");
        named(directory, Existing::Replace, "third").publish().unwrap();
        assert_eq!(content(), "third");
        assert_eq!(fs::read_dir(directory).unwrap().count(), 1);
    }

    /// Runs itself again in a process that gets the signal.
    #[test]
    fn a_signal_removes_a_temporary_name() {
        if let Some(directory) = env::var_os("SIGNAL_TEST_DIRECTORY") {
            let _file = named(Path::new(&directory), Existing::Keep, "unfinished");
            signal_hook::low_level::raise(SIGTERM).unwrap();
            loop {
                thread::park();
            }
        }
        let directory = tempfile::tempdir().unwrap();
        let mut child = Command::new(env::current_exe().unwrap());
        child.arg("a_signal_removes_a_temporary_name");
        child.env("SIGNAL_TEST_DIRECTORY", directory.path());
        assert_eq!(child.output().unwrap().status.code(), Some(128 + SIGTERM));
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
    }
}
