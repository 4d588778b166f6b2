//! What the documents say about the program, held against its sources.

mod contributing;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use proc_macro2::{TokenStream, TokenTree};

/// Logs the string literals of its own match arms.
const PEER_LOG: &str = "listener/src/port/peer_log/mod.rs";
/// The messages of [`PEER_LOG`] at `info`, which need no remedy.
const PEER_INFO: [&str; 4] = [
    "Component connected",
    "Component disconnected",
    "Server connected",
    "Server disconnected",
];
/// Logs the strings that any file passes to the constructors of `Progress`.
const PROGRESS: &str = "registry/src/progress.rs";
const PROGRESS_CALLS: [&str; 2] = [" Progress : : new", " Progress : : of_refusal"];
/// Whose lines are what is wrong with a configuration file: FILE:LINE and the key.
const OF_CONFIGURATION: [&str; 2] = ["node/src/cli/serve.rs", "node/src/serve/reload.rs"];

#[test]
fn every_warning_and_every_error_in_the_log_is_explained() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/reference/logs.md"))?;
    let mut messages = 0;
    let mut missing = Vec::new();
    for file in sources(&root.join("crates"), &["src"])? {
        let source = fs::read_to_string(&file)?;
        for message in messages_in(&file, &source).with_context(|| file.display().to_string())? {
            messages += 1;
            if !has_row(&page, &message) {
                missing.push(format!("{}: {message}", file.display()));
            }
        }
    }
    ensure!(
        missing.is_empty(),
        "docs/reference/logs.md needs a table row with meaning and remedy for {missing:#?}"
    );
    ensure!(messages > 30, "only {messages} messages were found");
    Ok(())
}

#[test]
fn configuration_reference_has_no_empty_cells() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/reference/configuration.md"))?;
    let mut rows: Vec<&str> = page.lines().filter(|it| it.starts_with("| `")).collect();
    ensure!(rows.len() > 100, "only {} rows were found", rows.len());
    rows.retain(|row| row.replace(' ', "").contains("||"));
    ensure!(rows.is_empty(), "a cell is empty in {rows:#?}");
    Ok(())
}

#[test]
fn tests_that_a_page_names_exist() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/internals/testing.md"))?;
    let mut tests = String::new();
    let files = sources(&root.join("crates"), &["src", "tests"])?.into_iter();
    for file in files.chain(sources(&root, &["tests"])?) {
        tests += &fs::read_to_string(&file)?;
    }
    let named = page.split('`').filter(|code| code.starts_with("contract_"));
    let missing: Vec<&str> = named
        .clone()
        .filter(|name| !tests.contains(&format!("fn {name}()")))
        .collect();
    ensure!(missing.is_empty(), "there are no tests {missing:?}");
    ensure!(named.count() > 10);
    Ok(())
}

#[test]
fn messages_are_found_however_they_are_written() -> Result<()> {
    let source = r#"
        warn!(%a, "One ({a}) \"two\"");
        tracing::error!(
            field = format!("a ) b"),
            "Three \
             four"
        );
        no_warn!("Five");
        // warn!("Six");
        select! { _ = done => warn!(end = ')', r"Seven") }
        Progress::new("Eight");
    "#;
    let found = messages_in(Path::new("x.rs"), source)?;
    assert_eq!(
        found,
        [r#"One ({a}) "two""#, "Three four", "Seven", "Eight"]
    );
    assert_eq!(fixed_words(&found[0]), ["One", "two"]);
    Ok(())
}

#[test]
fn every_log_call_has_a_documented_event() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/reference/logs.md"))?;
    let last_cells = page.lines().filter_map(|row| row.rsplit('|').nth(1));
    let listed: Vec<&str> = last_cells.flat_map(|cell| cell.split('`')).collect();
    let mut events = Vec::new();
    for file in sources(&root.join("crates"), &["src"])? {
        let source = fs::read_to_string(&file)?;
        events.extend(events_in(&file, &source).with_context(|| file.display().to_string())?);
    }
    ensure!(events.len() > 100, "only found {events:?}");
    events.retain(|it| !is_snake_case(it) || !listed.contains(&it.as_str()));
    ensure!(
        events.is_empty(),
        "not snake_case, or not in an Event column of docs/reference/logs.md: {events:?}"
    );
    Ok(())
}

#[test]
fn a_log_call_needs_a_literal_event() -> Result<()> {
    let file = Path::new("x.rs");
    let source = r#"Progress::new("a", "A"); if error != 0 { info!(event = "b", %c, "B") }"#;
    assert_eq!(events_in(file, source)?, ["a", "b"]);
    for source in [r#"info!("A")"#, r#"warn!(event = name, "A")"#] {
        assert!(events_in(file, source).is_err(), "{source}");
    }
    Ok(())
}

#[test]
fn only_a_complete_table_row_explains_a_message() {
    let message = "Disk {name} is full";
    assert!(has_row("| `Disk NAME is full` | why | fix |", message));
    for page in [
        "`Disk NAME is full`",
        "| `Disk NAME is full` | why | |",
        "| `Other` | `Disk NAME is full` | fix |",
        "| `Disk failed`, `Queue is full` | why | fix |",
    ] {
        assert!(!has_row(page, message), "{page}");
    }
}

/// Whether `page` has a row `| message | meaning | remedy |` for `message`.
fn has_row(page: &str, message: &str) -> bool {
    let words = fixed_words(message);
    page.lines().any(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", messages, meaning, remedy, .., ""] = cells[..] else {
            return false;
        };
        let mut quoted = messages.split('`').skip(1).step_by(2);
        !meaning.is_empty()
            && !remedy.is_empty()
            && quoted.any(|text| words.iter().all(|it| text.contains(it)))
    })
}

/// The sources in these folders of each package below `packages`.
fn sources(packages: &Path, folders: &[&str]) -> Result<Vec<PathBuf>> {
    let mut sources = Vec::new();
    let mut directories = Vec::new();
    for each in fs::read_dir(packages)? {
        let package = each?.path();
        let folders = folders.iter().map(|folder| package.join(folder));
        directories.extend(folders.filter(|folder| folder.is_dir()));
    }
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                sources.push(path);
            }
        }
    }
    Ok(sources)
}

/// What the lines at `warning` and `error` in `source` say, and what it has others say.
fn messages_in(file: &Path, source: &str) -> Result<Vec<String>> {
    let tokens: TokenStream = syn::parse_str(source)?;
    let mut messages = peer_log_strings(file, &tokens);
    messages.retain(|it| !is_snake_case(it) && !PEER_INFO.contains(&it.as_str()));
    let starts = [" warn !", " error !", PROGRESS_CALLS[0], PROGRESS_CALLS[1]];
    for call in tokens_after(&tokens, &starts) {
        let message = arguments(&call).iter().rev().find_map(string_value);
        let message = message.with_context(|| format!("no message in {call}"))?;
        ensure!(
            !fixed_words(&message).is_empty() || has_words_from_elsewhere(file),
            "\"{message}\" has no fixed text: name the source of its text in this test"
        );
        // A summary line shares the row of the message that it counts.
        if !file.ends_with(PEER_LOG) || !message.starts_with("{message}") {
            messages.push(message);
        }
    }
    Ok(messages)
}

/// The event names in `source`. Fails if a log call at `info` or above has none.
fn events_in(file: &Path, source: &str) -> Result<Vec<String>> {
    let tokens: TokenStream = syn::parse_str(source)?;
    let mut events = peer_log_strings(file, &tokens);
    events.retain(|it| is_snake_case(it));
    for call in tokens_after(&tokens, &PROGRESS_CALLS) {
        let event = arguments(&call).first().and_then(string_value);
        events.push(event.with_context(|| format!("no event in {call}"))?);
    }
    for call in tokens_after(&tokens, &[" info !", " warn !", " error !"]) {
        let fields = arguments(&call);
        let is_key = |it: &TokenTree| matches!(it, TokenTree::Ident(name) if name == "event");
        let at = fields.iter().position(is_key);
        let at = at.with_context(|| format!("no event in {call}"))?;
        let event = fields.get(at + 2).and_then(string_value);
        ensure!(
            event.is_some() || file.ends_with(PEER_LOG) || file.ends_with(PROGRESS),
            "the event must be a string literal in {call}"
        );
        events.extend(event);
    }
    Ok(events)
}

/// The messages and event names in the match arms of [`PEER_LOG`].
fn peer_log_strings(file: &Path, tokens: &TokenStream) -> Vec<String> {
    if !file.ends_with(PEER_LOG) {
        return Vec::new();
    }
    let arms = tokens_after(tokens, &[" = >"]);
    arms.iter().filter_map(string_value).collect()
}

/// Each token that follows one of `starts`, which have a space before each of their tokens.
/// A syntax tree would omit calls inside macros such as `select!`.
fn tokens_after(tokens: &TokenStream, starts: &[&str]) -> Vec<TokenTree> {
    let mut found = Vec::new();
    let mut before = String::new();
    for token in tokens.clone() {
        // `error != x` is not a macro call.
        let is_operator = matches!(token, TokenTree::Punct(_));
        if !is_operator && starts.iter().any(|it| before.ends_with(*it)) {
            found.push(token.clone());
        }
        if let TokenTree::Group(group) = &token {
            found.extend(tokens_after(&group.stream(), starts));
            before.clear();
        } else {
            before.push(' ');
            before.push_str(&token.to_string());
        }
    }
    found
}

fn arguments(call: &TokenTree) -> Vec<TokenTree> {
    match call {
        TokenTree::Group(group) => group.stream().into_iter().collect(),
        _ => Vec::new(),
    }
}

fn is_snake_case(name: &str) -> bool {
    !name.is_empty()
        && name
            .chars()
            .all(|it| matches!(it, 'a'..='z' | '0'..='9' | '_'))
}

fn has_words_from_elsewhere(file: &Path) -> bool {
    let mut known = [PEER_LOG, PROGRESS].into_iter().chain(OF_CONFIGURATION);
    known.any(|name| file.ends_with(name))
}

fn string_value(token: &TokenTree) -> Option<String> {
    let literal: syn::LitStr = syn::parse2(TokenStream::from(token.clone())).ok()?;
    Some(literal.value())
}

/// What of `message` is the same each time.
fn fixed_words(message: &str) -> Vec<&str> {
    let pieces = message.split('{').map(|piece| match piece.split_once('}') {
        Some((_, words)) => words,
        None => piece,
    });
    pieces
        .map(|words| words.trim_matches(|c: char| !c.is_alphanumeric()))
        .filter(|words| !words.is_empty())
        .collect()
}
