//! The connector passes streams on unchanged, also to a server that cannot resume.

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::TcpListener;
use switchyard_tests::{Component, Host, PortBlock, SECRET, SERVED_HOST};

use super::fixture::{Connector, start};

#[test]
fn the_header_keeps_its_meaning_and_unavailable_nodes_are_skipped() -> Result<()> {
    simulate!();
    start(1, "")?.run(|cluster| {
        let ports = PortBlock::reserve()?;
        let (refusing, silent) = (ports.address(0), ports.address(1));
        let _never_accepts = TcpListener::bind(silent)?;
        let by_name = format!("localhost:{}", cluster[0].config().spare.port());
        let connector = Connector::start([refusing.to_string(), silent.to_string(), by_name], &[])?;
        let attributes = " is_subdomain='true' xml:lang='de' xmlns:x='urn:x' version='1.0'";
        let sender = Component::open(connector.address(), "prefix", attributes)?;
        let mut sender = sender.authenticate(SECRET)?;
        let mut receiver = connector.connect("b.test")?;
        sender.send(&format!(
            "<message from='prefix.{SERVED_HOST}' to='b.test'><x:y/></message>"
        ))?;
        let stanza = receiver.receive()?;
        ensure!(stanza.child("y").context("no payload")?.namespace == "urn:x");
        ensure!(stanza.attribute("{http://www.w3.org/XML/1998/namespace}lang") == "de");
        connector.wait_for_log(&format!("node={refusing} reason=\"Connection refused"))?;
        connector.wait_for_log(&format!("node={silent} reason=\"timed out"))?;
        sender.close()
    })
}

#[test]
fn without_resumption_it_is_a_plain_proxy_and_says_so_once() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    let connector = Connector::start([host.address()], &[])?;
    let mut a = connector.connect("a.test")?;
    let _b = connector.connect("b.test")?;
    a.send_message("romeo@host.test", "out")?;
    ensure!(host.receive()?.body() == "out");
    host.send_message("romeo@host.test", "a.test", "in")?;
    a.receive_message("in")?;
    ensure!(connector.log().matches("plain proxy").count() == 1);
    host.hang_up()?;
    a.receive_stream_error("remote-connection-failed")?;
    Ok(())
}
