//! What to tell the user about a failed request to the Kubernetes API.

use etcd_operator_client::retry::lacks_permission;

use crate::links::ADDRESSES_CHANGED;
use crate::output::root_cause;

/// The API server's own message, or the innermost cause of a failed connection.
pub fn describe(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if lacks_permission(error) => {
            format!("{}; use a kubeconfig with the role cluster-admin", status.message)
        }
        error if is_database_full(error) => {
            "etcd's database has reached its quota, and refuses all writes (alarm NOSPACE). Run \
             `etcd-operator doctor --fix` as root on a control-plane node"
                .into()
        }
        kube::Error::Api(status) if is_of_webhook(error) => format!(
            "{}. If that webhook cannot run, find it among the validatingwebhookconfigurations and \
             the mutatingwebhookconfigurations, and set its failurePolicy to Ignore until it can",
            status.message
        ),
        kube::Error::Api(status) => status.message.clone(),
        error if is_name_mismatch(error) => format!(
            "{}. Use one of the certificate's names in the kubeconfig, as its server or its \
             tls-server-name, or issue the API server's certificate for this address; see \
             {ADDRESSES_CHANGED}",
            root_cause(error)
        ),
        error if is_of_other_ca(error) => format!(
            "{}. The API server's certificate is not from the CA in {}. If that kubeconfig is from \
             an earlier cluster, replace it. On a control-plane node of kubeadm, root can run \
             `export KUBECONFIG=/etc/kubernetes/admin.conf`",
            root_cause(error),
            kubeconfig_in_use()
        ),
        other => root_cause(other),
    }
}

/// Names the kubeconfig that a command reads by default.
fn kubeconfig_in_use() -> String {
    let listed = std::env::var("KUBECONFIG").ok().filter(|files| !files.is_empty());
    let in_home = || {
        let file = std::env::home_dir()?.join(".kube/config");
        file.exists().then(|| file.display().to_string())
    };
    match listed.or_else(in_home) {
        Some(file) => format!("the kubeconfig ({file}, unless --kubeconfig names another file)"),
        None => "the kubeconfig".into(),
    }
}

/// Whether the API server's certificate is the reason why there is no connection.
pub fn is_certificate_mismatch(error: &kube::Error) -> bool {
    is_name_mismatch(error) || is_of_other_ca(error)
}

/// All of kubeadm's CAs have the same name, so only the signature tells two of them apart.
fn is_of_other_ca(error: &kube::Error) -> bool {
    let cause = root_cause(error);
    let signs = ["certificate: BadSignature", "certificate: UnknownIssuer"];
    !matches!(error, kube::Error::Api(_)) && signs.iter().any(|sign| cause.contains(sign))
}

/// Whether the API server's certificate lacks the name or the address at which it was called.
fn is_name_mismatch(error: &kube::Error) -> bool {
    !matches!(error, kube::Error::Api(_)) && root_cause(error).contains("not valid for name")
}

/// Whether etcd has refused the write. A dry run does not reach etcd, and so passes.
pub fn is_database_full(error: &kube::Error) -> bool {
    says(error, "database space exceeded")
}

/// Whether the API server passes on an error of etcd's.
pub fn is_of_etcd(error: &kube::Error) -> bool {
    says(error, "etcdserver: ")
}

/// Whether the API server could not call a webhook.
pub fn is_of_webhook(error: &kube::Error) -> bool {
    says(error, "failed calling webhook")
}

/// Whether a webhook or an admission policy has stopped the request.
pub fn is_of_admission(error: &kube::Error) -> bool {
    is_of_webhook(error) || says(error, "admission webhook") || says(error, "AdmissionPolicy")
}

/// The API server has no codes or reasons that tell these causes apart.
fn says(error: &kube::Error, text: &str) -> bool {
    matches!(error, kube::Error::Api(status) if status.message.contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_for_another_address_has_a_next_step() {
        let described = |cause: &str| describe(&kube::Error::Service(cause.into()));
        let mismatch = "invalid peer certificate: certificate not valid for name \"192.0.2.2\"";
        assert!(described(mismatch).starts_with(mismatch));
        assert!(described(mismatch).ends_with(ADDRESSES_CHANGED));
        assert_eq!(described("Connection refused"), "Connection refused");
    }
}
