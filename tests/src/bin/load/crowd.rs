//! Connects many components concurrently.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio_rustls::rustls::ClientConfig;

use super::client::Client;
use super::quantiles::Quantiles;

/// The delay before a refused component retries.
const RETRY: Duration = Duration::from_millis(100);

/// The listeners to connect to. Components are assigned round-robin by number.
#[derive(Debug, Clone)]
pub(crate) struct Listeners {
    addresses: Arc<[SocketAddr]>,
    tls: Option<Arc<ClientConfig>>,
    /// Present if all components are instances of one name.
    name: Option<&'static str>,
}

impl Listeners {
    pub(crate) fn new(
        addresses: impl IntoIterator<Item = SocketAddr>,
        tls: Option<Arc<ClientConfig>>,
    ) -> Self {
        Self {
            addresses: addresses.into_iter().collect(),
            tls,
            name: None,
        }
    }

    /// Makes all components instances of `name`.
    pub(crate) fn for_name(self, name: &'static str) -> Self {
        let name = Some(name);
        Self { name, ..self }
    }

    /// Connects component `number`.
    pub(crate) async fn connect(&self, number: usize) -> Result<Client> {
        let address = self.addresses[number % self.addresses.len()];
        let domain = self.name.map_or_else(|| domain(number), str::to_owned);
        match &self.tls {
            Some(tls) => Client::connect_tls(address, domain, Arc::clone(tls)).await,
            None => Client::connect(address, domain).await,
        }
    }

    /// Tries until component `number` is connected. Also returns how often it has failed.
    pub(crate) async fn retry(self, number: usize) -> (Client, usize) {
        let mut refused = 0;
        loop {
            match self.connect(number).await {
                Ok(client) => return (client, refused),
                Err(_) => refused += 1,
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Connects the components of `numbers`, `parallel` at a time.
    pub(crate) async fn connect_all(
        &self,
        numbers: Range<usize>,
        parallel: usize,
    ) -> Result<Vec<Client>> {
        let next = Arc::new(AtomicUsize::new(numbers.start));
        let mut workers = JoinSet::new();
        for _ in 0..parallel.min(numbers.len()) {
            let worker = self.clone();
            workers.spawn(worker.connect_some(Arc::clone(&next), numbers.end));
        }
        let mut all = Vec::with_capacity(numbers.len());
        while let Some(clients) = workers.join_next().await {
            all.extend(clients??);
        }
        Ok(all)
    }

    async fn connect_some(self, next: Arc<AtomicUsize>, end: usize) -> Result<Vec<Client>> {
        let mut clients = Vec::new();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= end {
                return Ok(clients);
            }
            clients.push(self.connect(number).await?);
        }
    }
}

/// The domain of component `number`.
pub(crate) fn domain(number: usize) -> String {
    format!("c{number}.load.example")
}

/// The times from `<handshake>` to `<handshake/>`.
pub(crate) fn registered_in(clients: &[Client]) -> Quantiles {
    Quantiles::new(clients.iter().map(|client| client.registered_in).collect())
}
