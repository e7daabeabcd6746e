//! Tests the quorum by asking for a linearizable member list.
//!
//! All URLs are asked at once, and the first list of the right cluster wins. If there is none, the
//! error decides between "no quorum" and "our credentials are rejected", which need different advice.

use std::cell::RefCell;
use std::time::Duration;

use etcd_operator_etcd::client::Members;
use etcd_operator_etcd::error::{ErrorKind, EtcdError};
use etcd_operator_plan::diagnosis::Listing;
use futures::future::select_ok;

use super::connections::{Cluster, brief};
use crate::access::is_rejection;
use crate::sample::Watched;

impl Cluster {
    /// The first list that a member with a quorum returns. `known` is the number of members that were
    /// discovered. The error is a rejection if there is one, and otherwise the first to arrive.
    pub(super) async fn list(
        &self,
        urls: &[String],
        known: usize,
        timeout: Duration,
    ) -> Result<Members, EtcdError> {
        let reported = RefCell::new(None::<EtcdError>);
        let ask = async |url: &String| {
            // The first URL is the one that the user means, so its list may have any size.
            let expected_size = (known > 0 && urls.first() != Some(url)).then_some(known);
            self.list_at(url, expected_size, timeout).await.map_err(|error| {
                let is_about_credentials =
                    is_rejection(&error) || error.kind() == ErrorKind::Denied;
                if is_about_credentials || reported.borrow().is_none() {
                    reported.replace(Some(error));
                }
            })
        };
        // `select_ok` panics without a future.
        if !urls.is_empty()
            && let Ok((list, _)) = select_ok(urls.iter().map(|url| Box::pin(ask(url)))).await
        {
            return Ok(list);
        }
        let why = "it has no endpoint that leads to it from here".into();
        Err(reported.take().unwrap_or_else(|| EtcdError::Config { endpoint: "etcd".into(), why }))
    }

    async fn list_at(
        &self,
        url: &str,
        expected_size: Option<usize>,
        timeout: Duration,
    ) -> Result<Members, EtcdError> {
        let client = self.client(url).await?;
        // etcd 3.4 lists its members without a quorum, so a read comes first. A denied read also
        // proves the quorum, because etcd checks permissions afterwards.
        if let Err(error) = client.revision(timeout).await
            && error.kind() != ErrorKind::Denied
        {
            return Err(error);
        }
        let list = client.member_list(timeout).await?;
        if self.id.is_some_and(|id| id != list.cluster_id) {
            return Err(wrong_cluster(url, format!("it belongs to cluster {}", list.cluster_id)));
        }
        // Reject a list of one member where several are expected, and the reverse. A member that
        // has lost its data may run alone with the same IDs.
        let is_alone = list.members.len() == 1;
        if expected_size.is_some_and(|size| (size == 1) != is_alone) {
            return Err(wrong_cluster(url, "it has other members".into()));
        }
        Ok(list)
    }

    /// Tells rejected credentials from a cluster that does not serve.
    pub(super) fn failure(&self, error: &EtcdError, responding: &[&Watched]) -> Listing {
        let is_silent = responding.is_empty();
        let is_denied = error.kind() == ErrorKind::Denied
            || is_silent && (is_rejection(error) || matches!(error, EtcdError::Config { .. }));
        match &self.access.tls_error {
            Some(why) if is_denied && is_silent => {
                Listing::Denied(format!("no client certificate can be used: {why}"))
            }
            _ if is_denied => Listing::Denied(brief(error)),
            _ => Listing::Failed(brief(error)),
        }
    }
}

fn wrong_cluster(url: &str, message: String) -> EtcdError {
    EtcdError::Call { endpoint: url.into(), call: "MemberList", kind: ErrorKind::Other, message }
}
