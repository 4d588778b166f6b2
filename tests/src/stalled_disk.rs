use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::Node;

/// While this exists, no `fsync` or `fdatasync` of a node returns. Needs `strace`, and the permission
/// to attach it.
#[derive(Debug)]
pub struct StalledDisk(Child);

impl StalledDisk {
    /// Stalls the disk of the running `node`.
    ///
    /// # Errors
    ///
    /// When the system does not permit it.
    pub fn of(node: &Node) -> Result<Self> {
        let pid = node.pid().context("the node does not run")?.to_string();
        let tracer = Command::new("strace")
            .args(["-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync"])
            .args(["-e", "inject=fsync,fdatasync:delay_enter=1000s", "-p", &pid])
            .stderr(Stdio::piped())
            .spawn();
        let (mut disk, mut line) = (Self(tracer.context("no strace")?), String::new());
        if let Some(output) = &mut disk.0.stderr {
            BufReader::new(output).read_line(&mut line)?;
        }
        ensure!(line.contains(" attached"), "{line}");
        Ok(disk)
    }
}

impl Drop for StalledDisk {
    fn drop(&mut self) {
        // The tracer may have exited with the node.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
