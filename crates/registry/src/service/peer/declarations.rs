//! The `Declarations` peer service, through which members agree on a fingerprint key.

use tonic::{Request, Response, Status};

use super::gate::PeerGate;
use crate::caller::Caller;
use crate::pb::peer as pb;
use crate::pb::peer::declarations_server;
use crate::registrations::DeclaredNames;

#[derive(Clone)]
pub(crate) struct DeclarationsService {
    pub(super) gate: PeerGate,
    pub(super) declared: DeclaredNames,
}

#[tonic::async_trait]
impl declarations_server::Declarations for DeclarationsService {
    async fn exchange_key(
        &self,
        request: Request<pb::ExchangeKeyRequest>,
    ) -> Result<Response<pb::ExchangeKeyResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        self.gate.member(&caller, request.header)?;
        self.declared.offer_key(request.key);
        let key = self.declared.shared_key();
        Ok(Response::new(pb::ExchangeKeyResponse { key }))
    }
}
