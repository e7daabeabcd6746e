//! Finds out which CAs this node trusts, and which have signed its certificates (`status.trust`).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::LazyLock;

use etcd_operator_api::member::TrustStatus;
use etcd_operator_node::contract::Paths;
use etcd_operator_tls as tls;

use crate::host::file_cache::FileCache;
use crate::host::{files, processes};
use crate::problem::Problem;

/// For each CA in the API server's CA file, the API servers that ran before the file had that CA.
const EARLIER_API_SERVERS: &str = "api-server-trust.json";

static CACHE: LazyLock<FileCache<Vec<String>>> = LazyLock::new(FileCache::default);

/// What the files in a directory of keys show.
pub(crate) fn of_files(pki: &Path) -> Result<TrustStatus, Problem> {
    let bundle = files::read(&pki.join("ca.crt"))?.unwrap_or_default();
    let installed = ids(&pki.join("ca.crt"), &bundle);
    let mut issuers = Vec::new();
    for kind in ["peer", "server", "client"] {
        let file = pki.join(format!("{kind}.crt"));
        let Some(leaf) = files::read(&file)? else { continue };
        // PEM has no NUL, so the concatenation is unambiguous.
        let both = [leaf.as_slice(), b"\0", &bundle].concat();
        let Ok(chain) = CACHE
            .get_or_parse(&file, &both, || Ok::<_, Infallible>(tls::issuer_ids(&leaf, &bundle)));
        issuers.push(chain.into_iter().next().unwrap_or_else(|| TrustStatus::UNKNOWN.to_owned()));
    }
    issuers.sort();
    issuers.dedup();
    Ok(TrustStatus {
        signer: installed.first().cloned(),
        installed,
        issuers,
        ..TrustStatus::default()
    })
}

/// The IDs of the CAs in `bundle`. `source` names it in the cache.
pub(crate) fn ids(source: &Path, bundle: &[u8]) -> Vec<String> {
    let Ok(ids) = CACHE.get_or_parse(source, bundle, || Ok::<_, Infallible>(tls::ca_ids(bundle)));
    ids
}

/// Whether two directories each have a CA file, and no CA in common.
pub(crate) fn are_unrelated(one: &TrustStatus, other: &TrustStatus) -> bool {
    one.signer.is_some()
        && other.signer.is_some()
        && !one.installed.iter().any(|ca| other.installed.contains(ca))
}

/// Adds the API server's files to what the node's own files show.
pub(crate) fn add_api_server(node: &mut TrustStatus, api_server: TrustStatus) {
    node.signer.take_if(|signer| Some(&*signer) != api_server.signer.as_ref());
    node.issuers.extend(api_server.issuers);
    node.issuers.sort();
    node.issuers.dedup();
}

/// Those of the CAs in the API server's CA file that all running API servers have loaded.
///
/// An API server reads that file when it starts. This compares processes and not times, because a
/// clock that is set forward would make an old process look newer than the file.
pub(crate) fn loaded_by_api_servers(
    proc: &Path,
    paths: &Paths,
    installed: &[String],
) -> Result<Vec<String>, Problem> {
    let file = paths.dir.join(EARLIER_API_SERVERS);
    let recorded: BTreeMap<String, Vec<processes::Instance>> =
        files::read_json(&file)?.unwrap_or_default();
    let earlier = BTreeMap::from_iter(installed.iter().map(|ca| {
        let servers = recorded.get(ca).cloned();
        (ca.clone(), servers.unwrap_or_else(|| processes::api_server_instances(proc)))
    }));
    if earlier != recorded {
        files::write_json(&file, &earlier, files::SECRET)?;
    }
    let loaded = earlier.into_iter().filter(|(_, all)| !all.iter().any(|server| server.runs(proc)));
    Ok(loaded.map(|(ca, _)| ca).collect())
}

/// Whether an API server is recorded as older than one of the CAs in its CA file.
pub(crate) fn predates_a_ca(paths: &Paths, server: &processes::Instance) -> bool {
    let recorded: Option<BTreeMap<String, Vec<processes::Instance>>> =
        files::read_json(&paths.dir.join(EARLIER_API_SERVERS)).ok().flatten();
    recorded.is_some_and(|recorded| recorded.values().flatten().any(|known| known == server))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn an_api_server_has_loaded_only_the_cas_that_were_there_before_it() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::args(root.path());
        let paths = args.paths("kube-etcd");
        std::fs::create_dir_all(&paths.dir).unwrap();
        let proc = root.path().join("proc");
        let start = |ticks: u64| {
            testing::process(&proc, 7, 1, &["kube-apiserver", "--etcd-servers=https://[::1]:1"]);
            let stat =
                format!("7 (kube-apiserver) S{} {ticks}{}", " 0".repeat(18), " 0".repeat(30));
            std::fs::write(proc.join("7/stat"), stat).unwrap();
        };
        let loaded = |installed: &[&str]| {
            let installed = Vec::from_iter(installed.iter().map(ToString::to_string));
            loaded_by_api_servers(&proc, &paths, &installed).unwrap()
        };
        assert_eq!(loaded(&["old"]), ["old"]);
        start(100);
        assert_eq!(loaded(&["old", "new"]), ["old"]);
        assert_eq!(loaded(&["new", "old"]), ["old"]);
        start(200);
        assert_eq!(loaded(&["new", "old"]), ["new", "old"], "its PID is the same");
        assert_eq!(loaded(&["new"]), ["new"]);
        start(300);
        assert_eq!(loaded(&["new", "old"]), ["new"], "a CA that comes back is new");
    }
}
