//! `switchyard check-config`: validates a file and prints the settings that result from it.

use std::collections::BTreeSet;
use std::fmt;
use std::fmt::Display;
use std::path::Path;

use rustix::fs::{Access, access};
use switchyard_listener::tls::TlsMode;
use switchyard_listener::{InstanceOptions, ListenerConfig, Secrets};

use super::args::CheckConfigArgs;
use super::exit::CommandError;
use super::output::{paragraph, print};
use super::service_user;
use crate::config;
use crate::config::packaged::{self, UnitVariables};
use crate::config::{
    Bootstrap, COMPONENT_KEYS, ComponentListener, INSTANCE_KEYS, KeyTable, LoadError, NodeConfig,
    SERVER_KEYS, ServerListener, UnusedKeys,
};
use crate::process::{print_stderr, stderr_line};

/// Checks a configuration file and shows what would be served.
pub(crate) fn run(args: &CheckConfigArgs) -> Result<(), CommandError> {
    let (file, loaded) = match &args.config {
        Some(file) => (file.as_path(), config::load(file)),
        None => match packaged::load(UnitVariables::read()) {
            Err(error @ LoadError::Unreadable { .. }) => {
                return Err(CommandError::Usage(format!(
                    "{error}; name a file with --config <FILE>"
                )));
            }
            loaded => (Path::new(packaged::FILE), loaded),
        },
    };
    let loaded = loaded.inspect_err(|error| {
        if let LoadError::Invalid(error) = error
            && !error.warnings.is_empty()
        {
            let warnings = summarise(file, &error.warnings, &error.unused);
            stderr_line!("Warnings:\n{warnings}\nErrors:");
        }
    })?;
    print_stderr(&summarise(file, &loaded.warnings, &loaded.unused));
    for note in &loaded.notes {
        stderr_line!("{note}");
    }
    let config = &loaded.config;
    // Only a warning: the node may run as another user, or on another machine.
    if let Some(why) = why_not_writable(&config.node.data_dir) {
        stderr_line!("{}: \"node.data_dir\": {why}", file.display());
    }
    if let Some(error) = service_user::load_error(file) {
        let user = packaged::USER;
        stderr_line!("warning: the service runs as user {user}, and would fail:\n{error}");
    }
    Ok(print(&ConfigSummary { file, config }.to_string())?)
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

/// A readable summary of a configuration, without secrets.
struct ConfigSummary<'a> {
    file: &'a Path,
    config: &'a NodeConfig,
}

impl Display for ConfigSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NodeConfig { general, node, .. } = self.config;
        writeln!(f, "{} is valid", self.file.display())?;
        line(
            f,
            "node",
            format_args!("{}, data in {}", node.name, node.data_dir.display()),
        )?;
        self.cluster(f)?;
        let api = &self.config.api;
        let transport = if api.tls.is_some() {
            "TLS"
        } else {
            "plain text"
        };
        let authentication = match api.access.has_credentials() {
            true => "authentication required",
            false => "registry queries open, other calls with api.token",
        };
        line(
            f,
            "api",
            format_args!("{}, {transport}, {authentication}", api.listen),
        )?;
        if let Some(http) = &self.config.http {
            line(
                f,
                "http",
                format_args!("{}, {}", http.listen, http.page_access_text()),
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
        for component in &self.config.components {
            write!(f, "  {:<11} {component}", "component")?;
            for (name, value) in component.summary() {
                option_line(f, name, value)?;
            }
            writeln!(f)?;
        }
        for uplink in &self.config.uplinks {
            line(f, "uplink", &uplink.value)?;
        }
        self.federation(f)?;
        self.exposed_ports(f)
    }
}

impl ConfigSummary<'_> {
    /// Lists each port that is not bound to loopback.
    fn exposed_ports(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NodeConfig {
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
        match &cluster.bootstrap {
            Bootstrap::Members(members) => line(f, "members", joined(members, ", "))?,
            Bootstrap::Seeds(seeds) if seeds.is_empty() => {
                line(f, "seeds", "none: waits for \"switchyard cluster add\"")?;
            }
            Bootstrap::Seeds(seeds) => line(f, "seeds", joined(seeds, ", "))?,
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

/// A summary of a component listener, without secrets: its address, then one line per option.
struct ListenerSummary<'a>(&'a ComponentListener);

impl Display for ListenerSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ComponentListener { config, tls, .. } = self.0;
        write!(f, "{}, ", config.address)?;
        match tls {
            Some(tls) => write!(f, "{}", tls.value)?,
            None => write!(f, "plain text")?,
        }
        option_line(f, "secrets", &self.0.secrets)?;
        option_line(f, "access", &self.0.access_description)?;
        options(f, &COMPONENT_KEYS, config, &self.0.shaper_name)?;
        INSTANCE_KEYS
            .summary(&config.instances, &InstanceOptions::default())
            .into_iter()
            .try_for_each(|(name, value)| option_line(f, name, value))
    }
}

/// As [`ListenerSummary`], for an s2s listener.
struct ServerSummary<'a>(&'a ServerListener);

impl Display for ServerSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)?;
        options(f, &SERVER_KEYS, &self.0.config, &self.0.shaper_name)
    }
}

fn options(
    f: &mut fmt::Formatter<'_>,
    keys: &KeyTable<ListenerConfig>,
    config: &ListenerConfig,
    shaper: &str,
) -> fmt::Result {
    match config.max_rate {
        Some(rate) => option_line(f, "shaper", format_args!("{shaper}, {rate} bytes a second"))?,
        None => option_line(f, "shaper", "none")?,
    }
    let default = ListenerConfig::new(config.address, Secrets::default());
    keys.summary(config, &default)
        .into_iter()
        .try_for_each(|(name, value)| option_line(f, name, value))
}

fn option_line(f: &mut fmt::Formatter<'_>, name: &str, value: impl Display) -> fmt::Result {
    write!(f, "\n    {name:<19} {value}")
}

/// Why this user cannot store data in `directory`, which may not exist yet. `None` if it looks
/// writable. Writes nothing.
fn why_not_writable(directory: &Path) -> Option<String> {
    let here = Path::new(".");
    let mut ancestors = directory.ancestors().map(|path| match path {
        path if path.as_os_str().is_empty() => here,
        path => path,
    });
    let nearest = ancestors.find(|path| path.exists())?;
    if !nearest.is_dir() {
        return Some(format!("{} is not a directory", nearest.display()));
    }
    let error = access(nearest, Access::WRITE_OK | Access::EXEC_OK).err()?;
    let exists = nearest == directory;
    let directory = directory.display();
    Some(match exists {
        true => format!("{directory} cannot be written by this user: {error}"),
        false => format!(
            "{directory} does not exist, and this user cannot create it in {}: {error}",
            nearest.display()
        ),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::process::CommandExt;
    use std::path::Path;
    use std::process::Command;

    use super::{ListenerSummary, why_not_writable};
    use crate::config::parse;

    fn shown(keys: &str) -> String {
        let text = format!(
            "listen.component = [{{port = 8888, ip_address = \"127.0.0.1\", \
             password = \"hunter2\"{keys}}}]\n\
             acl.staff = [{{user = \"alice\"}}]\nshaper.fast.max_rate = 50_000\n\
             access.helpdesk = [{{acl = \"staff\", value = \"allow\"}}]"
        );
        let loaded = parse(Path::new("node1.toml"), &text).unwrap();
        ListenerSummary(&loaded.config.listeners[0]).to_string()
    }

    #[test]
    fn contract_l_the_summary_shows_effective_options_and_no_secret() {
        let by_default = "127.0.0.1:8888, plain text\n    \
            secrets             secret from password\n    \
            access              all\n    \
            shaper              none\n    \
            conflict_behaviour  disconnect\n    \
            conflict_scope      node\n    \
            hold                5000 ms\n    \
            state_timeout       5000 ms\n    \
            keepalive           30000 ms\n    \
            write_timeout       30000 ms\n    \
            max_connections     infinity\n    \
            max_stanza_size     1048576 bytes";
        assert_eq!(shown(""), by_default);
        let keys = ", access = \"helpdesk\", shaper = \"fast\", state_timeout = \"infinity\", \
                    keepalive = \"infinity\", write_timeout = 1000, hold = 0, max_connections = 10, max_stanza_size = \"infinity\", \
                    conflict_behaviour = \"kick_old\", conflict_scope = \"cluster\", \
                    passwords = {a = \"hunter3\"}, check_from = false, hidden_components = true, \
                    disconnect_revoked = false, proxy_protocol = true, reuse_port = true, \
                    ping_timeout = 10000, rejoin = true";
        let given = "127.0.0.1:8888, plain text\n    \
            secrets             secret from password, 1 name with their own\n    \
            access              helpdesk (staff allow, otherwise deny)\n    \
            shaper              fast, 50000 bytes a second\n    \
            disconnect_revoked  false\n    \
            check_from          false\n    \
            hidden_components   true\n    \
            conflict_behaviour  kick_old\n    \
            conflict_scope      cluster\n    \
            hold                0 ms\n    \
            state_timeout       infinity\n    \
            keepalive           infinity\n    \
            write_timeout       1000 ms\n    \
            max_connections     10\n    \
            max_stanza_size     infinity\n    \
            reuse_port          true\n    \
            proxy_protocol      true\n    \
            ping_timeout        10000 ms\n    \
            rejoin              true";
        assert_eq!(shown(keys), given);
    }

    const NOBODY: u32 = 65534;

    #[test]
    fn a_directory_or_its_nearest_ancestor_must_be_writable() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(why_not_writable(dir.path()), None);
        assert_eq!(why_not_writable(&dir.path().join("a/b")), None);
        assert!(!dir.path().join("a").exists());
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        for path in [file.clone(), file.join("a")] {
            let why = why_not_writable(&path).unwrap();
            assert_eq!(why, format!("{} is not a directory", file.display()));
        }
    }

    #[test]
    fn a_read_only_directory_is_not_writable() {
        // Root bypasses permissions, so it runs this test again as another user.
        if rustix::process::geteuid().is_root() {
            let thread = std::thread::current();
            // That user may have no access to the path of the executable.
            let output = Command::new("/proc/self/exe")
                .args(["--exact", thread.name().unwrap()])
                .env_remove("TMPDIR")
                .uid(NOBODY)
                .gid(NOBODY)
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(text.contains("ok. 1 passed"), "{output:?}");
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o555)).unwrap();
        let why = why_not_writable(dir.path()).unwrap();
        assert!(why.contains("cannot be written by this user"), "{why}");
        let why = why_not_writable(&dir.path().join("a")).unwrap();
        assert!(why.contains("cannot create it in"), "{why}");
    }
}
