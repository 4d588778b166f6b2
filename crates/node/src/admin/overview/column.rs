//! The columns of the connection table, and how its rows are searched and sorted.

use std::cmp::Ordering;
use std::time::Duration;

use clap::ValueEnum;
use switchyard_listener::system::HashSet;

use crate::admin::traffic::proto::Connection;
use crate::admin::traffic::{Role, RowKind, RowState, is_default_policy};
use crate::units;

/// One column of the table of connections, from left to right.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Column {
    /// The domain, server or node at the other end
    Name,
    /// component, s2s-in, s2s-out, uplink, link or domain
    Kind,
    /// The node that has the connection
    Node,
    /// Trouble first, then the busiest
    #[default]
    State,
    /// Stanzas read from it per second
    In,
    /// Stanzas written to it per second
    Out,
    /// Bytes read from it per second
    BytesIn,
    /// Bytes written to it per second
    BytesOut,
    /// Bytes queued for it
    Waiting,
    /// The age of the oldest queued stanza
    Oldest,
    /// Stanzas from it or for it that are not delivered, per second
    Errors,
    /// Stanzas from it that were not delivered
    Refused,
    /// Stanzas for it that were not delivered
    Bounced,
    /// How long it has blocked its senders
    HeldUp,
    /// The id of a component's instance
    Instance,
    /// How its domain's instances share traffic
    Policy,
    /// active, standby, draining or awaited
    Role,
    /// How often the instance has continued on a new connection
    Resumed,
    /// How long it has been connected
    Age,
    /// The TLS version
    Tls,
    /// The address of the other end
    Address,
    /// The reason for its state
    Why,
}

/// A cell before formatting.
#[derive(PartialEq, PartialOrd)]
enum CellValue<'a> {
    Text(&'a str),
    Count(f64),
    Bytes(u64),
    Millis(u64),
}

impl Column {
    /// The columns that only some tables need. See [`Self::for_instances`].
    pub(crate) const INSTANCE_COLUMNS: [Self; 4] =
        [Self::Instance, Self::Policy, Self::Role, Self::Resumed];

    /// All columns, from left to right.
    pub(crate) fn all() -> &'static [Self] {
        Self::value_variants()
    }

    /// Returns the instance columns that `rows` needs: none unless a component is replicated or has
    /// resumed.
    pub(crate) fn for_instances(rows: &[&Connection]) -> Vec<Self> {
        let (mut names, mut instances) = (
            HashSet::default(),
            rows.iter().filter(|it| !it.instance.is_empty()),
        );
        let is_replicated = instances.any(|it| {
            !is_default_policy(&it.policy) || it.role() != Role::Active || !names.insert(&it.name)
        });
        let is_needed = |column: &Self| match column {
            Self::Resumed => rows.iter().any(|it| it.resumptions > 0),
            _ => is_replicated,
        };
        Self::INSTANCE_COLUMNS
            .into_iter()
            .filter(is_needed)
            .collect()
    }

    pub(crate) fn heading(self) -> String {
        match self {
            Self::In => "IN/s".to_owned(),
            Self::Out => "OUT/s".to_owned(),
            Self::BytesIn => "IN-B/s".to_owned(),
            Self::BytesOut => "OUT-B/s".to_owned(),
            Self::Errors => "ERR/s".to_owned(),
            other => other.to_string().to_uppercase(),
        }
    }

    /// A short description, taken from the command-line help.
    pub(crate) fn description(self) -> String {
        let help = self
            .to_possible_value()
            .and_then(|it| it.get_help().map(ToString::to_string));
        help.unwrap_or_default()
    }

    /// Whether the column is numeric. Such columns are right-aligned and sort in descending order.
    pub(crate) fn is_numeric(self) -> bool {
        !matches!(self.value(&Connection::default()), CellValue::Text(_))
    }

    /// Formats the cell for `connection`. Zero is shown as a dash, so that other values stand out.
    pub(crate) fn text(self, connection: &Connection) -> String {
        match self.value(connection) {
            _ if self == Self::State => state(connection),
            CellValue::Text(text) if self == Self::Why || !text.is_empty() => text.to_owned(),
            CellValue::Count(count) if count > 0.0 => units::count(count),
            CellValue::Bytes(bytes @ 1..) => units::bytes(bytes),
            CellValue::Millis(millis @ 1..) => duration(millis),
            _ => "-".to_owned(),
        }
    }

    /// Compares two rows in this column's default order.
    fn compare(self, a: &Connection, b: &Connection) -> Ordering {
        if self == Self::State {
            let busy = |it: &Connection| it.stanzas_in_rate + it.stanzas_out_rate;
            return rank(a).cmp(&rank(b)).then(busy(b).total_cmp(&busy(a)));
        }
        match (self.value(a), self.value(b)) {
            (CellValue::Text(a), CellValue::Text(b)) => (a.is_empty(), a).cmp(&(b.is_empty(), b)),
            (CellValue::Count(a), CellValue::Count(b)) => b.total_cmp(&a),
            (a, b) => b.partial_cmp(&a).unwrap_or(Ordering::Equal),
        }
    }

    fn value(self, it: &Connection) -> CellValue<'_> {
        match self {
            Self::Name => CellValue::Text(&it.name),
            Self::Kind => CellValue::Text(&it.kind),
            Self::Node => CellValue::Text(&it.node),
            Self::State => CellValue::Text(&it.state),
            Self::In => CellValue::Count(it.stanzas_in_rate),
            Self::Out => CellValue::Count(it.stanzas_out_rate),
            Self::BytesIn => CellValue::Bytes(it.bytes_in_rate as u64),
            Self::BytesOut => CellValue::Bytes(it.bytes_out_rate as u64),
            Self::Waiting => CellValue::Bytes(it.waiting_bytes),
            Self::Oldest => CellValue::Millis(it.oldest_ms),
            Self::Errors => CellValue::Count(it.refused_rate + it.bounced_rate),
            Self::Refused => CellValue::Count(it.refused.values().map(|count| *count as f64).sum()),
            Self::Bounced => CellValue::Count(it.bounced.values().map(|count| *count as f64).sum()),
            Self::HeldUp => CellValue::Millis(it.senders_held_ms),
            Self::Instance => CellValue::Text(&it.instance),
            Self::Policy => CellValue::Text(&it.policy),
            Self::Role => CellValue::Text(&it.role),
            Self::Resumed => CellValue::Count(it.resumptions.into()),
            Self::Age => CellValue::Millis(it.connected_ms),
            Self::Tls => CellValue::Text(&it.tls),
            Self::Address => CellValue::Text(&it.address),
            Self::Why => CellValue::Text(&it.why),
        }
    }
}

/// The sort key for a state. Links carry other connections' traffic, so they come last.
fn rank(connection: &Connection) -> (RowState, bool) {
    (connection.state(), connection.kind() == RowKind::Link)
}

fn state(connection: &Connection) -> String {
    let state = match connection.slow && connection.floods {
        true => "slow+floods",
        false => connection.state_label(),
    };
    match connection.state_ms {
        ..1000 => state.to_owned(),
        millis => format!("{state} {}", duration(millis)),
    }
}

/// Formats milliseconds for display.
pub(super) fn duration(millis: u64) -> String {
    units::duration(Duration::from_millis(millis))
}

/// A viewer's search and sort order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// Words that must all occur in the name, kind, node, state or address. Case-insensitive.
    pub(crate) search: String,
    pub(crate) sort: Column,
    pub(crate) reverse: bool,
}

impl Selection {
    /// Filters and sorts `connections`. Ties are ordered by name, so that rows keep their position
    /// between refreshes.
    pub(crate) fn apply<'a>(&self, connections: &'a [Connection]) -> Vec<&'a Connection> {
        let search = self.search.to_lowercase();
        let words: Vec<_> = search.split_whitespace().collect();
        let is_wanted = |it: &&Connection| words.is_empty() || has_all(it, &words);
        let mut rows: Vec<_> = connections.iter().filter(is_wanted).collect();
        rows.sort_by(|a, b| {
            let by_name = || (&a.name, &a.node, &a.address).cmp(&(&b.name, &b.node, &b.address));
            self.sort.compare(a, b).then_with(by_name)
        });
        if self.reverse {
            rows.reverse();
        }
        rows
    }

    /// Whether the largest or most severe row comes first.
    pub(crate) fn is_descending(&self) -> bool {
        (self.sort.is_numeric() || self.sort == Column::State) != self.reverse
    }
}

fn has_all(it: &Connection, words: &[&str]) -> bool {
    let floods = if it.floods { "floods" } else { "" };
    let text = [
        &it.name,
        &it.own,
        &it.kind,
        &it.node,
        &it.state,
        it.state_label(),
        floods,
        &it.address,
    ];
    let text = text.join(" ").to_lowercase();
    words.iter().all(|word| text.contains(word))
}
