//! `switchyard events`.

use switchyard_listener::Domain;

use super::api_target::with_client;
use super::args::EventsArgs;
use super::exit::CommandError;
use super::output::{TextTable, print, print_json};
use crate::events::proto::{Event, ListEventsResponse};
use crate::units::date_time;

/// Prints the cluster's events, the oldest first.
pub(crate) fn run(args: &EventsArgs) -> Result<(), CommandError> {
    let listed = with_client(&args.api, async |client| {
        client.events(args.domain.as_ref()).await
    })?;
    let printed = match args.api.json {
        true => print_json(&listed),
        false => print(&describe(&listed, args.domain.as_ref())),
    };
    Ok(printed?)
}

fn describe(listed: &ListEventsResponse, domain: Option<&Domain>) -> String {
    let mut shown = match (&listed.events[..], domain) {
        ([], None) => "no events\n".to_owned(),
        ([], Some(domain)) => format!("no events of {domain}\n"),
        (events, _) => table(events),
    };
    if !listed.silent.is_empty() {
        let silent = listed.silent.join(", ");
        shown += &format!("{silent}: unreachable, so events may be missing\n");
    }
    shown
}

fn table(events: &[Event]) -> String {
    let mut table = TextTable::new(["TIME (UTC)", "DOMAIN", "EVENT", "DETAILS"]);
    for event in events {
        let domain = Some(&*event.domain).filter(|it| !it.is_empty());
        table.push([
            date_time(event.time_ms),
            domain.unwrap_or("-").to_owned(),
            event.kind.clone(),
            event.text.clone(),
        ]);
    }
    table.to_string()
}
