//! The connection to the new API server. Each request is repeated until it succeeds, because that
//! server, its etcd and the cluster's webhooks are only starting.

use std::fmt::Debug;

use etcd_operator_client::{ApiServers, ClientOptions};
use etcd_operator_command::api_error::describe;
use etcd_operator_command::output::with_detail;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::node::{ADMIN_CONF, NewNode};
use crate::rebuild::args::RebuildArgs;
use crate::rebuild::error::{RebuildError, Result, failed};
use crate::rebuild::machine::Machine;

pub(super) struct Session<'a> {
    pub(super) args: &'a RebuildArgs,
    pub(super) node: &'a NewNode,
    pub(super) client: Client,
}

/// Why an attempt has not succeeded.
pub(super) enum Pending {
    NotYet(String),
    /// Waiting longer would not help.
    Blocked(String),
}

impl From<kube::Error> for Pending {
    fn from(error: kube::Error) -> Self {
        Self::NotYet(describe(&error))
    }
}

/// A client with the administrator's credentials.
pub(super) async fn connect(machine: &Machine, url: &str) -> Result<Client> {
    let options = ClientOptions {
        api_servers: vec![url.to_owned()],
        kubeconfig: Some(machine.path(ADMIN_CONF)),
    };
    Ok(ApiServers::connect(&options).await.map_err(failed)?.client())
}

impl<'a> Session<'a> {
    /// Bypasses the endpoint, behind which an old machine could return.
    pub(super) async fn local(
        args: &'a RebuildArgs,
        machine: &Machine,
        node: &'a NewNode,
    ) -> Result<Self> {
        Ok(Self { args, node, client: connect(machine, &node.api_url()).await? })
    }

    /// The objects of one kind in a namespace.
    pub(super) fn api<K>(&self, namespace: &str) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Repeats an attempt until it succeeds. A long wait is printed with its cause.
    pub(super) async fn until(
        &self,
        goal: &str,
        mut attempt: impl AsyncFnMut() -> Result<(), Pending>,
    ) -> Result<()> {
        let mut follower = self.args.console().follower(self.args.timeout());
        while follower.next_poll().await {
            follower.waiting_for = match attempt().await {
                Ok(()) => return Ok(()),
                Err(Pending::NotYet(why)) => with_detail(&format!("waiting for {goal}"), &why),
                Err(Pending::Blocked(why)) => return Err(failed(why)),
            };
        }
        Err(RebuildError::TimedOut(follower.waiting_for))
    }

    pub(super) async fn patch<K>(&self, api: Api<K>, name: &str, patch: Patch<Value>) -> Result<()>
    where
        K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        self.until(&format!("an update of {} {name}", K::kind(&())), async || {
            api.patch(name, &PatchParams::default(), &patch).await?;
            Ok(())
        })
        .await
    }

    /// Changes one entry of a ConfigMap, if both exist.
    pub(super) async fn edit_config(
        &self,
        namespace: &str,
        name: &str,
        entry: &str,
        edit: impl Fn(&str) -> String,
    ) -> Result<()> {
        let api = Api::<ConfigMap>::namespaced(self.client.clone(), namespace);
        self.until(&format!("an update of ConfigMap {name}"), async || {
            let Some(mut object) = api.get_opt(name).await? else { return Ok(()) };
            if let Some(value) = object.data.as_mut().and_then(|data| data.get_mut(entry)) {
                *value = edit(value);
                api.replace(name, &PostParams::default(), &object).await?;
            }
            Ok(())
        })
        .await
    }
}
