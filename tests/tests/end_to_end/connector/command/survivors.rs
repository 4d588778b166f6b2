//! A command that its connector may not signal keeps the role until it has exited.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, TIMEOUT, eventually, skipped, switchyard};

use super::{BOT, Copy};
use crate::connector::fixture::{Connector, start, talk};

const LISTENER: &str = "conflict_behaviour = 'share'\nbalance = 'standby'\nhold = 0";
/// Longer than the lease, and than the `hold` that a resumed instance may be given.
const LONGER_THAN_A_LEASE: Duration = Duration::from_secs(17);
const CANNOT_KILL: &str = "Cannot kill the command";

/// Runs a program as root that may not signal other users.
const WITHOUT_CAP_KILL: [&str; 2] = ["--bounding-set=-kill", "--inh-caps=-kill"];
const AS_NOBODY: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups";
const SURVIVOR: &str = r#"sh -c 'echo "running as $$"; exec sleep 600'"#;

#[derive(Clone, Copy)]
enum OtherUser {
    FirstProcess,
    Child,
}

/// The process that has changed its user. It is killed when this is dropped.
struct Survivor(OwnedFd);

impl Drop for Survivor {
    fn drop(&mut self) {
        let _ = pidfd_send_signal(&self.0, Signal::KILL);
    }
}

fn can_change_user() -> Result<()> {
    let mut command = Command::new("setpriv");
    let command = command.args(WITHOUT_CAP_KILL).args(AS_NOBODY.split(' '));
    let output = command.arg("true").output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

fn start_survivor(cluster: &Cluster, who: OtherUser) -> Result<(Copy, Survivor)> {
    let start = match who {
        OtherUser::FirstProcess => format!("exec {AS_NOBODY} {SURVIVOR}"),
        OtherUser::Child => format!("{AS_NOBODY} {SURVIVOR} & wait"),
    };
    // Only the first run changes its user.
    let script = format!(r#"[ -e "$0" ] && exec sleep 600; exec 9>>"$0"; flock 9; {start}"#);
    let lock = cluster.dir().join("lock").display().to_string();
    let mut command = Command::new("setpriv");
    command.args(WITHOUT_CAP_KILL).arg(switchyard()?);
    let options = ["--domain", BOT, "--", "sh", "-c", &script, &lock];
    let connector = Connector::run(command, [cluster[0].config().spare], &options)?;
    let mut copy = Copy { connector, runs: 0 };
    copy.next_run(true)?;
    let pid: Pid = copy.pids().pop().context("no run")?;
    Ok((copy, Survivor(pidfd_open(pid, PidfdFlags::empty())?)))
}

/// After `stop`, the standby must wait for the survivor. Then `finally` checks the old copy.
fn keeps_the_role(
    who: OtherUser,
    stop: impl FnOnce(&Cluster, &Connector) -> Result<()>,
    finally: impl FnOnce(&mut Connector) -> Result<()>,
) -> Result<()> {
    if let Err(why) = can_change_user() {
        return skipped("a command that changes its user", &why);
    }
    start(1, LISTENER)?.run(|cluster| {
        let (mut old, survivor) = start_survivor(cluster, who)?;
        let (_bot, mut new) = (old.connector.connect(BOT)?, Copy::start(cluster, &[0])?);
        stop(cluster, &old.connector)?;
        eventually("the failed kill to be logged", TIMEOUT, || {
            ensure!(old.connector.log().contains(CANNOT_KILL) || !new.pids().is_empty());
            Ok(())
        })?;
        thread::sleep(LONGER_THAN_A_LEASE);
        new.has_not_started_again()?;
        ensure!(File::open(cluster.dir().join("lock"))?.try_lock().is_err());
        let log = old.connector.log();
        ensure!(log.contains("Operation not permitted"));
        ensure!(!log.contains("killed its command") && !log.contains("Command stopped"));

        drop(survivor);
        let mut bot = new.activated()?;
        talk(&mut cluster[0].connect("user.test")?, &mut bot, "new")?;
        finally(&mut old.connector)
    })
}

fn exits_with_success(connector: &mut Connector) -> Result<()> {
    ensure!(connector.wait_exit()?.success());
    Ok(())
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_c7_sigterm_leaves_an_unkillable_command_in_service() -> Result<()> {
    let stop = |cluster: &Cluster, connector: &Connector| {
        connector.signal(Signal::TERM)?;
        connector.wait_for_log(CANNOT_KILL)?;
        let mut user = cluster[0].connect("user.test")?;
        talk(&mut user, &mut connector.connect("other.test")?, "runs")?;
        ensure!(!connector.log().contains("Draining"));
        Ok(())
    };
    keeps_the_role(OtherUser::FirstProcess, stop, exits_with_success)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_c7_the_watchdog_keeps_the_role_of_an_unkillable_command() -> Result<()> {
    keeps_the_role(
        OtherUser::Child,
        |_, connector| connector.signal(Signal::KILL),
        |connector| connector.wait_for_log("Command stopped"),
    )
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_c7_an_ended_instance_keeps_the_role_after_a_drain() -> Result<()> {
    keeps_the_role(
        OtherUser::FirstProcess,
        |cluster, _| {
            let rows = cluster[0].query(&["components", "--domain", BOT])?;
            let id = &rows["components"][0]["instance"];
            let id = id.as_str().context("no instance")?;
            let drain = ["components", "drain", BOT, "--instance", id];
            cluster[0].query(&drain).map(drop)
        },
        |connector| connector.wait_for_log("Registering again"),
    )
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_c7_an_ended_instance_keeps_the_role_for_an_unkillable_child() -> Result<()> {
    keeps_the_role(
        OtherUser::Child,
        |_, connector| connector.signal(Signal::TERM),
        exits_with_success,
    )
}
