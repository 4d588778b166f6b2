//! Tries every node with the connector's CA and secrets, on connections that register nothing. A
//! mistake then shows before a component or a takeover depends on it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::dial::{self, AttemptError, Avoid, ConfiguredNode, DialContext, NodeSearch};
use super::header::{ComponentHeader, NOT_SWITCHYARD};
use super::secrets::{FileSecret, PasswordFiles};
use super::status::CheckResults;
use crate::component::CHECK_INTERVAL;
use crate::guard::{Printable, Secret};
use crate::xmpp::{Domain, XmppStreamId};

/// The pause while no node is usable, or after the connector's report has changed.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    /// With the names of further password files that it refuses.
    Usable(Vec<String>),
    NotSwitchyard,
    Unavailable(String),
    Misconfigured(String),
    WrongSecret(String),
}

#[derive(Clone)]
struct NodeCheck {
    /// As [`ConfiguredNode::describe`] names it.
    node: String,
    verdict: Verdict,
}

pub(super) struct Checker {
    dial_context: Arc<DialContext>,
    files: Arc<PasswordFiles>,
    /// The command's domain.
    domain: Option<Domain>,
    /// Tells this connector's reports from those of others at the same address.
    id: String,
    last: Vec<NodeCheck>,
}

impl Checker {
    pub(super) fn new(
        dial_context: Arc<DialContext>,
        files: Arc<PasswordFiles>,
        domain: Option<Domain>,
    ) -> Self {
        let id = XmppStreamId::random().map(|it| it.as_str().to_owned());
        Self {
            dial_context,
            files,
            domain,
            id: id.unwrap_or_default(),
            last: Vec::new(),
        }
    }

    pub(super) async fn run(mut self) -> Infallible {
        let status = self.dial_context.status.clone();
        let current_report = || status.lock().unregistered_unfitness();
        // A command's registration goes first. It tries the same CA and secret.
        if self.domain.is_some() {
            sleep(MIN_INTERVAL).await;
        }
        loop {
            let (began, report) = (Instant::now(), current_report());
            let files = self.files.read();
            let nodes = self.dial_context.nodes.iter();
            let checks = nodes.map(|node| self.check_name(node, &files, report.as_deref()));
            self.last = join_all(checks).await.concat();
            status.lock().checks = summary(&self.last);
            let is_unavailable = |it: &NodeCheck| matches!(it.verdict, Verdict::Unavailable(_));
            let is_urgent = self.last.iter().all(is_unavailable);
            loop {
                sleep(MIN_INTERVAL).await;
                if is_urgent || began.elapsed() >= CHECK_INTERVAL || current_report() != report {
                    break;
                }
            }
        }
    }

    /// Checks each address of `node`.
    async fn check_name(
        &self,
        node: &Arc<ConfiguredNode>,
        files: &[FileSecret],
        report: Option<&str>,
    ) -> Vec<NodeCheck> {
        let addresses = match Arc::clone(node).resolve().await {
            Ok(addresses) => addresses,
            Err(cause) => return vec![self.noted(node, None, Verdict::Unavailable(cause))],
        };
        let checks = addresses.into_iter().map(|address| async move {
            let verdict = self.check((node, address), files, report).await;
            self.noted(node, Some(address), verdict)
        });
        join_all(checks).await
    }

    /// Tries the secrets for the command's domain until one is accepted, and the others for any
    /// name.
    async fn check(
        &self,
        (node, address): (&Arc<ConfiguredNode>, SocketAddr),
        files: &[FileSecret],
        report: Option<&str>,
    ) -> Verdict {
        let (mut is_accepted, mut refused) = (false, Vec::new());
        for file in files {
            let domain = self.domain.as_ref().filter(|_| !is_accepted);
            let header = Arc::new(ComponentHeader::for_check(domain));
            let outcome = match dial::open(Arc::clone(node), address, header).await {
                Ok(opened) if opened.capabilities.is_foreign => {
                    opened.close().await;
                    return Verdict::NotSwitchyard;
                }
                Ok(opened) => {
                    let report = report.filter(|_| domain.is_some());
                    dial::check(opened, &file.secret, (&self.id, report)).await
                }
                Err(error) => Err(error),
            };
            match outcome {
                Ok(()) if domain.is_some() => {
                    self.files.accepted_for_command(&file.secret);
                    is_accepted = true;
                }
                Ok(()) => is_accepted = true,
                Err(AttemptError::Refused(failure)) if failure.is_wrong_secret() => {
                    refused.extend(domain.is_none().then(|| file.name()));
                }
                Err(AttemptError::Refused(failure)) => {
                    return Verdict::Misconfigured(failure.to_string());
                }
                Err(AttemptError::Misconfigured(cause)) => return Verdict::Misconfigured(cause),
                Err(AttemptError::Failed(cause)) => return Verdict::Unavailable(cause),
                Err(AttemptError::TimedOut) => {
                    return Verdict::Unavailable(dial::TIMED_OUT.to_owned());
                }
            }
        }
        if is_accepted {
            return Verdict::Usable(refused);
        }
        let hints: String = files.iter().map(FileSecret::hint).collect();
        Verdict::WrongSecret(match &self.domain {
            Some(domain) => format!("the secret in --password-file is not that of {domain}{hints}"),
            None => format!("the secret in --password-file is not that of any component{hints}"),
        })
    }

    /// Logs `verdict` if it is new.
    fn noted(
        &self,
        configured: &ConfiguredNode,
        address: Option<SocketAddr>,
        verdict: Verdict,
    ) -> NodeCheck {
        let node = configured.describe(address);
        let before = self.last.iter().find(|it| it.node == node);
        let before = before.map(|it| &it.verdict);
        match (&verdict, verdict.fault()) {
            _ if before == Some(&verdict) => {}
            (Verdict::Unavailable(cause), _) => drop(configured.report(address, cause)),
            (_, Some(reason)) => tracing::warn!(
                event = "connector_check_failed",
                %node, reason = %Printable(&reason),
                "The check of a node has failed"
            ),
            _ if before.and_then(Verdict::fault).is_some() => tracing::info!(
                event = "connector_check_passed",
                %node,
                "The check of a node passes again"
            ),
            _ => {}
        }
        NodeCheck { node, verdict }
    }
}

impl Verdict {
    fn fault(&self) -> Option<String> {
        match self {
            Self::Usable(refused) if refused.is_empty() => None,
            Self::Usable(refused) => Some(format!(
                "the secret in {} is not that of any component",
                refused.join(" and ")
            )),
            Self::NotSwitchyard => Some(NOT_SWITCHYARD.to_owned()),
            Self::Unavailable(cause) | Self::Misconfigured(cause) | Self::WrongSecret(cause) => {
                Some(cause.clone())
            }
        }
    }
}

fn summary(checks: &[NodeCheck]) -> CheckResults {
    let (mut results, mut refused) = (CheckResults::default(), BTreeSet::new());
    let votes = checks.iter().map(|check| match check.verdict {
        Verdict::Usable(_) => 1,
        Verdict::Misconfigured(_) | Verdict::WrongSecret(_) => -1,
        Verdict::NotSwitchyard | Verdict::Unavailable(_) => 0,
    });
    // If as many nodes accept the connector as refuse it, the fault is theirs (contract C8).
    let is_accepted = votes.sum::<i32>() >= 0;
    for NodeCheck { node, verdict } in checks {
        let problem = match verdict {
            Verdict::Usable(files) => {
                refused.extend(files);
                None
            }
            Verdict::Unavailable(_) => Some(&mut results.unavailable),
            Verdict::Misconfigured(_) | Verdict::WrongSecret(_) if is_accepted => {
                Some(&mut results.unavailable)
            }
            Verdict::NotSwitchyard | Verdict::Misconfigured(_) => Some(&mut results.listener),
            Verdict::WrongSecret(_) => Some(&mut results.secret),
        };
        if results.nodes.iter().all(|it| it.0 != *node) {
            results.nodes.push((node.clone(), problem.is_none()));
        }
        if let Some((problem, fault)) = problem.zip(verdict.fault()) {
            problem.get_or_insert_with(|| format!("{node}: {}", Printable(&fault)));
        }
    }
    results.refused_secrets = refused.len() as u64;
    results
}

/// Whether any node accepts `secret` for `domain`.
pub(super) async fn is_accepted(context: &DialContext, domain: &Domain, secret: &Secret) -> bool {
    let (nodes, header) = (
        Arc::clone(&context.nodes),
        Arc::new(ComponentHeader::for_check(Some(domain))),
    );
    let mut search = NodeSearch::new(nodes, header, Avoid::Nothing, Instant::now());
    loop {
        let opened = match search.next().await {
            Ok(opened) => opened,
            Err(AttemptError::Refused(_)) => return false,
            Err(_) => continue,
        };
        let (node, address) = (Arc::clone(&opened.node), opened.address);
        // A handshake could displace the cluster's uplink from that server.
        if opened.capabilities.is_foreign {
            drop(search.reject(opened));
            continue;
        }
        match dial::check(opened, secret, ("", None)).await {
            Ok(()) => return true,
            Err(error) => drop(search.failed(&node, address, error)),
        }
    }
}
