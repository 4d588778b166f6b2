//! The entry points that load or reload a file, and the order in which its sections are read.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use toml::de::DeTable;

use super::listen::{AccessRules, Acl, Shapers, read_address};
use super::mongooseim::SKIPPED;
use super::node::read_waiting;
use super::parser::{
    ConfigSnapshot, ConfigValue, Diagnostics, EnvLookup, FileChange, Section, UnusedKeys,
    Variables, boolean, check_syntax, quote_variables, socket_address,
};
use super::uplink::UplinkChecks;
use super::{
    Api, Cluster, ComponentListener, ConfigChanges, ConfigError, DeclaredComponent, Disco, General,
    Http, Log, NodeConfig, NodeSection, RegistrySection, RoutingModule, ServerListener,
    UplinkSection, mongooseim, s2s,
};

/// A valid configuration with its warnings.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) config: NodeConfig,
    /// `FILE:LINE: message`, in line order.
    pub(crate) warnings: Vec<String>,
    /// The subset of `warnings` that needs no action.
    pub(crate) unused: UnusedKeys,
    /// Information that only `check-config` prints, in the same form.
    pub(crate) notes: Vec<String>,
}

/// Why a configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    /// The file cannot be read.
    #[error("cannot read {}: {error}", file.display())]
    Unreadable {
        /// The path as the operator gave it.
        file: PathBuf,
        error: std::io::Error,
    },
    /// The file has errors.
    #[error(transparent)]
    Invalid(#[from] ConfigError),
}

/// Reads and validates `file`.
///
/// # Errors
///
/// Fails if the file cannot be read, or with all errors found in it.
pub(crate) fn load(file: &Path) -> Result<Loaded, LoadError> {
    load_with_defaults(file, None, BTreeMap::new())
}

/// As [`load`], for a running node. Settings that need a restart keep their `running` values. Also
/// returns the differences.
pub(crate) fn reload(
    file: &Path,
    running: &NodeConfig,
) -> Result<(Loaded, ConfigChanges), LoadError> {
    let mut loaded = load_with_defaults(file, Some(running), BTreeMap::new())?;
    let changes = ConfigChanges::between(running, &loaded.config);
    loaded.config.keep_restart_only_settings(running);
    Ok((loaded, changes))
}

/// Returns `running` with `changes` applied to its TLS files. Neither `file` nor any secret file is
/// read again.
pub(crate) fn renew(
    file: &Path,
    running: &NodeConfig,
    changes: &[FileChange],
) -> Result<NodeConfig, ConfigError> {
    let snapshot = running.snapshot.with(changes);
    let mut loaded = parse_snapshot(file, snapshot, Some(running), &|name| {
        std::env::var_os(name)
    })?;
    loaded.config.keep_restart_only_settings(running);
    Ok(loaded.config)
}

/// If `running` is given, its served hosts are used for access rules and its node name for the
/// certificate, even if the file has changed them. `defaults` stand in for unset variables.
pub(super) fn load_with_defaults(
    file: &Path,
    running: Option<&NodeConfig>,
    defaults: BTreeMap<String, String>,
) -> Result<Loaded, LoadError> {
    let unreadable = |error| LoadError::Unreadable {
        file: file.to_owned(),
        error,
    };
    let contents = std::fs::read(file).map_err(unreadable)?;
    let text = switchyard_listener::decode_text(&contents)
        .map_err(|why| unreadable(std::io::Error::other(why)))?;
    let snapshot = ConfigSnapshot::new(&text).with_defaults(defaults);
    Ok(parse_snapshot(file, snapshot.clone(), running, &|name| {
        snapshot.variable(name)
    })?)
}

/// Validates `text` as the contents of `file`.
pub(crate) fn parse(file: &Path, text: &str) -> Result<Loaded, ConfigError> {
    parse_with(file, text, None, &|name| std::env::var_os(name))
}

/// As [`parse`], with the variables of `environment`.
pub(super) fn parse_with(
    file: &Path,
    text: &str,
    running: Option<&NodeConfig>,
    environment: EnvLookup<'_>,
) -> Result<Loaded, ConfigError> {
    parse_snapshot(file, ConfigSnapshot::new(text), running, environment)
}

fn parse_snapshot(
    file: &Path,
    snapshot: ConfigSnapshot,
    running: Option<&NodeConfig>,
    environment: EnvLookup<'_>,
) -> Result<Loaded, ConfigError> {
    let text = &*snapshot.text();
    let diagnostics = Diagnostics::new(file, snapshot);
    let config = check_syntax(&quote_variables(text), &diagnostics).and_then(|toml| {
        let (table, _) = DeTable::parse_recoverable(&toml);
        let variables = Variables::new(table.get_ref(), text, environment);
        read(
            Section::root(table.get_ref(), &variables, &diagnostics),
            &diagnostics,
            running,
        )
    });
    let notes = diagnostics.notes();
    let unused = diagnostics.unused_keys();
    let warnings = diagnostics.finish()?;
    Ok(Loaded {
        config: config.expect("a part that cannot be read has reported why"),
        warnings,
        unused,
        notes,
    })
}

fn read(
    mut root: Section<'_>,
    diagnostics: &Diagnostics,
    running: Option<&NodeConfig>,
) -> Option<NodeConfig> {
    let mut addresses = ListenAddresses::default();
    let general = root.section("general").map(General::read);
    // A file can be empty for a moment while it is rewritten. It must not be accepted then, because
    // a reload would close every port.
    let is_complete =
        root.has("listen") || (running.is_none() && mongooseim::is_mongooseim_file(&mut root));
    let may_lack_name = is_complete && !root.has("cluster");
    let node = NodeSection::read(&mut root, may_lack_name);
    let name = root.section("node").and_then(|mut node| node.value("name"));
    let is_shared = name.is_some_and(ConfigValue::has_variables);
    let cluster = root.section("cluster").map(|mut section| {
        if let Some(listen) = section.optional("listen", socket_address) {
            addresses.add(
                listen,
                false,
                "[cluster]",
                section.offset_of("listen"),
                diagnostics,
            );
        }
        Cluster::read(
            section,
            node.as_ref().map(|node| node.name.as_str()),
            is_shared,
            running.map(|running| running.node.name.as_str()),
        )
    });
    let registry = root.section("registry").map(RegistrySection::read);
    let api_at = root.offset_of("api");
    let api = root.section("api").map(Api::read).unwrap_or_default();
    addresses.add(api.listen, false, "[api]", api_at, diagnostics);
    let http_at = root.offset_of("http");
    let http = root.section("http").map(Http::read);
    if let Some(http) = &http {
        addresses.add(http.listen, false, "[http]", http_at, diagnostics);
    }
    let log = root.section("log").map(Log::read);
    let waiting = root.section("waiting").map(read_waiting);
    let hosts = general.as_ref().map_or(&[][..], |general| &general.hosts);
    let hosts = running.map_or(hosts, |running| &running.general.hosts);
    let acl = Acl::read(root.section("acl"), hosts);
    let rules = AccessRules::read(root.section("access"), &acl, diagnostics);
    let shapers = Shapers::read(root.section("shaper"), &rules);
    let mut s2s = s2s::read(&mut root);
    if let (Some(general), Some(_)) = (&general, &s2s.settings)
        && !general.routing_modules.contains(&RoutingModule::S2s)
    {
        let message = "general.routing_modules leaves out \"ejabberd_s2s\": components cannot send to remote servers";
        diagnostics.warning(root.offset_of("general"), message);
    }
    let (listeners, servers) = read_listeners(&mut root, &rules, &shapers, &s2s, &mut addresses);
    let own = listeners.iter().map(|listener| listener.config.address);
    let mut checks = UplinkChecks::new(hosts, own);
    let mut uplinks = UplinkSection::read_all(&mut root, &mut checks);
    let components = DeclaredComponent::read_all(
        &mut root,
        &rules,
        node.as_ref(),
        &listeners,
        &mut checks,
        &mut uplinks,
    );
    let declared: Vec<_> = components.iter().map(|it| &it.domain).collect();
    if !root.has("component") || !declared.is_empty() {
        ComponentListener::check_secrets(&listeners, &declared, hosts, diagnostics);
    }
    let sharing = components
        .iter()
        .filter(|table| !table.has_written_conflict);
    let sharing: Vec<_> = sharing.map(|table| &table.domain).collect();
    for listener in &listeners {
        listener.check_overridden(&declared, &sharing, hosts, diagnostics);
    }
    acl.warn_unsupported_regexps(diagnostics);
    let mut disco = mongooseim::disco_module(&mut root)
        .map(Disco::read)
        .unwrap_or_default();
    let federation = s2s.settings.as_mut().map(|settings| &mut settings.value);
    mongooseim::read_host_configs(&mut root, hosts, &servers, federation, &mut disco);
    root.skip_unused(mongooseim::SECTIONS, SKIPPED);
    root.finish();
    let cluster = match cluster {
        Some(cluster) => Some(cluster?),
        None => None,
    };
    Some(NodeConfig {
        general: general.unwrap_or_default(),
        log: log.unwrap_or_default(),
        node: node?,
        cluster,
        registry: registry.unwrap_or_default(),
        api,
        http,
        waiting: waiting.unwrap_or_default(),
        listeners,
        components,
        s2s: s2s.settings,
        servers,
        uplinks,
        disco,
        certificates: diagnostics.certificates(),
        snapshot: diagnostics.snapshot().clone().into(),
    })
}

/// Reads `[listen]`. An invalid listener is reported and omitted.
fn read_listeners(
    root: &mut Section<'_>,
    rules: &AccessRules<'_>,
    shapers: &Shapers<'_>,
    s2s: &s2s::S2sSection,
    addresses: &mut ListenAddresses,
) -> (Vec<ComponentListener>, Vec<ServerListener>) {
    // MongooseIM requires a secret on each listener.
    let needs_secret = mongooseim::is_mongooseim_file(root) && !root.has("component");
    let mut listen = root.section_or_empty("listen");
    let mut components = listen.sections("component");
    listen.has_legacy_key("service", "listen.component");
    components.extend(listen.sections("service"));
    if components.is_empty() {
        root.warn_at_key(
            "listen",
            "there is no [[listen.component]]: no component can connect",
        );
    }
    // Addresses are checked for conflicts even if the rest of a listener is invalid.
    let mut reserve = |section: &mut Section<'_>, name| {
        let address = read_address(section)?;
        let reuse_port = section.optional("reuse_port", boolean).unwrap_or(false);
        let at = section.offset_of("port");
        addresses.add(address, reuse_port, name, at, section.diagnostics());
        Some(address)
    };
    let (mut listeners, mut servers) = (Vec::new(), Vec::new());
    for mut section in components {
        let address = reserve(&mut section, "[[listen.component]]");
        if needs_secret && !section.keys().iter().any(|it| it.starts_with("password")) {
            let message = "missing: set password, password_file, password_env, or a table \
                           [listen.component.passwords]";
            section.error_at_key("password", message);
        }
        listeners.extend(ComponentListener::read(section, address, rules, shapers));
    }
    for mut section in listen.sections("s2s") {
        let address = reserve(&mut section, "[[listen.s2s]]");
        servers.extend(ServerListener::read(
            section,
            address,
            shapers,
            s2s.certificates.as_ref(),
            &s2s.legacy,
        ));
    }
    // As in MongooseIM on Linux, `[::]` also accepts IPv4, unless another section uses that port
    // for IPv4.
    let components = listeners.iter_mut().map(|listener| &mut listener.config);
    for config in components.chain(servers.iter_mut().map(|listener| &mut listener.config)) {
        config.ipv6_only = addresses.has_ipv4_on(config.address.port());
    }
    mongooseim::skip_listeners(&mut listen);
    listen.finish();
    (listeners, servers)
}

/// All addresses that the file listens on, collected to detect conflicts.
#[derive(Debug, Default)]
struct ListenAddresses(Vec<ListenAddress>);

#[derive(Debug)]
struct ListenAddress {
    address: SocketAddr,
    section: &'static str,
    reuse_port: bool,
    /// Byte offset in the file. `None`: the address is a default.
    at: Option<usize>,
}

impl ListenAddresses {
    /// Adds an address of the section `name`, at byte `at`, and reports any conflict.
    ///
    /// Two addresses with `reuse_port` may overlap, as `0.0.0.0` and `127.0.0.1` do, and the kernel
    /// prefers the more specific one. An exact duplicate is still an error, as in MongooseIM,
    /// because the kernel would pick one of the listeners at random.
    fn add(
        &mut self,
        address: SocketAddr,
        reuse_port: bool,
        name: &'static str,
        at: Option<usize>,
        diagnostics: &Diagnostics,
    ) {
        let new = ListenAddress {
            address,
            section: name,
            reuse_port,
            at,
        };
        let taken = self.0.iter().find(|other| other.collides_with(&new));
        if let Some(other) = taken {
            let location = match other.at {
                Some(at) => format!("line {}", diagnostics.line(at)),
                None => "the default".to_owned(),
            };
            let message = format!(
                "{} listens on {}, and so does {} on {} ({location})",
                new.section, new.address, other.section, other.address
            );
            diagnostics.error(new.at, message);
        }
        self.0.push(new);
    }

    /// Whether any IPv4 address uses `port`.
    fn has_ipv4_on(&self, port: u16) -> bool {
        let mut addresses = self.0.iter().map(|it| it.address);
        addresses.any(|address| address.is_ipv4() && address.port() == port)
    }
}

impl ListenAddress {
    fn collides_with(&self, other: &Self) -> bool {
        match self.reuse_port && other.reuse_port {
            true => self.address == other.address,
            false => overlap(self.address, other.address),
        }
    }
}

fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let same_ip = a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified();
    a.port() == b.port() && a.is_ipv4() == b.is_ipv4() && same_ip
}
