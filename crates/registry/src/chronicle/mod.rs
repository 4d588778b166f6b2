//! Tells in the log what happens in the cluster: who comes and goes, who leads, whether there is a
//! quorum. Every node tells it, since an operator may have no more than one log at hand.

mod event;
mod logger;
#[cfg(test)]
mod logger_test;

pub(crate) use self::logger::follow;
