//! The messages, client and server of `switchyard.registry.v1`.

use tonic::{IntoRequest, Request};

pub use crate::pb::registry::LookupRequest as LookupInstanceRequest;
pub use crate::pb::registry::*;

/// A `Lookup` of a domain. [`LookupInstanceRequest`] is the same message with `from` and `to`. The
/// two types are separate because programs build this one as a struct literal, which a new field
/// would break.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct LookupRequest {
    /// The domain to look up.
    #[prost(string, tag = "1")]
    pub domain: String,
    /// Whether to confirm with a quorum that the table is current.
    #[prost(bool, tag = "2")]
    pub linearizable: bool,
}

impl IntoRequest<LookupInstanceRequest> for LookupRequest {
    fn into_request(self) -> Request<LookupInstanceRequest> {
        Request::new(self).into_request()
    }
}

impl IntoRequest<LookupInstanceRequest> for Request<LookupRequest> {
    fn into_request(self) -> Request<LookupInstanceRequest> {
        self.map(
            |LookupRequest {
                 domain,
                 linearizable,
             }| LookupInstanceRequest {
                domain,
                linearizable,
                ..Default::default()
            },
        )
    }
}
