//! What a unit that runs the connector in place of the component relies on.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use switchyard_tests::{TIMEOUT, switchyard};

use super::BOT;
use crate::connector::fixture::{Connector, replicas, start, talk};

/// Its child has no handlers, so a signal to the whole group would end it.
const SCRIPT: &str = r#"
for name in HUP USR1 USR2; do trap "echo got $name" $name; done
sleep 600 &
echo "inherited: [$NOTIFY_SOCKET$WATCHDOG_USEC$WATCHDOG_PID] $(grep THP_enabled /proc/self/status)"
while kill -0 $!; do wait; done
"#;
const COMMAND: [&str; 6] = ["--domain", BOT, "--", "sh", "-c", SCRIPT];

fn children(pid: Pid) -> Result<String> {
    let pid = pid.as_raw_pid();
    Ok(fs::read_to_string(format!(
        "/proc/{pid}/task/{pid}/children"
    ))?)
}

#[test]
fn reload_signals_reach_only_the_first_process_of_a_running_command() -> Result<()> {
    start(1, &replicas("standby"))?.run(|cluster| {
        let (node, mut user) = (cluster[0].config().spare, cluster[0].connect("user.test")?);
        let active = Connector::start([node], &COMMAND)?;
        active.wait_for_log("inherited")?;
        let (standby, plain) = (
            Connector::start([node], &COMMAND)?,
            Connector::start([node], &[])?,
        );
        standby.wait_for_log("Instance registered")?;
        let before = children(active.pid())?;
        let watchdog = before
            .split(' ')
            .next()
            .and_then(|it| Pid::from_raw(it.parse().ok()?));
        let watchdog = watchdog.context("no watchdog")?;
        for (signal, name) in [
            (Signal::HUP, "HUP"),
            (Signal::USR1, "USR1"),
            (Signal::USR2, "USR2"),
        ] {
            kill_process(watchdog, signal)?;
            [&standby, &plain, &active]
                .iter()
                .try_for_each(|it| it.signal(signal))?;
            active.wait_for_log(&format!("got {name}\n"))?;
        }
        talk(&mut user, &mut active.connect(BOT)?, "active")?;
        talk(&mut user, &mut plain.connect("other.test")?, "plain")?;
        ensure!(children(active.pid())? == before);
        active.signal(Signal::KILL)?;
        standby.wait_for_log("inherited")?;
        ensure!(!standby.log().contains("got "));
        Ok(())
    })
}

#[test]
fn the_connector_sends_keep_alives_and_the_command_inherits_none_of_its_settings() -> Result<()> {
    start(1, &replicas("standby"))?.run(|cluster| {
        let path = cluster.dir().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut unit = Command::new("sh");
        unit.args(["-c", r#"WATCHDOG_PID=$$ exec "$0" "$@""#])
            .arg(switchyard()?)
            .env("NOTIFY_SOCKET", &path)
            .env("WATCHDOG_USEC", "400000");
        let connector = Connector::run(unit, [cluster[0].config().spare], &COMMAND)?;
        for expected in ["READY=1\n", "WATCHDOG=1\n", "WATCHDOG=1\n", "WATCHDOG=1\n"] {
            let mut buffer = [0; 64];
            let length = socket.recv(&mut buffer).context(expected)?;
            ensure!(&buffer[..length] == expected.as_bytes());
        }
        drop(socket);
        let status = fs::read_to_string("/proc/self/status")?;
        let huge_pages = status.lines().find(|it| it.starts_with("THP_enabled"));
        connector.wait_for_log(&format!(
            "inherited: [] {}\n",
            huge_pages.unwrap_or_default()
        ))
    })
}
