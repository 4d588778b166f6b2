use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchyard_listener::{Domain, ListenerMetrics, OutboxAccount};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::context::{UplinkContext, UplinkRouter};
use super::driver::{ClientTls, Driver};
use super::reset;
use super::rows::Table;
use super::status::Progress;
use super::table::Uplink;
use crate::config;
use crate::config::FromFiles;
use crate::telemetry::meters::StreamStatus;

/// The connections to servers whose component the cluster is. Each node is ready to have any of them.
pub(crate) struct Connections {
    cx: UplinkContext,
    /// Runs a driver with the router.
    run: Box<dyn Fn(Driver) -> BoxFuture<'static, ()> + Send + Sync>,
    metrics: Arc<ListenerMetrics>,
    outboxes: Arc<OutboxAccount>,
    tasks: TaskTracker,
    stop: Mutex<CancellationToken>,
    driven: Mutex<Vec<Driven>>,
    /// The domains with `reset_components`.
    reset_domains: watch::Sender<Vec<Domain>>,
}

/// One that a task sees to.
struct Driven {
    /// What the configuration says.
    settings: FromFiles<config::Uplink>,
    tls: ClientTls,
    uplink: Arc<Uplink>,
    progress: Arc<Progress>,
    stop: CancellationToken,
}

impl Connections {
    /// None yet.
    pub(crate) fn new(
        cx: UplinkContext,
        router: Arc<impl UplinkRouter>,
        outboxes: Arc<OutboxAccount>,
    ) -> Arc<Self> {
        let (reset_domains, watched) = watch::channel(Vec::new());
        tokio::spawn(reset::watch_gaps(cx.clone(), Arc::clone(&router), watched));
        tokio::spawn(reset::watch_outages(cx.clone()));
        Arc::new(Self {
            cx,
            run: Box::new(move |driver| Box::pin(driver.run(Arc::clone(&router)))),
            metrics: Arc::default(),
            outboxes,
            tasks: TaskTracker::new(),
            stop: Mutex::default(),
            driven: Mutex::default(),
            reset_domains,
        })
    }

    /// There are to be these from here on. Those of which nothing has changed go on.
    pub(crate) fn set(&self, uplinks: &[FromFiles<config::Uplink>]) {
        let mut wanted = Vec::new();
        for settings in uplinks {
            let domains = settings.value.domains.iter();
            wanted.extend(domains.map(|(domain, spelling)| (settings, domain, spelling)));
        }
        let mut driven = self.driven.lock();
        let mut former = std::mem::take(&mut *driven);
        for (settings, domain, spelling) in wanted {
            let is_it = |it: &Driven| it.is(settings, domain, spelling);
            let same = former.iter().position(is_it);
            driven.push(match same {
                Some(same) => {
                    let mut same = former.swap_remove(same);
                    // The system trust store may have changed.
                    same.renew(settings);
                    same
                }
                None => self.drive(settings, domain, spelling),
            });
        }
        for gone in former {
            gone.stop.cancel();
        }
        self.route_by(&driven);
    }

    /// Replaces each of `old` by its counterpart in `new`, which differs only in its TLS files. Open connections stay.
    pub(crate) fn renew(
        &self,
        old: &[FromFiles<config::Uplink>],
        new: &[FromFiles<config::Uplink>],
    ) {
        for driven in self.driven.lock().iter_mut() {
            let is_own = |old: &FromFiles<config::Uplink>| {
                let mut domains = old.value.domains.iter();
                domains.any(|(domain, spelling)| driven.is(old, domain, spelling))
            };
            if let Some((_, new)) = old.iter().zip(new).find(|(old, _)| is_own(old)) {
                driven.renew(new);
            }
        }
    }

    fn route_by(&self, driven: &[Driven]) {
        let uplinks: Vec<_> = driven.iter().map(|it| Arc::clone(&it.uplink)).collect();
        self.cx.set(&uplinks);
        let resetting = driven
            .iter()
            .filter(|it| it.settings.value.reset_components);
        self.reset_domains
            .send_replace(resetting.map(|it| it.uplink.domain.clone()).collect());
    }

    fn drive(
        &self,
        settings: &FromFiles<config::Uplink>,
        domain: &Domain,
        spelling: &str,
    ) -> Driven {
        let uplink = Uplink::new(domain.clone(), spelling.to_owned(), &settings.value);
        let driven = Driven {
            settings: settings.clone(),
            tls: Arc::new(Mutex::new(settings.value.tls.clone())),
            uplink: Arc::new(uplink),
            progress: Arc::default(),
            stop: self.stop.lock().child_token(),
        };
        let driver = Driver {
            table: Table {
                cx: self.cx.clone(),
                uplink: Arc::clone(&driven.uplink),
            },
            metrics: Arc::clone(&self.metrics),
            outboxes: Arc::clone(&self.outboxes),
            settings: settings.value.clone(),
            tls: Arc::clone(&driven.tls),
            progress: Arc::clone(&driven.progress),
            stop: driven.stop.clone(),
            draining: self.stop.lock().clone(),
        };
        self.tasks.spawn((self.run)(driver));
        driven
    }

    /// How it is with each of them.
    pub(crate) fn status(&self) -> Vec<StreamStatus> {
        let driven = self.driven.lock();
        let status = |it: &Driven| {
            let Uplink { server, domain, .. } = &*it.uplink;
            it.progress.status(server, domain)
        };
        driven.iter().map(status).collect()
    }

    /// Gives all of them up, to other nodes. Returns when that is done, which takes a few seconds at most.
    pub(crate) async fn stop(&self) {
        self.stop.lock().cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Is ready again to have any of them, after [`Self::stop`].
    pub(crate) fn resume(&self) {
        *self.stop.lock() = CancellationToken::new();
        self.tasks.reopen();
        let mut driven = self.driven.lock();
        for it in driven.iter_mut() {
            *it = self.drive(&it.settings, &it.uplink.domain, &it.uplink.spelling);
        }
        self.route_by(&driven);
    }
}

impl Driven {
    fn renew(&mut self, settings: &FromFiles<config::Uplink>) {
        self.tls.lock().clone_from(&settings.value.tls);
        self.settings = settings.clone();
    }

    fn is(&self, settings: &FromFiles<config::Uplink>, domain: &Domain, spelling: &str) -> bool {
        self.settings == *settings
            && self.uplink.domain == *domain
            && self.uplink.spelling == spelling
    }
}
