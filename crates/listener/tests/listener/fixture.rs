//! A listener with a router behind it.

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{
    ConnectionLimiter, Connector, ConnectorConfig, Domain, Listener, ListenerConfig,
    ListenerHandle, ListenerMetrics, NodeAddress, OutboxAccount, Secret,
};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, yield_now};
use tokio_util::sync::CancellationToken;

use crate::client::{Client, SECRET, message};
use crate::switch::{Switch, SwitchRouter};

/// How components reach the listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setup {
    Plain,
    /// Through a connector, with `ping_timeout`.
    Recommended,
}

/// Makes two tests of each named function, one for each [`Setup`]. Arguments after a name go to
/// `tokio::test`.
macro_rules! in_both_setups {
    (@$module:ident $setup:ident $($name:ident $(($($argument:tt)*))?,)*) => {
        mod $module {
            $(
                #[tokio::test($($($argument)*)?)]
                async fn $name() {
                    super::$name($crate::fixture::Setup::$setup).await;
                }
            )*
        }
    };
    ($($tests:tt)*) => {
        $crate::fixture::in_both_setups!(@plain Plain $($tests)*);
        $crate::fixture::in_both_setups!(@recommended Recommended $($tests)*);
    };
}
pub(crate) use in_both_setups;

impl Setup {
    pub(crate) async fn start(self) -> Fixture {
        self.configured(|_| {}).await
    }

    pub(crate) async fn configured(self, configure: impl FnOnce(&mut ListenerConfig)) -> Fixture {
        self.with(configure, Switch::new()).await
    }

    pub(crate) async fn with(
        self,
        configure: impl FnOnce(&mut ListenerConfig),
        switch: Switch,
    ) -> Fixture {
        self.apply(Fixture::with(configure, switch).await)
    }

    pub(crate) fn apply(self, mut fixture: Fixture) -> Fixture {
        if self == Self::Recommended {
            fixture.reload(|it| {
                it.instances.ping_timeout = Some(Duration::from_secs(10));
                it.instances.rejoin = true;
            });
            let node = NodeAddress::new(fixture.address.ip().to_string(), fixture.address.port());
            let (listen, secret) = ((Ipv4Addr::LOCALHOST, 0).into(), || Ok(Secret::new(SECRET)));
            let connector =
                Connector::bind(ConnectorConfig::new(listen, vec![node], Box::new(secret)));
            let connector = connector.unwrap();
            fixture.address = connector.local_addr().unwrap();
            tokio::spawn(connector.serve(CancellationToken::new()));
        }
        fixture
    }
}

pub(crate) struct Fixture {
    /// Where components connect.
    pub(crate) address: SocketAddr,
    pub(crate) switch: Arc<Switch>,
    pub(crate) metrics: Arc<ListenerMetrics>,
    pub(crate) handle: ListenerHandle,
    pub(crate) shutdown: CancellationToken,
    pub(crate) serving: JoinHandle<()>,
}

impl Fixture {
    pub(crate) async fn start() -> Self {
        Self::with(|_| {}, Switch::new()).await
    }

    pub(crate) async fn configured(configure: impl FnOnce(&mut ListenerConfig)) -> Self {
        Self::with(configure, Switch::new()).await
    }

    pub(crate) async fn with(configure: impl FnOnce(&mut ListenerConfig), switch: Switch) -> Self {
        Self::listen(configure, Arc::new(switch))
    }

    /// A listener that shares the connection limit `budget` with others.
    pub(crate) fn within(budget: &Arc<Semaphore>) -> Self {
        let budget = Arc::clone(budget);
        let switch = Arc::new(Switch::new());
        Self::prepared(|_| {}, |listener| listener.with_budget(budget), switch)
    }

    /// A listener whose unauthenticated connections count against `limiter`.
    pub(crate) fn with_limiter(
        configure: impl FnOnce(&mut ListenerConfig),
        limiter: &Arc<ConnectionLimiter>,
    ) -> Self {
        let limiter = Arc::clone(limiter);
        let switch = Arc::new(Switch::new());
        Self::prepared(
            configure,
            |listener| listener.with_unauthenticated_limiter(limiter),
            switch,
        )
    }

    /// A listener whose outboxes are charged to `account`.
    pub(crate) fn accounted(account: &Arc<OutboxAccount>) -> Self {
        let account = Arc::clone(account);
        let switch = Arc::new(Switch::new());
        Self::prepared(
            |_| {},
            |listener| listener.with_outbox_account(account),
            switch,
        )
    }

    /// Another listener in front of the same router.
    pub(crate) fn beside(&self, configure: impl FnOnce(&mut ListenerConfig)) -> Self {
        Self::listen(configure, Arc::clone(&self.switch))
    }

    fn listen(configure: impl FnOnce(&mut ListenerConfig), switch: Arc<Switch>) -> Self {
        Self::prepared(configure, |listener| listener, switch)
    }

    fn prepared(
        configure: impl FnOnce(&mut ListenerConfig),
        prepare: impl FnOnce(Listener) -> Listener,
        switch: Arc<Switch>,
    ) -> Self {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut config = ListenerConfig::new(address, Secret::new(SECRET));
        config.hosts = Arc::new([Domain::prepare("example.org").unwrap()]);
        configure(&mut config);
        let listener = prepare(Listener::bind(config).unwrap());
        let shutdown = CancellationToken::new();
        Self {
            address: listener.local_addr(),
            metrics: listener.handle().metrics(),
            handle: listener.handle(),
            switch: Arc::clone(&switch),
            shutdown: shutdown.clone(),
            serving: tokio::spawn(listener.serve(
                Arc::clone(&switch),
                Arc::new(SwitchRouter(switch)),
                shutdown,
            )),
        }
    }

    /// Changes the configuration while the listener serves.
    pub(crate) fn reload(&self, change: impl FnOnce(&mut ListenerConfig)) {
        let mut config = ListenerConfig::clone(&self.handle.config().current());
        change(&mut config);
        self.handle.reload(config, Arc::default());
    }

    pub(crate) async fn connect(&self, domain: &str) -> Client {
        Client::connect(self.address, domain).await
    }

    /// Sends from `a.example` to the stalled `to` until its outbox is congested. Returns the number
    /// of stanzas.
    pub(crate) async fn congest(&self, sender: &mut Client, to: &str) -> usize {
        let outbox = self.switch.outbox(to).unwrap();
        let mut sent = 0;
        while !outbox.is_congested() {
            for _ in 0..100 {
                sender.send(message("a.example", to, sent)).await;
                sent += 1;
            }
            yield_now().await;
        }
        sent
    }

    /// A connection on which the headers have been exchanged.
    pub(crate) async fn open(&self, domain: &str) -> (Client, String) {
        let (client, header) = Client::open(self.address, domain).await;
        (client, header.id.unwrap())
    }
}

/// Waits until `condition` holds.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            yield_now().await;
        }
    };
    bounded(what, waiting).await;
}

pub(crate) async fn bounded<F: Future>(what: &str, future: F) -> F::Output {
    let limit = Duration::from_secs(60);
    match tokio::time::timeout(limit, future).await {
        Ok(output) => output,
        Err(_) => panic!("waited in vain: {what}"),
    }
}
