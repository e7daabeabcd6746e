use etcd_operator_backup::FailureReason;

use super::*;

#[test]
fn an_allowed_location_covers_whole_segments_only() {
    let allowed = ["s3://backups/etcd/".to_owned(), "https://store.example".to_owned()];
    let is_allowed = |endpoint: &str, path: &str| {
        let (provider, _) = aws_provider(&S3Store::default(), None).unwrap();
        let bucket = backup::Bucket {
            path: path.into(),
            endpoint: endpoint.into(),
            ca: None,
            address: None,
            provider,
        };
        is_allowed_location(&bucket.location(), &allowed)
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
    assert!(is_allowed_location("s3://any", &[]));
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
    for endpoint in
        ["", "https://minio.store", "https://s3.eu.svc.example.com", "https://a.minio.store.svc"]
    {
        assert_eq!(service_of(endpoint), None, "{endpoint}");
    }
}

fn secret(keys: &[(&str, &str)]) -> Secret {
    let data =
        keys.iter().map(|(key, text)| ((*key).to_owned(), k8s_openapi::ByteString((*text).into())));
    Secret { data: Some(data.collect()), ..Secret::default() }
}

#[test]
fn credentials_are_read_from_the_keys_of_v1beta2() {
    let file = "[default]\naws_access_key_id=AKIA\naws_secret_access_key = a/b+c=\n";
    let s3 = S3Store { aws_secret: "etcd-backup".into(), ..S3Store::default() };
    let aws = |keys: &[(&str, &str)]| {
        aws_provider(&s3, Some(&secret(keys))).map(|(provider, _)| provider)
    };
    let Provider::S3 { region, credentials, .. } =
        aws(&[("credentials", file), ("config", "region = x")]).unwrap()
    else {
        panic!("another provider")
    };
    assert_eq!((region.as_str(), credentials.unwrap().id.as_str()), ("x", "AKIA"));

    let azure = |keys: &[(&str, &str)]| azure_provider("etcd-backup", &secret(keys));
    let account = |key: Option<&str>| Provider::Azure {
        account: "a".into(),
        key: key.map(|key| Redacted(key.into())),
    };
    assert_eq!(
        azure(&[("storage-account", "a\n"), ("storage-key", "k\n")]).unwrap(),
        account(Some("k"))
    );
    assert_eq!(azure(&[("storage-account", "a")]).unwrap(), account(None));

    let google = |keys: &[(&str, &str)]| google_provider("etcd-backup", &secret(keys));
    let key = |key| Provider::Google(Some(key));
    assert_eq!(
        google(&[("access-token", "t\n")]).unwrap(),
        key(GoogleKey::Token(Redacted("t".into())))
    );
    assert_eq!(
        google(&[("credentials.json", "{}")]).unwrap(),
        key(GoogleKey::ServiceAccount(Redacted("{}".into())))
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
        let error = provider.unwrap_err();
        assert_eq!(error.reason(), FailureReason::StoreDenied);
        assert!(error.to_string().starts_with(&format!("{field}: Secret etcd-backup ")), "{error}");
    }
}

#[tokio::test]
async fn a_secret_whose_name_has_a_namespace_is_missing() {
    let api_server = tower::service_fn(|_request: http::Request<kube::client::Body>| {
        let response = http::Response::builder().status(500).body(kube::client::Body::empty());
        std::future::ready(response)
    });
    let secrets = Api::default_namespaced(kube::Client::new(api_server, "kube-system"));

    let secret = read_secret(&secrets, "spec.s3.awsSecret", "kube-system/etcd-backup").await;

    assert_eq!(
        secret.unwrap_err().to_string(),
        "spec.s3.awsSecret: Secret kube-system/etcd-backup not found in this namespace"
    );
}
