//! Diagnosing slow components, floods and missing stanzas (contract A5).

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use switchyard_tests::os::{TcpStream, thread};
use switchyard_tests::{Cluster, Node, SERVED_HOST, TIMEOUT, Trace, eventually, http};

/// Waits until `node` lists a connection of `domain` with all fields of `expected`, and returns it.
fn row(node: &Node, domain: &str, expected: &Value) -> Result<Value> {
    connection(node, &["components", "--domain", domain], expected)
}

/// Waits until `command` lists a connection with all fields of `expected`, and returns it.
pub(crate) fn connection(node: &Node, command: &[&str], expected: &Value) -> Result<Value> {
    let fields = expected.as_object().context("no fields")?;
    eventually(&format!("{command:?} with {expected}"), TIMEOUT, || {
        let listed = node.query(command)?;
        let mut rows = listed["connections"].as_array().into_iter().flatten();
        let row = rows.find(|row| fields.iter().all(|(key, value)| row[key] == *value));
        row.cloned().with_context(|| listed.to_string())
    })
}

fn metric(node: &Node, line: &str) -> Result<()> {
    eventually(line, TIMEOUT, || {
        let (_, page) = http::get(node.config().http, "/metrics")?;
        ensure!(page.contains(&format!("\nswitchyard_{line}")), "{page}");
        Ok(())
    })
}

/// Two nodes whose first listener has `options`, and with `more` in their files.
fn cluster_with(options: &str, more: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(2)?;
    let listener = "[[listen.component]]\n";
    for node in &cluster[..] {
        node.edit(|text| text.replacen(listener, &format!("{listener}{options}\n"), 1) + more)?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

#[test]
fn contract_a5_each_connection_has_its_own_counts_and_each_bounce_two_names() -> Result<()> {
    simulate!();
    cluster_with("keepalive = \"infinity\"", "")?.run(|cluster| {
        let mut a = cluster[0].connect("a.example")?;
        let mut b = cluster[1].connect("b.example")?;
        let message = "<message from='a.example' to='b.example'><body>x</body></message>";
        a.send(&message.repeat(7))?;
        (0..7).try_for_each(|_| b.receive_message("x").map(drop))?;
        let socket: TcpStream = b.into_socket();
        let (bytes, address) = (7 * message.len(), socket.local_addr()?.to_string());
        row(&cluster[1], "a.example", &json!({"stanzas_in": 7, "bytes_in": bytes, "stanzas_out": 0, "node": "node1"}))?;
        row(&cluster[0], "b.example", &json!({"stanzas_out": 7, "bytes_out": bytes, "address": address, "tls": "", "state": "ok"}))?;

        a.send(&"<message from='a.example' to='Typo.example'/>".repeat(3))?;
        a.send("<message from='forged.example' to='b.example'/><message from='a.example' to='a.example'/>")?;
        row(&cluster[1], "a.example", &json!({"stanzas_in": 12, "stanzas_out": 5, "refused": {"unknown_domain": 3, "invalid": 1}}))?;
        row(&cluster[1], "typo.example", &json!({"kind": "domain", "bounced": {"unknown_domain": 3}}))?;
        for (node, peer, out) in [("node1", "node2", 7), ("node2", "node1", 0)] {
            let link = json!({"kind": "link", "node": node, "name": peer, "stanzas_out": out, "stanzas_in": 7 - out});
            connection(&cluster[0], &["top"], &link)?;
        }
        metric(&cluster[0], "delivery_duration_seconds_count 8\n")?;
        metric(&cluster[1], "delivery_duration_seconds_count 0\n")
    })
}

#[test]
fn contract_a5_a_slow_component_is_named_everywhere_and_can_be_disconnected() -> Result<()> {
    simulate!();
    const STANZAS: usize = 400;
    cluster_with("write_timeout = 600000", "")?.run(|cluster| {
        let mut sender = cluster[0].connect("sender.example")?;
        let (_hung, _well) = (cluster[1].connect("hung.example")?, cluster[1].connect("well.example")?);
        let padding = "x".repeat(32 * 1024);
        for id in 0..STANZAS {
            sender.send(&format!("<message from='sender.example' to='hung.example' id='{id}'><body>{padding}</body></message>"))?;
        }
        // The total covers the queues of both nodes, and counts no stanza twice.
        let hung = eventually("all stanzas in the account", TIMEOUT, || {
            let hung = row(&cluster[0], "hung.example", &json!({"state": "slow"}))?;
            let statistic = |key: &str| hung[key].as_u64().unwrap_or_default();
            ensure!(statistic("waiting_stanzas") + statistic("stanzas_out") == STANZAS as u64, "{hung}");
            ensure!(statistic("oldest_ms") > 1000 && statistic("senders_held_ms") > 500, "{hung}");
            Ok(hung)
        })?;
        row(&cluster[0], "well.example", &json!({"state": "ok", "waiting_bytes": 0}))?;
        cluster[1].wait_for_log("Component is slow domain=")?;
        metric(&cluster[1], "component_slow{domain=\"hung.example\"} 1")?;
        let shown = cluster[1].switchyard(&["components"])?.stdout;
        let address = hung["address"].as_str().unwrap_or_default();
        ensure!(shown.contains(&format!("hung.example on node2, from {address}: slow for")), "{shown}");
        ensure!(shown.contains("MiB of it from sender.example"), "{shown}");
        ensure!(shown.lines().all(|line| line.len() <= 80), "{shown}");

        cluster[1].query(&["components", "disconnect", "hung.example"])?;
        let error = sender.receive()?;
        ensure!(error.attribute("type") == "error", "{error:?}");
        row(&cluster[0], "hung.example", &json!({"kind": "domain", "waiting_stanzas": 0})).map(drop)
    })
}

#[test]
fn contract_a5_s11_a_write_timeout_is_reported_with_its_node_and_reason() -> Result<()> {
    simulate!();
    cluster_with("write_timeout = 2000", "")?.run(|cluster| {
        let _hung = cluster[1].connect("hung.example")?;
        let padding = "x".repeat(32 * 1024);
        let message =
            format!("<message from='a.example' to='hung.example'><body>{padding}</body></message>");
        let mut sender = cluster[0].connect("a.example")?;
        sender.send(&message.repeat(300))?;
        cluster[1].wait_for_log("WARN Component disconnected because it stopped reading")?;
        let gone = row(
            &cluster[0],
            "hung.example",
            &json!({"kind": "domain", "node": "node2"}),
        )?;
        ensure!(
            gone["why"].to_string().contains("ago: it read nothing"),
            "{gone}"
        );
        Ok(())
    })
}

#[test]
fn contract_a5_a_flooding_component_is_named_with_what_throttles_it() -> Result<()> {
    simulate!();
    cluster_with("shaper = \"slow\"", "\n[shaper.slow]\nmax_rate = 2000\n")?.run(|cluster| {
        let (mut sender, _bounces) = cluster[0].connect("flood.example")?.split();
        let flood = format!("<presence from='flood.example' to='{SERVED_HOST}'/>").repeat(5000);
        // The shaper stretches this to two minutes, which outlasts the test.
        thread::spawn(move || sender.send(&flood));
        let flooder = row(
            &cluster[1],
            "flood.example",
            &json!({"state": "floods", "slow": false}),
        )?;
        ensure!(flooder["held_ms"].as_u64() > Some(1000), "{flooder}");
        ensure!(
            flooder["why"]
                .to_string()
                .contains("throttled by its shaper"),
            "{flooder}"
        );
        metric(
            &cluster[0],
            "component_flooding{domain=\"flood.example\"} 1",
        )?;
        cluster[0].wait_for_log("Component floods domain=")
    })
}

#[test]
fn contract_a3_disconnect_ends_the_instances_that_are_named_and_no_others() -> Result<()> {
    simulate!();
    Cluster::start(2)?.run(|cluster| {
        let mut first = cluster[0].connect("bot.example")?;
        let mut second = cluster[1].connect("bot.example")?;
        let listener = cluster[0].listener(switchyard_tests::Listener::Disconnect);
        let mut prefix = switchyard_tests::Component::connect_subdomain(listener, "chat")?;
        let disconnect = |options: &[&str]| {
            cluster[0].switchyard(&[&["components", "disconnect"], options].concat())
        };
        disconnect(&["BOT.example", "--node", "node2"])?;
        ensure!(second.receive_stream_error("policy-violation")? == "Disconnected by an operator");
        first.send_message("bot.example", "still here")?;
        first.receive_message("still here")?;
        let wrong = disconnect(&["bot.example", "--node", "node9"])?;
        ensure!(
            wrong.code == 1
                && wrong
                    .stderr
                    .contains("not connected to node9, but to node1"),
            "{wrong:?}"
        );

        let mut second = cluster[1].connect("bot.example")?;
        disconnect(&["bot.example"])?;
        disconnect(&["chat"])?;
        for component in [&mut first, &mut second, &mut prefix] {
            component.receive_stream_error("policy-violation")?;
        }
        Ok(())
    })
}

#[test]
fn contract_a5_a_trace_shows_each_step_and_outcome_on_all_nodes() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let mut a = cluster[1].connect("a.example")?;
        let mut b = cluster[2].connect("b.example")?;
        a.send_message("b.example", "before")?;
        b.receive_message("before")?;
        row(&cluster[2], "b.example", &json!({"stanzas_out": 1}))?;
        let trace = Trace::start(cluster, &["--from", "X@a.example", "--to", "b.example"])?;
        let bodies = Trace::start(cluster, &["--id", "1", "--payload"])?;
        b.send_message("x@a.example", "the other way")?;
        a.send("<message from='y@a.example' to='b.example' id='another sender'/>")?;
        let secret =
            "<message from='x@a.example/r' to='u@b.example' id='1'><body>secret \u{9b}\u{1f682}</body></message>";
        a.send(secret)?;
        let steps = [
            "1 node2 received",
            "1 node2 forwarded",
            "1 node3 queued",
            "1 node3 delivered",
        ];
        ensure!(!json!(trace.expect(&steps)?).to_string().contains("secret"));
        ensure!(bodies.expect(&steps)?[0]["payload"] == secret);
        drop(bodies);

        b.send("<iq from='x@a.example' to='b.example' id='2' type='result'/>")?;
        trace.expect(&["2 node3 received", "2 node3 dropped bad-request"])?;

        // The node that serves the trace dies, and the next one takes over.
        cluster[0].kill();
        trace.wait_for("missing: reconnecting")?;
        trace.wait_for("tracing on node2, node3;")?;
        cluster[0].start()?;
        trace.wait_for("tracing on node1, node2, node3;")?;
        drop(trace);
        cluster
            .iter()
            .try_for_each(|node| metric(node, "traces 0\n"))
    })
}

#[test]
fn contract_a5_a_trace_shows_why_a_stanza_waits_and_why_it_bounces() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare(1)?;
    cluster[0].edit(|text| text.replace("hold = 2000", "hold = 600000"))?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let mut a = cluster[0].connect("a.example")?;
        cluster[0].connect("b.example")?.close()?;
        let trace = Trace::start(cluster, &["--to", "b.example"])?;
        a.send_message("b.example", "1")?;
        ensure!(
            trace.expect(&["1 node1 received", "1 node1 waiting"])?[1]["detail"]
                == "b.example is away"
        );
        row(
            &cluster[0],
            "b.example",
            &json!({"state": "absent", "waiting_stanzas": 1}),
        )?;
        let _b = cluster[0].connect("b.example")?;
        trace.expect(&["1 node1 queued", "1 node1 delivered"])?;
        a.send("<message from='c.example' to='b.example' id='2'/>")?;
        trace.expect(&[
            "2 node1 received",
            "2 node1 bounced bad-request",
            "2 node1 delivered bad-request",
        ])?;

        a.send(" <message from='a.example' to='b.example' id='3'><body></message>")?;
        trace.expect(&["3 node1 dropped not-well-formed"])?;

        let silent = cluster[0].switchyard(&["trace", "--id", "none", "--seconds", "1"])?;
        ensure!(
            silent.code == 0
                && silent.stdout.is_empty()
                && silent.stderr.contains("no matching stanza"),
            "{silent:?}"
        );
        Ok(())
    })
}
