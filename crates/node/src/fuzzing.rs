//! Internals that the fuzz targets need (docs/internals/testing.md). This is not a public
//! interface: nothing else may use it, and it changes without notice.

use std::path::Path;

use bytes::Bytes;
use switchyard_listener::Stanza;

use crate::config;
use crate::rooms::{Element, Occupant, Presence};

/// The result of checking a configuration, as an operator would see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigCheck {
    /// The line, counted from 1, and the message of each problem. Empty if the configuration is
    /// valid.
    pub problems: Vec<(Option<usize>, String)>,
    /// The `Display` and `Debug` output of the error, or the warnings and `Debug` output of a valid
    /// configuration.
    pub shown: String,
}

/// Reads `text` as the configuration file `file`. Files that it names are read as well.
#[must_use]
pub fn check_configuration(file: &Path, text: &str) -> ConfigCheck {
    match config::parse(file, text) {
        Ok(loaded) => ConfigCheck {
            problems: Vec::new(),
            shown: format!("{}\n{loaded:?}", loaded.warnings.join("\n")),
        },
        Err(error) => ConfigCheck {
            shown: format!("{error}\n{error:?}"),
            problems: error
                .problems
                .into_iter()
                .map(|problem| (problem.line, problem.message))
                .collect(),
        },
    }
}

/// Reads a valid `stanza` of `buffer` as the room code does. Returns the stanzas that a node can build from
/// it, if it is a presence for an occupant address, with the nickname changed to `nick`.
#[must_use]
pub fn room_stanzas(buffer: &[u8], stanza: &Stanza, nick: &str) -> Option<[Bytes; 6]> {
    let element = Element(buffer, stanza);
    let _read = (element.user_stanza(), element.room_presence());
    let occupant = Occupant::prepare(element.to(), element.from())?;
    let (mut presence, _) = Presence::read(element.xml()).filter(|_| element.is_presence())?;
    presence.rename(nick);
    Some([
        presence.bytes().clone(),
        occupant.leave(&presence.nick),
        occupant.notice(&presence.nick),
        occupant.ping("id", &presence.nick),
        occupant.disco_info("id"),
        occupant.session_check(),
    ])
}
