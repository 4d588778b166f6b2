//! Inbound streams from hostile servers, including known vulnerabilities of other XMPP servers
//! (contract F).

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::foreign::{self};
use switchyard_tests::{
    Component, Listener, Node, RemoteBehaviour, RemoteServer, RemoteStream, TIMEOUT, eventually,
};

use super::fixture::{OWN, PLAIN, port, start, start_nodes, with};

#[test]
fn contract_f3_a_server_may_send_only_from_its_authenticated_domain() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    with(&[&friend], |cluster, own| {
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.prove()?;
        stream.send(&format!(
            "<message from='a@friend.test' to='u@{OWN}' id='1'><body>1</body></message>"
        ))?;
        own.receive_message("1")?;
        own.send_message("a@friend.test", "2")?;
        ensure!(friend.receive()?.body() == "2");
        stream.send(&format!("<message from='a@bank.test' to='u@{OWN}'/>"))?;
        stream.receive_stream_error("invalid-from")?;
        ensure!(
            own.receive_within(Duration::from_millis(200))?.is_none(),
            "a stranger was believed"
        );
        Ok(())
    })
}

/// A domain that a remote server has authenticated can later be registered locally.
#[test]
fn contract_f3_a_remote_stream_ends_when_its_domain_is_registered_locally() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    with(&[&friend], |cluster, _| {
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.prove()?;
        let _ours = cluster[0].connect("friend.test")?;
        stream.receive_stream_error("policy-violation")
    })
}

#[test]
fn contract_p3_a_departed_name_yields_to_the_server_that_authenticates_it() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    with(&[&friend], |cluster, own| {
        cluster[0].connect("friend.test")?.close()?;
        cluster[0].wait_until_forgotten("friend.test", TIMEOUT)?;
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.prove()?;
        stream.send(&format!(
            "<message from='a@friend.test' to='u@{OWN}' id='1'><body>1</body></message>"
        ))?;
        own.receive_message("1")?;
        own.send_message("a@friend.test", "2")?;
        ensure!(friend.receive()?.body() == "2");
        Ok(())
    })
}

/// Unsolicited dialback results authenticate nothing (CVE-2012-3525 and others).
#[test]
fn contract_f3_nothing_is_taken_from_strangers() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    with(&[&friend], |cluster, own| {
        let message = format!("<message from='a@friend.test' to='u@{OWN}'/>");
        for (said, condition) in [
            (String::new(), "not-authorized"),
            (
                format!("<db:result type='valid' from='friend.test' to='{OWN}'/>"),
                "not-authorized",
            ),
            (
                format!("<db:result type='valid' from='{OWN}' to='friend.test'/>"),
                "not-authorized",
            ),
            (
                format!("<db:verify type='valid' id='1' from='friend.test' to='{OWN}'/>"),
                "not-authorized",
            ),
            (
                "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='EXTERNAL'>=</auth>"
                    .into(),
                "not-authorized",
            ),
            (
                "<enable xmlns='urn:xmpp:sm:3'/>".into(),
                "unsupported-stanza-type",
            ),
            ("<!DOCTYPE a>".into(), "restricted-xml"),
            (" ".repeat(20_000), "policy-violation"),
        ] {
            let mut stream = friend.connect(port(cluster), OWN)?;
            stream.send(&(said.clone() + &message))?;
            stream
                .receive_stream_error(condition)
                .map_err(|error| error.context(said))?;
        }
        // A wrong dialback key.
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.claim("friend.test", OWN, "guessed")?;
        ensure!(stream.claim_response()?.attribute("type") == "invalid");
        stream.send(&message)?;
        stream.receive_stream_error("not-authorized")?;
        ensure!(
            own.receive_within(Duration::from_millis(200))?.is_none(),
            "a stranger was believed"
        );
        Ok(())
    })
}

#[test]
fn contract_f3_several_domains_share_a_stream_and_each_is_proven() -> Result<()> {
    simulate!();
    let [first, second] =
        ["one.test", "two.test"].map(|name| RemoteServer::start(name, RemoteBehaviour::Normal));
    let (first, second) = (first?, second?);
    with(&[&first, &second], |cluster, own| {
        let mut stream = first.connect(port(cluster), OWN)?;
        stream.prove()?;
        let id = stream.id.clone();
        stream.claim("two.test", OWN, &foreign::key("two.test", &id))?;
        ensure!(stream.claim_response()?.attribute("type") == "valid");
        // A failed claim does not affect the other domains (XEP-0220 §2.5).
        for (from, to, kind) in [
            ("two.test", "nobody.own.test", "error"),
            ("evil.test", OWN, "error"),
            (OWN, OWN, "error"),
        ] {
            stream.claim(from, to, "key")?;
            let response = stream.claim_response()?;
            ensure!(response.attribute("type") == kind, "{response:?}");
        }
        for (number, from) in ["one.test", "TWO.test", "one.test"].iter().enumerate() {
            stream.send(&format!(
                "<message from='a@{from}' to='u@{OWN}'><body>{number}</body></message>"
            ))?;
            own.receive_message(&number.to_string())?;
        }
        Ok(())
    })
}

/// Where TLS is required, nothing else is accepted before it (CVE-2014-8760 and others).
#[test]
fn contract_f5_tls_cannot_be_left_out() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    let tls = "mode = \"starttls_required\"\nverify_mode = \"none\"";
    start(&[&friend], tls)?.run(|cluster| {
        let _own = cluster[0].connect(OWN)?;
        for said in [
            &*format!("<db:result from='friend.test' to='{OWN}'>key</db:result>"),
            &*format!("<db:verify from='friend.test' to='{OWN}' id='1'>key</db:verify>"),
            "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='EXTERNAL'>=</auth>",
            "<compress xmlns='http://jabber.org/protocol/compress'><method>zlib</method></compress>",
            "<enable xmlns='urn:xmpp:sm:3'/>",
            "<bidi xmlns='urn:xmpp:bidi'/>",
        ] {
            let mut stream = friend.connect(port(cluster), OWN)?;
            stream.send(said)?;
            stream.receive_stream_error("policy-violation").map_err(|error| error.context(said.to_owned()))?;
        }
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.send(&format!("<message from='a@friend.test' to='u@{OWN}'/>"))?;
        stream.receive_stream_error("not-authorized")
    })
}

#[test]
fn contract_f9_one_user_does_not_end_the_stream_of_a_server() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    with(&[&friend], |cluster, own| {
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.prove()?;
        let deep = "<a>".repeat(20_000) + &"</a>".repeat(20_000);
        let long = "x".repeat(3 * 1024 * 1024);
        let late = "<\u{10000}/>";
        // What Prosody and ejabberd make of `<xml:x/>`, which any user may write.
        let odd = "<x xmlns='http://www.w3.org/XML/1998/namespace'/>";
        let foreign = " xmlns:n='http://www.w3.org/XML/1998/namespace' n:x='1'";
        let many: String = (0..1100).map(|n| format!(" a{n}=''")).collect();
        let wide = format!(" a='{long}'");
        for (id, attributes, payload, condition) in [
            ("deep", "", &*deep, "policy-violation"),
            ("long", "", &*long, "policy-violation"),
            ("late", "", late, "bad-request"),
            ("odd", "", odd, "bad-request"),
            ("foreign", foreign, "", "bad-request"),
            ("many", &*many, "", "policy-violation"),
            ("wide", &*wide, "", "policy-violation"),
        ] {
            stream.send(&format!(
                "<message from='a@friend.test' to='u@{OWN}' id='{id}'{attributes}><body/>{payload}</message>"
            ))?;
            stream.send(&format!(
                "<message from='b@friend.test' to='u@{OWN}'><body>{id}</body></message>"
            ))?;
            own.receive_message(id)?;
            let response = friend.receive()?;
            ensure!(response.attribute("id") == id, "{response:?}");
            let error = response.stanza_error();
            ensure!(
                error.is_some_and(|(found, _)| found == condition),
                "{id}: {error:?}"
            );
        }
        stream.send("<message></iq>")?;
        stream.receive_stream_error("not-well-formed")
    })
}

#[test]
fn contract_f2_a_component_that_is_internal_neither_reaches_out_nor_is_reached() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    start(&[&friend], PLAIN)?.run(|cluster| {
        let address = cluster[0].listener(Listener::Hidden);
        let mut early = Component::connect(address, "early.internal.test")?;
        let port_line = format!("port = {}\n", address.port());
        cluster[0].reload(|text| {
            text.replace(
                &port_line,
                &format!("{port_line}s2s = false\ndomains = [\"*.internal.test\"]\n"),
            )
        })?;
        let mut internal = eventually("the reload", TIMEOUT, || {
            ensure!(
                Component::connect(address, "bank.test").is_err(),
                "any name registers"
            );
            Component::connect(address, "a.internal.test")
        })?;
        // It is disconnected, because other nodes would still route remote stanzas to it.
        early.receive_stream_error("reset")?;
        let _open = cluster[0].connect(OWN)?;
        internal.send_message("a@friend.test", "1")?;
        internal.receive_error("1", "not-allowed", "cancel")?;
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.prove()?;
        stream.send("<message from='a@friend.test' to='u@a.internal.test' id='2'/>")?;
        let response = RemoteStream::open(port(cluster), "friend.test", "a.internal.test")?;
        let mut response = response;
        response.receive_stream_error("host-unknown")?;
        ensure!(
            internal
                .receive_within(Duration::from_millis(200))?
                .is_none(),
            "reached from outside"
        );
        Ok(())
    })
}

#[test]
fn contract_f1_a_newly_denied_domain_is_disconnected_and_refused() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    with(&[&friend], |cluster, own| {
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.prove()?;
        let message =
            |id| format!("<message from='a@friend.test' to='u@{OWN}'><body>{id}</body></message>");
        stream.send(&message("1"))?;
        own.receive_message("1")?;
        cluster[0].reload(|text| text.replace("\"evil.test\"", "\"friend.test\""))?;
        stream.receive_stream_error("policy-violation")?;
        own.send_message("a@friend.test", "2")?;
        own.receive_error("2", "not-allowed", "cancel")?;
        RemoteStream::open(port(cluster), "friend.test", OWN)?
            .receive_stream_error("policy-violation")
    })
}

#[test]
fn contract_f1_a_host_with_its_own_policy_is_denied_in_both_directions() -> Result<()> {
    simulate!();
    const INNER: &str = "gw.inner.test";
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    with(&[&friend], |cluster, own| {
        let mut inner = cluster[0].connect(INNER)?;
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.prove()?;
        cluster[0].reload(|text| {
            text + "\n[[host_config]]\nhost = 'inner.test'\ns2s.default_policy = 'deny'\n"
        })?;
        cluster[0].wait_for_log("Configuration reloaded")?;
        for to in [INNER, OWN] {
            stream.send(&format!(
                "<message from='a@friend.test' to='u@{to}'><body>1</body></message>"
            ))?;
        }
        own.receive_message("1")?;
        // The remote message would arrive before this error.
        inner.send_message("a@friend.test", "2")?;
        inner.receive_error("2", "not-allowed", "cancel")?;
        own.send_message("a@friend.test", "3")?;
        ensure!(friend.receive()?.body() == "3");
        RemoteStream::open(port(cluster), "friend.test", INNER)?
            .receive_stream_error("policy-violation")
    })
}

/// Any node can verify the dialback keys of any other, even of one that has died.
#[test]
fn contract_f6_the_cluster_has_one_secret() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::ReportsKeys)?;
    start_nodes(3, &[&friend], PLAIN)?.run(|cluster| {
        let mut own = cluster[0].connect(OWN)?;
        own.send_message("a@friend.test", "1")?;
        let key = friend.receive()?.text;
        ensure!(friend.receive()?.body() == "1");
        let ask = |node: &Node, key: &str| -> Result<String> {
            let mut stream = friend.connect(node.config().spare, OWN)?;
            stream.send(&format!(
                "<db:verify from='friend.test' to='{OWN}' id='foreign'>{key}</db:verify>"
            ))?;
            Ok(stream.receive_named("verify")?.attribute("type").to_owned())
        };
        for node in &cluster[..] {
            ensure!(ask(node, &key)? == "valid");
            ensure!(ask(node, &key.replace(['1', '2', '3'], "4"))? == "invalid");
        }
        cluster[0].kill();
        ensure!(ask(&cluster[1], &key)? == "valid");
        Ok(())
    })
}
