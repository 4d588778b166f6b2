//! The XML corpus has the same outcomes in the recommended set-up as on a plain listener (contract S, X, V).

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use regex::Regex;
use switchyard_tests::os::TcpStream;
use switchyard_tests::{Component, Listener, TIMEOUT};

use super::fixture::{Connector, recommended, start};

/// What the corpus expects of the stream header.
const DECLARATIONS: &str = " xml:lang='pl' xmlns:h='urn:&#104;' xmlns:c='jabber:client' xmlns:p='urn:p' \
    xmlns:q='urn:r' xmlns:a='jabber:component:accept'";

/// Each file of one kind, with the name of its outcome.
fn cases(kind: &str) -> Result<Vec<(PathBuf, String)>> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/listener/tests/xml/corpus");
    let mut cases = Vec::new();
    for outcome in fs::read_dir(corpus.join(kind))? {
        let outcome = outcome?;
        for file in fs::read_dir(outcome.path())? {
            cases.push((file?.path(), outcome.file_name().display().to_string()));
        }
    }
    cases.sort();
    Ok(cases)
}

/// Writes `input`, half-closes, and returns everything that the server writes.
fn exchange(mut socket: TcpStream, input: &[u8]) -> Result<String> {
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.write_all(input)?;
    socket.shutdown(Shutdown::Write)?;
    let mut output = String::new();
    socket.read_to_string(&mut output)?;
    Ok(output)
}

/// Removes what differs between any two connections: pings, stream ids, and white space before the closing tag.
fn normalised(output: &str, noise: &Regex) -> String {
    let output = noise.replace_all(output, "");
    output.trim_start().replace("> <", "><")
}

fn noise() -> Result<Regex> {
    Ok(Regex::new(
        "<iq type='get' id='switchyard-ping-.*?</iq>| id='[0-9a-f]{32}'",
    )?)
}

/// Sends each case from `a.example` to `b.example`. Returns what the two have received.
fn outcomes(address: SocketAddr, cases: &[(PathBuf, String)]) -> Result<Vec<[String; 2]>> {
    let mut receiver = Component::connect(address, "b.example")?.into_socket();
    receiver.set_read_timeout(Some(TIMEOUT))?;
    let (mut marker, noise) = (Component::connect(address, "marker.example")?, noise()?);
    let mut outcomes = Vec::new();
    for (file, _) in cases {
        let sender = Component::open(address, "a.example", DECLARATIONS)?;
        let sender = sender.authenticate(switchyard_tests::SECRET)?.into_socket();
        let input = [&fs::read(file)?[..], b"</stream:stream>"].concat();
        let own = exchange(sender, &input).with_context(|| file.display().to_string())?;
        marker.send_message("b.example", "marker")?;
        let mut received = Vec::new();
        while !received.windows(14).any(|it| it == b"marker</body><") {
            let mut buffer = [0; 16 * 1024];
            let count = receiver.read(&mut buffer)?;
            ensure!(count > 0, "{} ended the receiver's stream", file.display());
            received.extend(&buffer[..count]);
        }
        outcomes.push([own, String::from_utf8(received)?].map(|it| normalised(&it, &noise)));
    }
    exchange(receiver, b"</stream:stream>")?;
    marker.close_and_receive_rest()?;
    Ok(outcomes)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_x_every_element_has_the_same_outcome() -> Result<()> {
    simulate!();
    let cases = cases("elements")?;
    start(1, &recommended())?.run(|cluster| {
        let connector = Connector::to(cluster, &[0])?;
        let plain = outcomes(cluster[0].listener(Listener::Disconnect), &cases)?;
        let recommended = outcomes(connector.address(), &cases)?;
        let mut conditions = BTreeSet::new();
        for (((file, outcome), plain), recommended) in cases.iter().zip(plain).zip(recommended) {
            ensure!(
                plain == recommended,
                "{}:\n{plain:?}\n{recommended:?}",
                file.display()
            );
            if plain[0].contains(&format!("<stream:error><{outcome} ")) {
                conditions.insert(outcome);
            }
        }
        ensure!(conditions.len() == 4, "{conditions:?}");
        Ok(())
    })
}

#[test]
fn contract_s4_every_header_has_the_same_outcome() -> Result<()> {
    simulate!();
    start(1, &recommended())?.run(|cluster| {
        let (connector, noise) = (Connector::to(cluster, &[0])?, noise()?);
        let served_host = format!(" from='{}'", switchyard_tests::SERVED_HOST);
        let mut conditions = BTreeSet::new();
        for (file, outcome) in cases("headers")? {
            let [plain, recommended] = [
                cluster[0].listener(Listener::Disconnect),
                connector.address(),
            ]
            .map(|address| exchange(TcpStream::connect(address)?, &fs::read(&file)?));
            // The connector does not know which hosts the cluster serves.
            let [plain, recommended] =
                [plain?, recommended?].map(|it| normalised(&it, &noise).replace(&served_host, ""));
            ensure!(
                plain == recommended,
                "{}:\n{plain}\n{recommended}",
                file.display()
            );
            if plain.contains(&format!("<stream:error><{outcome} ")) {
                conditions.insert(outcome);
            }
        }
        ensure!(conditions.len() == 9, "{conditions:?}");
        Ok(())
    })
}
