//! The command line's client for the gRPC API (contract A1), and the runtime that drives it.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use anyhow::anyhow;
use switchyard_listener::system::lookup_host;
use switchyard_listener::{Domain, Secret};
use switchyard_registry::cluster_api::cluster_client::ClusterClient;
use switchyard_registry::cluster_api::{StatusRequest, StatusResponse};
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_registry::registry_api::{Component, ListRequest};
use switchyard_registry::{Connector, Dialer, PeerAddress};
use tokio::runtime::Builder;
use tokio::time::timeout;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::admin::status::proto::status_client::StatusClient;
use crate::admin::status::proto::{DomainsRequest, DomainsResponse};
use crate::admin::traffic::MAX_RESPONSE_BYTES;
use crate::admin::traffic::proto::traffic_client::TrafficClient;
use crate::admin::traffic::proto::{ConnectionsRequest, ConnectionsResponse};
use crate::api_access::{BEARER, OwnerToken};
use crate::config::HostPort;
use crate::events::proto::events_client::EventsClient;
use crate::events::proto::{ListEventsRequest, ListEventsResponse};
use crate::process::{PlainDialer, ProcessRuntime, connect_address};

/// The timeout for connecting and checking readiness, when there are other nodes to try.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Rows per request. This is the maximum that a node returns.
const PAGE_SIZE: u32 = 10_000;

pub(crate) type ApiChannel = InterceptedService<Channel, Bearer>;

/// A connection to the API of one node.
///
/// A call fails with a message for the operator if the node rejects it or does not respond.
#[derive(Debug, Clone)]
pub(crate) struct ApiClient {
    address: ApiAddress,
    channel: ApiChannel,
}

/// The address of a node's API or HTTP port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApiAddress {
    pub(crate) host: HostPort,
    /// `None` if the user wrote none, which means plain text.
    pub(crate) scheme: Option<Scheme>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scheme {
    Http,
    Https,
}

/// The nodes to try, and the token to present.
#[derive(Debug, Clone)]
pub(crate) struct ApiTarget {
    /// In the order in which they are tried.
    pub(crate) nodes: Vec<ApiNode>,
    pub(crate) token: Option<Secret>,
}

/// A node's API address, and the dialer that connects to it.
#[derive(Debug, Clone)]
pub(crate) struct ApiNode {
    pub(crate) address: ApiAddress,
    pub(crate) dialer: Arc<dyn Dialer>,
}

/// Adds the bearer token, if there is one, to every request.
#[derive(Debug, Clone)]
pub(crate) struct Bearer(Option<AsciiMetadataValue>);

/// Rows of the component table.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ComponentListing {
    /// The Raft log index that the rows reflect. The table may change between pages, so this is the
    /// lowest revision of all pages.
    pub(crate) revision: u64,
    /// Sorted by domain, then node.
    pub(crate) components: Vec<Component>,
    /// Instances without a connection, in the same order.
    pub(crate) awaited: Vec<Component>,
}

impl ApiClient {
    /// Connects to the first ready node of `target`, or else to the first that responds. Ready
    /// nodes are preferred, because a partitioned node has stale data.
    ///
    /// # Errors
    ///
    /// Fails if no node responds, with the reason for each.
    pub(crate) async fn connect(target: ApiTarget) -> anyhow::Result<Self> {
        let bearer = Bearer::new(target.token.as_ref())?;
        let mut not_ready = None;
        let mut reasons = String::new();
        for named in &target.nodes {
            let nodes = match named.at_each_address().await {
                Ok(nodes) => nodes,
                Err(error) => {
                    reasons.push_str(&format!("\n  {error}"));
                    continue;
                }
            };
            if let ([_], [node]) = (&target.nodes[..], &nodes[..]) {
                let client = Self::open(node.clone(), bearer).await;
                let client = client
                    .map_err(|error| anyhow!("{error}; is a node running there? see --api"))?;
                return Ok(client.greet(node).await?.0);
            }
            for node in nodes {
                match Self::probe(node, bearer.clone()).await {
                    Ok((client, true)) => return Ok(client),
                    Ok((client, false)) => not_ready = not_ready.or(Some(client)),
                    Err(reason) => reasons.push_str(&format!("\n  {reason}")),
                }
            }
        }
        not_ready.ok_or_else(|| anyhow!("no node in --api is reachable:{reasons}"))
    }

    /// Connects and checks readiness. Connecting alone proves little, because the kernel also
    /// accepts connections for a hung process.
    async fn probe(node: ApiNode, bearer: Bearer) -> anyhow::Result<(Self, bool)> {
        let (address, seconds) = (node.address.clone(), PROBE_TIMEOUT.as_secs());
        let probing = timeout(PROBE_TIMEOUT, async {
            Self::open(node.clone(), bearer).await?.greet(&node).await
        });
        let timed_out = |_| anyhow!("the node at {address} did not answer within {seconds} s");
        probing.await.map_err(timed_out)?
    }

    /// Checks readiness, and continues with the node's own token if this account can read that.
    async fn greet(mut self, node: &ApiNode) -> anyhow::Result<(Self, bool)> {
        let health = self.health().await?;
        if let Some(owner) = OwnerToken::advertised_in(health.metadata())
            && let Ok(called) = lookup_host(&node.address.host.to_string()).await
            && called.into_iter().any(|address| owner.is_for(address))
        {
            // Another account may listen on another address of the name that was called.
            let mut own = node.clone();
            own.address.host = connect_address(owner.address).into();
            let bearer = Bearer::new(Some(&owner.secret))?;
            self.channel = Self::open(own, bearer).await?.channel;
        }
        Ok((self, health.get_ref().status() == ServingStatus::Serving))
    }

    async fn open(node: ApiNode, bearer: Bearer) -> anyhow::Result<Self> {
        let ApiNode { address, dialer } = node;
        let endpoint =
            Endpoint::from_shared(format!("http://{}", address.host))?.timeout(REQUEST_TIMEOUT);
        let server = PeerAddress {
            address: address.host.to_string(),
            name: None,
        };
        let connecting = endpoint.connect_with_connector(Connector::new(dialer, server));
        let channel = connecting.await.map_err(|error| {
            // Only the root cause is useful to an operator.
            let error = anyhow::Error::from(error);
            let reason = error.root_cause();
            anyhow!("cannot reach the API at {address}: {reason}")
        })?;
        Ok(Self {
            address,
            channel: InterceptedService::new(channel, bearer),
        })
    }

    pub(crate) const fn address(&self) -> &ApiAddress {
        &self.address
    }

    /// For a generated client, whose calls go through [`Self::call`].
    pub(crate) fn channel(&self) -> ApiChannel {
        self.channel.clone()
    }

    pub(crate) fn traffic(&self) -> TrafficClient<ApiChannel> {
        TrafficClient::new(self.channel()).max_decoding_message_size(MAX_RESPONSE_BYTES)
    }

    /// Waits for the response to `request`, and words a failure for the operator.
    pub(crate) async fn call<T>(
        &self,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> anyhow::Result<T> {
        let response = request.await.map_err(|status| self.status_error(&status))?;
        Ok(response.into_inner())
    }

    /// Fetches all pages of the rows that match the filters of `request`.
    pub(crate) async fn list(&self, mut request: ListRequest) -> anyhow::Result<ComponentListing> {
        let mut client = RegistryClient::new(self.channel.clone());
        request.page_size = PAGE_SIZE;
        let mut listing = ComponentListing {
            revision: u64::MAX,
            components: Vec::new(),
            awaited: Vec::new(),
        };
        loop {
            let page = self.call(client.list(request.clone())).await?;
            listing.revision = listing.revision.min(page.revision);
            listing.components.extend(page.components);
            listing.awaited.extend(page.awaited);
            if page.next_page_token.is_empty() {
                return Ok(listing);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Lists the connections of the cluster, with their statistics.
    pub(crate) async fn connections(
        &self,
        request: ConnectionsRequest,
    ) -> anyhow::Result<ConnectionsResponse> {
        self.call(self.traffic().connections(request)).await
    }

    /// Lists the events of the cluster, or of one domain.
    pub(crate) async fn events(
        &self,
        domain: Option<&Domain>,
    ) -> anyhow::Result<ListEventsResponse> {
        let domain = domain.map(Domain::to_string);
        let mut client = EventsClient::new(self.channel.clone());
        self.call(client.list(ListEventsRequest { domain })).await
    }

    /// The status of each domain.
    pub(crate) async fn domains(&self, request: DomainsRequest) -> anyhow::Result<DomainsResponse> {
        let mut client =
            StatusClient::new(self.channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES);
        self.call(client.domains(request)).await
    }

    /// The cluster as the node sees it.
    pub(crate) async fn status(&self) -> anyhow::Result<StatusResponse> {
        let mut client = ClusterClient::new(self.channel.clone());
        self.call(client.status(StatusRequest {})).await
    }

    /// Whether the node is ready for components.
    pub(crate) async fn is_serving(&self) -> anyhow::Result<bool> {
        Ok(self.health().await?.get_ref().status() == ServingStatus::Serving)
    }

    async fn health(&self) -> anyhow::Result<Response<HealthCheckResponse>> {
        let mut client = HealthClient::new(self.channel.clone());
        let response = client.check(HealthCheckRequest::default()).await;
        response.map_err(|status| self.status_error(&status))
    }

    pub(crate) fn status_error(&self, status: &Status) -> anyhow::Error {
        if let Code::Unauthenticated
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::NotFound
        | Code::InvalidArgument = status.code()
        {
            return anyhow!("the node at {} refuses: {}", self.address, status.message());
        }
        if status.code() == Code::Unimplemented {
            return anyhow!(
                "the node at {} does not support this request: it runs an older version, or this is not its API port",
                self.address
            );
        }
        let reason = match status.message() {
            "" => status.code().description(),
            message => message,
        };
        // A status with a source is a transport error. One without comes from the node.
        if status.source().is_none() && status.code() == Code::Unavailable {
            return anyhow!("the node at {} is unavailable: {reason}", self.address);
        }
        let hint = match status.code() {
            Code::Unknown | Code::Unavailable | Code::Internal if !self.address.is_tls() => {
                "; if it uses TLS, pass --api https://HOST:PORT"
            }
            _ => "",
        };
        anyhow!(
            "the node at {} did not answer: {reason}{hint}",
            self.address
        )
    }
}

impl ApiNode {
    /// A name stands for one node at each of its addresses, except that `localhost` is one node.
    /// TLS still verifies the name, which the dialer has.
    async fn at_each_address(&self) -> io::Result<Vec<Self>> {
        let found = lookup_host(&self.address.host.to_string()).await?;
        if found.len() == 1 || self.address.host.is_loopback() {
            return Ok(vec![self.clone()]);
        }
        let nodes = found.into_iter().map(|address| {
            let mut node = self.clone();
            node.address.host = address.into();
            node
        });
        Ok(nodes.collect())
    }
}

impl ApiTarget {
    /// Whether any of its nodes responds, ready or not.
    pub(super) async fn responds(&self) -> anyhow::Result<bool> {
        let bearer = Bearer::new(self.token.as_ref())?;
        for node in &self.nodes {
            if ApiClient::probe(node.clone(), bearer.clone()).await.is_ok() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// One node, in plain text and without a token.
    pub(crate) fn plain(host: HostPort) -> Self {
        let address = ApiAddress { host, scheme: None };
        let dialer = Arc::new(PlainDialer);
        Self {
            nodes: vec![ApiNode { address, dialer }],
            token: None,
        }
    }
}

impl ApiAddress {
    pub(crate) fn is_tls(&self) -> bool {
        self.scheme == Some(Scheme::Https)
    }
}

impl From<SocketAddr> for ApiAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            host: address.into(),
            scheme: None,
        }
    }
}

impl fmt::Display for ApiAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_tls() { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.host)
    }
}

impl Bearer {
    fn new(token: Option<&Secret>) -> anyhow::Result<Self> {
        let Some(token) = token else {
            return Ok(Self(None));
        };
        // The parse error does not quote the token. Mark the value, so that `Debug` hides it too.
        let mut value: AsciiMetadataValue = format!("{BEARER}{}", token.expose()).parse()?;
        value.set_sensitive(true);
        Ok(Self(Some(value)))
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", token.clone());
        }
        Ok(request)
    }
}

/// Parses `[http://|https://]HOST[:PORT][/]`.
///
/// # Errors
///
/// Describes the accepted forms.
pub(crate) fn parse_address(text: &str, default_port: u16) -> Result<ApiAddress, String> {
    let text = text.trim().to_ascii_lowercase();
    let (scheme, address) = match text.split_once("://") {
        Some(("https", address)) => (Some(Scheme::Https), address),
        Some(("http", address)) => (Some(Scheme::Http), address),
        _ => (None, &*text),
    };
    let host =
        HostPort::with_default_port(address.trim_end_matches('/'), default_port).map_err(|_| {
            format!(
                "expected HOST, HOST:PORT or a URL without a path, such as localhost:{default_port}"
            )
        })?;
    Ok(ApiAddress { host, scheme })
}

/// Runs `work` on a single-threaded runtime. Used by the commands that call the API or wait for
/// other I/O.
pub(super) fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    ProcessRuntime::start(&mut Builder::new_current_thread())?.block_on(work)
}
