//! Finds the files that root can read, but the packaged service cannot.

#![allow(
    clippy::disallowed_methods,
    reason = "only a real process starts the thread"
)]

use std::path::Path;
use std::process::Command;

use rustix::process::geteuid;

use crate::config::packaged::{self, USER, UnitVariables};

/// Why the service could not load `file`. `None` also if `file` is not the packaged one, or this
/// process cannot act as the service's user.
pub(super) fn load_error(file: &Path) -> Option<String> {
    let is_packaged = file.canonicalize().ok()? == Path::new(packaged::FILE).canonicalize().ok()?;
    if !is_packaged || !geteuid().is_root() {
        return None;
    }
    let (user, groups) = (*ids("-u")?.first()?, ids("-G")?);
    // systemd reads the variables as root too.
    let variables = UnitVariables::read();
    let thread = std::thread::Builder::new().spawn(move || {
        drop_thread_privileges(user, &groups)?;
        Some(packaged::load(variables).err()?.to_string())
    });
    thread.ok()?.join().ok()?
}

/// The numbers that `id` prints for the service's user. It also knows users from a directory.
fn ids(option: &str) -> Option<Vec<u32>> {
    let output = Command::new("id").args([option, USER]).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.split_whitespace().map(|id| id.parse().ok()).collect()
}

#[cfg(target_os = "linux")]
fn drop_thread_privileges(user: u32, groups: &[u32]) -> Option<()> {
    use rustix::thread::{Gid, Uid, set_thread_gid, set_thread_groups, set_thread_uid};

    let groups: Vec<_> = groups.iter().copied().map(Gid::from_raw).collect();
    set_thread_groups(&groups).ok()?;
    set_thread_gid(*groups.first()?).ok()?;
    set_thread_uid(Uid::from_raw(user)).ok()
}

/// Only Linux gives each thread its own credentials.
#[cfg(not(target_os = "linux"))]
fn drop_thread_privileges(_user: u32, _groups: &[u32]) -> Option<()> {
    None
}
