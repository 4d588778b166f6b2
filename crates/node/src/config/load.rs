use std::ops::Range;
use std::path::{Path, PathBuf};

use switchyard_listener::Domain;
use switchyard_listener::tls::Certificates;
use toml::de::DeTable;

use super::listen::{AccessRules, Acl, Shapers};
use super::reading::{
    Environment, FileChange, Problems, Section, Snapshot, Value, Variables, quote_variables,
};
use super::sockets::Sockets;
use super::{
    Api, Changes, Cluster, ComponentListener, Config, ConfigError, Disco, General, Http, Log, Node,
    Registry, RoutingModule, ServerListener, Uplink, mongooseim, s2s, waiting,
};

/// A configuration and what should be said about it.
#[derive(Debug)]
pub(crate) struct Loaded {
    /// The configuration.
    pub(crate) config: Config,
    /// `FILE:LINE: message`, in the order of lines.
    pub(crate) warnings: Vec<String>,
}

/// Why there is no configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    /// The file cannot be read.
    #[error("cannot read {}: {error}", file.display())]
    Unreadable {
        /// The file as the operator named it.
        file: PathBuf,
        /// Why.
        error: std::io::Error,
    },
    /// The file is wrong.
    #[error(transparent)]
    Invalid(#[from] ConfigError),
}

const SKIPPED: &str = "it is MongooseIM's, and a component router has no use for it";

/// Reads and validates `file`.
///
/// # Errors
///
/// When it cannot be read, or with everything that is wrong with it.
pub(crate) fn load(file: &Path) -> Result<Loaded, LoadError> {
    load_for(file, None)
}

/// As [`load`], for a node that runs: what needs a restart is as in `running`. Says what differs.
pub(crate) fn reload(file: &Path, running: &Config) -> Result<(Loaded, Changes), LoadError> {
    let mut loaded = load_for(file, Some(&running.general.hosts))?;
    let changes = Changes::between(running, &loaded.config);
    loaded.config.keep_what_needs_a_restart(running);
    Ok((loaded, changes))
}

/// `running` with `changes` to its TLS files. Neither `file` nor any secret file is read again.
pub(crate) fn renew(
    file: &Path,
    running: &Config,
    changes: &[FileChange],
) -> Result<Config, ConfigError> {
    let (snapshot, hosts) = (running.snapshot.with(changes), &running.general.hosts);
    let mut loaded = parse_snapshot(file, snapshot, Some(hosts), &|name| std::env::var_os(name))?;
    loaded.config.keep_what_needs_a_restart(running);
    Ok(loaded.config)
}

/// Rules about hosted domains are about those that are `served`, whatever the file says by now.
fn load_for(file: &Path, served: Option<&[Domain]>) -> Result<Loaded, LoadError> {
    let unreadable = |error| LoadError::Unreadable {
        file: file.to_owned(),
        error,
    };
    let text = std::fs::read_to_string(file).map_err(unreadable)?;
    Ok(parse_with(file, &text, served, &|name| {
        std::env::var_os(name)
    })?)
}

/// Validates `text`, the text of `file`.
pub(crate) fn parse(file: &Path, text: &str) -> Result<Loaded, ConfigError> {
    parse_with(file, text, None, &|name| std::env::var_os(name))
}

/// As [`parse`], with the variables of `environment`.
pub(super) fn parse_with(
    file: &Path,
    text: &str,
    served: Option<&[Domain]>,
    environment: Environment<'_>,
) -> Result<Loaded, ConfigError> {
    parse_snapshot(file, Snapshot::new(text), served, environment)
}

fn parse_snapshot(
    file: &Path,
    snapshot: Snapshot,
    served: Option<&[Domain]>,
    environment: Environment<'_>,
) -> Result<Loaded, ConfigError> {
    let text = &*snapshot.text();
    let problems = Problems::new(file, snapshot);
    let toml = quote_variables(text);
    let (table, syntax_errors) = DeTable::parse_recoverable(&toml);
    let variables = Variables::new(table.get_ref(), text, environment);
    for error in &syntax_errors {
        match error.span() {
            Some(span) => problems.error(Some(span.start), syntax_error(error, text, span)),
            // Such as tables within tables without end.
            None => problems.error(
                None,
                format!("the TOML cannot be read: {}", error.message()),
            ),
        }
    }
    // After a syntax error anything may be missing: to complain about that would mislead.
    let config = match syntax_errors.is_empty() {
        true => read(
            Section::root(table.get_ref(), &variables, &problems),
            &problems,
            served,
        ),
        false => None,
    };
    let warnings = problems.finish()?;
    Ok(Loaded {
        config: config.expect("a part that cannot be read has reported why"),
        warnings,
    })
}

/// What the parser has to say, with the key where it leaves out which. It does not quote values, which
/// may be secrets.
fn syntax_error(error: &toml::de::Error, text: &str, span: Range<usize>) -> String {
    let message = error.message();
    // What it took the value for, by the first letter perhaps.
    let guesses = [
        "string values must be quoted",
        "invalid boolean",
        "invalid float",
    ];
    if guesses.iter().any(|guess| message.starts_with(guess))
        && let Some(before) = text.get(..span.start)
        && let Some((key, behind)) = before.lines().last().and_then(|line| line.split_once('='))
    {
        let key = key.trim();
        if text[span.start..]
            .lines()
            .next()
            .is_none_or(|rest| rest.trim().is_empty())
        {
            return format!("{key} has no value");
        }
        if !behind.trim().is_empty() {
            return format!(
                "a value in {key} is neither a number nor true or false: text needs quotes"
            );
        }
        return format!(
            "the value of {key} is neither a number nor true or false: text needs quotes, {key} = \"...\""
        );
    }
    match (message, text.get(span)) {
        ("duplicate key", Some(key)) => format!("{message} {key}"),
        _ => message.to_owned(),
    }
}

fn read(mut root: Section<'_>, problems: &Problems, served: Option<&[Domain]>) -> Option<Config> {
    let mut sockets = Sockets::default();
    let general = root.section("general").map(General::read);
    // A file that is empty, as one that is being written may be for a moment, is no configuration:
    // a reload would close every port.
    let may_lack_name = root.has("listen") && !root.has("cluster");
    let node = Node::read(&mut root, may_lack_name);
    let name = root.section("node").and_then(|mut node| node.value("name"));
    let is_shared = name.is_some_and(Value::has_variables);
    let cluster = root.section("cluster").map(|section| {
        let at = section.place_of("listen");
        let cluster = Cluster::read(
            section,
            node.as_ref().map(|node| node.name.as_str()),
            is_shared,
        )?;
        sockets.add(cluster.listen, false, "[cluster]", at, problems);
        Some(cluster)
    });
    let registry = root.section("registry").map(Registry::read);
    let api_at = root.place_of("api");
    let api = root.section("api").map(Api::read).unwrap_or_default();
    sockets.add(api.listen, false, "[api]", api_at, problems);
    let http_at = root.place_of("http");
    let http = root.section("http").map(Http::read);
    if let Some(http) = &http {
        sockets.add(http.listen, false, "[http]", http_at, problems);
    }
    let log = root.section("log").map(Log::read);
    let waiting = root.section("waiting").map(waiting::read);
    let hosts = general.as_ref().map_or(&[][..], |general| &general.hosts);
    let hosts = served.unwrap_or(hosts);
    let acl = Acl::read(root.section("acl"), hosts);
    let rules = AccessRules::read(root.section("access"), &acl, problems);
    let shapers = Shapers::read(root.section("shaper"));
    let s2s = read_s2s(&mut root, problems);
    if let (Some(general), Some(Some(_))) = (&general, &s2s)
        && !general.routing_modules.contains(&RoutingModule::S2s)
    {
        let message = "general.routing_modules leaves out \"ejabberd_s2s\": components cannot write to other servers, \
                       nor answer them";
        problems.warning(root.place_of("general"), message);
    }
    let certificates = s2s.as_ref().map(|s2s| {
        let s2s = s2s.as_ref();
        s2s.map_or_else(Certificates::default, |s2s| s2s.certificates.clone())
    });
    let parts = Parts {
        rules: &rules,
        shapers: &shapers,
        certificates,
    };
    let (listeners, servers) = read_listeners(&mut root, &parts, &mut sockets, problems);
    let own = listeners.iter().map(|listener| listener.config.address);
    let uplinks = Uplink::read_all(&mut root, hosts, &own.collect::<Vec<_>>());
    acl.warn_of_what_is_left_out(problems);
    let disco = read_modules(&mut root);
    root.skip(mongooseim::SECTIONS, SKIPPED);
    root.finish();
    let cluster = match cluster {
        Some(cluster) => Some(cluster?),
        None => None,
    };
    Some(Config {
        general: general.unwrap_or_default(),
        log: log.unwrap_or_default(),
        node: node?,
        cluster,
        registry: registry.unwrap_or_default(),
        api,
        http,
        waiting: waiting.unwrap_or_default(),
        listeners,
        s2s: s2s?.map(|s2s| s2s.settings),
        servers,
        uplinks,
        disco,
        certificates: problems.certificates(),
        snapshot: problems.snapshot().clone().into(),
    })
}

/// `[s2s]`, as it is by default if there is a port for servers alone; `None`: it is wrong, and that has been reported.
fn read_s2s(root: &mut Section<'_>, problems: &Problems) -> Option<Option<s2s::Read>> {
    if root.has("s2s") {
        return root.section("s2s").and_then(s2s::read).map(Some);
    }
    let mut listen = root.section("listen");
    match listen.as_mut().is_some_and(|listen| listen.has("s2s")) {
        true => s2s::read(Section::root(
            &DeTable::new(),
            &Variables::default(),
            problems,
        ))
        .map(Some),
        false => Some(None),
    }
}

/// What the sections of listeners refer to.
struct Parts<'a> {
    rules: &'a AccessRules<'a>,
    shapers: &'a Shapers<'a>,
    /// `s2s.certfiles`; `None`: they are wrong.
    certificates: Option<Certificates>,
}

/// `[listen]`. A listener that is wrong has been reported and is left out.
fn read_listeners(
    root: &mut Section<'_>,
    parts: &Parts<'_>,
    sockets: &mut Sockets,
    problems: &Problems,
) -> (Vec<ComponentListener>, Vec<ServerListener>) {
    let Some(mut listen) = root.section("listen") else {
        root.warn_at_key(
            "listen",
            "there is no [[listen.component]]: no component can connect",
        );
        return Default::default();
    };
    let (mut listeners, mut servers) = (Vec::new(), Vec::new());
    for section in listen.sections("component") {
        let at = section.place_of("port");
        if let Some(listener) = ComponentListener::read(section, parts.rules, parts.shapers) {
            let name = "[[listen.component]]";
            let config = &listener.config;
            sockets.add(config.address, config.reuse_port, name, at, problems);
            listeners.push(listener);
        }
    }
    for section in listen.sections("s2s") {
        let at = section.place_of("port");
        let listener = ServerListener::read(section, parts.shapers, parts.certificates.as_ref());
        if let Some(listener) = listener {
            let config = &listener.config;
            sockets.add(
                config.address,
                config.reuse_port,
                "[[listen.s2s]]",
                at,
                problems,
            );
            servers.push(listener);
        }
    }
    // As MongooseIM on Linux, `[::]` takes IPv4 as well, unless that belongs to something else.
    let components = listeners.iter_mut().map(|listener| &mut listener.config);
    for config in components.chain(servers.iter_mut().map(|listener| &mut listener.config)) {
        config.ipv6_only = sockets.has_ipv4_on(config.address.port());
    }
    listen.refuse_with(
        "service",
        "was the name before MongooseIM 6.4: write [[listen.component]]",
    );
    listen.skip(mongooseim::LISTENERS, SKIPPED);
    listen.finish();
    (listeners, servers)
}

/// `[modules]`.
fn read_modules(root: &mut Section<'_>) -> Disco {
    let Some(mut modules) = root.section("modules") else {
        return Disco::default();
    };
    let disco = modules.section("mod_disco").map(Disco::read);
    modules.skip(mongooseim::MODULES, SKIPPED);
    modules.finish();
    disco.unwrap_or_default()
}
