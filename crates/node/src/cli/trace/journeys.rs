use std::collections::HashMap;

use crate::admin::traffic::proto::TraceStep;
use crate::units;

/// Of so many stanzas it is remembered when they were received.
const REMEMBERED: usize = 100_000;

/// Tells steps to people: below a line for each stanza, with the time since it was received.
#[derive(Debug, Default)]
pub(super) struct Journeys {
    /// By heading, until the outcome. `None`: several stanzas look alike.
    received: HashMap<String, Option<u64>>,
    last_heading: String,
}

impl Journeys {
    /// Lines for `steps`, which are in the order of time.
    pub(super) fn tell(&mut self, steps: &[TraceStep]) -> String {
        let mut steps: Vec<_> = steps.iter().map(|step| (heading(step), step)).collect();
        // Stanzas travel in runs: the steps of each are put together.
        let firsts: HashMap<_, _> = steps
            .iter()
            .enumerate()
            .rev()
            .map(|(at, it)| (it.0.clone(), at))
            .collect();
        steps.sort_by_key(|(heading, _)| firsts[heading]);
        let mut lines = Vec::new();
        for (heading, step) in steps {
            if heading != self.last_heading {
                lines.push(format!("{heading} ({})", units::bytes(step.bytes)));
            }
            let TraceStep {
                node,
                detail,
                error,
                ..
            } = step;
            let after = self
                .since_received(&heading, step)
                .map(elapsed)
                .unwrap_or_default();
            let start = format!(
                "  {} {after:>8}  {node}  {:<9}",
                clock(step.time_us),
                step.step
            );
            match &*step.step {
                "bounced" | "dropped" if !error.is_empty() => {
                    lines.extend([format!("{start}  {error}"), format!("      {detail}")])
                }
                _ if !error.is_empty() => lines.push(format!("{start}  {detail} ({error})")),
                _ => lines.push(format!("{start}  {detail}")),
            }
            lines.extend(step.payload.lines().map(|line| format!("      | {line}")));
            self.last_heading = heading;
        }
        lines.iter().map(|line| harmless(line) + "\n").collect()
    }

    /// In microseconds.
    fn since_received(&mut self, heading: &str, step: &TraceStep) -> Option<u64> {
        if step.step == "received" {
            if self.received.len() >= REMEMBERED {
                self.received.clear();
            }
            self.received
                .entry(heading.to_owned())
                .and_modify(|it| *it = None)
                .or_insert(Some(step.time_us));
            return None;
        }
        let received = (*self.received.get(heading)?)?;
        if matches!(&*step.step, "delivered" | "handled" | "bounced" | "dropped") {
            self.received.remove(heading);
        }
        step.time_us.checked_sub(received)
    }
}

fn heading(step: &TraceStep) -> String {
    let attributes = [
        ("from", &step.from),
        ("to", &step.to),
        ("id", &step.id),
        ("type", &step.r#type),
    ];
    let given = attributes
        .into_iter()
        .filter(|(_, value)| !value.is_empty());
    given.fold(step.stanza.clone(), |line, (name, value)| {
        match value.contains([' ', '"']) {
            true => format!("{line} {name}={value:?}"),
            false => format!("{line} {name}={value}"),
        }
    })
}

fn clock(micros: u64) -> String {
    let (s, ms) = (micros / 1_000_000, micros / 1000 % 1000);
    format!(
        "{:02}:{:02}:{:02}.{ms:03}",
        s / 3600 % 24,
        s / 60 % 60,
        s % 60
    )
}

fn elapsed(micros: u64) -> String {
    match micros {
        ..10_000 => format!("+{:.2}ms", micros as f64 / 1000.0),
        _ => format!(
            "+{}",
            units::duration(std::time::Duration::from_micros(micros))
        ),
    }
}

/// Whoever sends a stanza must not command the operator's terminal, or forge a line.
fn harmless(line: &str) -> String {
    let mut shown = String::new();
    for character in line.chars() {
        match character {
            '"' | '\'' | '\\' => shown.push(character),
            _ => shown.extend(character.escape_debug()),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_stand_below_their_stanza_which_forges_no_line() {
        let step = |id: &str, time_us, step: &str, error: &str| TraceStep {
            stanza: "iq".to_owned(),
            id: id.to_owned(),
            node: "n1".to_owned(),
            step: step.to_owned(),
            detail: "words".to_owned(),
            error: error.to_owned(),
            time_us,
            ..TraceStep::default()
        };
        let steps = [
            step("a", 0, "received", ""),
            step("b\n\u{9b}", 0, "received", ""),
            step("a", 250, "delivered", ""),
            step("b\n\u{9b}", 5_000_000, "bounced", "not-allowed"),
        ];
        let expected = r"iq id=a (0B)
  00:00:00.000           n1  received   words
  00:00:00.000  +0.25ms  n1  delivered  words
iq id=b\n\u{9b} (0B)
  00:00:00.000           n1  received   words
  00:00:05.000    +5.0s  n1  bounced    not-allowed
      words
";
        assert_eq!(Journeys::default().tell(&steps), expected);
    }
}
