use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

/// An in-memory file system of a few megabytes, which a test can fill to cause `ENOSPC`.
///
/// It is mounted in its own user and mount namespace, which usually needs no privileges on Linux.
/// Other processes reach it through `/proc`. It is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk {
    /// Keeps the namespaces alive.
    holder: Child,
    dir: PathBuf,
}

impl SmallDisk {
    /// Creates `link`, a symbolic link to a new disk of `megabytes`.
    ///
    /// # Errors
    ///
    /// When the system does not permit it.
    pub fn mount(link: &Path, megabytes: u32) -> Result<Self> {
        let dir = link.with_extension("disk");
        std::fs::create_dir_all(&dir)?;
        let script =
            format!("mount -t tmpfs -o size={megabytes}m tmpfs \"$0\" && echo ready && exec cat");
        let mut holder = Command::new("unshare")
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", &script])
            .arg(&dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("no unshare (util-linux)")?;
        let mut line = String::new();
        if let Some(output) = &mut holder.stdout {
            BufReader::new(output).read_line(&mut line)?;
        }
        let disk = Self { holder, dir };
        ensure!(
            line == "ready\n",
            "the system permits no file system in a user namespace"
        );
        let target = format!("/proc/{}/root{}", disk.holder.id(), disk.dir.display());
        std::os::unix::fs::symlink(target, link)?;
        Ok(disk)
    }

    /// Leaves no byte free.
    ///
    /// # Errors
    ///
    /// When the command fails.
    pub fn fill(&self) -> Result<()> {
        // `cat` fails once the disk is full.
        self.run("! cat /dev/zero 2>/dev/null >\"$0/filler\"")
    }

    /// Gives back what [`Self::fill`] has taken.
    ///
    /// # Errors
    ///
    /// When the command fails.
    pub fn free(&self) -> Result<()> {
        self.run("rm \"$0/filler\"")
    }

    /// Remounts the disk read-only or read-write.
    ///
    /// # Errors
    ///
    /// When a file is open for writing.
    pub fn set_read_only(&self, is_read_only: bool) -> Result<()> {
        match is_read_only {
            true => self.run("mount -o remount,ro \"$0\""),
            false => self.run("mount -o remount,rw \"$0\""),
        }
    }

    /// Runs a shell script inside the namespaces, with the directory as `$0`.
    fn run(&self, script: &str) -> Result<()> {
        let status = Command::new("nsenter")
            .arg(format!("--target={}", self.holder.id()))
            .args(["--user", "--preserve-credentials", "--mount"])
            .args(["sh", "-c", script])
            .arg(&self.dir)
            .status()
            .context("no nsenter (util-linux)")?;
        ensure!(status.success(), "{script}: {status}");
        Ok(())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
