//! What `switchyard components --domain` shows of a domain's past.

use serde::Serialize;

use crate::admin::traffic::proto::{Bounce, BouncesRequest};
use crate::admin::traffic::reason_label;
use crate::cli::api_client::ApiClient;
use crate::cli::args::ComponentsArgs;
use crate::cli::output::TextTable;
use crate::events::proto::Event;
use crate::units::date_time;

const MAX_DISCONNECTS: usize = 3;

/// A part is absent if the node is too old for it, or refuses it to the caller.
#[derive(Debug, Default, Serialize)]
pub(super) struct DomainHistory {
    #[serde(skip_serializing_if = "Option::is_none")]
    disconnects: Option<Vec<Event>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bounces: Option<Vec<Bounce>>,
}

impl DomainHistory {
    pub(super) async fn fetch(client: &ApiClient, args: &ComponentsArgs) -> Self {
        let Some(domain) = &args.domain else {
            return Self::default();
        };
        let request = BouncesRequest {
            domain: domain.to_string(),
            at: args.node.clone(),
            node: 0,
        };
        let bounces = async { client.call(client.traffic().bounces(request)).await };
        let (events, bounces) = tokio::join!(client.events(Some(domain)), bounces);
        let disconnects = events.ok().map(|listed| {
            let mut events = listed.events;
            events
                .retain(|it| it.is_ending() && args.node.as_ref().is_none_or(|at| *at == it.node));
            events.split_off(events.len().saturating_sub(MAX_DISCONNECTS))
        });
        Self {
            disconnects,
            bounces: bounces.ok().map(|it| it.bounces),
        }
    }

    pub(super) fn describe(&self) -> String {
        let mut shown = String::new();
        if let Some(events) = self.disconnects.as_ref().filter(|it| !it.is_empty()) {
            let mut table = TextTable::new(["DISCONNECTED (UTC)", "NODE", "ADDRESS", "CAUSE"]);
            for it in events {
                let time = date_time(it.time_ms);
                table.push([&time, &it.node, &it.address, &it.cause].map(String::clone));
            }
            shown += &format!("\n{table}");
        }
        if let Some(bounces) = self.bounces.as_ref().filter(|it| !it.is_empty()) {
            let mut table = TextTable::new(["BOUNCED (UTC)", "STANZA", "FROM", "TO", "REASON"]);
            for it in bounces {
                let dropped = if it.dropped { " (dropped)" } else { "" };
                let reason = format!("{}{dropped}: {}", reason_label(&it.reason), it.detail);
                let time = date_time(it.time_ms);
                table.push([&time, &it.stanza, &it.from, &it.to, &reason].map(String::clone));
            }
            shown += &format!("\n{table}");
        }
        shown
    }
}
