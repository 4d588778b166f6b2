//! Splits a delivery back into its stanzas.

use switchyard_listener::Stanza;
use switchyard_listener::xml::{Framer, Limits};

/// Parses all stanzas of `delivery`. Only deliveries that are undeliverable, traced, or for a
/// component with an access rule pay this cost.
pub(crate) fn stanzas_in(delivery: &[u8]) -> Vec<Stanza> {
    let mut stanzas = Vec::new();
    Framer::for_stanzas(Limits::forwarded())
        .lenient()
        .read_elements(delivery, usize::MAX, &mut stanzas);
    stanzas
}
