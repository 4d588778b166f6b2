//! Simulated operators, who request membership changes through any node.

use std::rc::Rc;

use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::network::PORT;
use super::node::{Node, TICK, name};
use super::plan::AdminRequest;
use crate::Registry;
use crate::pb::peer as pb;
use crate::pb::peer::change_request::Change;

/// Executes the node's queued requests concurrently.
pub(super) async fn serve(node: Rc<Node>, registry: Registry) {
    loop {
        while let Some(request) = node.requests.borrow_mut().pop_front() {
            spawn_local(execute(Rc::clone(&node), registry.clone(), request));
        }
        sleep(TICK).await;
    }
}

async fn execute(node: Rc<Node>, registry: Registry, request: AdminRequest) {
    let change = match request {
        AdminRequest::Add(of) => Change::Add(pb::AddNode {
            name: name(of),
            address: format!("{}:{PORT}", name(of)),
        }),
        AdminRequest::Promote(of) => Change::Promote(pb::PromoteNode { node: name(of) }),
        AdminRequest::Remove(of) => Change::Remove(pb::RemoveNode { node: name(of) }),
    };
    let (sender, mut progress) = mpsc::channel(1);
    let service = registry.cluster_service();
    let change = service.change(change, &sender);
    tokio::pin!(change);
    let outcome = loop {
        tokio::select! {
            biased;
            outcome = &mut change => break outcome.map_err(|status| status.message().to_owned()),
            Some(update) = progress.recv() => {
                let update = update.map(|update| update.message);
                let via = name(node.index);
                node.record
                    .borrow_mut()
                    .event(format_args!("{via} {request:?}: {update:?}"));
            }
        }
    };
    let via = name(node.index);
    let mut record = node.record.borrow_mut();
    record.event(format_args!("{via} {request:?} ends: {outcome:?}"));
}
