//! Machines made of Linux namespaces, so that a guide's host names, ports and paths need no change.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};
use switchyard_tests::switchyard;

/// Stand-ins for the package and its systemd unit, which `tests/deploy/debian` tests. Only the service gets
/// `HOSTNAME`, as with the real unit.
const SYSTEM: &str = r#"
apt() { test -f "$2" && mkdir /etc/switchyard /etc/default && touch /etc/default/switchyard; }
sudo() { shift 3; "$@"; }
systemctl() {
    case $* in
    "enable --now switchyard" | "start switchyard")
        HOSTNAME=$(cat /proc/sys/kernel/hostname) switchyard serve --config /etc/switchyard/switchyard.toml \
            >>/var/lib/log 2>&1 &
        echo $! >/var/lib/pid ;;
    "reload switchyard")
        reloads() { grep -c 'Configuration reloaded' /var/lib/log || true; }
        before=$(reloads)
        kill -HUP "$(cat /var/lib/pid)"
        while [ "$(reloads)" = "$before" ]; do sleep 0.1; done ;;
    "stop switchyard")
        pid=$(cat /var/lib/pid)
        kill "$pid"
        while grep -qs '^State:.[^Z]' "/proc/$pid/status"; do sleep 0.1; done ;;
    *) false ;;
    esac
}
"#;

/// A shell with its own network, host name, `/etc`, `/var/lib` and processes, all of which end with it.
pub(super) struct Machine {
    shell: Child,
    exit_codes: BufReader<ChildStdout>,
    dir: PathBuf,
}

impl Machine {
    /// The machine that holds the network. Fails if the system does not permit namespaces.
    pub(super) fn workstation(parent: &Path) -> Result<Self> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--user", "--map-root-user"]);
        let mut machine = Self::start(unshare, parent, "workstation")?;
        machine.run(
            "ip link add name lan type bridge; ip address add 192.0.2.100/24 dev lan; ip link set lan up
             ip link add name probe type veth peer name probed",
        )?;
        Ok(machine)
    }

    /// Adds `nodeN.internal` to the workstation's network.
    pub(super) fn add_node(&mut self, number: usize) -> Result<Self> {
        let (name, workstation) = (format!("node{number}"), self.shell.id().to_string());
        let enter = |namespaces: &[&str]| {
            let mut command = Command::new("nsenter");
            command.args(["--target", &workstation, "--preserve-credentials", "--user"]);
            command.args(namespaces);
            command
        };
        let parent = self.dir.parent().context("no parent")?;
        let mut node = Self::start(enter(&["unshare"]), parent, &name)?;
        // The other machine's process id is only valid outside the workstation's own process namespace.
        let cable = format!(
            "ip link add name {name} type veth peer name eth0 netns {}",
            node.shell.id()
        );
        let output = enter(&[
            "--net",
            "sh",
            "-c",
            &format!("PATH=$PATH:/usr/sbin; {cable}"),
        ])
        .output()?;
        ensure!(output.status.success(), "{output:?}");
        self.run(&format!("ip link set {name} master lan up"))?;
        node.run(&format!(
            "ip address add 192.0.2.{number}/24 dev eth0; ip link set eth0 up"
        ))?;
        Ok(node)
    }

    fn start(mut unshare: Command, parent: &Path, name: &str) -> Result<Self> {
        let dir = parent.join(name);
        for part in ["bin", "etc", "home", "lib"] {
            fs::create_dir_all(dir.join(part))?;
        }
        let hosts = (1..=9).map(|it| format!("192.0.2.{it} node{it}.internal\n"));
        let cluster = (1..=4).map(|it| format!("192.0.2.{it} cluster.internal\n"));
        for (file, text) in [
            ("etc/hosts", &*hosts.chain(cluster).collect::<String>()),
            ("etc/host.conf", "multi on\n"),
            ("etc/nsswitch.conf", "hosts: files\ngroup: files\n"),
            ("etc/group", "switchyard:x:0:\n"),
            ("bin/switchyard", ""),
        ] {
            fs::write(dir.join(file), text)?;
        }
        let mut shell = unshare
            .args([
                "--net",
                "--uts",
                "--pid",
                "--fork",
                "--kill-child",
                "--mount-proc",
                "sh",
            ])
            .env_clear()
            .env(
                "PATH",
                format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", dir.display()),
            )
            .current_dir(dir.join("home"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let exit_codes = BufReader::new(shell.stdout.take().context("no output")?);
        let mut machine = Self {
            shell,
            exit_codes,
            dir,
        };
        machine.run(&format!(
            "mount --bind {:?} ../bin/switchyard; mount --bind ../etc /etc; mount --bind ../lib /var/lib
             hostname {name}; ip link set lo up",
            fs::canonicalize(switchyard()?)?
        ))?;
        Ok(machine)
    }

    /// A file in the directory where commands run.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.dir.join("home").join(name)
    }

    /// Runs `script`, in which every command must succeed, and returns its output.
    pub(super) fn run(&mut self, script: &str) -> Result<String> {
        fs::write(self.dir.join("script"), format!("{SYSTEM}{script}"))?;
        let input = self.shell.stdin.as_mut().context("no input")?;
        writeln!(
            input,
            "timeout --foreground 90 sh -e ../script </dev/null >../output 2>&1; echo $?"
        )?;
        let mut code = String::new();
        self.exit_codes.read_line(&mut code)?;
        let output = fs::read_to_string(self.dir.join("output"))?;
        let log = || fs::read_to_string(self.dir.join("lib/log")).unwrap_or_default();
        ensure!(
            code == "0\n",
            "exit code {code}{script}\n{output}\n{}",
            log()
        );
        Ok(output)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}
