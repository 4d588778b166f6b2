//! Finds the servers of a remote domain by SRV and address lookups (RFC 6120 §3.2, XEP-0368).

use std::fs;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwapOption;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use hickory_resolver::TokioResolver;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{RData, RecordType};
use switchyard_listener::tls::rustls::pki_types::ServerName;
use switchyard_listener::tls::{TlsMode, server_name};
use switchyard_listener::{Domain, system};
use tokio::time::{sleep, timeout};

use super::failure::{S2sFailure, S2sFailureKind};
use super::settings::FederationSettings;
use crate::process::{is_simulated, simulated_addresses};

/// Time limit of a lookup, retries included. It is below the delivery timeout, so that the error
/// names DNS.
pub(super) const DNS_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an unanswered `_xmpp-server` query delays the fallback to the domain's own address.
const FALLBACK_DELAY: Duration = Duration::from_millis(1500);
/// How long outstanding SRV queries may take once there is a target to try.
const SRV_GRACE: Duration = Duration::from_millis(400);
/// Head start of the preferred IP version (RFC 8305 §3).
const RESOLUTION_DELAY: Duration = Duration::from_millis(50);

/// The resolver reads these only when it is built.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/etc/hosts"];

/// Looks up the servers of a domain, using the system's DNS configuration (`/etc/resolv.conf`).
#[derive(Default)]
pub(super) struct ServerResolver(ArcSwapOption<(FileTimes, TokioResolver)>);

/// When each of [`RESOLVER_FILES`] was changed.
type FileTimes = [Option<SystemTime>; 2];

/// The targets found for a domain.
pub(super) struct TargetList {
    /// In the order in which to try them.
    pub(super) targets: Vec<ServerTarget>,
    /// An SRV query was still unanswered: [`ServerResolver::all_targets`] may find more.
    pub(super) is_partial: bool,
}

/// A host and port to try, from an SRV record or a fallback.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ServerTarget {
    /// An ASCII host name or an IP address.
    pub(super) host: String,
    pub(super) port: u16,
    /// Whether to use direct TLS (XEP-0368).
    pub(super) is_direct: bool,
}

/// A target with its SRV priority and weight.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SrvRecord {
    priority: u16,
    weight: u16,
    target: ServerTarget,
}

/// The result of one SRV query.
#[derive(Clone)]
enum SrvAnswer {
    Records(Vec<SrvRecord>),
    /// The domain does not offer the service: the target is `.` (RFC 2782).
    NotOffered,
    NoRecords,
    Failed(NetError),
}

impl TargetList {
    pub(super) fn only(target: ServerTarget) -> Self {
        Self {
            targets: vec![target],
            is_partial: false,
        }
    }
}

impl ServerResolver {
    #[cfg(test)]
    pub(super) fn with_resolver(resolver: TokioResolver) -> Self {
        Self(ArcSwapOption::from_pointee((file_times(), resolver)))
    }

    /// Returns shortly after there is a target to try: some DNS servers never answer a query that
    /// they have no record for.
    pub(super) async fn targets(
        &self,
        domain: &Domain,
        settings: &FederationSettings,
    ) -> Result<TargetList, S2sFailure> {
        self.search(domain, settings, SRV_GRACE).await
    }

    /// Like [`Self::targets`], but waits for the SRV answers for the configured timeout of one
    /// query.
    pub(super) async fn all_targets(
        &self,
        domain: &Domain,
        settings: &FederationSettings,
    ) -> Result<TargetList, S2sFailure> {
        self.search(domain, settings, settings.dns_timeout).await
    }

    async fn search(
        &self,
        domain: &Domain,
        settings: &FederationSettings,
        grace: Duration,
    ) -> Result<TargetList, S2sFailure> {
        let fallback = |host: String| ServerTarget {
            host,
            port: settings.port,
            is_direct: settings.mode == TlsMode::Tls,
        };
        let name = match server_name(domain.as_str()) {
            Some(ServerName::DnsName(name)) => name.as_ref().to_owned(),
            Some(ServerName::IpAddress(address)) => {
                return Ok(TargetList::only(fallback(
                    IpAddr::from(address).to_string(),
                )));
            }
            _ => return Err(unknown("the domain is not a valid DNS name")),
        };
        let direct = self
            .lookup_srv(&name, "_xmpps-server", true, settings)
            .shared();
        let starttls = self
            .lookup_srv(&name, "_xmpp-server", false, settings)
            .shared();
        let has_address = async {
            let _timed_out = timeout(FALLBACK_DELAY, starttls.clone()).await;
            self.has_address(&name, settings).await
        };
        let has_address = timeout(DNS_TIMEOUT, has_address)
            .map(|found| found.unwrap_or_else(|_| Err(timed_out())))
            .shared();
        let has_target = async {
            tokio::select! {
                biased;
                SrvAnswer::Records(_) = direct.clone() => {}
                SrvAnswer::Records(_) = starttls.clone() => {}
                Ok(()) = has_address.clone() => {}
                else => return,
            }
            sleep(grace).await;
        };
        tokio::select! {
            biased;
            _ = futures::future::join(direct.clone(), starttls.clone()) => {}
            _ = timeout(DNS_TIMEOUT, has_target) => {}
        }
        let answers = (direct.peek().cloned(), starttls.peek().cloned());
        let is_partial = answers.0.is_none() || answers.1.is_none();
        let ordered = |records| {
            order_records(records, |max| {
                fastrand::Rng::with_seed(system::random()).u32(..=max)
            })
        };
        let targets = match answers {
            (Some(SrvAnswer::Records(direct)), Some(SrvAnswer::Records(starttls))) => {
                ordered([direct, starttls].concat())
            }
            (Some(SrvAnswer::Records(some)), _) | (_, Some(SrvAnswer::Records(some))) => {
                ordered(some)
            }
            (None, Some(SrvAnswer::NotOffered)) => Vec::new(),
            (_, Some(SrvAnswer::NotOffered)) => return Err(not_offered()),
            // RFC 6120 §3.2.1, step 9. Without an SRV answer, a missing address does not prove that
            // there is no server.
            (_, starttls) => match (has_address.await, starttls) {
                (Ok(()), _) => vec![fallback(name.clone())],
                (Err(_), None) => return Err(timed_out()),
                (Err(_), Some(SrvAnswer::Failed(error))) => {
                    return Err(lookup_failed(&name, &error));
                }
                (Err(failure), _) => return Err(failure),
            },
        };
        Ok(TargetList {
            targets,
            is_partial,
        })
    }

    async fn lookup_srv(
        &self,
        name: &str,
        service: &str,
        is_direct: bool,
        settings: &FederationSettings,
    ) -> SrvAnswer {
        if is_simulated() {
            return SrvAnswer::NoRecords;
        }
        let resolver = match self.resolver(settings) {
            Ok(resolver) => resolver,
            Err(error) => return SrvAnswer::Failed(error),
        };
        let query = format!("{service}._tcp.{name}.");
        let lookup = match resolver.lookup(query, RecordType::SRV).await {
            Ok(lookup) => lookup,
            Err(error) if error.is_no_records_found() => return SrvAnswer::NoRecords,
            Err(error) => return SrvAnswer::Failed(error),
        };
        let answers = lookup.answers().iter();
        let found = answers.filter_map(|record| match &record.data {
            RData::SRV(srv) => Some(srv),
            _ => None,
        });
        let found: Vec<_> = found.collect();
        let offered = found.iter().filter(|srv| !srv.target.is_root());
        let records = offered.map(|srv| SrvRecord {
            priority: srv.priority,
            weight: srv.weight,
            target: ServerTarget {
                host: srv.target.to_ascii(),
                port: srv.port,
                is_direct,
            },
        });
        let records: Vec<_> = records.collect();
        match (records.is_empty(), found.is_empty()) {
            (false, _) => SrvAnswer::Records(records),
            (true, false) => SrvAnswer::NotOffered,
            (true, true) => SrvAnswer::NoRecords,
        }
    }

    /// The addresses of `host`: one item for each IP version, as soon as its answer arrives.
    pub(super) fn addresses(
        &self,
        host: &str,
        settings: &FederationSettings,
    ) -> impl Stream<Item = Result<Vec<IpAddr>, S2sFailure>> + Unpin {
        if let Ok(address) = host.parse() {
            return futures::stream::iter([Ok(vec![address])]).left_stream();
        }
        let lookups = FuturesUnordered::new();
        for (&version, rank) in settings.ip_versions.iter().zip(0..) {
            let kind = if version == 4 {
                RecordType::A
            } else {
                RecordType::AAAA
            };
            lookups.push(async move {
                tokio::join!(
                    self.lookup(host, kind, settings),
                    sleep(RESOLUTION_DELAY * rank)
                )
                .0
            });
        }
        lookups.right_stream()
    }

    async fn has_address(
        &self,
        host: &str,
        settings: &FederationSettings,
    ) -> Result<(), S2sFailure> {
        let mut failure = no_address(host);
        let mut lookups = self.addresses(host, settings);
        while let Some(found) = lookups.next().await {
            match found {
                Ok(addresses) if addresses.is_empty() => {}
                Ok(_) => return Ok(()),
                Err(failed) => failure = failed,
            }
        }
        Err(failure)
    }

    async fn lookup(
        &self,
        host: &str,
        kind: RecordType,
        settings: &FederationSettings,
    ) -> Result<Vec<IpAddr>, S2sFailure> {
        if let Some(found) = simulated_addresses(host).await {
            let mut addresses = found.map_err(|_| timed_out())?;
            addresses.retain(|address| address.is_ipv4() == (kind == RecordType::A));
            return Ok(addresses);
        }
        let resolver = self
            .resolver(settings)
            .map_err(|error| lookup_failed(host, &error))?;
        let query = format!("{}.", host.trim_end_matches('.'));
        match resolver.lookup(query, kind).await {
            Ok(found) => Ok(found
                .answers()
                .iter()
                .filter_map(|record| record.data.ip_addr())
                .collect()),
            Err(error) if error.is_no_records_found() => Ok(Vec::new()),
            Err(error) => Err(lookup_failed(host, &error)),
        }
    }

    /// Drops the resolver, so that the next lookup builds one with the current settings.
    pub(super) fn reset(&self) {
        self.0.store(None);
    }

    fn resolver(&self, settings: &FederationSettings) -> Result<TokioResolver, NetError> {
        let times = file_times();
        if let Some((built_from, resolver)) = self.0.load().as_deref()
            && *built_from == times
        {
            return Ok(resolver.clone());
        }
        let mut builder = TokioResolver::builder_tokio()?;
        let options = builder.options_mut();
        options.timeout = settings.dns_timeout;
        options.attempts = settings.dns_retries;
        let resolver = builder.build()?;
        self.0.store(Some(Arc::new((times, resolver.clone()))));
        Ok(resolver)
    }
}

fn file_times() -> FileTimes {
    RESOLVER_FILES.map(|file| fs::metadata(file).and_then(|it| it.modified()).ok())
}

pub(super) fn timed_out() -> S2sFailure {
    let detail = "DNS lookup timed out: check the resolver in /etc/resolv.conf of this node";
    S2sFailure::new(S2sFailureKind::Dns, detail)
}

pub(super) fn no_address(host: &str) -> S2sFailure {
    unknown(&format!("DNS has no address for {host}"))
}

pub(super) fn not_offered() -> S2sFailure {
    unknown("the domain's SRV record says that it does not federate")
}

fn unknown(detail: &str) -> S2sFailure {
    S2sFailure::new(S2sFailureKind::Unknown, detail)
}

fn lookup_failed(name: &str, error: &NetError) -> S2sFailure {
    S2sFailure::new(
        S2sFailureKind::Dns,
        format!("DNS lookup of {name} failed: {error}"),
    )
}

/// Orders records by priority, and within a priority at random by weight (RFC 2782). The records of
/// both services form one list (XEP-0368 §3). `random(n)` returns a number in `0..=n`.
fn order_records(
    mut records: Vec<SrvRecord>,
    mut random: impl FnMut(u32) -> u32,
) -> Vec<ServerTarget> {
    // Records of weight 0 come first, so that they can be chosen at all.
    records.sort_by_key(|record| (record.priority, record.weight > 0));
    let mut order = Vec::with_capacity(records.len());
    while let Some(first) = records.first() {
        let priority = first.priority;
        let same_priority = records.partition_point(|record| record.priority == priority);
        let weights = records
            .iter()
            .take(same_priority)
            .map(|record| u32::from(record.weight));
        let drawn = random(weights.clone().sum());
        let mut sum = 0;
        let chosen = weights.clone().position(|weight| {
            sum += weight;
            sum >= drawn
        });
        order.push(records.remove(chosen.unwrap_or_default()).target);
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(host: &str, priority: u16, weight: u16) -> SrvRecord {
        let target = ServerTarget {
            host: host.to_owned(),
            port: 5269,
            is_direct: false,
        };
        SrvRecord {
            priority,
            weight,
            target,
        }
    }

    fn order(records: &[SrvRecord], random: impl FnMut(u32) -> u32) -> String {
        let order = order_records(records.to_vec(), random);
        order.into_iter().map(|target| target.host).collect()
    }

    #[test]
    fn contract_f5_targets_are_tried_as_rfc_2782_says() {
        let records = [
            record("d", 20, 0),
            record("b", 10, 60),
            record("a", 10, 0),
            record("c", 10, 40),
        ];
        assert_eq!(order(&records, |_| 0), "abcd");
        assert_eq!(order(&records, |max| max), "cbad");
        assert_eq!(order(&records, |max| max.min(1)), "bcad");
        assert_eq!(order(&[], |_| 0), "");
        // Over all possible draws, the frequency matches the weight.
        let first_is_b =
            (0..=100).filter(|drawn| order(&records, |max| *drawn.min(&max)).starts_with('b'));
        assert_eq!(first_is_b.count(), 60);
    }
}
