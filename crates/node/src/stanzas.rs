//! The stanzas of a delivery, found again.

use switchyard_listener::Stanza;
use switchyard_listener::xml::{Framer, Limits};

/// All of them: only what cannot be delivered pays for this, what is traced, and what is for a component with an
/// access rule.
pub(crate) fn stanzas_in(delivery: &[u8]) -> Vec<Stanza> {
    let mut stanzas = Vec::new();
    Framer::for_stanzas(Limits::forwarded())
        .lenient()
        .read_elements(delivery, usize::MAX, &mut stanzas);
    stanzas
}
