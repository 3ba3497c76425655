//! A file system on a loop device. It can be full, hang and fail.

use std::env;
use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;
use tempfile::TempDir;

use crate::process::{run, shell};

const SIZE_BYTES: i64 = 1 << 30;

/// Creates a temporary directory beside this program, because `/tmp` may be in memory.
pub fn durable_directory() -> Result<TempDir> {
    let program = env::current_exe()?;
    Ok(tempfile::tempdir_in(program.parent().context("the program has no directory")?)?)
}

/// A disk. Dropping this removes it.
pub struct Disk(TempDir);

impl Disk {
    /// Mounts an empty disk. Call [`isolate_mounts`](crate::process::isolate_mounts) first.
    pub fn new() -> Result<Self> {
        let disk = Self(durable_directory()?);
        disk.run(&format!(
            "truncate --size {SIZE_BYTES} image
            mkfs.ext4 -q -m 0 -e remount-ro image
            mkdir root
            mount -o loop image root
            rm image"
        ))?;
        Ok(disk)
    }

    pub fn root(&self) -> PathBuf {
        self.0.path().join("root")
    }

    pub fn used_bytes(&self) -> Result<u64> {
        let size = statvfs(&self.root())?;
        Ok((size.blocks() - size.blocks_free()) * size.fragment_size())
    }

    /// Takes all free space until [`free`](Self::free) is called.
    pub fn fill(&self) -> Result<()> {
        let file = File::options().append(true).create(true).open(self.root().join("filler"))?;
        let result = fallocate(file, FallocateFlags::empty(), 0, SIZE_BYTES);
        ensure!(result == Err(Errno::ENOSPC), "the disk is not full: {result:?}");
        Ok(())
    }

    pub fn free(&self) -> Result<()> {
        Ok(fs::remove_file(self.root().join("filler"))?)
    }

    /// Blocks all writes until [`thaw`](Self::thaw) is called.
    pub fn freeze(&self) -> Result<()> {
        self.run("fsfreeze --freeze root")
    }

    pub fn thaw(&self) -> Result<()> {
        self.run("fsfreeze --unfreeze root")
    }

    /// Makes all further writes fail.
    pub fn fail(&self) -> Result<()> {
        self.run("echo 1 >/sys/fs/ext4/$(basename $(findmnt -no SOURCE -M root))/trigger_fs_error")
    }

    fn run(&self, script: &str) -> Result<()> {
        run(shell(script).current_dir(&self.0)).map(drop)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The first command fails unless the disk is frozen.
        if let Err(error) = self.run("fsfreeze --unfreeze root || true; umount --lazy root") {
            eprintln!("cannot remove a disk: {error}");
        }
    }
}
