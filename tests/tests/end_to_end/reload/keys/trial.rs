//! Changes one key of a running node, and finds out what the change applies to.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use switchyard_tests::os::Instant;
use switchyard_tests::{
    Cluster, Component, Element, Host, Node, PortBlock, SECRET, SERVED_HOST, TIMEOUT, eventually,
};

/// The component that shows the old value before the reload.
const CONTROL: &str = "control.test";
/// The component that is connected during the reload.
const OPEN: &str = "open.test";
/// The component that connects after the reload.
const NEW: &str = "new.test";
/// What has not happened within this time counts as not happening.
pub(super) const QUIET: Duration = Duration::from_secs(2);
/// A server that is down, at an address that the file gives.
pub(super) const REMOTE: &str = "remote.test";

/// A table of the reference.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    Component,
    Listener,
    AllListeners,
    General,
    Log,
    Registry,
    Shaper,
}

impl Section {
    pub(super) const fn heading(self) -> &'static str {
        match self {
            Self::Component => "[[component]]",
            Self::Listener => "[[listen.component]]",
            Self::AllListeners => "Keys of all listeners",
            Self::General => "[general]",
            Self::Log => "[log]",
            Self::Registry => "[registry]",
            Self::Shaper => "[shaper]",
        }
    }
}

/// Where a key's new value shows. Each function returns whether that value is in force.
#[derive(Clone, Copy)]
pub(super) enum Effect {
    /// In how the node treats a connected component.
    Connection(fn(&Trial, Component) -> Result<bool>),
    /// In how the node treats a component that connects with the given name.
    Arrival(fn(&Trial, &str) -> Result<bool>),
    /// In an error with these words, when a component logs in as before.
    Refusal(&'static str),
    /// In the node as a whole.
    Node(fn(&mut Trial) -> Result<bool>),
    /// In an option of the listening socket. The simulation has none, so the log must name the key.
    Socket,
    /// Nowhere, because the key has only one valid value.
    Invalid,
}

/// A change of one key. [`Trial::file`] replaces the words `DOMAIN`, `SERVER` and `FREE_PORT`.
pub(super) struct Case {
    before: &'static str,
    change: &'static str,
    effect: Effect,
    is_federated: bool,
}

impl Case {
    /// `change` has the lines that the reload adds, and starts with the key.
    pub(super) const fn new(change: &'static str, effect: Effect) -> Self {
        Self {
            before: "",
            change,
            effect,
            is_federated: false,
        }
    }

    /// The change replaces the line `before`.
    pub(super) const fn after(self, before: &'static str) -> Self {
        Self { before, ..self }
    }

    /// The file has `[s2s]`.
    pub(super) const fn federated(self) -> Self {
        Self {
            is_federated: true,
            ..self
        }
    }

    pub(super) fn key(&self) -> &'static str {
        self.change.split(' ').next().unwrap_or_default()
    }
}

/// A node whose spare port has the listener under test.
pub(super) struct Trial {
    pub(super) cluster: Cluster,
    pub(super) server: Host,
    free_ports: PortBlock,
    section: Section,
    case: &'static Case,
}

/// The *Reload* cell that describes what `case` does.
pub(super) fn observe(section: Section, case: &'static Case) -> Result<&'static str> {
    let mut trial = Trial::start(section, case)?;
    ensure!(
        !trial.applies_to_new(CONTROL)?,
        "its effect shows before the change"
    );
    let open = trial.connect(OPEN)?;
    trial.reload()?;
    let applies_to_open = trial.applies_to_open(open)?;
    match (applies_to_open, trial.applies_to_new(NEW)?) {
        (true, true) => Ok("yes"),
        (false, true) => Ok("new"),
        (false, false) => trial.confirm_not_applied().map(|()| "no"),
        (true, false) => bail!("it affects only open connections"),
    }
}

impl Trial {
    fn start(section: Section, case: &'static Case) -> Result<Self> {
        // Only a node with a peer can lose its quorum.
        let nodes = if section == Section::Registry { 2 } else { 1 };
        let mut trial = Self {
            cluster: Cluster::prepare(nodes)?,
            server: Host::start("")?,
            free_ports: PortBlock::reserve()?,
            section,
            case,
        };
        fs::write(trial.cluster.dir().join("other.secret"), "other")?;
        trial.node().edit(|_| trial.file(case.before))?;
        trial.cluster.start_all()?;
        Ok(trial)
    }

    pub(super) fn node(&self) -> &Node {
        &self.cluster[0]
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.node().config().spare
    }

    pub(super) fn connect(&self, domain: &str) -> Result<Component> {
        Component::connect(self.address(), domain)
    }

    /// The node's file, with `lines` in the section under test.
    fn file(&self, lines: &str) -> String {
        let mut file = self.node().config().render();
        let (ip, port) = (self.address().ip(), self.address().port());
        let address = format!("ip_address = '{ip}'\nport = {port}\n");
        let login = format!("password = '{SECRET}'\nhold = 600000\n");
        let listener = format!("{address}{login}");
        file += "\n[shaper.slow]\nmax_rate = 1000\n[[listen.component]]\n";
        match self.section {
            Section::Listener | Section::AllListeners => file += &merge(&listener, lines),
            Section::Component => {
                let table = merge(&format!("[[component]]\ndomain = 'DOMAIN'\n{login}"), lines);
                file += &address;
                file.extend([CONTROL, OPEN, NEW].map(|name| table.replace("DOMAIN", name)));
            }
            Section::General => {
                let (general, rest) = file.split_at(file.find("[node]").unwrap_or_default());
                file = merge(general, lines) + rest + &listener;
            }
            Section::Log | Section::Registry => {
                file += &format!("{listener}{}\n{lines}\n", self.section.heading());
            }
            Section::Shaper => {
                let rate = merge("max_rate = 10000000", lines);
                file += &format!("{listener}shaper = 'own'\n[shaper.own]\n{rate}");
            }
        }
        if self.case.is_federated {
            file += "[s2s.outgoing.tls]\nverify_mode = 'none'\n";
            for host in [REMOTE, &format!("sub.{SERVED_HOST}")] {
                file += &format!(
                    "[[s2s.outgoing.address]]\nhost = '{host}'\nip_address = '{ip}'\nport = FREE_PORT\n"
                );
            }
        }
        file.replace("FREE_PORT", &self.free_ports.address(0).port().to_string())
            .replace("'SERVER'", &format!("'{}'", self.server.address()))
    }

    fn reload(&self) -> Result<()> {
        self.node().reload(|_| self.file(self.case.change))?;
        let outcome = match self.case.effect {
            Effect::Invalid => "Configuration not reloaded",
            _ => "Configuration reloaded",
        };
        eventually(outcome, TIMEOUT, || {
            ensure!(
                self.node().log().contains(outcome),
                "{}",
                self.node().log_tail()
            );
            Ok(())
        })
    }

    /// A `reset` counts too, because the component's next connection gets the new value.
    fn applies_to_open(&mut self, mut open: Component) -> Result<bool> {
        if is_closed_with(&mut open, "reset")? {
            return Ok(true);
        }
        match self.case.effect {
            Effect::Connection(probe) => probe(self, open),
            Effect::Node(probe) => probe(self),
            _ => {
                open.send_message(OPEN, "alive")?;
                ensure!(next(&mut open)?.is_some_and(|echo| echo.body() == "alive"));
                open.close_and_receive_rest().map(|_| false)
            }
        }
    }

    fn applies_to_new(&mut self, domain: &str) -> Result<bool> {
        match self.case.effect {
            Effect::Connection(probe) => probe(self, self.connect(domain)?),
            Effect::Arrival(probe) => probe(self, domain),
            Effect::Node(probe) => probe(self),
            Effect::Refusal(words) => match self.connect(domain) {
                Err(error) if format!("{error:#}").contains(words) => Ok(true),
                outcome => outcome.map(|_| false),
            },
            Effect::Socket | Effect::Invalid => {
                self.connect(domain)?;
                let applied = format!("{} ({})", self.address(), self.case.key());
                Ok(self.node().log().contains(&applied))
            }
        }
    }

    /// Checks that the node says why, and that the probe would have seen the effect.
    fn confirm_not_applied(&mut self) -> Result<()> {
        match self.case.effect {
            Effect::Invalid => self.node().wait_for_log(self.case.key()),
            Effect::Socket => self.node().wait_for_log("needs a restart"),
            _ => {
                self.node().wait_for_log("needs a restart")?;
                self.cluster[0].terminate()?;
                self.cluster.start_all()?;
                ensure!(self.applies_to_new(NEW)?, "a restart has no effect either");
                Ok(())
            }
        }
    }
}

/// `table` with `lines` in place of those that have the same key, or another form of the secret.
fn merge(table: &str, lines: &str) -> String {
    fn key(line: &str) -> &str {
        let key = line.split(' ').next().unwrap_or_default();
        key.trim_end_matches("_file").trim_end_matches("_env")
    }
    let is_kept = |old: &&str| lines.lines().all(|new| key(new) != key(old));
    let all = table.lines().filter(is_kept).chain(lines.lines());
    all.flat_map(|line| [line, "\n"]).collect()
}

/// The next element within [`QUIET`] that is no ping. Pings get their replies.
pub(super) fn next(component: &mut Component) -> Result<Option<Element>> {
    let start = Instant::now();
    while let Some(left) = QUIET.checked_sub(start.elapsed()) {
        match component.receive_within(left)? {
            Some(ping) if ping.attribute("type") == "get" && ping.child("ping").is_some() => {
                let [id, from, to] = ["id", "from", "to"].map(|name| ping.attribute(name));
                component.send(&format!(
                    "<iq type='result' id='{id}' from='{to}' to='{from}'/>"
                ))?;
            }
            other => return Ok(other),
        }
    }
    Ok(None)
}

/// Whether the next element is the stream error `condition`. Any other stream error is a failure.
pub(super) fn is_closed_with(component: &mut Component, condition: &str) -> Result<bool> {
    let Some(error) = next(component)?.filter(|element| element.name == "error") else {
        return Ok(false);
    };
    ensure!(error.child(condition).is_some(), "{error:?}");
    Ok(true)
}
