//! Checks whether a history is linearizable.
//!
//! Uses the algorithm of Wing and Gong with Lowe's memoisation, extended to operations that may
//! never take effect. Existing crates require a response to every call (todc-utils) or do not
//! memoise (stateright), and most operations on a failing cluster get no response.

use std::collections::HashMap;

use crate::RegistrationId;

/// An action on one node's registration of one domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// A connection gets the name, unless a newer one has it.
    Register(RegistrationId),
    /// A connection releases the name, if it has it.
    Unregister(RegistrationId),
    /// The node's incarnation ends, and its registrations with it.
    EndIncarnation,
    /// A new incarnation registers a connected component again.
    Restore(RegistrationId),
    /// A newer connection has aborted, and the previous one has the name again.
    FallBack(RegistrationId),
    /// A read observes the holder.
    Read(Option<RegistrationId>),
}

/// An action with its time bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Operation {
    pub(super) called: u64,
    /// `None` if it may take effect at any time after the call, or never.
    pub(super) returned: Option<u64>,
    /// Operations called from this time on follow this one's effect, if it has any.
    pub(super) closed: Option<u64>,
    /// Registrations called from this time on follow this one's effect, if it has any.
    pub(super) precedes: Option<u64>,
    pub(super) action: Action,
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Linearizable,
    /// No order of the preceding operations allows this one.
    Violation(Operation),
    /// The search reached [`MAX_STEPS`].
    Undecided,
}

type State = Option<RegistrationId>;

const MAX_STEPS: usize = 100_000;

impl Action {
    /// True for actions that may take effect more than once.
    fn may_repeat(self) -> bool {
        matches!(
            self,
            Self::EndIncarnation | Self::Restore(_) | Self::FallBack(_)
        )
    }

    /// The state after the action. `None` if it is impossible, or would have no relevant effect.
    fn apply(self, state: State) -> Option<State> {
        match self {
            Self::Register(new) if state > Some(new) => None,
            Self::Register(new) => Some(Some(new)),
            Self::Unregister(old) => (state == Some(old)).then_some(None),
            Self::EndIncarnation => state.map(|_| None),
            Self::Restore(held) | Self::FallBack(held) => state.is_none().then_some(Some(held)),
            Self::Read(seen) => (seen == state).then_some(state),
        }
    }
}

/// Checks one history.
pub(super) fn check(operations: &[Operation]) -> Verdict {
    let mut operations = operations.to_vec();
    // Completed operations first: pending ones are tried only if needed.
    operations.sort_by_key(|operation| (operation.returned.is_none(), operation.called));
    let required = operations.partition_point(|operation| operation.returned.is_some());
    Search {
        required,
        done: vec![false; operations.len()],
        tried: HashMap::new(),
        count: 0,
        deepest: None,
        operations,
    }
    .run()
}

struct Search {
    /// The completed operations, then the pending ones, each in call order.
    operations: Vec<Operation>,
    /// The number of completed operations, all of which must be applied.
    required: usize,
    done: Vec<bool>,
    /// The memo: for each set of applied required operations and resulting state, the sets of
    /// pending operations used. A path that has used a superset cannot get further.
    tried: HashMap<(Vec<bool>, State), Vec<Vec<bool>>>,
    /// The number of configurations tried.
    count: usize,
    /// The operation that blocked the search at its deepest point.
    deepest: Option<(usize, Operation)>,
}

/// One step of the search, with the state to restore on backtracking.
struct Step {
    operation: usize,
    before: State,
}

impl Search {
    fn run(mut self) -> Verdict {
        let mut state = None;
        let mut steps: Vec<Step> = Vec::new();
        let mut from = 0;
        loop {
            if self.count > MAX_STEPS {
                return Verdict::Undecided;
            }
            let Some(first_return) = self.first_return() else {
                return Verdict::Linearizable;
            };
            if let Some((operation, after)) = self.next(from, first_return, state) {
                self.done[operation] = !self.operations[operation].action.may_repeat();
                steps.push(Step {
                    operation,
                    before: state,
                });
                state = after;
                from = 0;
                continue;
            }
            self.note_stuck(steps.len(), first_return);
            let Some(step) = steps.pop() else {
                return self.violation();
            };
            self.done[step.operation] = false;
            state = step.before;
            from = step.operation + 1;
        }
    }

    /// The earliest return time among the required operations not applied yet.
    fn first_return(&self) -> Option<u64> {
        let left = self.operations.iter().zip(&self.done);
        left.filter(|(_, done)| !**done)
            .filter_map(|(operation, _)| operation.returned)
            .min()
    }

    /// The next applicable operation that leads to a new configuration.
    fn next(&mut self, from: usize, first_return: u64, state: State) -> Option<(usize, State)> {
        for at in from..self.operations.len() {
            let operation = self.operations[at];
            // An operation that was called after another returned must follow it.
            if operation.called > first_return || self.done[at] || self.is_over(at) {
                continue;
            }
            let Some(after) = operation.action.apply(state) else {
                continue;
            };
            // Repeatable actions change the state each time, and are never marked as done.
            self.done[at] = !operation.action.may_repeat();
            let is_new = self.note(after);
            self.done[at] = false;
            if is_new {
                return Some((at, after));
            }
        }
        None
    }

    /// True if it is too late for an operation to take effect.
    fn is_over(&self, at: usize) -> bool {
        let Operation {
            returned,
            closed,
            precedes,
            ..
        } = self.operations[at];
        let any = |_: &Operation| true;
        let is_closed = closed.is_some_and(|closed| self.last_call(any) >= closed);
        let is_behind = precedes.is_some_and(|called| self.last_call(is_registration) >= called);
        returned.is_none() && (is_closed || is_behind)
    }

    /// The latest call time among the applied required operations that match `is_meant`.
    fn last_call(&self, is_meant: impl Fn(&Operation) -> bool) -> u64 {
        let required = self.operations[..self.required].iter();
        let mut done = required.zip(&self.done).rev();
        let last = done.find(|(operation, done)| **done && is_meant(operation));
        last.map_or(0, |(operation, _)| operation.called)
    }

    /// Memoises the configuration. Returns false if an equal or better one was tried.
    fn note(&mut self, state: State) -> bool {
        // A pending operation that can no longer take effect counts as used.
        let optional = self.required..self.operations.len();
        let used: Vec<bool> = optional
            .map(|at| self.done[at] || self.is_over(at))
            .collect();
        let key = (self.done[..self.required].to_vec(), state);
        let tried = self.tried.entry(key).or_default();
        if tried.iter().any(|before| is_subset(before, &used)) {
            return false;
        }
        tried.retain(|before| !is_subset(&used, before));
        tried.push(used);
        self.count += 1;
        true
    }

    fn note_stuck(&mut self, depth: usize, first_return: u64) {
        if self.deepest.is_none_or(|(deepest, _)| depth > deepest) {
            let stuck = self
                .operations
                .iter()
                .find(|operation| operation.returned == Some(first_return));
            self.deepest = stuck.map(|stuck| (depth, *stuck));
        }
    }

    fn violation(&self) -> Verdict {
        self.deepest
            .map_or(Verdict::Undecided, |(_, stuck)| Verdict::Violation(stuck))
    }
}

fn is_registration(operation: &Operation) -> bool {
    matches!(operation.action, Action::Register(_))
}

fn is_subset(part: &[bool], whole: &[bool]) -> bool {
    part.iter().zip(whole).all(|(part, whole)| !part || *whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: RegistrationId = RegistrationId(1);
    const B: RegistrationId = RegistrationId(2);

    fn done(called: u64, returned: u64, action: Action) -> Operation {
        Operation {
            called,
            returned: Some(returned),
            closed: None,
            precedes: None,
            action,
        }
    }

    fn pending(called: u64, action: Action) -> Operation {
        Operation {
            called,
            returned: None,
            closed: None,
            precedes: None,
            action,
        }
    }

    #[track_caller]
    fn violates(history: &[Operation]) {
        let verdict = check(history);
        assert!(matches!(verdict, Verdict::Violation(_)), "{verdict:?}");
    }

    #[test]
    fn overlapping_operations_may_happen_in_either_order() {
        let write = done(1, 6, Action::Register(A));
        for seen in [None, Some(A)] {
            let history = [write, done(2, 3, Action::Read(seen))];
            assert_eq!(check(&history), Verdict::Linearizable);
        }
        let flicker = [
            write,
            done(2, 3, Action::Read(Some(A))),
            done(4, 5, Action::Read(None)),
        ];
        violates(&flicker);
    }

    #[test]
    fn a_read_must_see_what_was_acknowledged_before_it() {
        let stale = done(3, 4, Action::Read(None));
        violates(&[done(1, 2, Action::Register(A)), stale]);
        assert_eq!(
            check(&[
                done(1, 2, Action::Register(A)),
                stale,
                done(5, 6, Action::Register(B))
            ]),
            Verdict::Violation(stale)
        );
    }

    #[test]
    fn a_pending_operation_happens_at_most_once() {
        let lost = pending(1, Action::Register(A));
        let read = |called, seen| done(called, called + 1, Action::Read(seen));
        let late = [lost, read(2, None), read(4, Some(A))];
        assert_eq!(check(&late), Verdict::Linearizable);
        assert_eq!(check(&[lost, read(2, None)]), Verdict::Linearizable);
        violates(&[lost, read(2, Some(A)), read(4, None)]);
        let undone = pending(3, Action::Unregister(A));
        let reads = [read(4, Some(A)), read(6, None)];
        assert_eq!(
            check(&[lost, undone, reads[0], reads[1]]),
            Verdict::Linearizable
        );
        violates(&[lost, undone, reads[0], reads[1], read(8, Some(A))]);
    }

    #[test]
    fn a_closed_operation_takes_no_effect() {
        let mut ended = pending(3, Action::EndIncarnation);
        let held = done(1, 2, Action::Register(A));
        let read = |called, seen| done(called, called + 1, Action::Read(seen));
        let history = |ended| [held, ended, read(5, Some(A)), read(8, None)];
        assert_eq!(check(&history(ended)), Verdict::Linearizable);
        ended.closed = Some(4);
        violates(&history(ended));
    }

    #[test]
    fn a_nodes_changes_take_effect_in_order() {
        let mut unregistered = pending(3, Action::Unregister(A));
        unregistered.precedes = Some(5);
        let read = |called, seen| done(called, called + 1, Action::Read(seen));
        let history = |last| {
            [
                done(1, 2, Action::Register(A)),
                unregistered,
                done(5, 20, Action::Register(B)),
                read(6, Some(A)),
                read(8, None),
                read(10, Some(B)),
                read(12, last),
            ]
        };
        assert_eq!(check(&history(Some(B))), Verdict::Linearizable);
        violates(&history(None));
        let mut late = history(Some(B));
        late[5] = read(10, None);
        late[1].called = 11;
        violates(&late);
    }

    #[test]
    fn a_late_unregistration_does_not_remove_the_successor() {
        let history = [
            done(1, 2, Action::Register(A)),
            done(3, 4, Action::Register(B)),
            pending(5, Action::Unregister(A)),
            done(6, 7, Action::Read(None)),
        ];
        violates(&history);
    }

    #[test]
    fn a_registration_goes_only_with_a_reason() {
        let held = done(1, 2, Action::Register(A));
        let gone = done(4, 5, Action::Read(None));
        violates(&[held, gone]);
        violates(&[held, gone, pending(6, Action::EndIncarnation)]);
        let ended = pending(3, Action::EndIncarnation);
        assert_eq!(check(&[held, ended, gone]), Verdict::Linearizable);
        let restored = [
            held,
            ended,
            pending(3, Action::Restore(A)),
            gone,
            done(6, 7, Action::Read(Some(A))),
        ];
        assert_eq!(check(&restored), Verdict::Linearizable);
    }
}
