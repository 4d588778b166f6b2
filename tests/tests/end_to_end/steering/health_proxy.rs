//! `health --http` through a proxy, which may frame the node's response in another way.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;

use anyhow::{Result, ensure};
use switchyard_tests::cli;

const UNREADY: &str = "HTTP/1.1 503 Service Unavailable\r\n";
const REPORT: [&str; 2] = [
    r#"{"ready":false,"conditions":[{"name":"joined","met":false,"rea"#,
    r#"son":"waiting for node2"}]}"#,
];

/// The exit code and the errors of `health` when it gets `response`.
fn health(response: String, stays_open: bool) -> Result<(i32, String)> {
    let proxy = TcpListener::bind("127.0.0.1:0")?;
    let address = proxy.local_addr()?.to_string();
    let serving = thread::spawn(move || {
        let (mut stream, _) = proxy.accept()?;
        for line in BufReader::new(&stream).lines() {
            if line?.is_empty() {
                break;
            }
        }
        stream.write_all(response.as_bytes())?;
        anyhow::Ok(stays_open.then_some(stream))
    });
    let output = cli::run(["health", "--http", &address])?;
    drop(serving);
    Ok((output.code, output.stderr))
}

#[test]
fn contract_a4_health_shows_the_reasons_however_the_response_is_framed() -> Result<()> {
    let body = REPORT.concat();
    let chunks = REPORT.map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len()));
    let chunked = format!(
        "{UNREADY}Transfer-Encoding: chunked\r\n\r\n{}0\r\n\r\n",
        chunks.concat()
    );
    let counted = format!("{UNREADY}Content-Length: {}\r\n\r\n{body}", body.len());
    for (response, stays_open) in [
        (chunked.clone(), false),
        (chunked, true),
        (format!("HTTP/1.1 103 Early Hints\r\n\r\n{counted}"), true),
        (format!("{UNREADY}\r\n{body}"), false),
    ] {
        let (code, errors) = health(response.clone(), stays_open)?;
        ensure!(
            code == 1 && errors.ends_with("not ready: waiting for node2\n"),
            "{response:?}: {errors}"
        );
    }
    Ok(())
}

#[test]
fn contract_a4_health_fails_if_the_response_is_not_http() -> Result<()> {
    for response in ["<stream:stream>\r\n\r\n", "HTTP/1.1 200 OK", ""] {
        let (code, errors) = health(response.to_owned(), false)?;
        ensure!(
            code == 1 && errors.contains("not HTTP"),
            "{response:?}: {errors}"
        );
    }
    Ok(())
}
