//! `switchyard connect`: keeps components connected while nodes restart or fail.

mod copy;
mod executable;
mod helper;
mod members;
mod monitoring;
mod process_group;
mod signals;
mod watchdog;

use std::ffi::OsString;
use std::future::pending;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use sd_notify::NotifyState;
use switchyard_listener::system::{TcpListener, simulator};
use switchyard_listener::tls::rustls::ClientConfig;
use switchyard_listener::tls::server_name;
use switchyard_listener::{Connector, ConnectorConfig, Domain, NodeAddress, Program, SecretSource};
use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;

use self::helper::Helper;
use self::process_group::ProcessGroup;
use self::signals::ForwardedSignals;
use super::exit::CommandError;
use crate::admin::http::HttpServer;
use crate::config::{HostPort, LogFormat, read_secret_file};
use crate::process::{ProcessRuntime, notify_service_manager};
use crate::serve::{Signals, raise_file_limit, send_keep_alives};
use crate::tls::CaFile;
use crate::{allocator, logging};

/// The exit code of a shell whose command cannot start.
const CANNOT_EXECUTE: i32 = 127;
const MAX_HTTP_CONNECTIONS: usize = 8;

/// Arguments of `connect`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ConnectArgs {
    /// IP address and port for components
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:5347", value_parser = parse_listen)]
    listen: SocketAddr,
    /// File with a component's secret; repeat it for components with different secrets. Changes need no restart
    #[arg(long = "password-file", value_name = "FILE", required = true)]
    password_files: Vec<PathBuf>,
    /// Component listener of a node; repeat it in order of preference. A name may have several addresses
    #[arg(long = "node", value_name = "HOST:PORT", required = true, num_args = 1.., value_delimiter = ',', value_parser = parse_node)]
    nodes: Vec<HostPort>,
    /// Require TLS, and verify each node's certificate against its HOST with the CAs in this PEM file
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Keep a component connected for this long while no node is available. A command must connect within this time
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
    timeout: u64,
    /// Serve /healthz, /readyz and /metrics on this IP address and port, such as 127.0.0.1:7392
    #[arg(long, value_name = "ADDR", value_parser = parse_http)]
    pub(super) http: Option<SocketAddr>,
    /// Format of the connector's own log lines; json and logfmt include the event names
    #[arg(
        long,
        value_name = "FORMAT",
        value_enum,
        default_value_t,
        ignore_case = true
    )]
    log_format: LogFormat,
    /// Copy this binary to DIR/switchyard and exit, so that a gateway's container can run it from a shared volume
    #[arg(long, value_name = "DIR", exclusive = true)]
    copy_to: Option<PathBuf>,
    /// Domain that COMMAND serves
    #[arg(long, value_name = "DOMAIN", requires = "command")]
    domain: Option<Domain>,
    /// Run this component, but only while its instance takes traffic
    #[arg(last = true, value_name = "COMMAND", requires = "domain")]
    command: Vec<OsString>,
}

fn parse_listen(text: &str) -> Result<SocketAddr, &'static str> {
    socket_address(text).ok_or("expected an IP address and a port, such as 127.0.0.1:5347")
}

fn parse_http(text: &str) -> Result<SocketAddr, &'static str> {
    socket_address(text).ok_or("expected an IP address and a port, such as 127.0.0.1:7392")
}

fn socket_address(text: &str) -> Option<SocketAddr> {
    text.replacen("localhost:", "127.0.0.1:", 1).parse().ok()
}

fn parse_node(text: &str) -> Result<HostPort, String> {
    text.parse().map_err(|error| {
        let example = HostPort::with_default_port(text, 8888);
        let example =
            example.map_or_else(|_| "node1.internal:8888".to_owned(), |it| it.to_string());
        format!("{error}; give the port of a node's component listener, such as {example}")
    })
}

/// Serves components until SIGTERM or SIGINT.
pub(crate) fn run(args: &ConnectArgs) -> Result<(), CommandError> {
    if let Some(dir) = &args.copy_to {
        return copy::executable_to(dir)
            .with_context(|| format!("--copy-to needs a writable directory: {}", dir.display()))
            .map_err(CommandError::Option);
    }
    logging::init_default(args.log_format).context("cannot start logging")?;
    match Helper::of_this_process().zip(args.domain.as_ref()) {
        Some((Helper::Exec, domain)) => {
            let Err(error) = helper::exec(&args.command);
            tracing::error!(
                event = "command_start_failed",
                %domain, error = %format_args!("{error:#}"),
                "Cannot start the command: giving up the role"
            );
            std::process::exit(CANNOT_EXECUTE);
        }
        Some((Helper::Watchdog, domain)) => {
            return block_on(watchdog::run(domain, || configure(args).ok()));
        }
        None => {}
    }
    let config = configure(args).map_err(CommandError::Option)?;
    // A command would inherit the limit.
    if args.domain.is_none() {
        raise_file_limit();
    }
    allocator::start_purging().context("cannot start the thread that releases memory")?;
    block_on(serve(config, args))
}

/// Tries the nodes, CA and secrets in `args` once, and fails with what `/readyz` would report of
/// them. Registers nothing.
pub(super) fn check_nodes(args: &ConnectArgs) -> Result<(), CommandError> {
    let mut config = configure(args)?;
    // The running connector has the port.
    config.listen.set_port(0);
    block_on(async {
        let connector = Connector::bind(config).context("cannot open a socket")?;
        tokio::select! {
            never = connector.checks(args.domain.clone()) => match never {},
            outcome = monitoring::first_check(connector.status()) => outcome,
        }
    })
}

fn block_on(task: impl Future<Output = anyhow::Result<()>>) -> Result<(), CommandError> {
    let runtime = ProcessRuntime::start(&mut Builder::new_current_thread())?;
    let served = runtime.block_on(task);
    // A DNS lookup may still be blocked.
    runtime.shut_down(Duration::ZERO);
    Ok(served?)
}

async fn serve(config: ConnectorConfig, args: &ConnectArgs) -> anyhow::Result<()> {
    let mut signals = Signals::install()?;
    let forwarded = ForwardedSignals::install().context("cannot handle signals")?;
    let listen = config.listen;
    let connector = Connector::bind(config).map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::AddrInUse => {
                "; choose another port with --listen (the default, 5347, is also Prosody's)"
            }
            _ => "",
        };
        anyhow!("cannot listen on {listen}: {error}{advice}")
    })?;
    let http = match args.http {
        Some(address) => Some(bind_http(address).await?),
        None => None,
    };
    let command = args.domain.clone().map(|domain| {
        let group = program(args, &domain, forwarded);
        group.map(|group| (domain, group))
    });
    let command = command.transpose().context("cannot start the watchdog")?;
    tracing::info!(
        event = "connector_listening",
        address = %connector.local_addr().unwrap_or(listen), version = %crate::version::VERSION,
        "Listening for components"
    );
    let _without_systemd = notify_service_manager(&[NotifyState::Ready]);
    let stop = CancellationToken::new();
    let (status, checks) = (connector.status(), connector.checks(args.domain.clone()));
    let monitoring = async {
        let Some(http) = http else {
            return pending().await;
        };
        let (state, never) = (monitoring::http_state(status), CancellationToken::new());
        http.serve(state, MAX_HTTP_CONNECTIONS, never).await
    };
    let serving = async {
        match command {
            Some((domain, group)) => connector.supervise(domain, group, stop.clone()).await,
            None => connector.serve(stop.clone()).await,
        }
    };
    let stopping = async {
        signals.stop_requested().await;
        stop.cancel();
    };
    tokio::select! {
        _ = async { tokio::join!(serving, stopping) } => Ok(()),
        Err(error) = monitoring => Err(error).context("cannot serve HTTP"),
        never = checks => match never {},
        never = send_keep_alives() => match never {},
    }
}

/// Prepares to run the command, and starts its watchdog.
fn program(
    args: &ConnectArgs,
    domain: &Domain,
    forwarded: ForwardedSignals,
) -> std::io::Result<Box<dyn Program>> {
    let command = args.command.clone();
    let Some(simulator) = simulator() else {
        return Ok(Box::new(ProcessGroup::new(command, forwarded)?));
    };
    let (args, domain) = (args.clone(), domain.clone());
    let release = move |token: &str| {
        let _lease_runs_out = block_on(async {
            watchdog::release(configure(&args)?, &domain, token.to_owned()).await;
            Ok(())
        });
    };
    Ok(simulator.program(&command, Arc::new(release)))
}

async fn bind_http(address: SocketAddr) -> anyhow::Result<HttpServer> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| format!("cannot listen on --http {address}"))?;
    tracing::info!(
        event = "connector_http_listening",
        address = %listener.local_addr().unwrap_or(address),
        "Serving health checks and metrics"
    );
    Ok(HttpServer::new(listener))
}

/// Fails unless the file is usable now.
fn secret_source(path: &Path) -> Result<SecretSource, String> {
    let path = path.to_owned();
    let source: SecretSource = Box::new(move || match read_secret_file(&path) {
        Ok((secret, _mode)) => Ok(secret),
        // The path is not shown, because it may be the secret by mistake.
        Err(error) => Err(error.to_string()),
    });
    source().map(|_| source)
}

fn configure(args: &ConnectArgs) -> anyhow::Result<ConnectorConfig> {
    let mut secrets = args.password_files.iter().zip(1..).map(|(path, number)| {
        secret_source(path).map_err(|error| match args.password_files.len() {
            1 => anyhow!("--password-file: {error}"),
            _ => anyhow!("--password-file number {number}: {error}"),
        })
    });
    let secret = secrets.next().context("--password-file is missing")??;
    let more_secrets = secrets.collect::<Result<_, _>>()?;
    let ca = args
        .ca
        .as_deref()
        .map(|path| CaFile::client(path).with_context(|| format!("--ca {}", path.display())));
    let tls = ca.transpose()?;
    let nodes = args.nodes.iter().map(|node| {
        node_address(node, tls.as_ref(), args).with_context(|| format!("--node {node}"))
    });
    let mut config = ConnectorConfig::new(args.listen, nodes.collect::<Result<_, _>>()?, secret);
    config.more_secrets = more_secrets;
    config.timeout = Duration::from_secs(args.timeout);
    Ok(config)
}

fn node_address(
    node: &HostPort,
    tls: Option<&Arc<ClientConfig>>,
    args: &ConnectArgs,
) -> anyhow::Result<NodeAddress> {
    let is_own = node.host() == args.listen.ip().to_string() && node.port() == args.listen.port();
    anyhow::ensure!(!is_own, "this is the connector's own --listen address");
    let mut address = NodeAddress::new(node.host(), node.port());
    if let Some(tls) = tls {
        let host = match address.host.contains(':') {
            true => format!("[{}]", address.host),
            false => address.host.trim_end_matches('.').to_owned(),
        };
        let name = server_name(&host).context("no certificate can have this name")?;
        address.tls = Some((Arc::clone(tls), name));
    }
    Ok(address)
}
