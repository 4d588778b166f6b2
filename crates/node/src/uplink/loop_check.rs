//! Refuses an uplink whose address leads back to this cluster (contract U10).
//!
//! The handshake itself would replace the domain's component, or pass for a connector's command.
//! A second connection therefore requests a reserved name first.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;

use switchyard_listener::system::{self, TcpStream};
use switchyard_listener::{
    DialError, Domain, HostDial, HostError, HostFault, HostStream, OWN_CLUSTER_TEXT,
    uplink_check_name,
};
use tokio::time::{Instant, sleep, timeout_at};

use super::context::UplinkContext;
use crate::timers::DIAL_TIMEOUT;

const LOOP: &str = "this address leads back to this cluster, through a listener or a connector, so stanzas would loop";
const MAYBE_LOOP: &str =
    "this address is a Switchyard listener or connector, so it may be a loop back to this cluster";
const REMEDY: &str = "set the uplink's `server` to the XMPP server's component port; if a connector \
    has taken that port (its default, 5347, is also Prosody's), give it another --listen";

/// Completes the handshake on `socket`, unless that leads to this cluster.
pub(super) async fn log_in(
    cx: &UplinkContext,
    socket: TcpStream,
    dial: HostDial,
    header_by: Instant,
) -> Result<HostStream, HostError> {
    let (address, mut may_loop) = (socket.peer_addr().map_err(lost)?, false);
    let check = async {
        let checked = timeout_at(dial.deadline, is_loop(cx, address, dial.clone())).await;
        let verdict = checked.map_err(|_| DialError::TimedOut)??;
        if verdict == Some(true) {
            return Err(loop_error());
        }
        may_loop = verdict.is_none();
        Ok(())
    };
    let mut outcome = tokio::select! {
        biased;
        outcome = HostStream::connect_checked(socket, dial.clone(), header_by, check) => outcome,
        true = waits_for_itself(cx, address, dial.clone()) => Err(loop_error()),
    };
    if let Err(refusal) = &mut outcome
        && let DialError::Refused(text) = &mut refusal.error
        && may_loop
        && refusal.fault == HostFault::Credentials
    {
        *text = format!("{text}; {MAYBE_LOOP}: in that case, {REMEDY}");
    }
    outcome
}

/// This cluster withholds its header for a domain while the required uplink is down (contract U8),
/// so a late header is checked too.
async fn waits_for_itself(cx: &UplinkContext, address: SocketAddr, dial: HostDial) -> bool {
    sleep(crate::timers::QUICK_DIAL_TIMEOUT / 2).await;
    let domain = Domain::prepare(&dial.joining.domain).ok();
    let hold = domain.and_then(|it| cx.table.group_of(&it)?.required_hold());
    hold.is_some() && matches!(is_loop(cx, address, dial).await, Ok(Some(true)))
}

fn loop_error() -> HostError {
    HostError::new(HostFault::Credentials, lost(format!("{LOOP}: {REMEDY}")))
}

/// `None` if the secret was refused, as by a connector that has another. Fails if the other side
/// cannot tell at the moment.
async fn is_loop(
    cx: &UplinkContext,
    address: SocketAddr,
    mut dial: HostDial,
) -> Result<Option<bool>, HostError> {
    let cluster = cx.registry.cluster_id().map_or(0, |it| it.0);
    let uplink = (cx.registry.node_id(), address, &dial.joining.domain);
    let uplink = BuildHasherDefault::<DefaultHasher>::default().hash_one(uplink);
    let name = uplink_check_name(cluster, uplink);
    dial.joining.domain.clone_from(&name);
    let socket = system::dial(address, DIAL_TIMEOUT).await.map_err(lost)?;
    match HostStream::connect_on(socket, dial).await {
        // A node of this cluster refuses the name.
        Ok(_) => Ok(Some(false)),
        Err(refusal) if refusal.fault == HostFault::Credentials => {
            let text = refusal.to_string();
            Ok((!text.contains("not-authorized")).then(|| text.contains(OWN_CLUSTER_TEXT)))
        }
        Err(error) => Err(error),
    }
}

fn lost(error: impl ToString) -> DialError {
    DialError::Lost(error.to_string())
}
