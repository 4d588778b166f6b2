//! Screens for states that are hard to produce in a real cluster. `tests/interop/views` tests a
//! real terminal.

use ratatui::buffer::Buffer;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::Rect;
use switchyard_registry::cluster_api::Node;

use super::screen;
use super::view::{Mode, TopView};
use crate::admin::overview::{ClusterSnapshot, Column, Selection};
use crate::admin::status::proto::DomainStatus;
use crate::admin::traffic::proto::Connection;

/// Fifty busy components on twelve nodes, the quietest of which is slow.
fn snapshot() -> ClusterSnapshot {
    let mut snapshot = ClusterSnapshot::default();
    let component = |number: u32| Connection {
        kind: "component".to_owned(),
        name: format!("c{number}.a-rather-long-name.example.org"),
        node: format!("switchyard-{}", number % 12),
        state: if number == 0 { "slow" } else { "ok" }.to_owned(),
        stanzas_in_rate: f64::from(number) * 100.0,
        ..Connection::default()
    };
    snapshot.traffic.connections = (0..50).map(component).collect();
    snapshot.status.nodes = vec![Node::default(); 12];
    snapshot.status.problems = vec![
        "a long story ".repeat(80),
        "a certificate has expired".to_owned(),
    ];
    snapshot
}

fn drawn(view: &mut TopView, width: u16, height: u16) -> String {
    let mut buffer = Buffer::empty(Rect::new(0, 0, width, height));
    screen::draw(view, &mut buffer);
    let line = |y| {
        (0..width)
            .map(|x| buffer[(x, y)].symbol())
            .collect::<String>()
            + "\n"
    };
    (0..height).map(line).collect()
}

fn press(view: &mut TopView, keys: &str) {
    for key in keys.chars() {
        assert!(view.press(KeyCode::Char(key).into()).is_continue());
    }
}

#[test]
fn contract_a5_trouble_comes_first_and_every_column_can_be_sorted_by_in_80_columns() {
    let mut view = TopView::new(snapshot(), Selection::default());
    let screen = drawn(&mut view, 80, 24);
    for wanted in [
        "a certificate has expired",
        "\nc0.",
        "d-0 slow",
        "\nc49.",
        "WAITING  ERR/s",
        "n nodes",
    ] {
        assert!(screen.contains(wanted), "{wanted}:\n{screen}");
    }
    let screens: String = Column::all()
        .iter()
        .map(|_| {
            press(&mut view, ">");
            drawn(&mut view, 80, 24)
        })
        .collect();
    for column in Column::all() {
        let has = |arrow| screens.contains(&format!("{}{arrow}", column.heading()));
        assert!(has('▼') || has('▲'), "{column}");
    }
}

#[test]
fn the_cursor_follows_its_connection_and_details_never_turn_into_those_of_another() {
    let mut view = TopView::new(snapshot(), Selection::default());
    press(&mut view, "ij");
    let mut next = snapshot();
    next.traffic.connections[48].stanzas_in_rate = 1.0;
    view.update(Ok(next.clone()));
    let screen = drawn(&mut view, 80, 24);
    assert!(
        screen.contains("49 of 50") && screen.matches("\nc48.").count() == 2,
        "{screen}"
    );
    assert!(view.press(KeyCode::Enter.into()).is_continue());
    next.traffic.connections.remove(48);
    view.update(Ok(next));
    assert!(drawn(&mut view, 80, 24).contains("has ended"));
}

#[test]
fn control_characters_are_replaced_and_any_size_can_be_drawn() {
    let evil = || "日本\x1b]0;x\x07\u{9b}2J\r\u{202e}".repeat(9);
    let mut snapshot = snapshot();
    let it = &mut snapshot.traffic.connections[0];
    (it.name, it.node, it.why, it.address) = (evil(), evil(), evil(), evil());
    snapshot.domains = vec![DomainStatus {
        domain: evil(),
        problems: vec![evil()],
        ..DomainStatus::default()
    }];
    let status = &mut snapshot.status;
    (status.leader, status.problems[0], status.nodes[0].version) = (evil(), evil(), evil());
    let mut shown = screen::once(&snapshot, &Selection::default(), usize::MAX);
    let mut view = TopView::new(snapshot, Selection::default());
    press(&mut view, "g");
    view.update(Err(anyhow::anyhow!(evil())));
    for mode in [Mode::Table, Mode::Details, Mode::Nodes, Mode::Help] {
        view.mode = mode;
        for (width, height) in [(0, 0), (1, 1), (2, 40), (200, 2), (13, 7), (200, 50)] {
            shown += &drawn(&mut view, width, height);
        }
    }
    assert!(shown.contains("日本"));
    assert!(!shown.contains(['\x1b', '\x07', '\u{9b}', '\r', '\u{202e}']));
}

#[test]
fn replicas_leave_the_backlog_and_the_rates_their_room_in_80_columns() {
    for name in ["irc.example.org", "a-rather-long-name.example.org"] {
        let mut snapshot = snapshot();
        for it in &mut snapshot.traffic.connections {
            (it.name, it.node) = (name.to_owned(), "node1".to_owned());
            (it.instance, it.tls) = ("node1/1700000000".to_owned(), "1.3".to_owned());
            (it.policy, it.role) = ("standby".to_owned(), "standby".to_owned());
        }
        let mut view = TopView::new(snapshot, Selection::default());
        let mut headings = |width| {
            let screen = drawn(&mut view, width, 24);
            let line = screen.lines().find(|it| it.starts_with("NAME"));
            line.unwrap().to_owned()
        };
        let (narrow, wide) = (headings(80), headings(250));
        for column in ["IN/s", "OUT/s", "WAITING", "ERR/s"] {
            assert!(narrow.contains(column), "{narrow}");
        }
        for column in ["POLICY", "TLS"] {
            assert!(
                !narrow.contains(column) && wide.contains(column),
                "{narrow}\n{wide}"
            );
        }
    }
}
