//! Builds the JSON that `page.html` fetches. The format is private to the page and changes with it;
//! programs use the API.

use std::convert::Infallible;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::HistoryRecorder;
use super::proto::Sample;
use crate::admin::overview::{
    ClusterSnapshot, Column, DomainSummary, Level, NodeSummary, Selection, details, identity, title,
};
use crate::admin::status::StatusService;
use crate::admin::traffic::RowKind;
use crate::admin::traffic::proto::Connection;
use crate::events::proto::Event;

/// The pause after each response: a multiple of the time it took, and a minimum (contract G3).
const COOLDOWN: (u32, Duration) = (3, Duration::from_millis(5));

/// Rows per table. Search and sorting are applied before this limit.
const MAX_ROWS: usize = 50;
const COLUMNS: [Column; 10] = [
    Column::Name,
    Column::Node,
    Column::State,
    Column::In,
    Column::Out,
    Column::Waiting,
    Column::Oldest,
    Column::Errors,
    Column::Age,
    Column::Address,
];

/// Serves the page's viewers one at a time, from one shared snapshot.
pub(crate) struct PageReporter {
    status: StatusService,
    recorder: HistoryRecorder,
    requests: mpsc::Receiver<ViewerRequest>,
}

/// A viewer's selection, and the channel for the JSON response.
pub(crate) struct ViewerRequest {
    pub(super) selection: Selection,
    pub(super) response: oneshot::Sender<String>,
}

impl PageReporter {
    /// Returns a reporter and the sender for its requests.
    pub(crate) fn new(
        status: StatusService,
        recorder: HistoryRecorder,
    ) -> (Self, mpsc::Sender<ViewerRequest>) {
        let (sender, requests) = mpsc::channel(1);
        (
            Self {
                status,
                recorder,
                requests,
            },
            sender,
        )
    }

    /// Runs until all senders are dropped. Without requests it fetches and keeps nothing.
    pub(crate) async fn run(mut self) {
        while let Some(first) = self.requests.recv().await {
            let snapshot = self.snapshot().await;
            let end = Instant::now() + snapshot.lifetime();
            self.respond(first, &snapshot).await;
            while Instant::now() < end
                && let Ok(Some(next)) = timeout_at(end, self.requests.recv()).await
            {
                self.respond(next, &snapshot).await;
            }
        }
    }

    async fn snapshot(&self) -> ClusterSnapshot {
        let (status, traffic, ()) = tokio::join!(
            self.status.registry.status(),
            self.status
                .traffic
                .cluster_connections(ClusterSnapshot::request()),
            self.status.monitor.survey()
        );
        let traffic = traffic.map_err(|it| it.message().to_owned());
        let domains = self.status.rows(self.status.why_unknown().as_deref());
        ClusterSnapshot::new(status, traffic, Ok::<_, Infallible>(domains))
    }

    async fn respond(&self, request: ViewerRequest, snapshot: &ClusterSnapshot) {
        let start = Instant::now();
        let (samples, events) = (
            self.recorder.samples(),
            self.status.events.recent(None, usize::MAX),
        );
        let json = content(snapshot, &request.selection, &samples, &events).to_string();
        // The viewer may have disconnected.
        let _ = request.response.send(json);
        sleep((start.elapsed() * COOLDOWN.0).max(COOLDOWN.1)).await;
    }
}

/// Builds the page's data for `selection`.
fn content(
    snapshot: &ClusterSnapshot,
    selection: &Selection,
    samples: &[Sample],
    events: &[Event],
) -> Value {
    let search = selection.search.to_lowercase();
    let matches = |texts: &[&String]| {
        let has = |word| texts.iter().any(|it| it.to_lowercase().contains(word));
        search.split_whitespace().all(has)
    };
    let domains = snapshot.domains.iter();
    let domains: Vec<_> = domains
        .filter(|it| matches(&[&it.domain, &it.state]))
        .collect();
    let events = events.iter().rev();
    let events: Vec<_> = events
        .filter(|it| matches(&[&it.domain, &it.node, &it.kind, &it.public_text()]))
        .collect();
    let rows = selection.apply(&snapshot.traffic.connections);
    json!({
        "cluster": snapshot.status.cluster,
        "leader": snapshot.status.leader,
        "answered_by": snapshot.status.answered_by,
        "verdict": snapshot.summary(),
        "findings": snapshot.findings(),
        "culprits": top_problems(snapshot),
        "domain_columns": DomainSummary::HEADINGS,
        "domains": first_rows(&domains, |it| json!(DomainSummary::new(it))),
        "events": first_rows(&events, |it| json!([it.time_ms, it.kind, it.domain, it.public_text()])),
        "node_columns": NodeSummary::HEADINGS,
        "nodes": snapshot.nodes(),
        "descending": selection.is_descending(),
        "components": table(&rows, &[RowKind::Component, RowKind::Domain]),
        "remotes": table(&rows, &[RowKind::S2sIn, RowKind::S2sOut, RowKind::Uplink]),
        "links": table(&rows, &[RowKind::Link]),
        "now": snapshot.traffic.nodes,
        "history": samples.iter().map(sample).collect::<Value>(),
    })
}

/// The first few problem connections, regardless of the search. On a phone, the tables are far down
/// the page.
fn top_problems(snapshot: &ClusterSnapshot) -> Value {
    let rows = Selection::default().apply(&snapshot.traffic.connections);
    let top_problems = rows
        .into_iter()
        .filter(|it| Level::of(it) == Level::Problem && it.kind() != RowKind::Link);
    top_problems.take(4).map(|it| row(it, &COLUMNS)).collect()
}

fn first_rows<T>(all: &[&T], row: impl Fn(&T) -> Value) -> Value {
    let rows = all.iter().take(MAX_ROWS).map(|it| row(it));
    json!({ "count": all.len(), "rows": rows.collect::<Value>() })
}

fn column(it: Column) -> Value {
    json!({ "key": it.to_string(), "heading": it.heading(), "meaning": it.description(), "figure": it.is_numeric() })
}

fn table(rows: &[&Connection], kinds: &[RowKind]) -> Value {
    let mut rows = rows.to_vec();
    rows.retain(|it| kinds.contains(&it.kind()));
    let columns = [&COLUMNS[..], &Column::for_instances(&rows)].concat();
    json!({
        "count": rows.len(),
        "columns": columns.iter().copied().map(column).collect::<Value>(),
        "rows": rows.iter().take(MAX_ROWS).map(|it| row(it, &columns)).collect::<Value>(),
    })
}

fn row(it: &Connection, columns: &[Column]) -> Value {
    let cells = columns.iter().map(|column| match column {
        Column::Name => title(it),
        _ => column.text(it),
    });
    json!({ "id": identity(it), "level": Level::of(it), "cells": cells.collect::<Value>(), "why": it.why, "details": details(it) })
}

/// Encodes a sample as an array, because field names would dominate the size of the history.
fn sample(it: &Sample) -> Value {
    let short = |rate: f32| (f64::from(rate) * 100.0).round() / 100.0;
    let [read, written, refused] =
        [it.stanzas_in_rate, it.stanzas_out_rate, it.refused_rate].map(short);
    json!([
        it.age_ms,
        read,
        written,
        refused,
        it.waiting_bytes,
        it.components,
        it.nodes
    ])
}
