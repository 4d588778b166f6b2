use std::error::Error;

use switchyard_registry::Incarnation;
use tonic::{Code, Status};

use super::window::Violation;

/// Why an attempt to open a link failed, or an open one ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("{0:?} is not an address")]
    Address(String),
    /// tonic itself says no more than "transport error".
    #[error("cannot connect: {}", .0.root_cause())]
    Connect(anyhow::Error),
    #[error("the peer can be reached directly again")]
    Direct,
    #[error("the peer closed the stream")]
    Closed,
    #[error("this node rejoined as a new incarnation")]
    NewLife,
    #[error("the peer sent an unexpected frame")]
    Frame,
    #[error("the peer rejoined as incarnation {0}")]
    PeersNewLife(Incarnation),
    #[error("{} ({:?})", .0.message(), .0.code())]
    Status(#[from] Status),
    #[error("the peer did not answer in time")]
    TimedOut,
    #[error(transparent)]
    Violation(#[from] Violation),
}

/// What to do about a [`LinkError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// The two ends disagree on what was sent: start a new sequence, then retry.
    Abandon,
    /// The life of the peer that the link leads to is over.
    Retire,
    /// Try again soon.
    Retry,
    /// Try again, but tell the operator and give it time.
    RetrySlowly,
}

impl LinkError {
    /// Another way may lead to the peer: on this one, it was not heard at all.
    pub(crate) fn is_of_the_way(&self) -> bool {
        match self {
            Self::Closed | Self::Connect(_) | Self::TimedOut => true,
            // What broke the connection is its source; what the peer says has none.
            Self::Status(status) => status.source().is_some(),
            _ => false,
        }
    }

    pub(crate) fn remedy(&self) -> Remedy {
        match self {
            Self::Closed | Self::Connect(_) | Self::Direct | Self::NewLife | Self::TimedOut => {
                Remedy::Retry
            }
            Self::Address(_) | Self::Frame => Remedy::RetrySlowly,
            Self::PeersNewLife(_) => Remedy::Retire,
            Self::Violation(_) => Remedy::Abandon,
            Self::Status(status) => match status.code() {
                Code::FailedPrecondition => Remedy::Retire,
                Code::InvalidArgument => Remedy::Abandon,
                Code::NotFound | Code::PermissionDenied | Code::Unimplemented => {
                    Remedy::RetrySlowly
                }
                _ => Remedy::Retry,
            },
        }
    }
}
