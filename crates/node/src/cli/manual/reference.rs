//! Generates `docs/reference/commands.md` from the definitions behind `--help`, and checks that the
//! page is current.

use std::path::Path;
use std::{env, fs};

use clap::{Arg, Args as _, Command, CommandFactory};

use crate::cli::args::{ApiArgs, Args};

const PAGE: &str = "docs/reference/commands.md";
const REGENERATE: &str = "SWITCHYARD_WRITE_COMMANDS";

fn page() -> String {
    let mut root = Args::command().disable_help_subcommand(true);
    root.build();
    let api = ApiArgs::augment_args(Command::new("api"));
    let api: Vec<&Arg> = api.get_arguments().collect();
    let commands = runnable(&root);
    let mut page = format!(
        "# Commands\n\n\
         <!-- Generated from the command line's definitions: {} -->\n\n\
         Each command's `--help` explains its options, and `switchyard --version` prints the version and commit. \
         See also the [exit codes](configuration.md#exit-codes).\n\n\
         | Command | Purpose |\n|---|---|\n",
        regenerate_command()
    );
    for command in &commands {
        let purpose = command.get_about().map(ToString::to_string);
        let purpose = cell(&purpose.unwrap_or_default());
        page += &format!("| `{}` | {purpose} |\n", name_of(command));
    }
    page += "\n## API options\n\nCommands that query a running node accept these options.\n";
    page + &table(&api)
}

fn regenerate_command() -> String {
    format!("{REGENERATE}=1 cargo test --workspace command_reference")
}

/// The visible commands below `parent`, without those that only group others.
fn runnable(parent: &Command) -> Vec<&Command> {
    let mut commands = Vec::new();
    for command in parent.get_subcommands().filter(|it| !it.is_hide_set()) {
        if !command.is_subcommand_required_set() {
            commands.push(command);
        }
        commands.extend(runnable(command));
    }
    commands
}

/// The name with those of its parents, such as `cluster drain`.
fn name_of(command: &Command) -> &str {
    let name = command.get_bin_name().unwrap_or_default();
    name.trim_start_matches("switchyard ")
}

fn table(args: &[&Arg]) -> String {
    let rows = args
        .iter()
        .map(|arg| format!("| `{}` | {} |\n", syntax(arg), cell(&meaning(arg))));
    format!(
        "\n| Argument | Meaning |\n|---|---|\n{}",
        rows.collect::<String>()
    )
}

fn syntax(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("-{short},"));
    let long = arg.get_long().map(|long| format!("--{long}"));
    let mut words: Vec<String> = short.into_iter().chain(long).collect();
    if arg.get_action().takes_values() {
        let names = arg.get_value_names().unwrap_or_default();
        words.extend(names.iter().map(ToString::to_string));
    }
    words.join(" ")
}

fn meaning(arg: &Arg) -> String {
    let help = arg.get_long_help().or_else(|| arg.get_help());
    let mut text = help.map(ToString::to_string).unwrap_or_default();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set());
        text += &note("values", values.map(|value| value.get_name().into()));
        let defaults = arg.get_default_values().iter();
        text += &note("default", defaults.map(|it| it.to_string_lossy().into()));
    }
    let variable = arg.get_env().map(|it| it.to_string_lossy().into());
    text + &note("environment", variable.into_iter())
}

fn note(label: &str, values: impl Iterator<Item = String>) -> String {
    let values: Vec<String> = values.map(|value| format!("`{value}`")).collect();
    match values.is_empty() {
        true => String::new(),
        false => format!(" [{label}: {}]", values.join(", ")),
    }
}

fn cell(text: &str) -> String {
    let text = text.replace('\n', " ").replace('|', "\\|");
    text.replace('<', "&lt;")
}

#[test]
fn the_command_reference_is_current() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(PAGE);
    let generated = page();
    if env::var_os(REGENERATE).is_some() {
        fs::write(&file, &generated).unwrap();
    }
    assert!(
        fs::read_to_string(&file).is_ok_and(|stored| stored == generated),
        "{PAGE} is stale. Regenerate it with: {}",
        regenerate_command()
    );
}

#[test]
fn the_command_reference_has_nested_commands_and_no_groups() {
    let page = page();
    for expected in ["| `components` |", "| `components drain` |"] {
        assert!(page.contains(expected), "no {expected:?} in {page}");
    }
    assert_eq!(page.matches("[environment: `SWITCHYARD_API`]").count(), 1);
    assert!(!page.contains("| `cluster` |"));
}
