//! Simulated machines, and the faults of their power and disks.

use std::ffi::OsString;
use std::task::{Context, Poll, Waker};
use std::{io, iter, mem};

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::Signal;

use super::history::note;
use super::network::{MachineId, SlowLine};
use super::process::Process;
use super::world::{World, network};

static MACHINES: Mutex<Vec<MachineState>> = Mutex::new(Vec::new());

/// A machine, whose processes share a disk and a network interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Machine(MachineId);

/// The condition of a machine's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    /// Writes succeed at once.
    Working,
    /// No write returns.
    Stalled,
    /// Writes fail.
    Full,
}

#[derive(Debug)]
struct MachineState {
    name: String,
    disk: Disk,
    stalled_writers: Vec<Waker>,
}

impl Machine {
    /// The machine with this name, which is created on first use.
    #[must_use]
    pub fn named(name: &str) -> Self {
        let mut machines = MACHINES.lock();
        if let Some(id) = machines.iter().position(|machine| machine.name == name) {
            return Self(id);
        }
        machines.push(MachineState {
            name: name.to_owned(),
            disk: Disk::Working,
            stalled_writers: Vec::new(),
        });
        Self(machines.len() - 1)
    }

    /// The machine of the calling process.
    #[must_use]
    pub fn current() -> Self {
        Process::current().machine()
    }

    /// Identifies the machine in the network.
    #[must_use]
    pub const fn id(self) -> MachineId {
        self.0
    }

    /// Starts `switchyard ARGUMENTS`. `name` labels its lines in the history.
    pub fn switchyard(
        self,
        name: &str,
        arguments: impl IntoIterator<Item = impl Into<OsString>>,
    ) -> Process {
        let arguments = arguments.into_iter().map(Into::into);
        let arguments = iter::once("switchyard".into()).chain(arguments).collect();
        self.spawn(name, || (World::get().setup.main)(arguments))
    }

    /// Starts a process that exits with the code that `main` returns.
    pub fn spawn(self, name: &str, main: impl FnOnce() -> u8 + Send + 'static) -> Process {
        let process = Process::new(self, name);
        process.start(Box::new(main));
        process
    }

    /// Ends all processes, without a packet to their peers.
    pub fn power_off(self) {
        self.note("loses power");
        network().power_off(self.0);
        self.signal_all(Signal::KILL);
    }

    /// Boots the machine, without any process.
    pub fn power_on(self) {
        self.note("boots");
        network().power_on(self.0);
    }

    /// Suspends all processes and the network interface.
    pub fn freeze(self) {
        self.note("freezes");
        network().set_frozen(self.0, true);
        self.signal_all(Signal::STOP);
    }

    /// Ends [`Self::freeze`].
    pub fn thaw(self) {
        self.note("continues");
        network().set_frozen(self.0, false);
        self.signal_all(Signal::CONT);
    }

    /// Changes the condition of the disk.
    pub fn set_disk(self, disk: Disk) {
        self.note(&format!("has a {disk:?} disk").to_lowercase());
        let state = &mut MACHINES.lock()[self.0];
        state.disk = disk;
        for writer in mem::take(&mut state.stalled_writers) {
            writer.wake();
        }
    }

    /// Limits the bandwidth to all other machines, or ends the limit.
    pub fn set_line(self, limit: Option<SlowLine>) {
        match limit {
            Some(limit) => self.note(&format!("has a {limit:?}")),
            None => self.note("has a fast line"),
        }
        network().set_line(self.0, limit);
    }

    pub(super) fn poll_disk(self, cx: &Context<'_>) -> Poll<()> {
        let state = &mut MACHINES.lock()[self.0];
        if state.disk != Disk::Stalled {
            return Poll::Ready(());
        }
        state.stalled_writers.push(cx.waker().clone());
        Poll::Pending
    }

    pub(super) fn check_disk(self) -> io::Result<()> {
        match MACHINES.lock()[self.0].disk {
            Disk::Full => Err(Errno::NOSPC.into()),
            Disk::Working | Disk::Stalled => Ok(()),
        }
    }

    fn signal_all(self, signal: Signal) {
        for process in Process::all() {
            if process.machine() == self {
                process.signal(signal);
            }
        }
    }

    fn note(self, event: &str) {
        let name = MACHINES.lock()[self.0].name.clone();
        note(format_args!("machine {name} {event}"));
    }
}
