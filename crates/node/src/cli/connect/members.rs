//! What can be seen of the processes in a group.

use std::io;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, kill_process_group, test_kill_process, test_kill_process_group,
};

/// Signals the group. Fails if that misses a process, which `kill` reports only if it misses all.
pub(super) fn signal(group: Pid, signal: Signal) -> Result<(), Errno> {
    ignore_gone(kill_process_group(group, signal))?;
    let mut living = list(group).into_iter().filter(|it| !it.has_exited);
    living.try_for_each(|it| ignore_gone(test_kill_process(it.pid)))
}

/// Fails if the group has processes, and none of them may be signalled.
pub(super) fn check_permission(group: Pid) -> io::Result<()> {
    Ok(ignore_gone(test_kill_process_group(group))?)
}

pub(super) fn is_empty(group: Pid) -> bool {
    test_kill_process_group(group) == Err(Errno::SRCH)
}

/// Whether all processes have exited. They stay in the group until they are reaped, and their
/// parent may never do that.
pub(super) fn have_exited(group: Pid) -> bool {
    let are_zombies = |all: Vec<Member>| !all.is_empty() && all.iter().all(|it| it.has_exited);
    is_empty(group) || are_zombies(list(group))
}

fn ignore_gone(result: Result<(), Errno>) -> Result<(), Errno> {
    match result {
        Err(Errno::SRCH) => Ok(()),
        other => other,
    }
}

struct Member {
    pid: Pid,
    has_exited: bool,
}

/// The processes of the group that `/proc` shows.
#[cfg(target_os = "linux")]
fn list(group: Pid) -> Vec<Member> {
    use procfs::process::{Process, all_processes};

    let all = all_processes().into_iter().flatten();
    let stats = all.filter_map(|it| it.ok()?.stat().ok());
    let members = stats.filter(|it| it.pgrp == group.as_raw_pid());
    let members = members.filter_map(|it| {
        // A process whose first thread has exited also shows as a zombie.
        let is_zombie = it.state == 'Z' && it.num_threads <= 1;
        // A parent that `hidepid` hides may be in the group.
        let has_exited = is_zombie && Process::new(it.ppid).and_then(|it| it.stat()).is_ok();
        Pid::from_raw(it.pid).map(|pid| Member { pid, has_exited })
    });
    members.collect()
}

#[cfg(not(target_os = "linux"))]
fn list(_: Pid) -> Vec<Member> {
    Vec::new()
}
