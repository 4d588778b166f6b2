//! Checks each key against the *Reload* column of the configuration reference (contract A4).
//!
//! `cases.rs` says how to change a key, and how to see its effect. Only the reference says what to
//! expect.

mod cases;
mod probes;
mod trial;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use cases::CASES;

/// The *Reload* cell of each key, by heading and key.
fn documented() -> Result<BTreeMap<(String, String), String>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/reference/configuration.md"))?;
    let (mut heading, mut column, mut keys) = ("", None, BTreeMap::new());
    for line in page.lines() {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        if line.starts_with('#') {
            heading = line.trim_matches(['#', ' ', '`']);
        } else if !line.starts_with('|') {
            column = None;
        } else if let Some(column) = column {
            let cell: &&str = cells.get(column).with_context(|| line.to_owned())?;
            for key in cells[1].split('`').skip(1).step_by(2) {
                keys.insert((heading.to_owned(), key.to_owned()), (*cell).to_owned());
            }
        } else {
            column = cells.iter().position(|cell| *cell == "Reload");
        }
    }
    Ok(keys)
}

#[test]
fn contract_a4_each_key_reloads_as_the_reference_says() -> Result<()> {
    simulate!();
    let (mut documented, mut faults) = (documented()?, Vec::new());
    for &(section, cases) in CASES {
        for case in cases {
            let (heading, key) = (section.heading(), case.key());
            let expected = documented.remove(&(heading.to_owned(), key.to_owned()));
            let fault = match (expected, trial::observe(section, case)) {
                (None, _) => "the reference lacks it".to_owned(),
                (_, Err(error)) => format!("{error:#}"),
                (Some(expected), Ok(seen)) if expected == seen => continue,
                (Some(expected), Ok(seen)) => format!("documented as {expected}, but is {seen}"),
            };
            faults.push(format!("{heading} {key}: {fault}"));
        }
    }
    let untested = documented.into_keys();
    faults.extend(untested.map(|(heading, key)| format!("{heading} {key}: cases.rs lacks it")));
    ensure!(faults.is_empty(), "{faults:#?}");
    Ok(())
}
