//! The reasons for a verdict, and their wording.

use switchyard_listener::COMMAND_NOT_CONNECTED;

use super::facts::UplinkFacts;
use super::history::InstanceEnd;
use super::proto::{CommandState, InstanceSymptoms, Responsiveness, UplinkHealth};
use crate::admin::traffic::Role;
use crate::units::duration;
use crate::uplink::{LOSSY_MESSAGE, UNPROBED_MESSAGE};

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Fault<'a> {
    NoQuorum,
    /// With the end of the last one.
    NoInstance(Option<&'a InstanceEnd>),
    NoActiveInstance,
    OnlyDraining,
    Uplink(&'a UplinkFacts),
    TooFewCopies {
        connected: u64,
        copies: u64,
    },
    TooManyCopies {
        connected: u64,
        copies: u64,
    },
    CrashLoop(usize, &'a InstanceEnd),
    Instance {
        machine: &'a str,
        role: Role,
        fault: InstanceFault<'a>,
    },
    /// The number of further instances with a fault.
    MoreInstances(usize),
    Awaited {
        node: &'a str,
    },
    Unreachable {
        node: &'a str,
    },
    Silent {
        node: &'a str,
    },
    WaitingJoins(usize),
    DelayedStanzas,
    JoinLimit,
}

/// Bounces and backpressure are missing here, because they are often another party's fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InstanceFault<'a> {
    NotStarted,
    /// With the connector's report.
    Starting(Option<&'a str>),
    Slow(&'a str),
    IgnoresPings,
    IgnoresRequests,
    Unfit(&'a str),
}

impl<'a> InstanceFault<'a> {
    /// The worst of `symptoms`. Only an instance that takes traffic has to run its command.
    pub(super) fn of(symptoms: &'a InstanceSymptoms, takes_traffic: bool) -> Option<Self> {
        let unfit = symptoms.unfit.as_deref();
        let command = match symptoms.command() {
            CommandState::Connected => None,
            CommandState::Idle => Some(Self::NotStarted),
            CommandState::Starting => Some(Self::Starting(unfit)),
        };
        let silence = match symptoms.responsiveness() {
            Responsiveness::Normal => None,
            Responsiveness::IgnoresRequests => Some(Self::IgnoresRequests),
            Responsiveness::IgnoresPings | Responsiveness::Frozen => Some(Self::IgnoresPings),
        };
        let (slow, unfit) = (
            symptoms.slow.as_deref().map(Self::Slow),
            unfit.map(Self::Unfit),
        );
        command
            .filter(|_| takes_traffic)
            .or(silence)
            .or(slow)
            .or(unfit)
    }

    fn describe(self, machine: &str, role: Role) -> String {
        let note = if role == Role::Standby {
            " (standby)"
        } else {
            ""
        };
        match self {
            Self::NotStarted => format!("on {machine}, the command has not started yet"),
            Self::Starting(why) => {
                format!("on {machine}, {}", why.unwrap_or(COMMAND_NOT_CONNECTED))
            }
            Self::Slow(why) => format!("{machine} is slow: {why}{note}"),
            Self::IgnoresPings => format!("{machine} does not respond to pings{note}"),
            Self::IgnoresRequests => format!("{machine} does not respond to requests{note}"),
            Self::Unfit(why) if role == Role::Standby => {
                format!("if it were needed, {machine} could not take over: {why}")
            }
            Self::Unfit(why) => {
                format!("{machine} would be unable to restart or change nodes: {why}")
            }
        }
    }
}

impl Fault<'_> {
    /// Leaves out a connector's report that one of the `shown` reasons already quotes.
    pub(super) fn shorten(&mut self, shown: &[String]) {
        if let Self::Instance {
            fault: InstanceFault::Unfit(why) | InstanceFault::Starting(Some(why)),
            ..
        } = self
            && shown.iter().any(|text| text.contains(*why))
        {
            *why = "the connector reports the same";
        }
    }

    pub(crate) fn describe(&self, domain: &str) -> String {
        match self {
            Self::NoQuorum => "this node has no quorum".to_owned(),
            Self::NoInstance(None) => "no instance is connected".to_owned(),
            Self::NoInstance(Some(last)) => format!(
                "no instance is connected; the last one ended {} ago: {}",
                duration(last.age),
                last.cause
            ),
            Self::NoActiveInstance => "no instance takes traffic".to_owned(),
            Self::OnlyDraining => "every instance that takes traffic is draining".to_owned(),
            Self::Uplink(uplink) => describe_uplink(uplink, domain),
            Self::TooFewCopies { connected, copies } => {
                let verb = if *connected == 1 { "is" } else { "are" };
                format!("only {connected} of {copies} copies {verb} connected")
            }
            Self::TooManyCopies { connected, copies } => format!(
                "{connected} instances are connected, more than copies = {copies}: \
                 a forgotten process may have the traffic"
            ),
            Self::CrashLoop(count, InstanceEnd { cause, .. }) => {
                format!("{count} instances ended within two minutes, the last: {cause}")
            }
            Self::Instance {
                machine,
                role,
                fault,
            } => fault.describe(machine, *role),
            Self::MoreInstances(count) => {
                format!("and {count} more: see \"switchyard components\"")
            }
            Self::Awaited { node } => {
                format!("an instance has lost its connection to {node}, and is awaited")
            }
            Self::Unreachable { node } => format!("an instance on {node} cannot be reached"),
            Self::Silent { node } => format!("{node} carries its traffic and does not respond"),
            Self::WaitingJoins(1) => "1 replayed room join has not been accepted yet".to_owned(),
            Self::WaitingJoins(count) => {
                format!("{count} replayed room joins have not been accepted yet")
            }
            Self::DelayedStanzas => "stanzas for it are delayed: see \"switchyard top\"".to_owned(),
            Self::JoinLimit => "the record of room joins is full: raise node.max_join_bytes, \
                                or a takeover may drop users from their rooms"
                .to_owned(),
        }
    }
}

fn describe_uplink(UplinkFacts { server, symptom }: &UplinkFacts, domain: &str) -> String {
    let (state, reason) = match symptom.health() {
        UplinkHealth::Open => ("open", ""),
        UplinkHealth::Unprobed => ("open, but ", UNPROBED_MESSAGE),
        UplinkHealth::Late => ("open, but ", "the server is slow to respond"),
        UplinkHealth::Lossy => ("open, but ", LOSSY_MESSAGE),
        UplinkHealth::Silent => ("down: ", "the server stopped responding"),
        UplinkHealth::Failed => ("down: ", &*symptom.failure),
        UplinkHealth::Connecting => ("down: ", "no reachable node is connected"),
    };
    format!("the uplink of {domain} to {server} is {state}{reason}")
}
