//! The connections for the watches of one link.
//!
//! etcd may limit the streams of a connection: by `--max-concurrent-streams`, or to 250 if it was
//! built with Go 1.27. A call beyond the limit waits until another call ends. Watches do not end,
//! so the watches beyond the limit get further connections.

use std::iter;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use h2::SendStream;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Connection, DialError, Failure, Head, Incoming, Link, STREAM_WINDOW, Transport};
use crate::lock;
use crate::tls::Tls;
use crate::upstream::SLOW;

#[derive(Debug)]
pub(super) struct WatchConnections {
    pub(super) first: Arc<Connection>,
    further: Mutex<Vec<Arc<Connection>>>,
    /// Locked during a dial, because one new connection serves many of the waiting watches.
    dialing: tokio::sync::Mutex<()>,
    /// The link's [`Transport`], without its certificates, which may be renewed before a dial.
    socket: Option<PathBuf>,
    certified: Option<IpAddr>,
}

/// Reserves one stream of a connection, until it is dropped.
pub(crate) struct Reservation(Arc<Connection>);

impl Reservation {
    /// Resolves when the connection is closing, for example because its CA was removed.
    pub(crate) async fn until_closed(&self) {
        self.0.closed.cancelled().await;
    }
}

impl WatchConnections {
    pub(super) fn new(first: Connection, transport: Transport<'_>) -> Self {
        let (socket, certified) = match transport {
            Transport::Tls { certified, .. } => (None, certified),
            Transport::Socket(path) => (Some(path.to_owned()), None),
        };
        Self {
            first: Arc::new(first),
            further: Mutex::default(),
            dialing: tokio::sync::Mutex::default(),
            socket,
            certified,
        }
    }

    /// Returns `None` if all connections are full.
    fn reserve(&self) -> Option<Reservation> {
        let mut further = lock(&self.further);
        further.retain(|connection| !connection.closed.is_cancelled());
        let has_room = |connection: &&Arc<Connection>| {
            // Every reference but ours is a reservation.
            let reserved = Arc::strong_count(connection) - 1;
            reserved < connection.sender.current_max_send_streams()
        };
        iter::once(&self.first).chain(&*further).find(has_room).cloned().map(Reservation)
    }
}

impl Link {
    /// Opens the stream of a watch. The caller keeps the reservation as long as the stream. Cancel
    /// safe.
    pub(crate) async fn open_watch(
        &self,
        head: &Head,
        tls: &watch::Sender<Tls>,
    ) -> Result<(Reservation, SendStream<Bytes>, Incoming), Failure> {
        let reservation = match self.watches.reserve() {
            Some(reservation) => reservation,
            // Unboxed, the rare dial would enlarge the task of every call.
            None => Box::pin(self.reserve_on_new_connection(tls)).await.ok_or(Failure::NotSent)?,
        };
        let (stream, incoming) = reservation.0.open(head).await?;
        Ok((reservation, stream, incoming))
    }

    async fn reserve_on_new_connection(&self, tls: &watch::Sender<Tls>) -> Option<Reservation> {
        let _dialing = self.watches.dialing.lock().await;
        // Another watch may have dialed in the meantime.
        if let Some(reservation) = self.watches.reserve() {
            return Some(reservation);
        }
        match self.closed.run_until_cancelled(self.dial_for_watches(tls)).await? {
            Ok(connection) => {
                tracing::info!(url = self.url, "opened another connection for watches");
                let connection = Arc::new(connection);
                lock(&self.watches.further).push(Arc::clone(&connection));
                Some(Reservation(connection))
            }
            Err(error) => {
                tracing::warn!(
                    url = self.url,
                    %error,
                    "cannot open another connection to etcd, so the watches beyond etcd's stream \
                     limit get no events; check the member and the relay's certificate"
                );
                // The link stays open, because its other calls still work.
                sleep(SLOW).await;
                None
            }
        }
    }

    async fn dial_for_watches(&self, tls: &watch::Sender<Tls>) -> Result<Connection, DialError> {
        let WatchConnections { first, socket, certified, .. } = &self.watches;
        // The relay's status lists a removed CA while any copy of `Tls` has that CA. So this copy
        // must not outlive the dial.
        let tls = tls.borrow().clone();
        let over_tls = Transport::Tls { tls: &tls, certified: *certified };
        let transport = socket.as_deref().map_or(over_tls, Transport::Socket);
        // A failed or cancelled dial must not close the link, which would move all other watches.
        let closed = self.closed.child_token();
        let (connection, ids) =
            Connection::dial(&first.authority, transport, STREAM_WINDOW, &closed).await?;
        if ids == (self.cluster, self.member) { Ok(connection) } else { Err(DialError::Ambiguous) }
    }
}
