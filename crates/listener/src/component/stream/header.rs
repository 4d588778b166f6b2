//! Validates a component's stream header (contract S4).

use crate::settings::DomainPatterns;
use crate::xmpp::xml::{COMPONENT_ACCEPT, STREAMS, StreamHeader};
use crate::xmpp::{Domain, StreamCondition, StreamError};

/// Why a header is refused.
pub(super) struct HeaderFault {
    /// The requested name, if it is a valid domain.
    pub(super) domain: Option<Domain>,
    pub(super) error: StreamError,
}

/// Validates `header` and returns the requested name. `hosts` are the served hosts.
pub(super) fn check(
    header: &StreamHeader,
    hosts: &[Domain],
    allowed: Option<&DomainPatterns>,
) -> Result<Domain, HeaderFault> {
    let to = header.to.as_deref();
    check_namespaces(header)
        .and_then(|()| check_version(header.version.as_deref().unwrap_or_default()))
        .and_then(|()| check_address(to))
        .and_then(|domain| match header.is_subdomain {
            true => check_prefix(domain, hosts),
            false => Ok(domain),
        })
        .and_then(|domain| check_allowed(domain, header.is_subdomain, hosts, allowed))
        .map_err(|error| HeaderFault {
            domain: to.and_then(|to| Domain::prepare(to).ok()),
            error,
        })
}

fn check_namespaces(header: &StreamHeader) -> Result<(), StreamError> {
    if header.local != "stream" {
        let text = format!(
            "Expected <stream:stream>, got <{}>",
            header.local.get(..64).unwrap_or(&header.local)
        );
        return Err(StreamError::new(StreamCondition::BadFormat, text));
    }
    let text = match (
        header.namespace.as_deref(),
        header.content_namespace.as_deref(),
    ) {
        (Some(STREAMS), Some(COMPONENT_ACCEPT)) => return Ok(()),
        (Some(STREAMS), Some("jabber:component:connect")) => {
            "This port is for components that connect to it: use jabber:component:accept"
        }
        (Some(STREAMS), Some("jabber:client")) => {
            "This port is not for clients: it speaks jabber:component:accept (XEP-0114)"
        }
        (Some(STREAMS), Some("jabber:server")) => {
            "This port is not for servers: it speaks jabber:component:accept (XEP-0114)"
        }
        (Some(STREAMS), _) => "The content namespace must be jabber:component:accept (XEP-0114)",
        _ => "The namespace of <stream/> must be http://etherx.jabber.org/streams",
    };
    Err(StreamError::new(StreamCondition::InvalidNamespace, text))
}

/// Restricts names to `allowed`, because a component receives all stanzas for the name that it
/// claims (contract F2).
pub(super) fn check_allowed(
    domain: Domain,
    is_subdomain: bool,
    hosts: &[Domain],
    allowed: Option<&DomainPatterns>,
) -> Result<Domain, StreamError> {
    let Some(allowed) = allowed else {
        return Ok(domain);
    };
    let is_allowed = match is_subdomain {
        true => hosts
            .iter()
            .filter_map(|host| domain.under(host))
            .all(|name| allowed.admit(&name)),
        false => allowed.admit(&domain),
    };
    match is_allowed {
        true => Ok(domain),
        false => Err(StreamError::new(
            StreamCondition::HostUnknown,
            "This name may not register here: see domains of the listener",
        )),
    }
}

/// Accepts any version below 2.0, and malformed ones, because XEP-0114 defines no version.
fn check_version(version: &str) -> Result<(), StreamError> {
    let major = version.trim().split('.').next().unwrap_or_default();
    let major = major.trim_start_matches('0');
    let is_number = major.bytes().all(|b| b.is_ascii_digit());
    if is_number && !matches!(major, "" | "1") {
        return Err(StreamError::new(
            StreamCondition::UnsupportedVersion,
            "XMPP versions from 2.0 on are not supported",
        ));
    }
    Ok(())
}

/// Whether a client that sends this version expects stream features (RFC 6120 §4.7.5).
pub(super) fn expects_features(version: Option<&str>) -> bool {
    let major = version.unwrap_or_default().trim().split('.').next();
    major.unwrap_or_default().trim_start_matches('0') == "1"
}

/// A subdomain prefix must form a valid domain with some host. A name of 253 octets, or `[::1]`,
/// does not.
fn check_prefix(domain: Domain, hosts: &[Domain]) -> Result<Domain, StreamError> {
    match hosts {
        [first, ..] if hosts.iter().all(|host| domain.under(host).is_none()) => {
            let text = format!("\"{domain}.{first}\" is not a valid domain");
            Err(StreamError::new(StreamCondition::HostUnknown, text))
        }
        _ => Ok(domain),
    }
}

fn check_address(to: Option<&str>) -> Result<Domain, StreamError> {
    let Some(to) = to else {
        return Err(StreamError::new(
            StreamCondition::ImproperAddressing,
            "The attribute to is missing: it names the component (XEP-0114 section 3)",
        ));
    };
    if to.is_empty() {
        return Err(StreamError::new(
            StreamCondition::ImproperAddressing,
            "The attribute to is empty: it names the component (XEP-0114 section 3)",
        ));
    }
    if to.contains(['@', '/']) {
        return Err(StreamError::new(
            StreamCondition::ImproperAddressing,
            "The attribute to must be a domain alone, without @ and /",
        ));
    }
    Domain::prepare(to).map_err(|error| {
        let text = format!("The attribute to does not name a domain: {error}");
        StreamError::new(StreamCondition::HostUnknown, text)
    })
}
