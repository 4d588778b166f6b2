//! Starts and stops the uplink drivers as the configuration changes and the node drains.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use switchyard_listener::system::HashMap;
use switchyard_listener::{Domain, ListenerMetrics, OutboxAccount};
use switchyard_registry::Name;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::context::{UplinkContext, UplinkRouter};
use super::driver::{LatestSettings, UplinkDriver};
use super::rows::UplinkRows;
use super::status::StatusTracker;
use super::table::Uplink;
use super::{listed, reset, restart};
use crate::config::{self, FromFiles};
use crate::instances::Changed;
use crate::process::SocketWatchdog;
use crate::task::spawn;
use crate::telemetry::meters::StreamStatus;

/// Runs one driver for each configured uplink. Every node does, so any node can take any uplink.
pub(crate) struct UplinkManager {
    cx: UplinkContext,
    /// Runs a driver with the router.
    run: Box<dyn Fn(UplinkDriver) -> BoxFuture<'static, ()> + Send + Sync>,
    metrics: Arc<ListenerMetrics>,
    outboxes: Arc<OutboxAccount>,
    watchdog: SocketWatchdog,
    tasks: TaskTracker,
    stop: Mutex<CancellationToken>,
    handles: Mutex<Vec<DriverHandle>>,
    /// The trackers of `handles`, by the name of their uplink.
    trackers: Mutex<HashMap<Name, Arc<StatusTracker>>>,
}

/// A running driver, with its configuration.
struct DriverHandle {
    settings: LatestSettings,
    uplink: Arc<Uplink>,
    tracker: Arc<StatusTracker>,
    stop: CancellationToken,
    /// See [`UplinkDriver::draining`].
    draining: CancellationToken,
    stopped: CancellationToken,
}

impl UplinkManager {
    /// Creates a manager without uplinks, and starts the tasks that reset components.
    pub(crate) fn new(
        cx: UplinkContext,
        router: Arc<impl UplinkRouter>,
        outboxes: Arc<OutboxAccount>,
    ) -> Arc<Self> {
        spawn(reset::watch_gaps(cx.clone()));
        spawn(reset::watch_outages(cx.clone()));
        spawn(listed::watch_table(cx.clone()));
        spawn(restart::watch_losses(cx.clone()));
        Arc::new(Self {
            watchdog: SocketWatchdog::start(cx.registry.view(|view| view.timings.lease)),
            cx,
            run: Box::new(move |driver| Box::pin(driver.run(Arc::clone(&router)))),
            metrics: Arc::default(),
            outboxes,
            tasks: TaskTracker::new(),
            stop: Mutex::default(),
            handles: Mutex::default(),
            trackers: Mutex::default(),
        })
    }

    /// Applies a new configuration. Unchanged uplinks keep their connections.
    pub(crate) fn set(&self, uplinks: &[FromFiles<config::UplinkSection>]) {
        let mut wanted = Vec::new();
        for settings in uplinks {
            let domains = settings.value.domains.iter();
            wanted.extend(domains.map(|(domain, spelling)| (settings, domain, spelling)));
        }
        let mut handles = self.handles.lock();
        let mut by_domain = HashMap::<_, Vec<_>>::default();
        for handle in handles.drain(..) {
            by_domain
                .entry(handle.uplink.domain.clone())
                .or_default()
                .push(handle);
        }
        for (settings, domain, spelling) in wanted {
            let former = by_domain.entry(domain.clone()).or_default();
            let matches = |handle: &DriverHandle| handle.is(settings, domain, spelling);
            let same = former.iter().position(matches);
            handles.push(match same {
                Some(same) => {
                    let same = former.swap_remove(same);
                    // The system trust store or a rotating secret may have changed.
                    same.renew(settings);
                    same
                }
                None => self.spawn_driver(settings, domain, spelling),
            });
        }
        self.publish(&handles);
        for gone in by_domain.values().flatten() {
            gone.stop.cancel();
        }
    }

    /// Replaces each of `old` by its counterpart in `new`, which differs only in its TLS files.
    /// Open connections stay.
    pub(crate) fn renew(
        &self,
        old: &[FromFiles<config::UplinkSection>],
        new: &[FromFiles<config::UplinkSection>],
    ) {
        for handle in self.handles.lock().iter() {
            let is_own = |old: &FromFiles<config::UplinkSection>| {
                let mut domains = old.value.domains.iter();
                domains.any(|(domain, spelling)| handle.is(old, domain, spelling))
            };
            if let Some((_, new)) = old.iter().zip(new).find(|(old, _)| is_own(old)) {
                handle.renew(new);
            }
        }
    }

    fn publish(&self, handles: &[DriverHandle]) {
        let uplinks: Vec<_> = handles.iter().map(|it| Arc::clone(&it.uplink)).collect();
        let tracker =
            |handle: &DriverHandle| (handle.uplink.name.clone(), Arc::clone(&handle.tracker));
        *self.trackers.lock() = handles.iter().map(tracker).collect();
        self.cx.set(&uplinks);
    }

    fn spawn_driver(
        &self,
        settings: &FromFiles<config::UplinkSection>,
        domain: &Domain,
        spelling: &str,
    ) -> DriverHandle {
        let uplink = Uplink::new(domain.clone(), spelling.to_owned(), &settings.value);
        let draining = self.stop.lock().child_token();
        let handle = DriverHandle {
            settings: Arc::new(Mutex::new(settings.clone())),
            uplink: Arc::new(uplink),
            tracker: Arc::default(),
            stop: draining.child_token(),
            draining,
            stopped: CancellationToken::new(),
        };
        let driver = UplinkDriver {
            rows: UplinkRows {
                cx: self.cx.clone(),
                uplink: Arc::clone(&handle.uplink),
            },
            metrics: Arc::clone(&self.metrics),
            outboxes: Arc::clone(&self.outboxes),
            watchdog: self.watchdog.clone(),
            settings: settings.value.clone(),
            latest: Arc::clone(&handle.settings),
            tracker: Arc::clone(&handle.tracker),
            stop: handle.stop.clone(),
            draining: handle.draining.clone(),
        };
        let running = handle.stopped.clone().drop_guard();
        self.tasks.spawn((self.run)(driver).map(|()| drop(running)));
        handle
    }

    /// The state of each uplink on this node.
    pub(crate) fn status(&self) -> Vec<StreamStatus> {
        let handles = self.handles.lock();
        let status = |it: &DriverHandle| {
            let Uplink { server, domain, .. } = &*it.uplink;
            it.tracker.status(server, domain)
        };
        handles.iter().map(status).collect()
    }

    /// Like [`Self::status`], for the domains that have `changed`.
    pub(crate) fn status_of(&self, changed: &Changed) -> Vec<StreamStatus> {
        if *changed == Changed::All {
            return self.status();
        }
        let (groups, trackers) = (self.cx.table.groups_of(changed), self.trackers.lock());
        let status = |uplink: &Arc<Uplink>| {
            Some(
                trackers
                    .get(&uplink.name)?
                    .status(&uplink.server, &uplink.domain),
            )
        };
        groups
            .iter()
            .flat_map(|(_, group)| &group.all)
            .filter_map(status)
            .collect()
    }

    /// Whether this node has an open uplink.
    pub(crate) fn holds_any(&self) -> bool {
        self.handles
            .lock()
            .iter()
            .any(|handle| handle.tracker.is_open())
    }

    /// Hands all uplinks over to other nodes, and waits for that. It takes a few seconds at most.
    pub(crate) async fn stop(&self) {
        self.stop.lock().cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Waits for the open probes, so that [`Self::stop_silent`] finds a server that has only just failed.
    pub(crate) async fn settle_probes(&self) {
        let trackers = Vec::from_iter(self.trackers.lock().values().cloned());
        join_all(trackers.iter().map(|tracker| tracker.settle_probe())).await;
    }

    /// Like [`Self::stop`], for the uplinks whose servers do not respond.
    pub(crate) async fn stop_silent(&self) {
        let mut stopped = Vec::new();
        for handle in self.handles.lock().iter() {
            if handle.tracker.is_silent() {
                handle.draining.cancel();
                stopped.push(handle.stopped.clone().cancelled_owned());
            }
        }
        join_all(stopped).await;
    }

    /// Restarts the drivers after [`Self::stop`].
    pub(crate) fn resume(&self) {
        *self.stop.lock() = CancellationToken::new();
        self.tasks.reopen();
        let mut handles = self.handles.lock();
        for it in handles.iter_mut() {
            let settings = it.settings.lock().clone();
            *it = self.spawn_driver(&settings, &it.uplink.domain, &it.uplink.spelling);
        }
        self.publish(&handles);
    }
}

impl DriverHandle {
    fn renew(&self, settings: &FromFiles<config::UplinkSection>) {
        *self.settings.lock() = settings.clone();
    }

    fn is(
        &self,
        settings: &FromFiles<config::UplinkSection>,
        domain: &Domain,
        spelling: &str,
    ) -> bool {
        let own = self.settings.lock();
        let mut secrets = own.value.secrets.secrets();
        *own == *settings
            && secrets.any(|own| settings.value.secrets.secrets().any(|it| it == own))
            && self.uplink.domain == *domain
            && self.uplink.spelling == spelling
    }
}
