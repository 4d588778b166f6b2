//! Man pages and shell completions. Both are generated from the definitions behind `--help`, so
//! that no command is left out.

#[cfg(test)]
mod reference;

use std::fs;
use std::path::Path;

use anyhow::Context;
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;

use super::args::Args;
use super::exit::CommandError;
use super::output::print;

/// The sections with which every page ends.
const LAST_SECTIONS: &str = include_str!("last_sections.roff");

/// Prints the completion script for `shell`.
pub(crate) fn print_completions(shell: Shell) -> Result<(), CommandError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "switchyard", &mut script);
    Ok(print(&String::from_utf8_lossy(&script))?)
}

/// Writes a man page for each command into `dir`.
pub(crate) fn write_pages(dir: &Path) -> Result<(), CommandError> {
    let mut command = Args::command().disable_help_subcommand(true);
    command.build();
    let written = fs::create_dir_all(dir).and_then(|()| write_with_subcommands(&command, dir));
    Ok(written.with_context(|| format!("cannot write man pages into {}", dir.display()))?)
}

fn write_with_subcommands(command: &Command, dir: &Path) -> std::io::Result<()> {
    let man = Man::new(command.clone()).source(concat!("Switchyard ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render(&mut page)?;
    page.extend_from_slice(LAST_SECTIONS.as_bytes());
    fs::write(dir.join(man.get_filename()), page)?;
    let mut shown = command.get_subcommands().filter(|each| !each.is_hide_set());
    shown.try_for_each(|each| write_with_subcommands(each, dir))
}
