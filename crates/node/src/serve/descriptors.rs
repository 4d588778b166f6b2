//! Divides the process's limit of open files among the kinds of connections.

use std::sync::Arc;

use anyhow::bail;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use switchyard_listener::ConnectionLimiter;
use tokio::sync::Semaphore;

use crate::config::NodeConfig;
use crate::tls::{GrpcPortLimits, StreamSlots};

/// The most descriptors reserved for the data directory, links, and the peer, API and HTTP ports.
const MAX_RESERVE: u64 = 4096;
/// Under a low limit, the reserve is the limit divided by this.
const RESERVE_DIVISOR: u64 = 4;

/// Inbound and outbound s2s each get the components' share divided by this.
const SERVERS_DIVISOR: u64 = 8;

/// Unauthenticated connections to listeners get what the reserve leaves, divided by this.
const UNAUTHENTICATED_DIVISOR: u64 = 8;
/// The cap on that share. Beyond it, they borrow descriptors that components do not use.
const MAX_RESERVED_UNAUTHENTICATED: u64 = 1024;
/// The cap on unauthenticated connections, including borrowed descriptors.
const MAX_UNAUTHENTICATED: usize = 4096;

/// The limits on concurrent connections.
#[derive(Debug, Clone)]
pub(super) struct DescriptorBudget {
    /// Components, on all listeners together.
    pub(super) components: Arc<Semaphore>,
    /// Authenticated inbound s2s streams. `dialled` limits outbound ones. See [`ServerReserve`].
    pub(super) servers: Arc<ConnectionLimiter>,
    pub(super) dialled: usize,
    /// Unauthenticated connections on component and s2s listeners.
    pub(super) unauthenticated: Arc<ConnectionLimiter>,
    /// On `cluster.listen`.
    pub(super) peers: GrpcPortLimits,
    /// On `api.listen`.
    pub(super) api: GrpcPortLimits,
    pub(super) streams: Arc<StreamSlots>,
    /// On `http.listen`.
    pub(super) http: usize,
}

/// The features that need descriptors and that only a restart adds.
#[derive(Debug, Clone, Copy)]
struct OptionalPorts {
    has_peers: bool,
    has_http: bool,
}

/// Takes the descriptors for s2s from the components' share, once s2s is configured. They stay
/// reserved, because streams can outlive their configuration.
#[derive(Debug)]
pub(super) struct ServerReserve {
    components: Arc<Semaphore>,
    open_files: Option<u64>,
    /// The present limit for components.
    connections: usize,
    per_direction: usize,
    /// Whether the descriptors for inbound and for outbound streams are reserved.
    is_reserved: [bool; 2],
}

impl DescriptorBudget {
    /// Raises the limit of open files to the hard limit, and divides it.
    pub(super) fn new(config: &NodeConfig) -> anyhow::Result<(Self, ServerReserve)> {
        let limit = raise();
        let ports = OptionalPorts {
            has_peers: config.cluster.is_some(),
            has_http: config.http.is_some(),
        };
        let budget = Self::within(limit, ports);
        let mut reserve = ServerReserve::new(&budget, limit);
        reserve.take(directions(config))?;
        reserve.report(config);
        Ok((budget, reserve))
    }

    fn within(limit: Option<u64>, ports: OptionalPorts) -> Self {
        let reserve = limit.map_or(MAX_RESERVE, |limit| {
            (limit / RESERVE_DIVISOR).min(MAX_RESERVE)
        });
        let connections = limit.map_or(u64::MAX, |limit| limit - reserve);
        let unauthenticated =
            (connections / UNAUTHENTICATED_DIVISOR).min(MAX_RESERVED_UNAUTHENTICATED);
        let servers = count((connections - unauthenticated) / SERVERS_DIVISOR);
        let part = |divisor| count(reserve / divisor).max(1);
        // Three sixteenths are left for the data directory and the links that this node opens.
        let port = |authenticated| GrpcPortLimits {
            authenticated,
            unauthenticated: part(8),
        };
        // Streams can take three quarters of the API's authenticated connections.
        let shared = Arc::new(Semaphore::new(part(4).saturating_sub(part(16))));
        let api = ConnectionLimiter::with_spare("API", part(16), &shared, usize::MAX);
        let http = part(16);
        let unused = usize::from(!ports.has_peers) * (part(4) + part(8))
            + usize::from(!ports.has_http) * http;
        let components = count((connections - unauthenticated).saturating_add(unused as u64));
        let components = Arc::new(Semaphore::new(components));
        let unauthenticated = count(unauthenticated);
        let unauthenticated = ConnectionLimiter::with_spare(
            "components",
            unauthenticated,
            &components,
            MAX_UNAUTHENTICATED,
        );
        Self {
            streams: Arc::new(StreamSlots::new(&components, shared)),
            components,
            servers: ConnectionLimiter::new("servers", servers),
            dialled: servers,
            unauthenticated,
            peers: port(ConnectionLimiter::new("peers", part(4))),
            api: port(api),
            http,
        }
    }
}

impl ServerReserve {
    fn new(budget: &DescriptorBudget, open_files: Option<u64>) -> Self {
        let connections = budget.components.available_permits();
        Self {
            components: Arc::clone(&budget.components),
            open_files,
            connections,
            per_direction: budget
                .dialled
                .min(connections / 2)
                .min(u32::MAX as usize / 2),
            is_reserved: [false; 2],
        }
    }

    /// Reserves what a reload to `config` needs. Fails, and changes nothing, if components are
    /// using it.
    pub(super) fn reload(&mut self, config: &NodeConfig) -> anyhow::Result<()> {
        if self.take(directions(config))? {
            self.report(config);
        }
        Ok(())
    }

    /// Reserves descriptors for the `wanted` directions. True if the limit for components changed.
    fn take(&mut self, wanted: [bool; 2]) -> anyhow::Result<bool> {
        let added = (0..2).filter(|it| wanted[*it] && !self.is_reserved[*it]);
        let needed = added.count() * self.per_direction;
        let left = self.connections - needed;
        let Ok(permits) = self.components.try_acquire_many(needed as u32) else {
            bail!(
                "with s2s, the limit of open files allows only {left} components, and more are connected: raise it \
                 (LimitNOFILE in systemd, ulimit -n) and restart"
            );
        };
        permits.forget();
        self.connections = left;
        self.is_reserved = [0, 1].map(|it| wanted[it] || self.is_reserved[it]);
        Ok(needed > 0)
    }

    /// Logs the limit for components, with a warning if the configuration allows more.
    fn report(&self, config: &NodeConfig) {
        let connections = self.connections;
        tracing::info!(
            event = "connection_limit",
            open_files = self.open_files,
            connections,
            "Total connection limit for components"
        );
        let listeners = config.listeners.iter();
        let wanted = listeners.filter_map(|listener| listener.config.max_connections);
        let wanted = wanted.fold(0, usize::saturating_add);
        if wanted > connections {
            tracing::warn!(
                event = "file_limit_low",
                max_connections = wanted,
                connections,
                "The limit of open files allows fewer connections than max_connections: raise it \
                 (LimitNOFILE in systemd, ulimit -n)"
            );
        }
    }
}

/// Whether `config` has inbound and outbound s2s.
fn directions(config: &NodeConfig) -> [bool; 2] {
    [!config.servers.is_empty(), config.s2s.is_some()]
}

fn count(connections: u64) -> usize {
    usize::try_from(connections)
        .unwrap_or(usize::MAX)
        .min(Semaphore::MAX_PERMITS)
}

/// Raises the soft limit of open files to the hard limit. Returns the limit in force, or `None` if
/// there is none.
pub(crate) fn raise() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(error) => {
            tracing::warn!(
                event = "file_limit_raise_failed",
                %error,
                "The limit of open files cannot be raised"
            );
            limit.current
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: OptionalPorts = OptionalPorts {
        has_peers: true,
        has_http: true,
    };

    fn components(limit: Option<u64>, ports: OptionalPorts, s2s: [bool; 2]) -> usize {
        let budget = DescriptorBudget::within(limit, ports);
        ServerReserve::new(&budget, limit).take(s2s).unwrap();
        budget.components.available_permits()
    }

    #[test]
    fn only_configured_features_take_descriptors_from_components() {
        let alone = OptionalPorts {
            has_peers: false,
            has_http: false,
        };
        assert_eq!(components(Some(1024), ALL, [true; 2]), (768 - 96) / 4 * 3);
        assert_eq!(components(Some(20_000), ALL, [true; 2]), 11_160);
        assert_eq!(components(Some(20_000), ALL, [false, true]), 13_020);
        assert_eq!(components(Some(20_000), ALL, [false; 2]), 14_880);
        assert_eq!(components(Some(20_000), alone, [false; 2]), 16_672);
        for limit in [Some(u64::MAX), None] {
            assert!(components(limit, alone, [true; 2]) > Semaphore::MAX_PERMITS / 2);
        }
    }

    #[test]
    fn s2s_is_reserved_once_and_only_from_free_descriptors() {
        let budget = DescriptorBudget::within(Some(20_000), ALL);
        let mut reserve = ServerReserve::new(&budget, None);
        let connected = budget.components.try_acquire_many(12_000).unwrap();
        assert!(reserve.take([true; 2]).is_err());
        assert!(reserve.take([false, true]).unwrap());
        drop(connected);
        assert!(reserve.take([true, false]).unwrap());
        assert!(!reserve.take([true; 2]).unwrap());
        assert_eq!(budget.components.available_permits(), 11_160);
    }

    #[test]
    fn the_other_ports_stay_within_what_is_kept_for_them() {
        for (limit, reserve) in [(1024, 256), (65_536, 4096), (u64::MAX, 4096)] {
            let DescriptorBudget {
                peers, api, http, ..
            } = DescriptorBudget::within(Some(limit), ALL);
            let of = |port: GrpcPortLimits| port.authenticated.capacity() + port.unauthenticated;
            let all = of(peers) + of(api) + http;
            assert_eq!(all, reserve / 16 * 13, "{limit}");
        }
        let unlimited = DescriptorBudget::within(None, ALL);
        assert_eq!(
            (unlimited.api.authenticated.capacity(), unlimited.http),
            (1024, 256)
        );
    }
}
