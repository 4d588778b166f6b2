//! Open files: how many the process may have, and how many of them connections may take.

use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use switchyard_listener::Crowd;
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::tls::MostConnections;

/// What is kept for everything else, at most: the data directory, links, and the other ports.
const RESERVE: u64 = 4096;
/// A smaller part of the limit is kept where the limit is low: one in so many.
const RESERVED_PART: u64 = 4;

/// Of what components may have, servers of elsewhere get one part in so many, in either direction.
const SERVERS_PART: u64 = 8;

/// Of what is left, one part in so many is kept for connections to the ports of components that are
/// not authenticated...
const STRANGERS_PART: u64 = 8;
/// ...at most so many. They may use what components do not need...
const STRANGERS: u64 = 1024;
/// ...up to so many in all.
const MOST_STRANGERS: usize = 4096;

/// How many connections there may be at once.
#[derive(Debug, Clone)]
pub(super) struct Budget {
    /// Of components, on all listeners together.
    pub(super) components: Arc<Semaphore>,
    /// Of servers that have connected, and of those that were dialled: an eighth each of what components would have
    /// without them. A reload may bring federation at any time.
    pub(super) servers: Arc<Crowd>,
    pub(super) dialled: usize,
    /// On the same ports, not authenticated.
    pub(super) strangers: Arc<Crowd>,
    /// On `cluster.listen`.
    pub(super) peers: MostConnections,
    /// On `api.listen`.
    pub(super) api: MostConnections,
    /// On `http.listen`.
    pub(super) http: usize,
}

impl Budget {
    /// Raises the limit of open files as far as the process may, and shares it out. Says so where
    /// components get fewer connections than the configuration allows.
    pub(super) fn new(config: &Config) -> Self {
        let limit = raise();
        let budget = Self::within(limit);
        let connections = budget.components.available_permits();
        tracing::info!(
            event = "connection_limit",
            open_files = limit,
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
        budget
    }

    fn within(limit: Option<u64>) -> Self {
        let reserve = limit.map_or(RESERVE, |limit| (limit / RESERVED_PART).min(RESERVE));
        let connections = limit.map_or(u64::MAX, |limit| limit - reserve);
        let strangers = (connections / STRANGERS_PART).min(STRANGERS);
        let servers = (connections - strangers) / SERVERS_PART;
        let components = count(connections - strangers - 2 * servers);
        let components = Arc::new(Semaphore::new(components));
        let strangers = count(strangers);
        let strangers = Crowd::sharing("components", strangers, &components, MOST_STRANGERS);
        let part = |divisor| count(reserve / divisor).max(1);
        // Three sixteenths are left for the data directory and the links that this node opens.
        let port = MostConnections {
            known: part(4),
            strangers: part(8),
        };
        Self {
            components,
            servers: Crowd::new("servers", count(servers)),
            dialled: count(servers),
            strangers,
            peers: port,
            api: port,
            http: part(16),
        }
    }
}

fn count(connections: u64) -> usize {
    usize::try_from(connections)
        .unwrap_or(usize::MAX)
        .min(Semaphore::MAX_PERMITS)
}

/// The hard limit, which is the soft one from here on; `None`: no limit.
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

    fn components(limit: Option<u64>) -> usize {
        Budget::within(limit).components.available_permits()
    }

    #[test]
    fn connections_leave_descriptors_for_everything_else() {
        assert_eq!(components(Some(1024)), (768 - 96) / 4 * 3);
        assert_eq!(components(Some(20_000)), (15_904 - 1024) / 4 * 3);
        assert_eq!(components(Some(u64::MAX)), Semaphore::MAX_PERMITS);
        assert_eq!(components(None), Semaphore::MAX_PERMITS);
    }

    #[test]
    fn the_other_ports_stay_within_what_is_kept_for_them() {
        for (limit, reserve) in [(1024, 256), (65_536, 4096), (u64::MAX, 4096)] {
            let Budget {
                peers, api, http, ..
            } = Budget::within(Some(limit));
            let of = |port: MostConnections| port.known + port.strangers;
            let all = of(peers) + of(api) + http;
            assert_eq!(all, reserve / 16 * 13, "{limit}");
        }
        let unlimited = Budget::within(None);
        assert_eq!((unlimited.api.known, unlimited.http), (1024, 256));
    }
}
