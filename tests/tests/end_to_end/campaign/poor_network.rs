//! Conditions of the network that last for a whole run, beside the plan's faults.

use std::net::Ipv4Addr;

use anyhow::Result;
use switchyard_tests::simulation::dns::{self, NameServers};
use switchyard_tests::simulation::{SlowLine, Way};

use super::config::{HOST_NAME, Port};
use super::plan::{PoorNetwork, Setup};
use super::record::Host;

/// Gives the host name of the nodes and the server its addresses.
pub(super) fn publish_names(setup: &Setup) -> Result<()> {
    let mut addresses = vec![Ipv4Addr::LOCALHOST.into()];
    if setup.network == Some(PoorNetwork::DeadAddress) {
        let peers = (0..setup.nodes).map(|node| Port::Peers.of(node));
        let ports = peers.chain([Port::Server.of(0)]).map(|it| it.port());
        addresses.insert(0, dns::dead_address(ports)?);
    }
    dns::set_addresses(HOST_NAME, addresses);
    Ok(())
}

/// Starts the conditions under which the deployment would be late.
pub(super) fn begin(setup: &Setup) {
    match setup.network {
        Some(PoorNetwork::SilentNameServer) => dns::set_name_servers(NameServers::FirstSilent),
        Some(PoorNetwork::SlowLine(node)) => {
            let line = SlowLine::new(Way::Both, 1000);
            Host::Node(node).machine().set_line(Some(line));
        }
        Some(PoorNetwork::DeadAddress) | None => {}
    }
}
