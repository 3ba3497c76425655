//! A configuration file whose servers change.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use raft_cluster::{Config, Pid, PublicKey};
use tempfile::NamedTempFile;

use crate::edit;
use crate::folder_lock::FolderLock;

/// A configuration file, with edits that keep all other bytes. Only [`update`](Self::update) writes
/// them to the disk.
#[derive(Debug)]
pub struct ConfigFile<'a> {
    path: &'a Path,
    config: Config,
    original: String,
    text: String,
}

#[expect(clippy::missing_errors_doc, reason = "the first sentences say when a method fails")]
impl<'a> ConfigFile<'a> {
    /// Reads a file, which must be a valid configuration.
    pub fn read(path: &'a Path) -> Result<Self> {
        // The errors of `load` name the file. The configuration must come from the text, since the
        // file may change.
        Config::load(path)?;
        let text = read_text(path)?;
        let config = text.parse()?;
        Ok(Self { path, config, original: text.clone(), text })
    }

    /// Reads a file, lets `edit` change it, and replaces the file atomically if the result is
    /// valid. Returns the value of `edit`.
    ///
    /// The file's folder is locked meanwhile, so parallel updates wait for each other, and fail
    /// after 10 s. `edit` must therefore wait for nothing, and must take all that it needs to know
    /// of the file from its argument, because an earlier reading may be outdated.
    pub fn update<T>(path: &'a Path, edit: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        // If the file is missing, the error of `load` says more than that of the lock.
        Config::load(path)?;
        let _lock = FolderLock::take(path)
            .with_context(|| format!("cannot lock the folder of {}", path.display()))?;
        let mut file = Self::read(path)?;
        let value = edit(&mut file)?;
        file.save()?;
        Ok(value)
    }

    /// Returns the path by which the file was read.
    pub fn path(&self) -> &Path {
        self.path
    }

    /// Returns the configuration without the edits.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the text with the edits.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the JSON of a server's field, exactly as it appears in the text.
    pub fn field(&self, pid: Pid, name: &str) -> Option<&str> {
        edit::field_of(&self.text, pid, name)
    }

    /// Gives the field of a server this JSON. The server must be listed.
    pub fn set_field(&mut self, pid: Pid, name: &str, json: &str) -> Result<()> {
        self.edit(pid, |text| edit::with_field(text, pid, name, json))
    }

    /// Adds a server whose only field is its pid. The text must still be valid JSON after the
    /// earlier edits.
    pub fn add_server(&mut self, pid: Pid) -> Result<()> {
        self.edit(pid, |text| edit::with_server(text, pid))
    }

    /// Removes a server. It must be listed, and must not be the only one.
    pub fn remove_server(&mut self, pid: Pid) -> Result<()> {
        self.edit(pid, |text| edit::without_server(text, pid))
    }

    /// Returns the configuration with the edits, if it is valid.
    pub fn edited_config(&self) -> Result<Config> {
        let config = self.text.parse();
        config.with_context(|| format!("{} would be invalid", self.path.display()))
    }

    /// Replaces the file atomically, if the result is valid and the file is unchanged since it was
    /// read. The lock does not ensure that: an editor ignores it, and some file systems have none.
    fn save(self) -> Result<()> {
        self.edited_config()?;
        if self.text == self.original {
            return Ok(());
        }
        let name = self.path.display();
        let is_unchanged = read_text(self.path)? == self.original;
        ensure!(is_unchanged, "{name} was changed in the meantime; try again");
        replace(self.path, &self.text).with_context(|| format!("cannot replace {name}"))
    }

    /// Returns the one or two keys of a server.
    pub(super) fn keys_of(&self, pid: Pid) -> Result<&[PublicKey]> {
        let name = self.path.display();
        let pids = self.config.pids();
        let listed: Vec<String> = pids.iter().map(Pid::to_string).collect();
        let listed = listed.join(", ");
        ensure!(pids.contains(&pid), "server {pid} is not listed in {name}, which lists {listed}");
        let keys = self.config.public_keys(pid);
        ensure!(
            !keys.is_empty(),
            "{name} has no keys; name the cluster's file with --config, or create keys with --all"
        );
        Ok(keys)
    }

    pub(super) fn edit(
        &mut self,
        pid: Pid,
        edit: impl FnOnce(&str) -> Option<String>,
    ) -> Result<()> {
        let name = self.path.display();
        let edited = edit(&self.text);
        self.text = edited.with_context(|| format!("cannot change server {pid} in {name}"))?;
        Ok(())
    }
}

fn read_text(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Replaces a file atomically, and keeps its owner, group and permissions. Follows links.
fn replace(path: &Path, text: &str) -> Result<()> {
    let path = fs::canonicalize(path)?;
    let name = path.file_name().context("it is not a file")?;
    let directory = path.parent().context("it is not a file")?;
    let mut file = NamedTempFile::with_prefix_in(name, directory)?;
    let old = fs::metadata(&path)?;
    let new = file.as_file().metadata()?;
    if old.uid() != new.uid() || old.gid() != new.gid() {
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
    }
    file.as_file().set_permissions(old.permissions())?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    File::open(directory)?.sync_all()?;
    Ok(())
}
