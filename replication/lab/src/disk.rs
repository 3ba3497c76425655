//! A file system on a loop device. It can be full, hang, fail, and flip bits.

use std::env;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use lab::process::{run, shell};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};
use nix::sys::statvfs::statvfs;
use tempfile::TempDir;

const SIZE_BYTES: i64 = 1 << 30;

/// The size of a block of the file systems.
pub const BLOCK: usize = 4096;

/// Creates a temporary directory beside this program, because `/tmp` may be in memory.
pub fn durable_directory() -> Result<TempDir> {
    let program = env::current_exe()?;
    Ok(tempfile::tempdir_in(program.parent().context("the program has no directory")?)?)
}

/// Drops the clean pages of a file from the page cache, as a lack of memory does.
pub fn evict(path: &Path) -> Result<()> {
    Ok(posix_fadvise(File::open(path)?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
}

/// The file system of a disk. When a bit flips, ext4 returns the wrong bytes, and btrfs an I/O
/// error.
#[derive(Clone, Copy, Debug)]
pub enum FileSystem {
    Ext4,
    Btrfs,
}

/// A disk. Dropping this removes it.
pub struct Disk(TempDir);

impl Disk {
    /// Mounts an empty disk with ext4. Call [`isolate_mounts`](lab::process::isolate_mounts)
    /// first.
    pub fn new() -> Result<Self> {
        let disk = Self::with(FileSystem::Ext4)?;
        // The space is then free as soon as the mount ends, even if this process is killed.
        disk.run("rm image")?;
        Ok(disk)
    }

    /// Mounts an empty disk that also allows [`flip_bit`](Self::flip_bit).
    pub fn with(file_system: FileSystem) -> Result<Self> {
        let format = match file_system {
            FileSystem::Ext4 => "mkfs.ext4 -q -b 4096 -m 0 -e remount-ro",
            FileSystem::Btrfs => "mkfs.btrfs -q",
        };
        let disk = Self(durable_directory()?);
        disk.run(&format!(
            "truncate --size {SIZE_BYTES} image
            {format} image
            mkdir root
            mount -o loop image root"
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

    /// Flips a bit in each block of the device with this content. The page cache keeps the old one.
    pub fn flip_bit(&self, content: &[u8]) -> Result<()> {
        self.run("sync --file-system root")?;
        let image = File::options().read(true).write(true).open(self.0.path().join("image"))?;
        let mut block = [0; BLOCK];
        let mut is_found = false;
        for offset in (0..SIZE_BYTES as u64).step_by(BLOCK) {
            image.read_exact_at(&mut block, offset)?;
            if block == content {
                block[BLOCK / 2] ^= 1;
                image.write_all_at(&block, offset)?;
                is_found = true;
            }
        }
        ensure!(is_found, "the device has no such block");
        Ok(())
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
