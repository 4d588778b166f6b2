//! A client for a node's gRPC API.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_registry::registry_api::{Component, ListRequest, LookupRequest, LookupResponse};
use switchyard_tests::Node;
use tonic::transport::{Channel, Endpoint};

use super::{crowd, usage};

#[derive(Debug, Clone)]
pub(crate) struct Api(pub(crate) RegistryClient<Channel>);

/// The maximum page size of a list request.
const PAGE: u32 = 10_000;

impl Api {
    pub(crate) async fn connect(node: &Node) -> Result<Self> {
        Self::at(node.config().api).await
    }

    pub(crate) async fn at(address: SocketAddr) -> Result<Self> {
        let endpoint = Endpoint::try_from(format!("http://{address}"))?;
        let client = RegistryClient::new(endpoint.connect().await?);
        Ok(Self(client.max_decoding_message_size(usize::MAX)))
    }

    /// Lists the whole registry of `node`.
    pub(crate) async fn list_of(node: &Node) -> Result<Vec<Component>> {
        Self::connect(node).await?.list().await
    }

    /// Lists the whole registry.
    pub(crate) async fn list(&mut self) -> Result<Vec<Component>> {
        let mut all = Vec::new();
        let mut request = ListRequest {
            page_size: PAGE,
            ..ListRequest::default()
        };
        loop {
            let page = self.0.list(request.clone()).await?.into_inner();
            all.extend(page.components);
            if page.next_page_token.is_empty() {
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Whether `domain` is registered.
    pub(crate) async fn has(&mut self, domain: String) -> Result<bool> {
        Ok(!self.lookup(domain, false).await?.components.is_empty())
    }

    pub(crate) async fn lookup(
        &mut self,
        domain: String,
        linearizable: bool,
    ) -> Result<LookupResponse> {
        let request = LookupRequest {
            domain,
            linearizable,
            ..LookupRequest::default()
        };
        Ok(self.0.lookup(request).await?.into_inner())
    }

    /// The mean CPU time per lookup in the node's `process`, over `count` lookups of components
    /// numbered below `domains`.
    pub(crate) async fn lookup_cost(
        &mut self,
        process: u32,
        count: usize,
        domains: usize,
    ) -> Result<Duration> {
        let before = usage::cpu_time(&[process])?;
        for index in 0..count {
            // A prime stride, so that consecutive lookups hit distant keys.
            self.has(crowd::domain(index * 7919 % domains)).await?;
        }
        let used = usage::cpu_time(&[process])?.saturating_sub(before);
        Ok(used / u32::try_from(count)?)
    }
}
