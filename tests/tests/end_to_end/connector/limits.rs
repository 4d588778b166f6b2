//! What the connector does with connections that are idle, too many, or do not read (contract G4, S11).

use std::io::Read;

use anyhow::{Result, ensure};
use switchyard_tests::os::{TcpStream, thread};
use switchyard_tests::{Component, TIMEOUT};

use super::fixture::{Connector, recommended, start, talk, wait_for};

const OPEN_FILES: usize = 128;
/// What those descriptors allow.
const COMPONENTS: usize = 48;

#[test]
fn contract_g4_idle_connections_make_room_for_a_component() -> Result<()> {
    start(1, &recommended())?.run(|cluster| {
        let connector = Connector::limited(cluster, OPEN_FILES)?;
        let idle = (0..2 * OPEN_FILES).map(|_| TcpStream::connect(connector.address()));
        let idle = idle.collect::<Result<Vec<_>, _>>()?;
        let _component = connector.connect("a.test")?;
        // At its timeout it would have got a stream error.
        idle[0].set_read_timeout(Some(TIMEOUT))?;
        ensure!((&idle[0]).read(&mut [0])? == 0);
        ensure!(!connector.log().contains("Cannot accept"));
        Ok(())
    })
}

#[test]
fn components_leave_the_descriptors_that_a_move_needs() -> Result<()> {
    start(1, "")?.run(|cluster| {
        let connector = Connector::limited(cluster, OPEN_FILES)?;
        let all = (0..COMPONENTS).map(|it| connector.connect(&format!("c{it}.test")));
        let mut all = all.collect::<Result<Vec<_>>>()?;
        let address = connector.address();
        let next = thread::spawn(move || Component::connect(address, "next.test"));
        connector.wait_for_log("Open file limit reached")?;
        ensure!(cluster[0].terminate()?.success());
        cluster.start_all()?;
        all.remove(0).close()?;
        let mut next = next.join().expect("no thread panics")?;
        wait_for(&cluster[0], all[0].domain(), "node", &["node1"])?;
        talk(&mut all[0], &mut next, "both work")
    })
}

#[test]
fn contract_s11_the_error_of_a_component_that_never_reads_names_the_write_timeout() -> Result<()> {
    let keys = format!("{}\nwrite_timeout = 2000", recommended());
    start(1, &keys)?.run(|cluster| {
        let connector = Connector::to(cluster, &[0])?;
        let mut deaf = connector.connect("deaf.test")?;
        let mut users = cluster[0].connect("users.test")?;
        let stanza = format!(
            "<message from='users.test' to='deaf.test'>{}</message>",
            "x".repeat(50_000)
        );
        users.send(&stanza.repeat(100))?;
        wait_for(&cluster[0], "deaf.test", "node", &[])?;
        let error = loop {
            match deaf.receive()? {
                error if error.name == "error" => break String::from_utf8(error.raw)?,
                _ => {}
            }
        };
        ensure!(
            error.contains("<connection-timeout ") && error.contains("write_timeout"),
            "{error}"
        );
        connector.wait_for_log("write_timeout")?;
        ensure!(!connector.log().contains("Looking for"));
        Ok(())
    })
}
