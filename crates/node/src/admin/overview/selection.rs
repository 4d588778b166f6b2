use super::Column;
use crate::admin::traffic::proto::Connection;

/// Which connections somebody wants to see, and in which order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// Words, each of which has to occur in the name, kind, node, state or address, in any case.
    pub(crate) search: String,
    pub(crate) sort: Column,
    pub(crate) reverse: bool,
}

impl Selection {
    /// Those of `connections` that are wanted. Equals are sorted by name, so that they keep their places.
    pub(crate) fn of<'a>(&self, connections: &'a [Connection]) -> Vec<&'a Connection> {
        let search = self.search.to_lowercase();
        let words: Vec<_> = search.split_whitespace().collect();
        let is_wanted = |it: &&Connection| words.is_empty() || has_all(it, &words);
        let mut rows: Vec<_> = connections.iter().filter(is_wanted).collect();
        rows.sort_by(|a, b| {
            let by_name = || (&a.name, &a.node, &a.address).cmp(&(&b.name, &b.node, &b.address));
            self.sort.compare(a, b).then_with(by_name)
        });
        if self.reverse {
            rows.reverse();
        }
        rows
    }

    /// Whether the largest or the gravest comes first.
    pub(crate) fn is_descending(&self) -> bool {
        (self.sort.is_figure() || self.sort == Column::State) != self.reverse
    }
}

fn has_all(it: &Connection, words: &[&str]) -> bool {
    let floods = if it.floods { "floods" } else { "" };
    let text = [
        &it.name,
        &it.own,
        &it.kind,
        &it.node,
        &it.state,
        floods,
        &it.address,
    ];
    let text = text.join(" ").to_lowercase();
    words.iter().all(|word| text.contains(word))
}
