//! Serves the copy of a continuous backup to another node's agent, and fetches one from there.
//!
//! The port is open only while the controller says that a node wants a copy. Both ends must have a
//! client certificate of etcd, with which they could read and write its data anyway.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_backup::DiskReserve;
use etcd_operator_backup::handover::{self, Owner, Received};
use etcd_operator_client::clock;
use etcd_operator_etcd::client::Tls;
use etcd_operator_node::relay::CRL_FILE;
use etcd_operator_tls::{Revoked, between_clients};
use futures::StreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::context::MemberContext;
use crate::relay::Relay;
use crate::task::Task;

/// The other agent gets its request at about the same time, and may not listen yet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a failed transfer is repeated, which may have cost gigabytes.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const MOST_CONNECTIONS: usize = 16;

/// The server for the copies that other nodes want.
#[derive(Default)]
pub(super) struct Offer {
    task: Task<()>,
    /// What the task serves, and where.
    id: String,
}

impl Offer {
    pub(super) fn reconcile(&mut self, context: &MemberContext) {
        let requests = context.member.spec.recordings.iter().filter(|request| request.offer);
        let owners = Vec::from_iter(requests.map(|it| owner(context, &it.name, &it.cluster_uid)));
        let address = context.active_seat().and_then(|seat| seat.handover_address());
        let Some(address) = address.filter(|_| !owners.is_empty()) else {
            return self.task.cancel();
        };
        let id = format!("{address} {:?}", Vec::from_iter(owners.iter().map(|it| &it.backup)));
        if id != self.id {
            self.task.cancel();
            self.id = id;
        }
        self.task.run(context, &self.id, serve(address, owners, Access::of(context)));
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.task.cancel();
    }
}

async fn serve(address: SocketAddr, owners: Vec<Owner>, access: Access) -> io::Result<()> {
    let listener = TcpListener::bind(address).await.inspect_err(|error| {
        tracing::warn!(%address, %error, "cannot serve a continuous backup to another node");
    })?;
    let next = async |listener: TcpListener| Some((listener.accept().await.ok()?.0, listener));
    let (owners, access) = (&owners, &access);
    let answers = futures::stream::unfold(listener, next).for_each_concurrent(
        MOST_CONNECTIONS,
        |stream| async move {
            if let Err(error) = answer(stream, owners, access).await {
                tracing::info!(%error, "failed to serve a continuous backup to another node");
            }
        },
    );
    answers.await;
    Err(io::Error::other("cannot accept connections"))
}

/// The client sends the length of the EtcdBackup's name in one byte, and that name.
async fn answer(stream: TcpStream, owners: &[Owner], access: &Access) -> io::Result<()> {
    let (_, acceptor) = access.tls()?;
    let request = async {
        let mut stream = acceptor.accept(stream).await?;
        let mut name = vec![0; stream.read_u8().await?.into()];
        stream.read_exact(&mut name).await?;
        io::Result::Ok((stream, name))
    };
    let (mut stream, name) =
        clock::within(HANDSHAKE_TIMEOUT, request).await.ok_or(io::ErrorKind::TimedOut)??;
    let owner = owners.iter().find(|owner| owner.backup.as_bytes() == name);
    handover::send(owner.ok_or_else(|| io::Error::other("no such copy is offered"))?, &mut stream)
        .await
}

/// The fetching of one copy from one node. Dropping this stops a download, and not an installation.
pub(super) struct Fetch {
    pub(super) source: String,
    download: Task<Arc<Received>>,
    install: Task<()>,
    /// The wait before the next download.
    pause: Duration,
}

/// How far a [`Fetch`] has come.
pub(super) enum Progress {
    Downloading,
    /// No recorder may run.
    Installing,
    Done,
    Failed(String),
}

impl Fetch {
    pub(super) fn new(source: String) -> Self {
        Self { source, download: Task::default(), install: Task::default(), pause: Duration::ZERO }
    }

    pub(super) fn is_installing(&self) -> bool {
        self.install.is_running()
    }

    /// `stop_recorder` is called before the own copy is replaced.
    pub(super) fn reconcile(
        &mut self,
        context: &MemberContext,
        owner: Owner,
        space: DiskReserve,
        stop_recorder: impl FnOnce(),
    ) -> Progress {
        let Self { source, download, install, pause } = self;
        let delay = download.outcome(source).map_or(*pause, |_| RETRY_INTERVAL);
        let (address, access) = (source.clone(), Access::of(context));
        let work = async move {
            clock::sleep(delay).await;
            fetch(&address, owner, &access, &space).await.map(Arc::new)
        };
        let received = match download.run(context, source, work) {
            None => return Progress::Downloading,
            Some(Err(why)) => return Progress::Failed(format!("cannot copy from {source}: {why}")),
            Some(Ok(received)) => received,
        };
        if install.outcome(source).is_none() {
            stop_recorder();
        }
        match install.run_once(context, source, async move { received.install().await }) {
            None => Progress::Installing,
            Some(Ok(())) => Progress::Done,
            Some(Err(why)) => {
                // The installation has moved some of the files, so the next one needs all again.
                download.cancel();
                install.cancel();
                *pause = RETRY_INTERVAL;
                Progress::Failed(format!("cannot store the copy of {source}: {why}"))
            }
        }
    }
}

impl Drop for Fetch {
    fn drop(&mut self) {
        self.download.cancel();
    }
}

async fn fetch(
    source: &str,
    owner: Owner,
    access: &Access,
    space: &DiskReserve,
) -> io::Result<Received> {
    let address: SocketAddr = source.parse().map_err(io::Error::other)?;
    let connect = async {
        loop {
            match TcpStream::connect(address).await {
                Ok(stream) => return stream,
                Err(_) => clock::sleep(CONNECT_INTERVAL).await,
            }
        }
    };
    let stream = clock::within(CONNECT_TIMEOUT, connect).await.ok_or_else(|| {
        let port = address.port();
        io::Error::other(format!(
            "no connection; open TCP port {port} between the members' nodes, and check the agent there"
        ))
    })?;
    let (connector, _) = access.tls()?;
    let handshake =
        clock::within(HANDSHAKE_TIMEOUT, connector.connect(address.ip().into(), stream));
    let mut stream = handshake.await.ok_or(io::ErrorKind::TimedOut)??;
    stream.write_u8(u8::try_from(owner.backup.len()).map_err(io::Error::other)?).await?;
    stream.write_all(owner.backup.as_bytes()).await?;
    stream.flush().await?;
    let received = handover::receive(owner, &mut stream, space).await?;
    tracing::info!(source, "received the history of a continuous backup");
    Ok(received)
}

/// What etcd demands of its clients, and each end therefore of the other.
struct Access {
    pki: PathBuf,
    /// The relay enforces the same names. If they cannot be read, every connection fails.
    allowed_hosts: Result<Vec<String>, String>,
}

impl Access {
    fn of(context: &MemberContext) -> Self {
        let relay = Relay::new(context.args(), context.cluster()).config();
        let allowed_hosts = match relay {
            Ok(config) => {
                Ok(config.map(|it| it.tls.client_cert_allowed_hostname).unwrap_or_default())
            }
            Err(problem) => Err(problem.to_string()),
        };
        Self { pki: context.paths().pki(), allowed_hosts }
    }

    /// Reads the certificate for each connection, because it may have been renewed.
    fn tls(&self) -> io::Result<(TlsConnector, TlsAcceptor)> {
        let Tls { ca, cert, key } = Tls::read(&self.pki)?;
        let revoked = match std::fs::read(self.pki.join(CRL_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Revoked::default(),
            list => Revoked::parse(&list?).ok_or_else(|| {
                io::Error::other("etcd's list of revoked certificates is invalid")
            })?,
        };
        let hosts = self.allowed_hosts.clone().map_err(io::Error::other)?;
        let (client, server) =
            between_clients(&ca, (&cert, &key), revoked, hosts).map_err(io::Error::other)?;
        Ok((Arc::new(client).into(), Arc::new(server).into()))
    }
}

pub(super) fn owner(context: &MemberContext, backup: &str, cluster_uid: &str) -> Owner {
    let dir = context.paths().backups().join(backup);
    Owner { dir, backup: backup.to_owned(), cluster_uid: cluster_uid.to_owned() }
}
