use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::path::Path;

use switchyard_listener::tls::TlsMode;

use super::args::CheckConfigArgs;
use super::exit::Failure;
use super::listener_summary::{ListenerSummary, ServerSummary};
use super::output::{paragraph, print};
use super::writable::why_not_writable;
use crate::config::{self, Config, Entry, LoadError, UnusedKeys};

/// Checks a configuration file and shows what would be served.
pub(crate) fn run(args: &CheckConfigArgs) -> Result<(), Failure> {
    let file = &args.config;
    let loaded = config::load(file).inspect_err(|error| {
        if let LoadError::Invalid(error) = error
            && !error.warnings.is_empty()
        {
            let warnings = summarise(file, &error.warnings, &error.unused);
            eprintln!("Warnings:\n{warnings}\nErrors:");
        }
    })?;
    eprint!("{}", summarise(file, &loaded.warnings, &loaded.unused));
    for note in &loaded.notes {
        eprintln!("{note}");
    }
    let config = &loaded.config;
    // No error: the node may run as another user, on another machine.
    if let Some(why) = why_not_writable(&config.node.data_dir) {
        eprintln!("{}: \"node.data_dir\": {why}", file.display());
    }
    Ok(print(&Summary { file, config }.to_string())?)
}

/// One list of the unused keys, then a line for each warning that may need action.
fn summarise(file: &Path, warnings: &[String], unused: &UnusedKeys) -> String {
    let keys: BTreeSet<&str> = unused.values().map(String::as_str).collect();
    let keys = Vec::from_iter(keys);
    let mut text = String::new();
    if !keys.is_empty() {
        text += &format!(
            "{}: skipped MongooseIM settings that Switchyard does not use ({}):\n{}",
            file.display(),
            keys.len(),
            paragraph("  ", &keys.join(", "))
        );
        if keys.iter().any(|key| key.contains("modules.")) {
            text += "  If a custom module filters stanzas for components, replace it with an access rule.\n";
        }
        text.push('\n');
    }
    for warning in warnings.iter().filter(|it| !unused.contains_key(*it)) {
        text += warning;
        text.push('\n');
    }
    text
}

/// What a configuration means, in words; no secrets.
struct Summary<'a> {
    file: &'a Path,
    config: &'a Config,
}

impl Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Config { general, node, .. } = self.config;
        writeln!(f, "{} is valid", self.file.display())?;
        line(
            f,
            "node",
            format_args!("{}, data in {}", node.name, node.data_dir.display()),
        )?;
        self.cluster(f)?;
        let api = &self.config.api;
        let carrier = if api.tls.is_some() {
            "TLS"
        } else {
            "plain text"
        };
        let who = match api.access.is_open() {
            true => "no authentication",
            false => "authentication required",
        };
        line(f, "api", format_args!("{}, {carrier}, {who}", api.listen))?;
        if let Some(http) = &self.config.http {
            line(
                f,
                "http",
                format_args!("{}, {}", http.listen, http.viewers()),
            )?;
        }
        line(f, "hosts", or_none(&joined(&general.hosts, ", ")))?;
        line(
            f,
            "routing",
            or_none(&joined(&general.routing_modules, " > ")),
        )?;
        for listener in &self.config.listeners {
            line(
                f,
                "components",
                format_args!("{}", ListenerSummary(listener)),
            )?;
        }
        if self.config.listeners.is_empty() {
            line(
                f,
                "components",
                "none can connect: there is no [[listen.component]]",
            )?;
        }
        for uplink in &self.config.uplinks {
            line(f, "uplink", &uplink.value)?;
        }
        self.federation(f)?;
        self.exposed_ports(f)
    }
}

impl Summary<'_> {
    /// Lists each port that is not bound to loopback.
    fn exposed_ports(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Config {
            api, cluster, http, ..
        } = self.config;
        let mut ports = vec![("api", api.listen, api.tls.is_some())];
        ports.extend(
            cluster
                .iter()
                .map(|it| ("cluster", it.listen, it.tls.is_some())),
        );
        ports.extend(http.iter().map(|it| ("http", it.listen, false)));
        ports.extend(self.config.ports().map(|it| {
            let section = if it.servers.is_some() {
                "listen.s2s"
            } else {
                "listen.component"
            };
            (
                section,
                it.address,
                it.tls
                    .as_ref()
                    .is_some_and(|tls| tls.mode != TlsMode::StartTls),
            )
        }));
        for (section, address, requires_tls) in ports {
            if !address.ip().to_canonical().is_loopback() {
                let security = if requires_tls {
                    "requires TLS"
                } else {
                    "accepts plain text"
                };
                line(
                    f,
                    "exposed",
                    format_args!("{address} ({section}) is open to other machines and {security}"),
                )?;
            }
        }
        Ok(())
    }

    fn federation(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(settings) = self.config.federation() else {
            let none = match self.config.uplinks.is_empty() {
                true => "none: federation is off",
                false => "none: federation is off, users are reached through uplinks",
            };
            return line(f, "servers", none);
        };
        for listener in &self.config.servers {
            line(f, "servers", ServerSummary(listener))?;
        }
        if self.config.servers.is_empty() {
            line(
                f,
                "servers",
                "none can connect: there is no [[listen.s2s]] with a certificate",
            )?;
        }
        line(f, "s2s", settings)
    }

    fn cluster(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(cluster) = &self.config.cluster else {
            return line(f, "cluster", "none (standalone node)");
        };
        let peers = format_args!("{}, peers on {}", cluster.name, cluster.listen);
        line(
            f,
            "cluster",
            format_args!(
                "{peers}, advertised as {}, {}",
                cluster.advertise,
                match cluster.tls {
                    Some(_) => "TLS",
                    None => "plain text",
                }
            ),
        )?;
        if let Some(own) = cluster
            .tls
            .as_ref()
            .and_then(|tls| tls.from_secret.as_ref())
        {
            let ids = joined(own.ca().ids(), " and ");
            let names = joined(&Vec::from_iter(own.names()), ", ");
            line(
                f,
                "secret",
                format_args!("CA {ids}, certificate for {names}"),
            )?;
        }
        match &cluster.entry {
            Entry::Members(members) => line(f, "members", joined(members, ", "))?,
            Entry::Seeds(seeds) if seeds.is_empty() => {
                line(f, "seeds", "none: waits for \"switchyard cluster add\"")?;
            }
            Entry::Seeds(seeds) => line(f, "seeds", joined(seeds, ", "))?,
        }
        line(f, "voters", cluster.voters)
    }
}

fn line(f: &mut fmt::Formatter<'_>, name: &str, value: impl Display) -> fmt::Result {
    writeln!(f, "  {name:<11} {value}")
}

fn joined<T: Display>(items: &[T], separator: &str) -> String {
    let items: Vec<String> = items.iter().map(T::to_string).collect();
    items.join(separator)
}

fn or_none(text: &str) -> &str {
    if text.is_empty() { "none" } else { text }
}
