use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::Node;
use crate::simulation::{self, Disk, Machine};

/// While this exists, no `fsync` or `fdatasync` of a node returns. A real node needs `strace`,
/// and the permission to attach it.
#[derive(Debug)]
pub struct StalledDisk(Stall);

#[derive(Debug)]
enum Stall {
    Traced(Child),
    Simulated(Machine),
}

impl StalledDisk {
    /// Stalls the disk of the running `node`.
    ///
    /// # Errors
    ///
    /// When the system does not permit it.
    pub fn of(node: &Node) -> Result<Self> {
        if simulation::is_active() {
            let machine = Machine::named(node.name());
            machine.set_disk(Disk::Stalled);
            return Ok(Self(Stall::Simulated(machine)));
        }
        let pid = node.pid().context("the node does not run")?.to_string();
        let tracer = Command::new("strace")
            .args(["-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync"])
            .args(["-e", "inject=fsync,fdatasync:delay_enter=1000s", "-p", &pid])
            .stderr(Stdio::piped())
            .spawn();
        let (mut disk, mut line) = (
            Self(Stall::Traced(tracer.context("no strace")?)),
            String::new(),
        );
        if let Stall::Traced(tracer) = &mut disk.0
            && let Some(output) = &mut tracer.stderr
        {
            BufReader::new(output).read_line(&mut line)?;
        }
        ensure!(line.contains(" attached"), "{line}");
        Ok(disk)
    }
}

impl Drop for StalledDisk {
    fn drop(&mut self) {
        match &mut self.0 {
            Stall::Traced(tracer) => {
                // It may have exited with the node.
                let _ = tracer.kill();
                let _ = tracer.wait();
            }
            Stall::Simulated(machine) => machine.set_disk(Disk::Working),
        }
    }
}
