//! A second connection to a command's node, on which leases do not wait behind stanzas.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt, unfold};
use tokio::time::{Instant, sleep};

use super::attempt::{OpenedStream, open_by};
use super::node::ConfiguredNode;
use crate::connector::header::ComponentHeader;
use crate::timers::{COMMAND_LEASE, MAX_SEARCH_PAUSE};
use crate::xmpp::Tree;

/// The elements that the node sends in response to `header`, without end. A failure only causes
/// another attempt, which a load balancer may send to the right node.
pub(in crate::connector) fn leases(
    (node, address): (Arc<ConfiguredNode>, SocketAddr),
    header: ComponentHeader,
) -> BoxStream<'static, Tree> {
    let header = Arc::new(header);
    let next = move |mut opened: Option<OpenedStream>| {
        let (node, header) = (Arc::clone(&node), Arc::clone(&header));
        async move {
            loop {
                // Each packet may wait for seconds in the queue of the slow line.
                let deadline = Instant::now() + COMMAND_LEASE;
                let stream = match opened.take() {
                    Some(stream) => Ok(stream),
                    None => {
                        open_by(Arc::clone(&node), address, Arc::clone(&header), deadline).await
                    }
                };
                if let Ok(mut stream) = stream
                    && let Ok(element) = stream.element(deadline).await
                {
                    return Some((element, Some(stream)));
                }
                sleep(MAX_SEARCH_PAUSE).await;
            }
        }
    };
    unfold(None, next).boxed()
}
