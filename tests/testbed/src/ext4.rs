//! Disk that can fail: an ext4 file system in a file, mounted on a loop device.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Command,
};

use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
    mount::{UnmountFlags, unmount},
};

use crate::{process::run, sys};

/// Mounted file system. Use it in a mount namespace of its own ([`crate::namespace`]), with which the mount
/// and its loop device end at the latest. Dropping it unmounts the file system.
#[derive(Debug)]
pub struct Ext4 {
    image: PathBuf,
    mount: PathBuf,
}

/// File system on which every write waits, until this value is dropped.
#[derive(Debug)]
pub struct Frozen(PathBuf);

impl Ext4 {
    /// Creates an empty file system of `bytes` bytes in the directory `place`, and mounts it.
    ///
    /// # Errors
    /// The user isn't root, the disk is full, or there are no loop devices or no `mkfs.ext4`.
    pub fn create(place: &Path, bytes: u64) -> io::Result<Self> {
        let ext4 = Self { image: place.join("image"), mount: place.join("mount") };
        fs::create_dir_all(&ext4.mount)?;
        File::create(&ext4.image)?.set_len(bytes)?;
        run(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&ext4.image))?;
        ext4.mount()?;
        Ok(ext4)
    }

    /// Mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Cuts the power: unflushed data is lost, and every further write and flush fails.
    ///
    /// # Errors
    /// The file system isn't mounted.
    pub fn cut_power(&self) -> io::Result<()> {
        sys::cut_power(&self.mount)
    }

    /// Takes all free space. It is given back when the returned file is dropped.
    ///
    /// # Errors
    /// The file system can't be written.
    pub fn fill(&self) -> io::Result<File> {
        let path = self.mount.join("filler");
        let filler = File::create(&path)?;
        fs::remove_file(path)?;
        // One large request could fail as a whole, and would leave the small gaps.
        let (mut length, mut step) = (0, 1 << 30);
        while step >= 1 << 10 {
            match fallocate(&filler, FallocateFlags::empty(), length, step) {
                Ok(()) => length += step,
                Err(Errno::NOSPC) => step /= 2,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(filler)
    }

    /// Makes the file system refuse all writes, as the kernel does after an error of its disk.
    /// [`remount`](Self::remount) ends that.
    ///
    /// # Errors
    /// The file system isn't mounted.
    pub fn abort(&self) -> io::Result<()> {
        // `remount,ro` is refused while a file is open for writing.
        run(Command::new("mount").args(["-o", "remount,abort"]).arg(&self.mount))
    }

    /// Mounts the file system again, as a restart of the machine does.
    ///
    /// # Errors
    /// A process has a file open there, or the kernel can't recover the file system.
    pub fn remount(&self) -> io::Result<()> {
        run(Command::new("umount").arg(&self.mount))?;
        self.mount()
    }

    /// Mounts the file system. Its journal commits by itself only once a minute, so that a power cut can
    /// destroy as much as possible.
    fn mount(&self) -> io::Result<()> {
        run(Command::new("mount").args(["-o", "loop,commit=60"]).arg(&self.image).arg(&self.mount))
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        // With this flag, the mount disappears even if a process still has a file open there.
        let _ = unmount(&self.mount, UnmountFlags::DETACH);
    }
}

impl Frozen {
    /// Freezes the file system at a mount point.
    ///
    /// # Errors
    /// The user isn't root, or there is no `fsfreeze`.
    pub fn freeze(mount: &Path) -> io::Result<Self> {
        run(Command::new("fsfreeze").arg("--freeze").arg(mount))?;
        Ok(Self(mount.to_owned()))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = run(Command::new("fsfreeze").arg("--unfreeze").arg(&self.0));
    }
}
