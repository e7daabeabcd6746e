use super::client::{s3_builder, with_host};
use super::*;

fn s3() -> Provider {
    let credentials =
        Credentials { id: "id".into(), secret: Redacted("secret".into()), token: None };
    Provider::S3 {
        region: String::new(),
        path_style: false,
        allows_http: false,
        credentials: Some(credentials),
        encryption: Encryption::default(),
    }
}

fn at(path: &str) -> Bucket {
    Bucket { path: path.into(), endpoint: String::new(), ca: None, address: None, provider: s3() }
}

#[test]
fn the_first_part_of_a_path_is_the_bucket() {
    assert_eq!(at("b").split_path().unwrap(), ("b".into(), Path::default()));
    assert_eq!(at("b/c/d").split_path().unwrap(), ("b".into(), Path::from("c/d")));
    for bad in ["", "/b", "b/../c", "b/c//d"] {
        assert!(at(bad).split_path().unwrap_err().to_string().starts_with("s3.path: "), "{bad}");
    }
}

/// object_store panics when it signs a request for an invalid host.
#[tokio::test]
async fn an_endpoint_may_be_an_ip_address() {
    etcd_operator_tls::install_provider();
    for endpoint in ["https://10.0.0.5:9000", "https://[fd00::5]:9000", "https://sträge.example"] {
        let ((_, signer), _) = Bucket { endpoint: endpoint.into(), ..at("b/c") }.objects().unwrap();
        let url = signer
            .signed_url(reqwest::Method::GET, &Path::from("d"), Duration::from_secs(9))
            .await
            .unwrap();
        let is_by_path = url.path() == "/b/d";
        assert!(is_by_path || url.host_str() == Some("b.xn--strge-ira.example"), "{url}");
    }
}

#[tokio::test]
async fn a_bucket_with_a_dot_or_below_a_path_is_not_part_of_the_host() {
    let url = async |endpoint: &str, path: &str| {
        let ((_, signer), _) = Bucket { endpoint: endpoint.into(), ..at(path) }.objects().unwrap();
        let url = signer
            .signed_url(reqwest::Method::GET, &Path::from("d"), Duration::from_secs(9))
            .await
            .unwrap();
        format!("{}{}", url.host_str().unwrap(), url.path())
    };
    assert_eq!(url("", "plain").await, "plain.s3.us-east-1.amazonaws.com/d");
    assert_eq!(url("", "example.com").await, "s3.us-east-1.amazonaws.com/example.com/d");
    assert_eq!(
        url("https://store.example/allowed", "other").await,
        "store.example/allowed/other/d"
    );
}

/// No store in the test bed lacks bulk deletes or demands encryption, so this test inspects the
/// requests.
#[tokio::test]
async fn objects_are_encrypted_as_asked_and_deleted_one_by_one() {
    use object_store::ObjectStoreExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    etcd_operator_tls::install_provider();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let request = async || {
        let mut socket = listener.accept().await.unwrap().0;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(socket.read_u8().await.unwrap());
        }
        let response = b"HTTP/1.1 200 OK\r\netag: \"1\"\r\n\
                         connection: close\r\ncontent-length: 0\r\n\r\n";
        socket.write_all(response).await.unwrap();
        String::from_utf8(head).unwrap()
    };
    let credentials =
        Credentials { id: "id".into(), secret: Redacted("secret".into()), token: None };
    for (algorithm, key_id, headers) in [
        ("AES256", "", &["x-amz-server-side-encryption: AES256"][..]),
        (
            "",
            "alias/etcd",
            &["x-amz-server-side-encryption: aws:kms\r", "-aws-kms-key-id: alias/etcd"],
        ),
        (
            "aws:kms:dsse",
            "k",
            &["x-amz-server-side-encryption: aws:kms:dsse", "-aws-kms-key-id: k"],
        ),
    ] {
        let builder = s3_builder(
            "",
            Some(&credentials),
            &Encryption { algorithm: algorithm.into(), key_id: key_id.into() },
        );
        let builder = builder.unwrap().with_bucket_name("b").with_allow_http(true);
        let objects = builder
            .with_endpoint(format!("http://{}", listener.local_addr().unwrap()))
            .build()
            .unwrap();
        let path = Path::from("d");
        let (_, put) = tokio::join!(objects.put(&path, Vec::new().into()), request());
        assert!(headers.iter().all(|header| put.contains(header)), "{put}");
        let (_, delete) = tokio::join!(objects.delete(&path), request());
        assert!(delete.starts_with("DELETE /b/d "), "{delete}");
    }
}

#[test]
fn workload_identity_federation_is_refused_by_name() {
    let key = GoogleKey::ServiceAccount(Redacted(
        r#"{"type": "external_account", "audience": "x"}"#.into(),
    ));
    let error = Bucket { provider: Provider::Google(Some(key)), ..at("b") }
        .store()
        .map(drop)
        .unwrap_err()
        .to_string();
    assert!(error.contains(r#"type "external_account", which is not supported"#), "{error}");
}

#[test]
fn without_path_style_the_bucket_is_part_of_the_host() {
    assert_eq!(with_host("https://s3.example:9000", "b"), "https://b.s3.example:9000");
}

#[test]
fn an_unusable_configuration_is_rejected_before_any_request() {
    etcd_operator_tls::install_provider();
    let azure =
        Provider::Azure { account: "account".into(), key: Some(Redacted("c2VjcmV0".into())) };
    let google = Provider::Google(Some(GoogleKey::Token(Redacted("secret".into()))));
    for (field, provider) in [("s3", s3()), ("abs", azure), ("gcs", google)] {
        let good = Bucket { endpoint: "https://127.0.0.1:1".into(), provider, ..at("b") };
        good.store().map(drop).unwrap();
        Bucket { endpoint: String::new(), ..good.clone() }.store().map(drop).unwrap();
        Bucket { endpoint: "https://127.0.0.1:1/".into(), ..good.clone() }
            .store()
            .map(drop)
            .unwrap();
        let refused = |bucket: Bucket| bucket.store().map(drop).unwrap_err().to_string();
        let plain = refused(Bucket { endpoint: "http://127.0.0.1:1".into(), ..good.clone() });
        assert!(
            plain.starts_with(&format!("{field}.endpoint")) && plain.contains("https://"),
            "{plain}"
        );
        for bad in [
            "https://127.0.0.1:90000",
            "https://127.0.0.300:1",
            "https://a b",
            "https://${S3_ENDPOINT}",
        ] {
            let why = refused(Bucket { endpoint: bad.into(), ..good.clone() });
            assert!(why.starts_with(&format!("{field}.endpoint")), "{why}");
        }
        assert!(
            refused(Bucket { path: "a b/c".into(), ..good.clone() })
                .starts_with(&format!("{field}.path"))
        );
        let ca =
            refused(Bucket { ca: Some(b"-----BEGIN CERTIFICATE-----".to_vec()), ..good.clone() });
        assert!(ca.starts_with(field) && ca.contains("CA"), "{ca}");
        let shown = format!("{good:?}");
        assert!(!shown.contains("secret\"") && !shown.contains("c2Vj"), "{shown}");
    }
}

#[test]
fn an_endpoint_without_a_scheme_is_told_to_add_the_scheme() {
    for allows_http in [false, true] {
        let provider = Provider::S3 {
            region: String::new(),
            path_style: true,
            allows_http,
            credentials: Some(Credentials::default()),
            encryption: Encryption::default(),
        };
        let bucket = Bucket { endpoint: "127.0.0.1:1".into(), provider, ..at("b") };
        let error = bucket.store().map(drop).unwrap_err().to_string();
        assert!(error.contains("does not start with https://"), "{error}");
        assert!(!error.contains("allow_http"), "{error}");
    }
}

#[test]
fn invalid_credentials_are_rejected_without_being_quoted() {
    etcd_operator_tls::install_provider();
    let multiline = Provider::Google(Some(GoogleKey::Token(Redacted("WARNING\nsecret".into()))));
    let quoted = Provider::Azure { account: "\"account\"".into(), key: None };
    for provider in [multiline, quoted] {
        let error = Bucket { provider, ..at("b") }.store().map(drop).unwrap_err().to_string();
        assert!(error.contains("an invalid character") && !error.contains("secret\""), "{error}");
    }
    let no_key =
        |key: &str| Provider::Google(Some(GoogleKey::ServiceAccount(Redacted(key.into()))));
    for key in [
        "",
        "{}",
        r#""secret""#,
        r#"{"client_email": "a", "private_key_id": "b", "private_key": "secret"}"#,
    ] {
        let error =
            Bucket { provider: no_key(key), ..at("b") }.store().map(drop).unwrap_err().to_string();
        assert!(error.starts_with("gcs") && !error.contains("secret"), "{error}");
    }
}
