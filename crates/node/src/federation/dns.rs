use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use hickory_resolver::TokioResolver;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{RData, RecordType};
use switchyard_listener::Domain;
use switchyard_listener::tls::rustls::pki_types::ServerName;
use switchyard_listener::tls::{TlsMode, server_name};
use tokio::time::{sleep, timeout};

use super::failure::{Failure, FailureKind};
use super::settings::Settings;

/// Time limit of a lookup, retries included. It is below the delivery timeout, so that the error names DNS.
pub(super) const RESOLUTION: Duration = Duration::from_secs(15);
/// How long an unanswered `_xmpp-server` query delays the fallback to the domain's own address.
const FALLBACK_DELAY: Duration = Duration::from_millis(1500);
/// How long outstanding SRV queries may take once there is a target to try.
const SRV_GRACE: Duration = Duration::from_millis(400);
/// Head start of the preferred IP version (RFC 8305 §3).
const RESOLUTION_DELAY: Duration = Duration::from_millis(50);

/// Asks DNS where the server of a domain is, as the system does (`/etc/resolv.conf`).
#[derive(Default)]
pub(super) struct Names(ArcSwapOption<TokioResolver>);

/// Where the server of a domain may be.
pub(super) struct Found {
    /// In the order in which to try.
    pub(super) targets: Vec<Target>,
    /// An SRV query was still unanswered: [`Names::all_targets`] may find more.
    pub(super) is_partial: bool,
}

/// One place where a server of a domain may be, from an SRV record or without one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    /// A name in ASCII, or an address.
    pub(super) host: String,
    pub(super) port: u16,
    /// TLS begins with the first byte (XEP-0368).
    pub(super) is_direct: bool,
}

/// A target with what its SRV record says of it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Record {
    priority: u16,
    weight: u16,
    target: Target,
}

/// What DNS says about a service of a domain.
#[derive(Clone)]
enum Service {
    /// Here it is.
    At(Vec<Record>),
    /// The domain does not offer it: the target is `.` (RFC 2782).
    NotOffered,
    /// There are no records.
    Unsaid,
    /// Nobody knows.
    Failed(NetError),
}

impl Found {
    pub(super) fn only(target: Target) -> Self {
        Self {
            targets: vec![target],
            is_partial: false,
        }
    }
}

impl Names {
    #[cfg(test)]
    pub(super) fn with_resolver(resolver: TokioResolver) -> Self {
        Self(ArcSwapOption::from_pointee(resolver))
    }

    /// Returns shortly after there is a target to try: some DNS servers never answer a query that they have no record for.
    pub(super) async fn targets(
        &self,
        domain: &Domain,
        settings: &Settings,
    ) -> Result<Found, Failure> {
        self.search(domain, settings, SRV_GRACE).await
    }

    /// The same, but waits as long for the SRV answers as the configuration allows one query.
    pub(super) async fn all_targets(
        &self,
        domain: &Domain,
        settings: &Settings,
    ) -> Result<Found, Failure> {
        self.search(domain, settings, settings.dns_timeout).await
    }

    async fn search(
        &self,
        domain: &Domain,
        settings: &Settings,
        grace: Duration,
    ) -> Result<Found, Failure> {
        let itself = |host: String| Target {
            host,
            port: settings.port,
            is_direct: settings.mode == TlsMode::Tls,
        };
        let name = match server_name(domain.as_str()) {
            Some(ServerName::DnsName(name)) => name.as_ref().to_owned(),
            Some(ServerName::IpAddress(address)) => {
                return Ok(Found::only(itself(IpAddr::from(address).to_string())));
            }
            _ => return Err(unknown("the domain is not a valid DNS name")),
        };
        let direct = self
            .service(&name, "_xmpps-server", true, settings)
            .shared();
        let usual = self
            .service(&name, "_xmpp-server", false, settings)
            .shared();
        let has_address = async {
            let _answered = timeout(FALLBACK_DELAY, usual.clone()).await;
            self.has_address(&name, settings).await
        };
        let has_address = timeout(RESOLUTION, has_address)
            .map(|found| found.unwrap_or_else(|_| Err(timed_out())))
            .shared();
        let has_target = async {
            tokio::select! {
                biased;
                Service::At(_) = direct.clone() => {}
                Service::At(_) = usual.clone() => {}
                Ok(()) = has_address.clone() => {}
                else => return,
            }
            sleep(grace).await;
        };
        tokio::select! {
            biased;
            _ = futures::future::join(direct.clone(), usual.clone()) => {}
            _ = timeout(RESOLUTION, has_target) => {}
        }
        let answers = (direct.peek().cloned(), usual.peek().cloned());
        let is_partial = answers.0.is_none() || answers.1.is_none();
        let ordered = |records| in_order(records, |most| fastrand::u32(..=most));
        let targets = match answers {
            (Some(Service::At(direct)), Some(Service::At(usual))) => {
                ordered([direct, usual].concat())
            }
            (Some(Service::At(some)), _) | (_, Some(Service::At(some))) => ordered(some),
            (None, Some(Service::NotOffered)) => Vec::new(),
            (_, Some(Service::NotOffered)) => return Err(not_offered()),
            // RFC 6120 §3.2.1, step 9. Without an SRV answer, a missing address does not prove that there is no server.
            (_, usual) => match (has_address.await, usual) {
                (Ok(()), _) => vec![itself(name.clone())],
                (Err(_), None) => return Err(timed_out()),
                (Err(_), Some(Service::Failed(error))) => return Err(dns(&name, &error)),
                (Err(failure), _) => return Err(failure),
            },
        };
        Ok(Found {
            targets,
            is_partial,
        })
    }

    async fn service(
        &self,
        name: &str,
        service: &str,
        is_direct: bool,
        settings: &Settings,
    ) -> Service {
        let resolver = match self.resolver(settings) {
            Ok(resolver) => resolver,
            Err(error) => return Service::Failed(error),
        };
        let query = format!("{service}._tcp.{name}.");
        let lookup = match resolver.lookup(query, RecordType::SRV).await {
            Ok(lookup) => lookup,
            Err(error) if error.is_no_records_found() => return Service::Unsaid,
            Err(error) => return Service::Failed(error),
        };
        let answers = lookup.answers().iter();
        let found = answers.filter_map(|record| match &record.data {
            RData::SRV(srv) => Some(srv),
            _ => None,
        });
        let found: Vec<_> = found.collect();
        let offered = found.iter().filter(|srv| !srv.target.is_root());
        let records = offered.map(|srv| Record {
            priority: srv.priority,
            weight: srv.weight,
            target: Target {
                host: srv.target.to_ascii(),
                port: srv.port,
                is_direct,
            },
        });
        let records: Vec<_> = records.collect();
        match (records.is_empty(), found.is_empty()) {
            (false, _) => Service::At(records),
            (true, false) => Service::NotOffered,
            (true, true) => Service::Unsaid,
        }
    }

    /// The addresses of `host`: one item for each IP version, as soon as its answer arrives.
    pub(super) fn addresses(
        &self,
        host: &str,
        settings: &Settings,
    ) -> impl Stream<Item = Result<Vec<IpAddr>, Failure>> + Unpin {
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

    async fn has_address(&self, host: &str, settings: &Settings) -> Result<(), Failure> {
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
        settings: &Settings,
    ) -> Result<Vec<IpAddr>, Failure> {
        let resolver = self.resolver(settings).map_err(|error| dns(host, &error))?;
        let query = format!("{}.", host.trim_end_matches('.'));
        match resolver.lookup(query, kind).await {
            Ok(found) => Ok(found
                .answers()
                .iter()
                .filter_map(|record| record.data.ip_addr())
                .collect()),
            Err(error) if error.is_no_records_found() => Ok(Vec::new()),
            Err(error) => Err(dns(host, &error)),
        }
    }

    /// Begins anew: its settings may have changed.
    pub(super) fn forget(&self) {
        self.0.store(None);
    }

    fn resolver(&self, settings: &Settings) -> Result<Arc<TokioResolver>, NetError> {
        if let Some(resolver) = self.0.load_full() {
            return Ok(resolver);
        }
        let mut builder = TokioResolver::builder_tokio()?;
        let options = builder.options_mut();
        options.timeout = settings.dns_timeout;
        options.attempts = settings.dns_retries;
        let resolver = Arc::new(builder.build()?);
        self.0.store(Some(Arc::clone(&resolver)));
        Ok(resolver)
    }
}

pub(super) fn timed_out() -> Failure {
    let detail = "DNS lookup timed out: check the resolver in /etc/resolv.conf of this node";
    Failure::new(FailureKind::Dns, detail)
}

pub(super) fn no_address(host: &str) -> Failure {
    unknown(&format!("DNS has no address for {host}"))
}

pub(super) fn not_offered() -> Failure {
    unknown("the domain's SRV record says that it does not federate")
}

fn unknown(detail: &str) -> Failure {
    Failure::new(FailureKind::Unknown, detail)
}

fn dns(name: &str, error: &NetError) -> Failure {
    Failure::new(
        FailureKind::Dns,
        format!("DNS lookup of {name} failed: {error}"),
    )
}

/// Puts records into the order in which they are to be tried: by priority, and among equals at random by weight
/// (RFC 2782). Those of both services make one list (XEP-0368 §3). `chance(n)` gives a number up to `n`.
fn in_order(mut records: Vec<Record>, mut chance: impl FnMut(u32) -> u32) -> Vec<Target> {
    // Those without weight come first, so that they have a chance at all.
    records.sort_by_key(|record| (record.priority, record.weight > 0));
    let mut order = Vec::with_capacity(records.len());
    while let Some(first) = records.first() {
        let priority = first.priority;
        let equals = records.partition_point(|record| record.priority == priority);
        let weights = records
            .iter()
            .take(equals)
            .map(|record| u32::from(record.weight));
        let drawn = chance(weights.clone().sum());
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

    fn record(host: &str, priority: u16, weight: u16) -> Record {
        let target = Target {
            host: host.to_owned(),
            port: 5269,
            is_direct: false,
        };
        Record {
            priority,
            weight,
            target,
        }
    }

    fn order(records: &[Record], chance: impl FnMut(u32) -> u32) -> String {
        let order = in_order(records.to_vec(), chance);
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
        assert_eq!(order(&records, |most| most), "cbad");
        assert_eq!(order(&records, |most| most.min(1)), "bcad");
        assert_eq!(order(&[], |_| 0), "");
        // Over many draws, as often as the weights say.
        let first_is_b =
            (0..=100).filter(|drawn| order(&records, |most| *drawn.min(&most)).starts_with('b'));
        assert_eq!(first_is_b.count(), 60);
    }
}
