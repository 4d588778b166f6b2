//! The commands and their options. The doc comments on these types are the `--help` text, the man
//! pages and `docs/reference/commands.md`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use switchyard_listener::Domain;
use switchyard_listener::jid::JidError;

use super::api_client::{ApiAddress, parse_address};
use super::connect::ConnectArgs;
use super::examples;
use crate::admin::overview::Column;
use crate::config::{DEFAULT_API_LISTEN, DEFAULT_HTTP_LISTEN, HostPort, is_name};
use crate::telemetry::trace::JidPattern;

/// A cluster of routers for XMPP components (XEP-0114).
#[derive(Debug, Parser)]
#[command(name = "switchyard", version = crate::version::VERSION_AND_COMMIT)]
pub(crate) struct Args {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// One command of the command line.
#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Validate a configuration file and print the resulting settings
    #[command(after_help = examples::CHECK_CONFIG)]
    CheckConfig(CheckConfigArgs),
    /// Show cluster status or change membership
    #[command(subcommand, after_help = examples::CLUSTER)]
    Cluster(ClusterCommand),
    /// Print a shell completion script
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// List connected components and their state, or drain or disconnect one
    #[command(after_help = examples::COMPONENTS)]
    Components(ComponentsArgs),
    /// Keep local components connected while nodes restart or fail
    ///
    /// Run it on the component's machine, and point the component at --listen with its usual secret. The connector keeps
    /// the component's socket open and resumes its instance on another node.
    ///
    /// Only one copy of COMMAND runs at a time, unless the nodes' files set another balance for its domain.
    #[command(after_help = examples::CONNECT)]
    Connect(ConnectArgs),
    /// Run three nodes on this machine, and kill one while two components exchange messages
    Demo(DemoArgs),
    /// List connections, takeovers, drains, hung copies, uplink gaps and node losses, with their causes
    ///
    /// Any node has the whole cluster's last 1000 events, also after a restart. Example: switchyard events --domain
    /// irc.chat.example
    Events(EventsArgs),
    /// Check whether a node is ready; exits 0 if it is, 1 if not
    #[command(after_help = examples::HEALTH)]
    Health(HealthArgs),
    /// Write a man page for each command
    ManPages {
        /// Output directory, such as /usr/local/share/man/man1
        dir: PathBuf,
    },
    /// Inspect and test federation with other XMPP servers
    #[command(subcommand)]
    S2s(S2sCommand),
    /// Run a node
    #[command(after_help = examples::SERVE)]
    Serve(ServeArgs),
    /// Show whether each component works; exits 1 if a configured one is down
    Status(ApiArgs),
    /// Show live traffic, slow or flooding components, and cluster problems
    #[command(after_help = examples::TOP)]
    Top(TopArgs),
    /// Trace stanzas through the cluster, with the time and outcome of each step
    #[command(after_help = examples::TRACE)]
    Trace(TraceArgs),
}

/// Arguments of `check-config`.
#[derive(Debug, clap::Args)]
pub(crate) struct CheckConfigArgs {
    /// The configuration file [default: /etc/switchyard/switchyard.toml, with the variables of /etc/default/switchyard]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// One command of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Add a waiting node to the cluster as a learner (non-voting member)
    Add(AddArgs),
    /// Print the CA of the cluster secret, for "connect --ca" and other clients
    Ca(CaArgs),
    /// Create a CA and certificate files for cluster.tls, as an alternative to a cluster secret
    Certs(CertsArgs),
    /// Take a node out of service until it is undrained or restarted; it remains a member
    Drain(NodeArgs),
    /// Promote a learner to voter
    Promote(NodeArgs),
    /// Start a new cluster from this stopped node after a permanent loss of quorum
    ///
    /// Run it on the machine of one surviving node, as the service user, while that node is stopped. It prints its plan
    /// and asks for confirmation before it changes anything. Nothing is deleted.
    Recover(RecoverArgs),
    /// Remove a node permanently; it can rejoin only with an empty data directory
    Remove(NodeArgs),
    /// Print a new cluster secret, for cluster.secret_file
    Secret,
    /// Show nodes, versions and problems; exits 1 if there is a problem
    Status(ApiArgs),
    /// Put a drained node back into service
    Undrain(NodeArgs),
}

/// Arguments of `cluster add`.
#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// The new node's node.name
    #[arg(value_name = "NODE")]
    pub(crate) node: String,
    /// The new node's cluster.advertise
    #[arg(value_name = "HOST:PORT")]
    pub(crate) address: HostPort,
    /// Whom to ask, and how to print
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Arguments of commands that change one node of the cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// The node, by name or id
    #[arg(value_name = "NODE")]
    pub(crate) node: String,
    /// Whom to ask, and how to print
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Arguments of `cluster recover`.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// The configuration file of the surviving node
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// Arguments of `cluster ca`.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct CaArgs {
    /// File with the cluster secret; repeat it for the new and the old one
    #[arg(long = "secret-file", value_name = "FILE")]
    pub(crate) secret_files: Vec<PathBuf>,
    /// Use the secrets that this configuration file names
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// Arguments of `cluster certs`.
#[derive(Debug, clap::Args)]
pub(crate) struct CertsArgs {
    /// Directory for ca.pem, ca.key, and a .pem and a .key for each certificate
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Issue a certificate for this node.name, unless one exists; repeatable
    #[arg(long = "node", value_name = "NAME", required = true, value_parser = parse_node_name)]
    pub(crate) nodes: Vec<String>,
    /// A DNS name or IP address at which clients of the API reach these nodes, besides localhost
    #[arg(long = "host", value_name = "HOST")]
    pub(crate) hosts: Vec<String>,
    /// Certificate lifetime in days
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub(crate) days: u32,
}

/// Reads a `node.name` that a certificate can carry.
fn parse_node_name(text: &str) -> Result<String, String> {
    match is_name(text) {
        true => Ok(text.to_owned()),
        false => Err("expected 1 to 63 letters, digits, hyphens, underscores and dots".to_owned()),
    }
}

/// Arguments of commands that ask a node.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct ApiArgs {
    /// API address of any node: HOST, HOST:PORT or https://HOST:PORT. A list (A,B,C), and a name's addresses, are tried in order
    /// [default: 127.0.0.1:7381]
    #[arg(long, value_name = "ADDR", env = "SWITCHYARD_API", value_parser = parse_api, value_delimiter = ',')]
    pub(crate) api: Vec<ApiAddress>,
    /// CA certificate that verifies the node (PEM; https only)
    #[arg(long, value_name = "FILE", env = "SWITCHYARD_CACERT")]
    pub(crate) cacert: Option<PathBuf>,
    /// Client certificate (PEM; https only)
    #[arg(long, value_name = "FILE", env = "SWITCHYARD_CERT", requires = "key")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, value_name = "FILE", env = "SWITCHYARD_KEY", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// File with an API token. Outside loopback, --api must say https:// or http://
    /// [default: the token in SWITCHYARD_TOKEN, or a local node's api.token]
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Read omitted options from this configuration file of a local node
    /// [default: /etc/switchyard/switchyard.toml, if it is readable, --api is not given and the default
    /// address alone does not work]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Arguments of `components`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ComponentsArgs {
    /// What to do in place of listing them.
    #[command(subcommand)]
    pub(crate) command: Option<ComponentsCommand>,
    /// Show only this domain, in detail, with its latest disconnects and bounces
    #[arg(long, value_name = "DOMAIN")]
    pub(crate) domain: Option<Domain>,
    /// Show only components connected to this node
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Confirm with the leader that the list is up to date
    #[arg(long)]
    pub(crate) linearizable: bool,
    /// Whom to ask, and how to print
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// One command of `components`.
#[derive(Debug, Subcommand)]
pub(crate) enum ComponentsCommand {
    /// Disconnect a component; it may reconnect, and its stanzas are queued as during a restart
    Disconnect(Box<DisconnectArgs>),
    /// Stop new traffic to one instance, wait for its iq responses, then disconnect it
    Drain(Box<DrainInstanceArgs>),
    /// Forget a domain whose component has left, or which is reserved because a server sent from it
    Release(Box<ReleaseArgs>),
}

/// Arguments of `components release`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReleaseArgs {
    /// The domain
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: Domain,
    /// The node to query, and the output format
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Arguments of `components drain`.
#[derive(Debug, clap::Args)]
pub(crate) struct DrainInstanceArgs {
    /// The component
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: Domain,
    /// The instance, as "switchyard components" lists it
    #[arg(long, value_name = "ID")]
    pub(crate) instance: String,
    /// Disconnect it after this many seconds, even if responses are outstanding
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub(crate) seconds: u32,
    /// The node to query, and the output format
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Arguments of `components disconnect`.
#[derive(Debug, clap::Args)]
pub(crate) struct DisconnectArgs {
    /// The component
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: Domain,
    /// Only its connection to this node [default: all nodes]
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Whom to ask, and how to print
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Arguments of `events`.
#[derive(Debug, clap::Args)]
pub(crate) struct EventsArgs {
    /// Show only the events of this domain
    #[arg(long, value_name = "DOMAIN")]
    pub(crate) domain: Option<Domain>,
    /// Whom to ask, and how to print
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Arguments of `trace`.
#[derive(Debug, clap::Args)]
pub(crate) struct TraceArgs {
    /// The sender: a domain, bare JID or full JID [default: any]
    #[arg(long, value_name = "JID", value_parser = parse_jid)]
    pub(crate) from: Option<String>,
    /// The recipient: a domain, bare JID or full JID [default: any]
    #[arg(long, value_name = "JID", value_parser = parse_jid)]
    pub(crate) to: Option<String>,
    /// Only stanzas with this id
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
    /// Also trace the reverse direction; bounces are always shown
    #[arg(long)]
    pub(crate) both: bool,
    /// Stop after N seconds
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub(crate) seconds: u32,
    /// Show stanza contents; needs the admin role and is logged by the node
    #[arg(long)]
    pub(crate) payload: bool,
    /// Whom to ask, and how to print
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

fn parse_jid(text: &str) -> Result<String, JidError> {
    text.parse::<JidPattern>().map(|_| text.to_owned())
}

/// Arguments of `top`.
#[derive(Debug, clap::Args)]
pub(crate) struct TopArgs {
    /// The column to sort by
    #[arg(
        long,
        value_name = "COLUMN",
        value_enum,
        ignore_case = true,
        default_value_t
    )]
    pub(crate) sort: Column,
    /// Reverse the sort order
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Only connections with these words in their name, kind, node, state or address
    #[arg(long, value_name = "WORDS")]
    pub(crate) search: Option<String>,
    /// Print once and exit; the default with --json or without a terminal
    #[arg(long)]
    pub(crate) once: bool,
    /// Whom to ask, and how to print
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Arguments of `demo`.
#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// Stop after N seconds; exit with 0 only if both components stayed connected and no message was lost, repeated or reordered
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) seconds: Option<u64>,
}

/// Arguments of `health`.
#[derive(Debug, clap::Args)]
pub(crate) struct HealthArgs {
    /// Read the address from the node's configuration file
    #[arg(long, value_name = "FILE", conflicts_with = "http")]
    pub(crate) config: Option<PathBuf>,
    /// HTTP address of the node: HOST, HOST:PORT or a URL. With a list (A,B,C), one ready node is enough
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7391", value_parser = parse_http, value_delimiter = ',')]
    pub(crate) http: Vec<ApiAddress>,
    /// Check this domain instead of the node: fail if the status command shows it as down
    #[arg(long, value_name = "DOMAIN")]
    pub(crate) domain: Option<Domain>,
    /// Check the node or connector that runs in this container. --config and --http apply only if there is none
    #[arg(long)]
    pub(crate) container: bool,
}

fn parse_api(text: &str) -> Result<ApiAddress, String> {
    parse_address(text, DEFAULT_API_LISTEN.port())
}

fn parse_http(text: &str) -> Result<ApiAddress, String> {
    parse_address(text.trim_end_matches("/readyz"), DEFAULT_HTTP_LISTEN.port())
}

/// One command of `s2s`.
#[derive(Debug, Subcommand)]
pub(crate) enum S2sCommand {
    /// List incoming and outgoing s2s streams, and connection failures
    Status(S2sStatusArgs),
    /// Test DNS, TLS and authentication with a remote domain and suggest fixes; exits 1 on failure
    Test(S2sTestArgs),
}

/// Arguments of `s2s status`.
#[derive(Debug, clap::Args)]
pub(crate) struct S2sStatusArgs {
    /// Only this remote domain
    #[arg(long, value_name = "DOMAIN")]
    pub(crate) domain: Option<Domain>,
    /// Only the streams of this node
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Whom to ask, and how to print
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Arguments of `s2s test`.
#[derive(Debug, clap::Args)]
pub(crate) struct S2sTestArgs {
    /// Remote domain
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: Domain,
    /// Local domain to test from: a component, or one of general.hosts [default: any of them]
    #[arg(long, value_name = "DOMAIN")]
    pub(crate) from: Option<Domain>,
    /// The node that tries it, and how to print
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Arguments of `serve`.
#[derive(Debug, clap::Args)]
pub(crate) struct ServeArgs {
    /// The configuration file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// End when standard input ends, that is when the process that holds its other end does
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

#[cfg(test)]
mod tests {
    use super::{parse_api, parse_http};

    #[test]
    fn an_address_without_a_port_has_the_default_port_of_its_service() {
        for (given, url) in [
            ("localhost", "http://localhost"),
            (" HTTPS://Node1/", "https://node1"),
            ("127.0.0.1", "http://127.0.0.1"),
            ("::1", "http://[::1]"),
            ("[::1]", "http://[::1]"),
        ] {
            assert_eq!(parse_api(given).unwrap().to_string(), format!("{url}:7381"));
            assert_eq!(
                parse_http(given).unwrap().to_string(),
                format!("{url}:7391")
            );
        }
        for invalid in ["", "7381", "node1:", "node1:0", "ftp://node1"] {
            assert!(
                parse_api(invalid).unwrap_err().ends_with(":7381"),
                "{invalid}"
            );
        }
    }
}
