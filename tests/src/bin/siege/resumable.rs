//! Components behind a connector. They write to each other, and their one connection must last the whole round.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::Barrier;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::accounts::{ANY_NODE, Accounts, Inbox};
use super::wire::{self, Replies, StanzaReader};

const BURST: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_millis(100);

/// What these components share.
pub(crate) struct Resumables {
    pub(crate) domains: Vec<String>,
    /// Stanzas that each writes in a second.
    rate: usize,
    accounts: Arc<Accounts>,
    all_connected: Barrier,
}

impl Resumables {
    pub(crate) fn new(count: usize, rate: usize, accounts: &Arc<Accounts>) -> Arc<Self> {
        // The instances of the previous round may still be registered.
        let domain = |number| format!("r{number}.round{}.example", accounts.round);
        Arc::new(Self {
            domains: (0..count).map(domain).collect(),
            rate,
            accounts: Arc::clone(accounts),
            all_connected: Barrier::new(count),
        })
    }

    /// Runs one component. It writes until `is_silent`.
    pub(crate) async fn run(
        self: Arc<Self>,
        number: usize,
        connector: SocketAddr,
        is_silent: impl Fn() -> bool,
    ) {
        let domain = &self.domains[number];
        let (reader, writer) = loop {
            match wire::connect(Ipv4Addr::LOCALHOST, connector, domain).await {
                Ok(connection) => break connection,
                Err(_) => sleep(RETRY).await,
            }
        };
        self.accounts.note_connected(domain, None);
        self.accounts.note_resumable();
        let replies = reader.replies.clone();
        let ended = tokio::select! {
            ended = self.read(domain, reader) => ended,
            ended = self.write(domain, writer, &replies, is_silent) => ended,
        };
        if let Err(error) = ended {
            let now = self.accounts.now();
            let fault = format!("{domain} lost its connection to the connector at {now}: {error}");
            self.accounts.note_fault(fault);
        }
    }

    async fn read(&self, domain: &str, mut reader: StanzaReader) -> Result<()> {
        let inbox = Inbox::new(format!("{domain} behind a connector"), ANY_NODE);
        while let Some(batch) = reader.read_batch().await? {
            for it in batch.messages {
                match it.error {
                    Some(class) => self.accounts.bounce(it.flow, it.number, class),
                    None => self.accounts.deliver(&inbox, it.flow, it.number),
                }
            }
        }
        bail!("the stream ended with {}", reader.error)
    }

    async fn write(
        &self,
        domain: &str,
        mut writer: OwnedWriteHalf,
        replies: &Replies,
        is_silent: impl Fn() -> bool,
    ) -> Result<()> {
        self.all_connected.wait().await;
        let others = self.domains.iter().filter(|it| *it != domain);
        let flows: Vec<_> = others
            .map(|to| (to, self.accounts.begin_resumable(domain, to)))
            .collect();
        let mut turns = flows.iter().cycle();
        let mut ticks = interval(BURST);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            writer.write_all(replies.take().as_bytes()).await?;
            if is_silent() {
                continue;
            }
            let mut burst = String::new();
            for (to, flow) in turns.by_ref().take((self.rate / 20).max(1)) {
                let (round, number) = (self.accounts.round, self.accounts.send(*flow, false));
                burst += &format!(
                    "<message from='user@{domain}' to='u{flow}@{to}' id='{round}.{flow}.{number}'><body>tick</body></message>"
                );
            }
            writer.write_all(burst.as_bytes()).await?;
        }
    }
}
