//! Components that know only the secret of the shared listener.

use tokio::time::{sleep, timeout};

use super::stream::log_in;
use crate::campaign::config::{DOMAIN, Port, SHARED_SECRET};
use crate::campaign::plan::SECOND;
use crate::campaign::record::{Event, Record, Session};

/// Logs in and leaves. That changes the registry, so every node writes to its disk.
pub(crate) async fn visit(node: usize) -> u8 {
    let login = log_in(Port::Shared.of(node), "script.example", SHARED_SECRET);
    u8::from(!matches!(timeout(5 * SECOND, login).await, Ok(Ok(_))))
}

/// Keeps trying the gateway's name, which contract L6 reserves even on a node with a stale file.
pub(crate) async fn use_gateway_name(node: usize, record: Record) -> u8 {
    loop {
        if let Ok((mut reader, _writer)) =
            log_in(Port::Shared.of(node), DOMAIN, SHARED_SECRET).await
        {
            while let Ok(stanza) = reader.next().await {
                if let Some(session) = Session::parse(stanza.attribute("from")) {
                    record.add(Event::Intercepted(session.jid()));
                }
            }
        }
        sleep(7 * SECOND).await;
    }
}
