//! etcd's side of the comparison. A component is a key with a lease, and a value of the size of a row.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use prost::Message;
use switchyard_tests::{PortBlock, TIMEOUT};
use tempfile::TempDir;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::Store;
use crate::crowd;

/// The keys share so many leases, because a put costs time for each key of its lease.
const LEASES: usize = 1000;
const VALUE: [u8; 64] = [b'x'; 64];

/// Also the request of `DeleteRange`, and the start of a watch.
#[derive(Clone, Message)]
struct KeyRange {
    #[prost(string, tag = 1)]
    key: String,
    #[prost(string, tag = 2)]
    range_end: String,
    #[prost(bool, tag = 7)]
    serializable: bool,
}

#[derive(Clone, Message)]
struct RangeResponse {
    #[prost(bytes, repeated, tag = 2)]
    kvs: Vec<Vec<u8>>,
}

#[derive(Clone, Message)]
struct PutRequest {
    #[prost(string, tag = 1)]
    key: String,
    #[prost(bytes, tag = 2)]
    value: Vec<u8>,
    #[prost(int64, tag = 3)]
    lease: i64,
}

#[derive(Clone, Message)]
struct LeaseGrantRequest {
    #[prost(int64, tag = 1)]
    seconds: i64,
    #[prost(int64, tag = 2)]
    id: i64,
}

#[derive(Clone, Message)]
struct WatchRequest {
    #[prost(message, tag = 1)]
    create: Option<KeyRange>,
}

#[derive(Clone, Message)]
struct WatchResponse {
    #[prost(bytes, repeated, tag = 11)]
    events: Vec<Vec<u8>>,
}

#[derive(Clone, Message)]
struct StatusResponse {
    #[prost(message, tag = 1)]
    header: Option<Header>,
    #[prost(uint64, tag = 4)]
    leader: u64,
}

#[derive(Clone, Message)]
struct Header {
    #[prost(uint64, tag = 2)]
    member: u64,
}

/// Three members with default settings. They end when this is dropped.
pub(super) struct Cluster {
    members: Vec<Child>,
    ports: PortBlock,
    _dir: TempDir,
}

#[derive(Clone)]
pub(super) struct Etcd {
    channel: Channel,
    /// Those of all members, this one's first.
    addresses: [SocketAddr; 3],
}

impl Cluster {
    pub(super) fn start(binary: &Path) -> Result<Self> {
        let (ports, dir) = (PortBlock::reserve()?, tempfile::tempdir()?);
        let url = |index| format!("http://{}", ports.address(index));
        let all = [0, 1, 2].map(|it| format!("m{it}={}", url(3 + it)));
        let start = |index| {
            let mut command = Command::new(binary);
            command.current_dir(&dir).stderr(Stdio::null());
            command.args([
                "--name",
                &format!("m{index}"),
                "--initial-cluster",
                &all.join(","),
            ]);
            for option in ["--listen-client-urls", "--advertise-client-urls"] {
                command.args([option, &url(index)]);
            }
            for option in ["--listen-peer-urls", "--initial-advertise-peer-urls"] {
                command.args([option, &url(3 + index)]);
            }
            command
                .spawn()
                .with_context(|| format!("cannot run {}", binary.display()))
        };
        let members = (0..3).map(start).collect::<Result<_>>()?;
        Ok(Self {
            members,
            ports,
            _dir: dir,
        })
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Child::id).collect()
    }

    /// Stores `size` keys, and returns a client for a follower.
    pub(super) async fn fill(&self, size: usize) -> Result<Etcd> {
        let mut addresses = [0, 1, 2].map(|index| self.ports.address(index));
        let deadline = Instant::now() + TIMEOUT;
        let etcd = loop {
            match Etcd::at_follower(addresses).await {
                Ok(etcd) => break etcd,
                Err(error) => ensure!(Instant::now() < deadline, error),
            }
            addresses.rotate_left(1);
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        let grant = |number| {
            let lease = LeaseGrantRequest {
                seconds: 3600,
                id: lease_of(number),
            };
            etcd.clone().call("Lease/LeaseGrant", lease)
        };
        run_all((0..LEASES).map(grant)).await?;
        run_all((0..size).map(|number| etcd.clone().put("a", number))).await?;
        Ok(etcd)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            let _has_exited = member.kill().and_then(|()| member.wait());
        }
    }
}

/// The initial keys begin with `a/`, and those of later logins with `b/`.
fn keys(first: &str) -> KeyRange {
    KeyRange {
        key: first.to_owned(),
        range_end: "c".to_owned(),
        serializable: false,
    }
}

const fn lease_of(number: usize) -> i64 {
    1 + (number % LEASES) as i64
}

async fn run_all(
    calls: impl Iterator<Item = impl Future<Output = Result<()>> + Send + 'static>,
) -> Result<()> {
    let mut open = JoinSet::new();
    for call in calls {
        open.spawn(call);
        if open.len() == 64 {
            open.join_next().await.context("no call is open")???;
        }
    }
    open.join_all().await.into_iter().collect()
}

async fn connect(address: SocketAddr) -> Result<Channel> {
    Ok(Endpoint::try_from(format!("http://{address}"))?
        .connect()
        .await?)
}

async fn ready(channel: Channel) -> Result<Grpc<Channel>> {
    let mut client = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    client.ready().await?;
    Ok(client)
}

impl Etcd {
    async fn at_follower(addresses: [SocketAddr; 3]) -> Result<Self> {
        let channel = connect(addresses[0]).await?;
        let etcd = Self { channel, addresses };
        let status: StatusResponse = etcd.clone().call("Maintenance/Status", ()).await?;
        let own = status.header.unwrap_or_default().member;
        ensure!(![0, own].contains(&status.leader), "etcd has no follower");
        Ok(etcd)
    }

    async fn call<T>(self, method: &str, request: impl Message + 'static) -> Result<T>
    where
        T: Message + Default + 'static,
    {
        let (mut client, path) = (
            ready(self.channel).await?,
            format!("/etcdserverpb.{method}"),
        );
        let response = client.unary(
            Request::new(request),
            path.try_into()?,
            ProstCodec::default(),
        );
        Ok(response.await?.into_inner())
    }

    async fn put(self, prefix: &str, number: usize) -> Result<()> {
        let key = format!("{prefix}/{}", crowd::domain(number));
        let (value, lease) = (VALUE.to_vec(), lease_of(number));
        self.call("KV/Put", PutRequest { key, value, lease }).await
    }
}

impl Store for Etcd {
    async fn lookup(self, number: usize, linearizable: bool) -> Result<()> {
        let request = KeyRange {
            key: format!("a/{}", crowd::domain(number)),
            range_end: String::new(),
            serializable: !linearizable,
        };
        let found: RangeResponse = self.call("KV/Range", request).await?;
        ensure!(found.kvs.len() == 1, "key {number} is missing");
        Ok(())
    }

    async fn list(self) -> Result<usize> {
        let request = KeyRange {
            serializable: true,
            ..keys("a")
        };
        let found: RangeResponse = self.call("KV/Range", request).await?;
        Ok(found.kvs.len())
    }

    async fn log_in(self, number: usize) -> Result<()> {
        self.put("b", number).await
    }

    async fn log_out(self, _: Range<usize>) -> Result<()> {
        self.call("KV/DeleteRange", keys("b")).await
    }

    async fn watch(
        self,
        node: usize,
        seen: UnboundedSender<()>,
    ) -> Result<impl Future<Output = Result<()>> + Send + 'static> {
        let mut client = ready(connect(self.addresses[node]).await?).await?;
        let create = Some(keys("a"));
        let requests = tokio_stream::once(WatchRequest { create }).chain(tokio_stream::pending());
        let (path, codec) = (
            "/etcdserverpb.Watch/Watch".try_into()?,
            ProstCodec::<_, WatchResponse>::default(),
        );
        let mut stream = client
            .streaming(Request::new(requests), path, codec)
            .await?
            .into_inner();
        stream
            .message()
            .await?
            .context("the watch was not created")?;
        Ok(async move {
            while let Some(message) = stream.message().await? {
                message.events.iter().try_for_each(|_| seen.send(()))?;
            }
            Ok(())
        })
    }
}
