//! `switchyard top`: the connections of the whole cluster, live (contract A5).

mod feed;
mod panes;
mod run;
mod screen;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod view;

pub(super) use run::run;
