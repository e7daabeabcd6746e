//! From an EtcdBackup's or EtcdRestore's description of a bucket to a store: Secrets, Services and allowed locations.

use std::net::IpAddr;
use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::backup::{Bucket, S3Store};
use etcd_operator_api::member::RemoteBackup;
use etcd_operator_backup::{
    self as backup, AwsProfile, Backup, Encryption, GoogleKey, Hidden, Provider, Store,
};
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::{Api, ResourceExt as _};

use super::remote::Failure;
use crate::Context;

/// The store of an EtcdBackup.
pub(crate) async fn store(context: &Context, bucket: &Bucket) -> Result<Store, Failure> {
    place(context, bucket).await?.store().map_err(of_store)
}

/// How long a URL opens a backup: until a node has begun to read it, and once more where that breaks off.
const SIGNED_FOR: Duration = Duration::from_secs(900);

/// A backup in a bucket, as a node without credentials can read it.
pub(crate) async fn signed(context: &Context, bucket: &Bucket) -> Result<RemoteBackup, Failure> {
    let place = place(context, bucket).await?;
    let (manifest, url) = place.signed(SIGNED_FOR).await.map_err(of_store)?;
    Ok(RemoteBackup {
        url,
        ca: place.ca.map(|ca| String::from_utf8_lossy(&ca).into_owned()).unwrap_or_default(),
        address: place.address.map(|address| address.to_string()).unwrap_or_default(),
        db_bytes: i64::try_from(manifest.db_bytes).unwrap_or(i64::MAX),
        db_sha256: manifest.db_sha256,
    })
}

/// The backup that a path names; of a prefix the newest of this etcd cluster below it, as v1beta2's clients name the same path in EtcdBackup and EtcdRestore.
pub(crate) async fn named(
    context: &Context,
    bucket: Bucket,
    cluster: &EtcdCluster,
) -> Result<Bucket, Failure> {
    let url = bucket.url();
    if url.ends_with(backup::DATA) {
        return Ok(bucket);
    }
    let found = store(context, &bucket).await?.list().await.map_err(of_store)?.backups;
    let own =
        cluster.status.as_ref().and_then(|status| status.cluster_id.clone()).unwrap_or_default();
    let uid = cluster.uid().unwrap_or_default();
    let why = || {
        let what = format!("no backup of etcd cluster {own} found under {url}");
        let way = format!(
            "to restore a backup of another cluster, or one from before a recovery, name its file, <time>-<id>{}",
            backup::DATA
        );
        ("StoreMissing".to_owned(), format!("{what}: {way}"))
    };
    let newest = newest_of(found, &uid, &own).ok_or_else(why)?;
    Ok(bucket.at(&format!("{}/{}", url.trim_end_matches('/'), newest.name.data())))
}

/// By IDs, as clusters of one name may share a bucket: that of the object, which a restored cluster keeps, and etcd's.
fn newest_of(found: Vec<Backup>, uid: &str, own: &str) -> Option<Backup> {
    found.into_iter().rfind(|backup| {
        (backup.manifest.cluster_uid.as_str(), backup.manifest.cluster_id.as_str()) == (uid, own)
    })
}

pub(super) fn of_store(error: backup::Error) -> Failure {
    (error.reason().word().to_owned(), error.to_string())
}

/// The bucket with its credentials, if the administrator allows it.
async fn place(context: &Context, bucket: &Bucket) -> Result<backup::Bucket, Failure> {
    let (field, ca, (provider, endpoint)) = match bucket {
        Bucket::S3(s3) => {
            let secret = optional_secret(context, "spec.s3.awsSecret", &s3.aws_secret).await?;
            ("s3", &s3.ca_secret, of_aws(s3, secret.as_ref())?)
        }
        Bucket::Abs(abs) => {
            let secret = secret(context, "spec.abs.absSecret", &abs.abs_secret).await?;
            ("abs", &abs.ca_secret, (of_azure(&abs.abs_secret, &secret)?, abs.endpoint.clone()))
        }
        Bucket::Gcs(gcs) => {
            let secret = optional_secret(context, "spec.gcs.gcpSecret", &gcs.gcp_secret).await?;
            let provider = secret
                .map_or(Ok(Provider::Google(None)), |secret| of_google(&gcs.gcp_secret, &secret))?;
            ("gcs", &gcs.ca_secret, (provider, gcs.endpoint.clone()))
        }
    };
    let mut place = backup::Bucket {
        path: bucket.path().to_owned(),
        endpoint,
        ca: None,
        address: None,
        provider,
    };
    check_allowed(&place.location(), &context.args.backup_locations)
        .map_err(|why| ("StoreDenied".to_owned(), format!("spec.{field}: {why}")))?;
    if let Some((name, namespace)) = service_of(&place.endpoint) {
        let address = cluster_ip(context, name, namespace).await;
        place.address = Some(address.map_err(|why| {
            ("StoreUnavailable".to_owned(), format!("spec.{field}.endpoint: {why}"))
        })?);
    }
    let field = format!("spec.{field}.caSecret");
    if let Some(secret) = optional_secret(context, &field, ca).await? {
        let missing = || ("StoreMissing".to_owned(), format!("{field}: Secret {ca} has no ca.crt"));
        place.ca = Some(text(&secret, "ca.crt").ok_or_else(missing)?.into_bytes());
    }
    Ok(place)
}

/// An entry allows itself and everything below it. An empty list allows all.
fn check_allowed(location: &str, allowed: &[String]) -> Result<(), String> {
    let covers = |entry: &String| {
        format!("{location}/").starts_with(&format!("{}/", entry.trim_end_matches('/')))
    };
    if allowed.is_empty() || allowed.iter().any(covers) {
        return Ok(());
    }
    Err(format!(
        "{location} is not among the allowed backup locations ({}); use one of them, or add it to the setting \
         ETCD_OPERATOR_ALLOWED_BACKUP_LOCATIONS",
        allowed.join(", ")
    ))
}

/// Name and namespace of the Service in `https://<name>.<namespace>.svc[.cluster.local]`.
fn service_of(endpoint: &str) -> Option<(&str, &str)> {
    let host = endpoint.strip_prefix("https://")?.split([':', '/']).next()?.trim_end_matches('.');
    let names = host.strip_suffix(".cluster.local").unwrap_or(host).strip_suffix(".svc")?;
    names.split_once('.').filter(|(_, namespace)| !namespace.contains('.'))
}

/// The operator's pods do not use the cluster's DNS, which depends on the datastore. So a Service is looked up in the API.
async fn cluster_ip(context: &Context, name: &str, namespace: &str) -> Result<IpAddr, String> {
    let service = Api::<Service>::namespaced(context.client.clone(), namespace).get(name).await;
    let service =
        service.map_err(|error| format!("cannot read Service {namespace}/{name}: {error}"))?;
    service.spec.and_then(|spec| spec.cluster_ip?.parse().ok()).ok_or_else(|| {
        format!("Service {namespace}/{name} has no cluster IP (it is headless or an ExternalName); name a Service that has one")
    })
}

async fn optional_secret(
    context: &Context,
    field: &str,
    name: &str,
) -> Result<Option<Secret>, Failure> {
    if name.is_empty() { Ok(None) } else { secret(context, field, name).await.map(Some) }
}

async fn secret(context: &Context, field: &str, name: &str) -> Result<Secret, Failure> {
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), &context.args.namespace);
    secrets.get(name).await.map_err(|error| match error {
        kube::Error::Api(status) if status.code == 404 => {
            ("StoreDenied".to_owned(), format!("{field}: Secret {name} not found in this namespace"))
        }
        kube::Error::Api(status) if status.code == 403 => {
            let why = format!(
                "{field}: the controller is not allowed to read Secret {name}; name it etcd-backup, or add its name to the \
                 controller's Role (deploy/rbac-controller.yaml)"
            );
            ("StoreDenied".to_owned(), why)
        }
        error => ("StoreDenied".to_owned(), format!("{field}: cannot read Secret {name}: {error}")),
    })
}

fn text(secret: &Secret, key: &str) -> Option<String> {
    let bytes = secret.data.as_ref()?.get(key)?;
    String::from_utf8(bytes.0.clone()).ok()
}

fn denied(field: &str, name: &str, why: &str) -> Failure {
    ("StoreDenied".to_owned(), format!("{field}: Secret {name} {why}"))
}

/// The provider and the endpoint, from the spec and the files of the AWS command line. The spec takes precedence.
fn of_aws(s3: &S3Store, secret: Option<&Secret>) -> Result<(Provider, String), Failure> {
    let read = |secret: &Secret| {
        let file = |key: &str| text(secret, key).unwrap_or_default();
        AwsProfile::read(&file("credentials"), &file("config"))
    };
    let profile = secret
        .map(read)
        .transpose()
        .map_err(|why| denied("spec.s3.awsSecret", &s3.aws_secret, &why.to_string()))?;
    let or = |own: &String, other: Option<&String>| {
        other.filter(|_| own.is_empty()).unwrap_or(own).clone()
    };
    let endpoint = or(&s3.endpoint, profile.as_ref().map(|profile| &profile.endpoint));
    let provider = Provider::S3 {
        region: or(&s3.region, profile.as_ref().map(|profile| &profile.region)),
        path_style: s3.force_path_style
            || profile.as_ref().is_some_and(|profile| profile.path_style),
        credentials: profile.map(|profile| profile.credentials),
        encryption: Encryption {
            algorithm: s3.server_side_encryption.clone(),
            key_id: s3.kms_key_id.clone(),
        },
    };
    Ok((provider, endpoint))
}

/// From the keys that v1beta2 knows.
fn of_azure(name: &str, secret: &Secret) -> Result<Provider, Failure> {
    let account = word(secret, "storage-account");
    let account = account
        .ok_or_else(|| denied("spec.abs.absSecret", name, "has no key `storage-account`"))?;
    Ok(Provider::Azure { account, key: word(secret, "storage-key").map(Hidden) })
}

/// The same, of which v1beta2 allows one.
fn of_google(name: &str, secret: &Secret) -> Result<Provider, Failure> {
    let key = match (text(secret, "credentials.json"), word(secret, "access-token")) {
        (Some(json), None) => GoogleKey::ServiceAccount(Hidden(json)),
        (None, Some(token)) => GoogleKey::Token(Hidden(token)),
        _ => {
            return Err(denied(
                "spec.gcs.gcpSecret",
                name,
                "must have exactly one of the keys `credentials.json` and `access-token`",
            ));
        }
    };
    Ok(Provider::Google(Some(key)))
}

/// A value without the line's end that a file has.
fn word(secret: &Secret, key: &str) -> Option<String> {
    text(secret, key).map(|text| text.trim().to_owned()).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use etcd_operator_backup::{Manifest, Name};

    use super::*;

    #[test]
    fn an_allowed_location_covers_whole_segments_only() {
        let allowed = ["s3://backups/etcd/".to_owned(), "https://store.example".to_owned()];
        let is_allowed = |endpoint: &str, path: &str| {
            let (provider, _) = of_aws(&S3Store::default(), None).unwrap();
            let bucket = backup::Bucket {
                path: path.into(),
                endpoint: endpoint.into(),
                ca: None,
                address: None,
                provider,
            };
            check_allowed(&bucket.location(), &allowed).is_ok()
        };
        for (endpoint, path) in
            [("", "backups/etcd"), ("", "backups/etcd/a"), ("https://STORE.example:443/", "any")]
        {
            assert!(is_allowed(endpoint, path), "{endpoint} {path}");
        }
        for (endpoint, path) in [
            ("", "backups/etcd2"),
            ("", "backups"),
            ("https://other.example", "backups/etcd"),
            ("https://store.example.net", "any"),
            ("https://store.example:9000", "any"),
            ("https://store.example@other.example", "any"),
            ("https://store.example:99999", "backups/etcd"),
        ] {
            assert!(!is_allowed(endpoint, path), "{endpoint} {path}");
        }
        assert_eq!(check_allowed("s3://any", &[]), Ok(()));
    }

    #[test]
    fn only_the_names_of_services_are_looked_up_in_the_api() {
        for endpoint in [
            "https://minio.store.svc",
            "https://minio.store.svc:9000/",
            "https://minio.store.svc.cluster.local.:1",
        ] {
            assert_eq!(service_of(endpoint), Some(("minio", "store")), "{endpoint}");
        }
        for endpoint in [
            "",
            "https://minio.store",
            "https://s3.eu.svc.example.com",
            "https://a.minio.store.svc",
        ] {
            assert_eq!(service_of(endpoint), None, "{endpoint}");
        }
    }

    #[test]
    fn a_prefix_stands_for_no_other_clusters_backup() {
        let backup = |hour: u32, uid: &str, id: &str| {
            let name = Name::parse(&format!("20260101T{hour:02}0000Z-run-1.db.zst")).unwrap();
            let manifest = Manifest {
                format: backup::FORMAT,
                backup: "nightly".into(),
                id: name.id.clone(),
                cluster: "kube-etcd".into(),
                cluster_uid: uid.into(),
                cluster_id: id.into(),
                member_id: "1".into(),
                lineage: 1,
                etcd_version: "3.6.16".into(),
                revision: 1,
                taken: name.taken,
                object: name.data(),
                bytes: 1,
                sha256: String::new(),
                db_bytes: 1,
                db_sha256: String::new(),
                operator_version: String::new(),
            };
            Backup { name, manifest }
        };
        let all = || {
            vec![
                backup(1, "x", "a"),
                backup(2, "x", "a"),
                backup(3, "x", "b"),
                backup(4, "y", "a"),
                backup(5, "", "a"),
            ]
        };
        assert_eq!(newest_of(all(), "x", "a"), Some(backup(2, "x", "a")));
        assert_eq!(newest_of(all(), "x", "c"), None);
    }

    fn secret(keys: &[(&str, &str)]) -> Secret {
        let data = keys
            .iter()
            .map(|(key, text)| ((*key).to_owned(), k8s_openapi::ByteString((*text).into())));
        Secret { data: Some(data.collect()), ..Secret::default() }
    }

    #[test]
    fn credentials_come_from_the_keys_that_v1beta2_knows() {
        let file = "[default]\naws_access_key_id=AKIA\naws_secret_access_key = a/b+c=\n";
        let s3 = S3Store { aws_secret: "etcd-backup".into(), ..S3Store::default() };
        let aws =
            |keys: &[(&str, &str)]| of_aws(&s3, Some(&secret(keys))).map(|(provider, _)| provider);
        let Provider::S3 { region, credentials, .. } =
            aws(&[("credentials", file), ("config", "region = x")]).unwrap()
        else {
            panic!("another provider")
        };
        assert_eq!((region.as_str(), credentials.unwrap().id.as_str()), ("x", "AKIA"));

        let azure = |keys: &[(&str, &str)]| of_azure("etcd-backup", &secret(keys));
        let account = |key: Option<&str>| Provider::Azure {
            account: "a".into(),
            key: key.map(|key| Hidden(key.into())),
        };
        assert_eq!(
            azure(&[("storage-account", "a\n"), ("storage-key", "k\n")]).unwrap(),
            account(Some("k"))
        );
        assert_eq!(azure(&[("storage-account", "a")]).unwrap(), account(None));

        let google = |keys: &[(&str, &str)]| of_google("etcd-backup", &secret(keys));
        let key = |key| Provider::Google(Some(key));
        assert_eq!(
            google(&[("access-token", "t\n")]).unwrap(),
            key(GoogleKey::Token(Hidden("t".into())))
        );
        assert_eq!(
            google(&[("credentials.json", "{}")]).unwrap(),
            key(GoogleKey::ServiceAccount(Hidden("{}".into())))
        );

        let bad = [
            (aws(&[]), "spec.s3.awsSecret"),
            (aws(&[("credentials", "[default]\n")]), "spec.s3.awsSecret"),
            (aws(&[("credentials", "[default]\naws_access_key_id = AKIA")]), "spec.s3.awsSecret"),
            (azure(&[("storage-key", "k")]), "spec.abs.absSecret"),
            (google(&[]), "spec.gcs.gcpSecret"),
            (google(&[("access-token", "t"), ("credentials.json", "{}")]), "spec.gcs.gcpSecret"),
        ];
        for (provider, field) in bad {
            let (reason, why) = provider.unwrap_err();
            assert_eq!(reason, "StoreDenied");
            assert!(why.starts_with(&format!("{field}: Secret etcd-backup ")), "{why}");
        }
    }
}
