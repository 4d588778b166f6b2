//! `switchyard connect`: keeps components connected while nodes restart or fail.

mod helper;
mod members;
mod process_group;
mod signals;
mod watchdog;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use sd_notify::NotifyState;
use switchyard_listener::tls::rustls::ClientConfig;
use switchyard_listener::tls::server_name;
use switchyard_listener::{Connector, ConnectorConfig, Domain, NodeAddress, SecretSource};
use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;

use self::helper::Helper;
use self::process_group::ProcessGroup;
use self::signals::ForwardedSignals;
use super::exit::CommandError;
use crate::config::{HostPort, read_secret_file};
use crate::serve::{Signals, raise_file_limit, send_keep_alives};
use crate::tls::CaFile;
use crate::{allocator, logging};

/// The exit code of a shell whose command cannot start.
const CANNOT_EXECUTE: i32 = 127;

/// Arguments of `connect`.
#[derive(Debug, clap::Args)]
pub(crate) struct ConnectArgs {
    /// IP address and port for components
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:5347", value_parser = parse_listen)]
    listen: SocketAddr,
    /// File with the components' secret; read again for each component that connects
    #[arg(long, value_name = "FILE")]
    password_file: PathBuf,
    /// Component listener of a node; repeat it in order of preference. A name may have several addresses
    #[arg(long = "node", value_name = "HOST:PORT", required = true, num_args = 1.., value_delimiter = ',')]
    nodes: Vec<HostPort>,
    /// Require TLS, and verify each node's certificate against its HOST with the CAs in this PEM file
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Keep a component connected for this long while no node is available. A command must connect within this time
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
    timeout: u64,
    /// Domain that COMMAND serves
    #[arg(long, value_name = "DOMAIN", requires = "command")]
    domain: Option<Domain>,
    /// Run this component, but only while its instance takes traffic
    #[arg(last = true, value_name = "COMMAND", requires = "domain")]
    command: Vec<OsString>,
}

fn parse_listen(text: &str) -> Result<SocketAddr, &'static str> {
    let parsed = text.replacen("localhost:", "127.0.0.1:", 1).parse();
    parsed.map_err(|_| "expected an IP address and a port, such as 127.0.0.1:5347")
}

/// Serves components until SIGTERM or SIGINT.
pub(crate) fn run(args: &ConnectArgs) -> Result<(), CommandError> {
    logging::init_default().context("cannot start logging")?;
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

fn block_on(task: impl Future<Output = anyhow::Result<()>>) -> Result<(), CommandError> {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let served = runtime.block_on(task);
    // A DNS lookup may still be blocked.
    runtime.shutdown_background();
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
    let command = args.domain.clone().map(|domain| {
        let group = ProcessGroup::new(args.command.clone(), forwarded);
        group.map(|group| (domain, group))
    });
    let command = command.transpose().context("cannot start the watchdog")?;
    tracing::info!(
        event = "connector_listening",
        address = %connector.local_addr().unwrap_or(listen), version = %crate::version::VERSION,
        "Listening for components"
    );
    let _without_systemd = sd_notify::notify(&[NotifyState::Ready]);
    let stop = CancellationToken::new();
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
        never = send_keep_alives() => match never {},
    }
}

fn configure(args: &ConnectArgs) -> anyhow::Result<ConnectorConfig> {
    let path = args.password_file.clone();
    let secret: SecretSource = Box::new(move || match read_secret_file(&path) {
        Ok((secret, _mode)) => Ok(secret),
        // The path is not shown, because it may be the secret by mistake.
        Err(error) => Err(error.to_string()),
    });
    secret().map_err(|error| anyhow!("--password-file: {error}"))?;
    let ca = args
        .ca
        .as_deref()
        .map(|path| CaFile::client(path).with_context(|| format!("--ca {}", path.display())));
    let tls = ca.transpose()?;
    let nodes = args.nodes.iter().map(|node| {
        node_address(node, tls.as_ref(), args).with_context(|| format!("--node {node}"))
    });
    let mut config = ConnectorConfig::new(args.listen, nodes.collect::<Result<_, _>>()?, secret);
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
