//! Ordinary addresses and payloads are delivered, unless the receiver's listener is strict (contract G2).

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Component, SECRET, http};

/// Messages that Prosody forwards and that some component library cannot parse.
fn unusual_messages(from: &str, to: &str) -> Vec<String> {
    let names = [
        "민준ㅋㅋ",
        "𠮷田",
        "Mum❤\u{FE0F}",
        "Anna🌻",
        "#fußball%irc",
        "#5€%irc",
    ];
    let addresses = names.map(|name| format!("from='{name}@{from}/{name}' to='{name}@{to}'>"));
    let payloads = [
        "type='sms'>".to_owned(),
        "><x xmlns='my_app:typing'/>".to_owned(),
        format!("><x uri='data:,{}'/>", "A".repeat(9500)),
        format!(">{}{}", "<a>".repeat(120), "</a>".repeat(120)),
    ];
    let payloads = payloads.map(|it| format!("from='{from}' to='{to}' {it}"));
    addresses
        .iter()
        .chain(&payloads)
        .map(|it| format!("<message id='odd' {it}</message>"))
        .collect()
}

#[test]
fn contract_g2_unusual_stanzas_arrive_unchanged() -> Result<()> {
    simulate!();
    Cluster::start(2)?.run(|cluster| {
        let mut bot = cluster[0].connect("bot.example")?;
        for (node, from) in [(0, "near.example"), (1, "far.example")] {
            let mut room = cluster[node].connect(from)?;
            for message in unusual_messages(from, "bot.example") {
                room.send(&message)?;
                ensure!(bot.receive()?.raw == message.as_bytes(), "{message}");
            }
            let iq = |id, kind, nick| {
                format!("<iq id='{id}' type='{kind}' from='r@{from}/{nick}' to='bot.example'/>")
            };
            room.send(&(iq(1, "get", "𠮷") + &iq(2, "get", "🌻") + &iq(3, "result", "🌻")))?;
            room.receive_error("2", "bad-request", "modify")?;
            ensure!(bot.receive()?.attribute("id") == "1" && bot.receive()?.attribute("id") == "3");
        }
        Ok(())
    })
}

#[test]
fn contract_g2_v5_a_strict_listener_filters_without_bouncing_room_traffic() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare(2)?;
    cluster[0].configure(|config| {
        let port = config.spare.port();
        config.more = format!("[[listen.component]]\nport = {port}\nip_address = '127.0.0.1'\npassword = '{SECRET}'\nstrict = true\n");
    })?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let mut bot = Component::connect(cluster[0].config().spare, "bot.example")?;
        for (node, from) in [(0, "near.example"), (1, "far.example")] {
            let mut room = cluster[node].connect(from)?;
            let odd = format!("from='r@{from}/🌻' to='bot.example'");
            room.send(&format!(
                "<presence {odd}/><message from='{from}' to='bot.example'><body>plain</body></message><message type='groupchat' {odd}/>"
            ))?;
            bot.receive_message("plain")?;
            for message in unusual_messages(from, "bot.example") {
                room.send(&message)?;
                room.receive_error("odd", "bad-request", "modify")?;
            }
            room.send(&format!("<iq type='result' id='asked' {odd}/>"))?;
            bot.receive_error("asked", "bad-request", "modify")?;
            bot.send_message(&format!("r@{from}/🌻"), "sending is not filtered")?;
            room.receive_message("sending is not filtered")?;
        }
        let (_, metrics) = http::get(cluster[0].config().http, "/metrics")?;
        ensure!(metrics.contains("switchyard_stanzas_filtered_total 26\n"));
        cluster[0].wait_for_log("Strict listener filtered a stanza")
    })
}
