//! A fake node that reports a forged membership.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use switchyard_listener::tls::provider;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::ForgedIdentity;
use crate::intruder::api;
use crate::intruder::api::membership_server::{Membership, MembershipServer};

/// A fake node that listens on a real node's address with a valid certificate, and claims to be the
/// cluster's only member. It stops with the runtime that started it.
#[derive(Debug, Clone)]
pub struct Impostor {
    name: String,
    identity: ForgedIdentity,
    address: SocketAddr,
    asked: Arc<AtomicUsize>,
}

impl Impostor {
    /// Listens on `address` with the certificate named `certificate` in `dir`. It calls itself
    /// `name`, and reports `identity` as the only voter.
    ///
    /// # Errors
    ///
    /// When the address is taken or the certificate cannot be read.
    pub async fn start(
        (dir, certificate): (&Path, &str),
        address: SocketAddr,
        name: &str,
        identity: ForgedIdentity,
    ) -> Result<Self> {
        let impostor = Self {
            name: name.to_owned(),
            identity,
            address,
            asked: Arc::default(),
        };
        let file = |kind: &str| dir.join(format!("{certificate}.{kind}"));
        let mut tls = ServerConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(
                vec![CertificateDer::from_pem_file(file("pem"))?],
                PrivateKeyDer::from_pem_file(file("key"))?,
            )?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let listener = TcpListener::bind(address).await?;
        let plain = TcpListener::bind("127.0.0.1:0").await?;
        let behind = plain.local_addr()?;
        let service = MembershipServer::new(impostor.clone());
        let server = Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(plain)));
        tokio::spawn(forward(listener, TlsAcceptor::from(Arc::new(tls)), behind));
        Ok(impostor)
    }

    /// The number of `Hello` calls received.
    #[must_use]
    pub fn asked(&self) -> usize {
        self.asked.load(Ordering::Relaxed)
    }
}

/// Terminates TLS and forwards the plain text to `behind`.
async fn forward(listener: TcpListener, tls: TlsAcceptor, behind: SocketAddr) {
    while let Ok((stream, _)) = listener.accept().await {
        let tls = tls.clone();
        tokio::spawn(async move {
            let mut stream = tls.accept(stream).await?;
            let mut plain = TcpStream::connect(behind).await?;
            copy_bidirectional(&mut stream, &mut plain).await
        });
    }
}

#[tonic::async_trait]
impl Membership for Impostor {
    async fn hello(
        &self,
        _: Request<api::HelloRequest>,
    ) -> Result<Response<api::HelloResponse>, Status> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        let address = self.address.to_string();
        let own_member = api::Member {
            id: self.identity.id,
            name: self.identity.name.clone(),
            address: address.clone(),
        };
        let voters = api::VoterSet {
            ids: vec![self.identity.id],
        };
        let membership = api::StoredMembership {
            log_id: self.identity.last_log_id(),
            config: Some(api::MembershipConfig {
                voters: vec![voters],
                members: vec![own_member.clone()],
            }),
        };
        Ok(Response::new(api::HelloResponse {
            cluster: "test".to_owned(),
            id: self.identity.id,
            name: self.name.clone(),
            founders: Vec::new(),
            cluster_id: self.identity.cluster,
            leader: Some(own_member),
            address,
            membership: Some(membership),
            ..api::HelloResponse::default()
        }))
    }

    async fn join(
        &self,
        _: Request<api::JoinRequest>,
    ) -> Result<Response<api::JoinResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn propose(
        &self,
        _: Request<api::ProposeRequest>,
    ) -> Result<Response<api::ProposeResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn read_index(
        &self,
        _: Request<api::ReadIndexRequest>,
    ) -> Result<Response<api::ReadIndexResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn fetch(
        &self,
        _: Request<api::FetchRequest>,
    ) -> Result<Response<api::FetchResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn restart_leases(
        &self,
        _: Request<api::RestartLeasesRequest>,
    ) -> Result<Response<api::RestartLeasesResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn renew(
        &self,
        _: Request<api::RenewRequest>,
    ) -> Result<Response<api::RenewResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn change(
        &self,
        _: Request<api::ChangeRequest>,
    ) -> Result<Response<api::ChangeResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn timeout_now(
        &self,
        _: Request<api::TimeoutNowRequest>,
    ) -> Result<Response<api::TimeoutNowResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn reach(
        &self,
        _: Request<api::ReachRequest>,
    ) -> Result<Response<api::ReachResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn drain(
        &self,
        _: Request<api::DrainRequest>,
    ) -> Result<Response<api::DrainResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn undrain(
        &self,
        _: Request<api::UndrainRequest>,
    ) -> Result<Response<api::UndrainResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn report(
        &self,
        _: Request<api::ReportRequest>,
    ) -> Result<Response<api::ReportResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn progress(
        &self,
        _: Request<api::ProgressRequest>,
    ) -> Result<Response<api::ProgressResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}
