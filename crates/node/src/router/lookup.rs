//! Tells the registry API which instance serves a pair of JIDs.

use bytes::BytesMut;
use switchyard_listener::{Domain, jid, xml};
use switchyard_registry::{Balancer, NodeId, RegistrationId};

use super::switch::Switch;

impl Balancer for Switch {
    fn domain_of(&self, jid: &str) -> Result<String, String> {
        Ok(parse(jid)?.1.to_string())
    }

    fn choose(&self, from: &str, to: &str) -> Result<Option<(NodeId, RegistrationId)>, String> {
        let (to, domain) = parse(to)?;
        let targets = self.dispatcher.resolver.instances(&domain);
        let from = match from {
            "" if targets.selector.needs_sender() => {
                return Err(format!(
                    "`from` is required, because the sender selects the instance of {domain}"
                ));
            }
            "" => BytesMut::new(),
            from => parse(from)?.0,
        };
        Ok(targets
            .serving(&domain, &from, &to)
            .map(|it| (it.node, it.connection.1)))
    }
}

/// A JID as it is written in an attribute, and its domain.
fn parse(address: &str) -> Result<(BytesMut, Domain), String> {
    let mut raw = BytesMut::new();
    xml::escape(address, &mut raw);
    let domain = jid::check(&raw).and_then(|_| jid::prepared_domain(&raw));
    Ok((
        raw,
        domain.map_err(|error| format!("{address:?} is not a valid JID: {error}"))?,
    ))
}
