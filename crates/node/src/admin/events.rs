//! The gRPC service that lists the cluster's events.

use switchyard_listener::jid;
use switchyard_registry::{DomainKey, MAX_REQUEST_BYTES, Registry};
use tonic::{Request, Response, Status};

use crate::events::proto::events_server::{Events, EventsServer};
use crate::events::proto::{ListEventsRequest, ListEventsResponse};
use crate::events::{EventCopier, EventLog};

pub(crate) struct EventService {
    pub(crate) log: EventLog,
    pub(crate) copier: EventCopier,
    pub(crate) registry: Registry,
}

impl EventService {
    pub(crate) fn server(self) -> EventsServer<Self> {
        EventsServer::new(self).max_decoding_message_size(MAX_REQUEST_BYTES)
    }
}

#[tonic::async_trait]
impl Events for EventService {
    async fn list(
        &self,
        request: Request<ListEventsRequest>,
    ) -> Result<Response<ListEventsResponse>, Status> {
        let domain = request.into_inner().domain;
        let domain = domain
            .map(|it| jid::prepared_domain(it.as_bytes()))
            .transpose();
        let domain = domain.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let silent = self.copier.refresh().await;
        let events = match domain {
            None => self.log.recent(None, usize::MAX),
            Some(domain) => {
                let names = self.registry.names_of(&DomainKey::prepared(domain));
                let is_named = |name: &str| names.iter().any(|it| it.domain.as_str() == name);
                self.log.latest(usize::MAX, |it| is_named(&it.domain))
            }
        };
        Ok(Response::new(ListEventsResponse { events, silent }))
    }
}
