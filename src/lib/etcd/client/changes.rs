//! Watches the whole keyspace, one revision at a time.

use std::collections::VecDeque;
use std::time::Duration;

use etcd_client::GetOptions;
use etcd_operator_types::ClusterId;
use futures::{StreamExt as _, stream};
use prost::Message;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Status, Streaming};

use super::{CALL_TIMEOUT, CallError, EtcdClient};
use crate::error::EtcdError;

/// A fragment has about `--max-request-bytes`, for which etcd recommends at most 10 MiB.
const LARGEST_RESPONSE: usize = 256 << 20;

/// All events of one revision, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision {
    /// Its number.
    pub number: i64,
    /// Its events.
    pub events: Vec<Event>,
}

/// `mvccpb.Event`, with its key and value left encoded.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Event {
    /// Whether its type is DELETE.
    #[prost(bool, tag = "1")]
    pub is_deletion: bool,
    /// The `mvccpb.KeyValue`. For a put, this is the record that etcd stores.
    #[prost(bytes = "vec", tag = "2")]
    pub record: Vec<u8>,
}

/// A [`KeyValue`](crate::db::KeyValue) without the value.
///
/// This separate declaration avoids copying values: a continuous backup decodes every record from a
/// borrowed slice, and passes the value on still encoded.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RecordHead {
    /// The key.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// The revision. A stored tombstone has none.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// The ID of its lease, or 0.
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<Create>,
}

#[derive(Clone, PartialEq, Message)]
struct Create {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    start_revision: i64,
    #[prost(bool, tag = "8")]
    fragment: bool,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(bool, tag = "4")]
    canceled: bool,
    #[prost(int64, tag = "5")]
    compact_revision: i64,
    #[prost(string, tag = "6")]
    cancel_reason: String,
    #[prost(bool, tag = "7")]
    fragment: bool,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

/// A watch of all keys. It is cancelled when it is dropped.
pub struct Changes {
    endpoint: String,
    responses: Streaming<WatchResponse>,
    received: VecDeque<Revision>,
    /// Whether the last received revision may have more events.
    is_fragment: bool,
}

impl EtcdClient {
    /// The cluster's ID and its current revision, read linearizably.
    ///
    /// # Errors
    /// When there is no quorum, no connection, or no response within `timeout`.
    pub async fn revision(&self, timeout: Duration) -> Result<(ClusterId, i64), EtcdError> {
        let read = self.range(b"etcd-operator/", GetOptions::new(), timeout).await?;
        Ok(read.header().map_or((ClusterId(0), 0), |header| {
            (ClusterId(header.cluster_id()), header.revision())
        }))
    }

    /// The TTL in seconds with which a lease was granted, or `None` if it no longer exists.
    ///
    /// # Errors
    /// When there is no leader, no connection, or no response within `timeout`.
    pub async fn granted_ttl(
        &self,
        lease: i64,
        timeout: Duration,
    ) -> Result<Option<i64>, EtcdError> {
        let look_up = || async { self.client.lease_client().time_to_live(lease, None).await };
        let found = self.read("LeaseTimeToLive", timeout, look_up).await?;
        Ok(Some(found.granted_ttl()).filter(|ttl| *ttl > 0))
    }

    /// Watches all keys from this revision on. The watch ends if the member has no leader.
    ///
    /// # Errors
    /// When the member does not respond.
    pub async fn changes(&self, start_revision: i64) -> Result<Changes, EtcdError> {
        let create = Create { key: vec![0], range_end: vec![0], start_revision, fragment: true };
        let requests = stream::iter([WatchRequest { create: Some(create) }]);
        let mut request = tonic::Request::new(requests.chain(stream::pending()));
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        if let Some(token) = self.token.clone() {
            request.metadata_mut().insert("token", token);
        }
        let mut grpc = tonic::client::Grpc::new(self.channel.clone())
            .max_decoding_message_size(LARGEST_RESPONSE);
        let open = async {
            grpc.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
            let path = http::uri::PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
            grpc.streaming(request, path, tonic_prost::ProstCodec::default()).await
        };
        let responses = self.once("Watch", CALL_TIMEOUT, open).await?.into_inner();
        let endpoint = self.endpoint.clone();
        let received = VecDeque::new();
        Ok(Changes { endpoint, responses, received, is_fragment: false })
    }
}

impl Changes {
    /// Waits for the next whole revision. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// When the watch has ended: with the kind `Compacted` if that revision no longer exists.
    pub async fn next(&mut self) -> Result<Revision, EtcdError> {
        loop {
            if self.received.len() > usize::from(self.is_fragment)
                && let Some(revision) = self.received.pop_front()
            {
                return Ok(revision);
            }
            if let Err(status) = self.receive().await {
                let CallError { kind, message } = status.into();
                let endpoint = self.endpoint.clone();
                return Err(EtcdError::Call { endpoint, call: "Watch", kind, message });
            }
        }
    }

    async fn receive(&mut self) -> Result<(), Status> {
        let response = self.responses.message().await?;
        let response = response.ok_or_else(|| Status::unavailable("the watch has ended"))?;
        if response.compact_revision > 0 {
            return Err(Status::out_of_range("required revision has been compacted"));
        }
        if response.canceled {
            return Err(Status::aborted(response.cancel_reason));
        }
        for event in response.events {
            let head = RecordHead::decode(&*event.record);
            let number = head.map_err(|error| Status::data_loss(error.to_string()))?.revision;
            match self.received.back_mut().filter(|last| last.number == number) {
                Some(last) => last.events.push(event),
                None => self.received.push_back(Revision { number, events: vec![event] }),
            }
        }
        self.is_fragment = response.fragment;
        Ok(())
    }
}
