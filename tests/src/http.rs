//! A minimal HTTP client.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::os::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Status and body of `GET http://ADDRESS/PATH`.
///
/// # Errors
///
/// When the connection fails or the response is not HTTP.
pub fn get(address: SocketAddr, path: &str) -> Result<(u16, String)> {
    let mut socket = TcpStream::connect_timeout(&address, TIMEOUT)
        .with_context(|| format!("nobody listens on {address}"))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    write!(
        socket,
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"
    )?;
    let mut response = String::new();
    socket
        .read_to_string(&mut response)
        .context("no whole answer")?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .context("an answer without a head")?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok((
        status.context("an answer without a status")?,
        body.to_owned(),
    ))
}

/// The sum of all series of the integer metric `name`.
///
/// # Errors
///
/// When the node does not respond or has no such metric.
pub fn metric(address: SocketAddr, name: &str) -> Result<u64> {
    let (_, page) = get(address, "/metrics")?;
    let mut sum = None;
    for line in page.lines() {
        if line.split(['{', ' ']).next() == Some(name) {
            let value = line.rsplit(' ').next().unwrap_or_default();
            *sum.get_or_insert(0) += value.parse::<u64>()?;
        }
    }
    sum.with_context(|| format!("the node has no metric {name}"))
}
