//! Measures the registry's API or etcd with the same work: three nodes, queried at a follower.

mod etcd;
mod own;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use switchyard_tests::TIMEOUT;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::args::Load;
use super::quantiles::Quantiles;
use super::usage::CpuSample;

/// Keeps the connections of one row within a usual limit of open files.
const MAX_LOGINS: usize = 5000;
const MANY_WATCHERS: usize = 1000;

/// A client for a cluster that has the components `0..size`. Clones share its connection.
trait Store: Clone + Send + Sync + 'static {
    /// Fails unless the component `number` is registered.
    fn lookup(self, number: usize, linearizable: bool) -> impl Future<Output = Result<()>> + Send;
    /// The number of components.
    async fn list(self) -> Result<usize>;
    fn log_in(self, number: usize) -> impl Future<Output = Result<()>> + Send;
    /// Undoes [`Self::log_in`].
    async fn log_out(self, numbers: Range<usize>) -> Result<()>;
    /// Watches all components on a new connection to `node`, where 0 is the follower. The returned
    /// future reports each later change to `seen`.
    async fn watch(
        self,
        node: usize,
        seen: UnboundedSender<()>,
    ) -> Result<impl Future<Output = Result<()>> + Send + 'static>;
}

struct Bench<S> {
    store: S,
    size: usize,
    servers: Vec<u32>,
    period: Duration,
}

/// Prints the figures of each row as JSON.
pub(crate) fn measure(load: &Load, size: usize, runtime: &Runtime) -> Result<()> {
    let period = Duration::from_secs(load.seconds);
    match &load.etcd {
        Some(binary) => {
            let cluster = etcd::Cluster::start(binary)?;
            let store = runtime.block_on(cluster.fill(size))?;
            let servers = cluster.pids();
            runtime.block_on(
                Bench {
                    store,
                    size,
                    servers,
                    period,
                }
                .run(),
            )
        }
        None => own::with_cluster(size, runtime, |store, servers| {
            runtime.block_on(
                Bench {
                    store,
                    size,
                    servers,
                    period,
                }
                .run(),
            )
        }),
    }
}

impl<S: Store> Bench<S> {
    async fn run(self) -> Result<()> {
        self.settle().await?;
        let rows = json!({
            "linearizable-1": self.lookups(1, true).await?,
            "linearizable-64": self.lookups(64, true).await?,
            "local-1": self.lookups(1, false).await?,
            "local-64": self.lookups(64, false).await?,
            "list": self.in_turn(1, async |_| self.check_size().await).await?.0,
            "login-1": self.watched_logins(1).await?,
            "login-64": self.logins(64).await?,
            "watch": self.watched_logins(MANY_WATCHERS).await?,
        });
        println!("{rows}");
        Ok(())
    }

    async fn check_size(&self) -> Result<()> {
        let listed = self.store.clone().list().await?;
        ensure!(listed == self.size, "{listed} components of {}", self.size);
        Ok(())
    }

    /// Waits until the table has its size, and the servers have finished their background work.
    async fn settle(&self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = self.check_size().await {
            ensure!(Instant::now() < deadline, error);
            sleep(Duration::from_millis(100)).await;
        }
        sleep(Duration::from_secs(1)).await;
        Ok(())
    }

    async fn lookups(&self, in_flight: usize, linearizable: bool) -> Result<Value> {
        let size = self.size;
        // A prime stride, so that consecutive lookups hit distant keys.
        let lookup = move |store: S, index: usize| store.lookup(index * 7919 % size, linearizable);
        Ok(self.at_once(in_flight, usize::MAX, lookup).await?.0)
    }

    async fn logins(&self, in_flight: usize) -> Result<Value> {
        let size = self.size;
        let log_in = move |store: S, index: usize| store.log_in(size + index);
        let (row, count) = self.at_once(in_flight, MAX_LOGINS, log_in).await?;
        self.log_out(count).await?;
        Ok(row)
    }

    /// Each login waits until all watchers have seen the previous one. The figures are per event.
    async fn watched_logins(&self, watchers: usize) -> Result<Value> {
        let (sender, mut seen) = mpsc::unbounded_channel();
        let mut watching = JoinSet::new();
        for index in 0..watchers {
            watching.spawn(self.store.clone().watch(index % 3, sender.clone()).await?);
        }
        let log_in = async |index: usize| {
            self.store.clone().log_in(self.size + index).await?;
            for _ in 0..watchers {
                timeout(TIMEOUT, seen.recv())
                    .await
                    .context("a watcher missed a change")?;
            }
            Ok(())
        };
        let (row, count) = self.in_turn(watchers, log_in).await?;
        watching.shutdown().await;
        self.log_out(count).await?;
        Ok(row)
    }

    async fn log_out(&self, count: usize) -> Result<()> {
        self.store
            .clone()
            .log_out(self.size..self.size + count)
            .await?;
        self.settle().await
    }

    /// Repeats `step`, which counts as `units`. Also returns how often.
    async fn in_turn(
        &self,
        units: usize,
        mut step: impl AsyncFnMut(usize) -> Result<()>,
    ) -> Result<(Value, usize)> {
        let (start, mut times) = (self.start()?, Vec::new());
        while start.0.elapsed() < self.period && times.len() < MAX_LOGINS {
            let began = Instant::now();
            step(times.len()).await?;
            times.push(began.elapsed());
        }
        self.row(&start, times, units)
    }

    /// Keeps so many calls in flight, and makes at most `limit`. Also returns how many it has made.
    async fn at_once<F: Future<Output = Result<()>> + Send>(
        &self,
        in_flight: usize,
        limit: usize,
        call: impl Fn(S, usize) -> F + Copy + Send + 'static,
    ) -> Result<(Value, usize)> {
        let (start, next) = (self.start()?, Arc::new(AtomicUsize::new(0)));
        let (end, mut callers) = (start.0 + self.period, JoinSet::new());
        for _ in 0..in_flight {
            let (store, next, mut times) = (self.store.clone(), Arc::clone(&next), Vec::new());
            callers.spawn(async move {
                while let began = Instant::now()
                    && began < end
                    && let index = next.fetch_add(1, Ordering::Relaxed)
                    && index < limit
                {
                    call(store.clone(), index).await?;
                    times.push(began.elapsed());
                }
                anyhow::Ok(times)
            });
        }
        let times: Result<Vec<_>> = callers.join_all().await.into_iter().collect();
        self.row(&start, times?.concat(), 1)
    }

    fn start(&self) -> Result<(Instant, CpuSample)> {
        let cpu = CpuSample::take(&self.servers)?;
        Ok((Instant::now(), cpu))
    }

    fn row(
        &self,
        (began, before): &(Instant, CpuSample),
        times: Vec<Duration>,
        units: usize,
    ) -> Result<(Value, usize)> {
        let (count, elapsed) = (times.len(), began.elapsed());
        let (cpu, all) = (
            CpuSample::take(&self.servers)?.since(before),
            (count * units) as f64,
        );
        let row = json!({
            "per_second": all / elapsed.as_secs_f64(),
            "median_ms": Quantiles::new(times).at(50).as_secs_f64() * 1e3,
            "cpu_us": cpu.as_secs_f64() * 1e6 / all,
        });
        Ok((row, count))
    }
}
