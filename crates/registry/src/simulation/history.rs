//! Records operations for the linearizability check.

use std::collections::BTreeMap;

use super::linearizability::{Action, Operation};
use crate::RegistrationId;

/// The operations of all components, with one history per pair of domain and node (a cell), because
/// a node's registrations do not depend on those of others.
///
/// Time is a counter of events.
#[derive(Debug, Default)]
pub(super) struct History {
    now: u64,
    cells: BTreeMap<(usize, usize), Vec<Operation>>,
}

/// A handle to a started operation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    domain: usize,
    node: usize,
    at: usize,
}

impl History {
    /// Advances the logical clock.
    pub(super) fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    /// Starts an operation on the cell of `domain` and `node`. It may or may not take effect until
    /// [`Self::complete`].
    pub(super) fn call(&mut self, domain: usize, node: usize, action: Action) -> Call {
        let called = self.tick();
        let operations = self.cells.entry((domain, node)).or_default();
        operations.push(Operation {
            called,
            returned: None,
            closed: None,
            precedes: None,
            action,
        });
        Call {
            domain,
            node,
            at: operations.len() - 1,
        }
    }

    /// Records that the operation has taken effect.
    pub(super) fn complete(&mut self, call: Call) {
        let returned = self.tick();
        let Some(operations) = self.cells.get_mut(&(call.domain, call.node)) else {
            return;
        };
        operations[call.at].returned = Some(returned);
        // A node's changes apply in order: an earlier one takes effect before this one, or never.
        let Operation { called, action, .. } = operations[call.at];
        for before in &mut operations[..call.at] {
            let is_over = match (before.action, action) {
                (Action::Register(_) | Action::Unregister(_), _) => true,
                // An earlier holder can no longer be restored.
                (Action::Restore(former) | Action::FallBack(former), Action::Register(new)) => {
                    former < new
                }
                _ => false,
            };
            if is_over {
                before.precedes.get_or_insert(called);
            }
        }
    }

    /// Closes the pending incarnation changes of `node`: they have taken effect by this time, or
    /// never will.
    pub(super) fn settle(&mut self, node: usize) {
        let now = self.tick();
        let cells = self.cells.iter_mut().filter(|((_, of), _)| *of == node);
        for operation in cells.flat_map(|(_, operations)| operations) {
            if matches!(
                operation.action,
                Action::EndIncarnation | Action::Restore(_)
            ) {
                operation.closed.get_or_insert(now);
            }
        }
    }

    /// Records a read of a cell that started at `called` and has just returned.
    pub(super) fn record_read(
        &mut self,
        domain: usize,
        node: usize,
        called: u64,
        holder: Option<RegistrationId>,
    ) {
        let returned = Some(self.tick());
        let operation = Operation {
            called,
            returned,
            closed: None,
            precedes: None,
            action: Action::Read(holder),
        };
        self.cells
            .entry((domain, node))
            .or_default()
            .push(operation);
    }

    /// The connection that last tried to register in the cell.
    pub(super) fn last_connection(&self, domain: usize, node: usize) -> Option<RegistrationId> {
        let operations = self.cells.get(&(domain, node))?;
        operations
            .iter()
            .rev()
            .find_map(|operation| match operation.action {
                Action::Register(connection) => Some(connection),
                _ => None,
            })
    }

    /// The history of each cell.
    pub(super) fn cells(&self) -> impl Iterator<Item = ((usize, usize), &[Operation])> {
        self.cells
            .iter()
            .map(|(cell, operations)| (*cell, operations.as_slice()))
    }
}
