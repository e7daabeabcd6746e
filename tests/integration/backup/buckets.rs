//! Against servers over TLS with CAs of their own (`etcd_operator_bed::stores`): one that speaks S3, Azure's Blob Storage, and Google's Cloud Storage. The full
//! cycle, and what goes wrong there.
//!
//! Needs `S3_BIN` (see tests/tools.sh) and npm.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::common::{Etcd, at, names, order, own};
use etcd_operator_backup::{
    Bucket, Credentials, GoogleKey, Hidden, Keep, Name, NoLimit, Progress, Provider, Reason, Whose,
    clear, fetch, prove, take, write_plain,
};
use etcd_operator_bed::small_disk::SmallDisk;
use etcd_operator_bed::stores::{AZURE_KEY, BUCKET, ID, SECRET, Server, Speaks};
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::azure::{AzureAccessKey, AzureAuthorizer, AzureCredential};
use object_store::client::{HttpConnector as _, HttpRequest, HttpRequestBody, ReqwestConnector};
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// Makes a test of each of these for each kind of store.
macro_rules! with_each_store {
    ($($test:ident),+ $(,)?) => {
        with_each_store!(@ s3, S3, $($test),+);
        with_each_store!(@ azure, Azure, $($test),+);
        with_each_store!(@ google, Google, $($test),+);
    };
    (@ $store:ident, $speaks:ident, $($test:ident),+) => {
        mod $store {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $test() {
                super::$test(super::Speaks::$speaks).await;
            })+
        }
    };
}

with_each_store!(
    the_full_cycle,
    what_is_wrong_with_the_store_is_said_in_one_word,
    a_server_that_dies_in_the_middle_leaves_no_backup_and_the_next_run_makes_one,
    a_slow_link_holds_back_the_stream_and_not_the_backup,
    more_than_a_thousand_objects_are_listed,
    a_signed_url_opens_one_backup_for_a_while,
    a_prefix_may_have_any_printable_character,
);

async fn up(speaks: Speaks) -> (Server, Bucket) {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let server = Server::that(speaks, "127.0.0.1");
    let credentials = Credentials { id: ID.into(), secret: Hidden(SECRET.into()), token: None };
    let provider = match speaks {
        Speaks::S3 => Provider::S3 {
            region: String::new(),
            path_style: true,
            credentials: Some(credentials),
            encryption: Default::default(),
        },
        Speaks::Azure => {
            Provider::Azure { account: ID.into(), key: Some(Hidden(AZURE_KEY.into())) }
        }
        Speaks::Google => {
            Provider::Google(Some(GoogleKey::ServiceAccount(Hidden(server.service_account()))))
        }
    };
    let path = format!("{BUCKET}/some/where");
    let bucket = Bucket {
        path,
        endpoint: server.endpoint(),
        ca: Some(server.ca.clone().into_bytes()),
        address: None,
        provider,
    };
    make_container(&server, speaks).await;
    (server, bucket)
}

/// Azure's has none, nor has it one after a crash; and the library makes none.
async fn make_container(server: &Server, speaks: Speaks) {
    if speaks != Speaks::Azure {
        return;
    }
    let ca = Certificate::from_pem(server.ca.as_bytes()).unwrap();
    let client = ClientOptions::new().with_no_system_certificates(true).with_root_certificate(ca);
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.method_mut() = reqwest::Method::PUT;
    *request.uri_mut() =
        format!("{}/{BUCKET}?restype=container", server.endpoint()).parse().unwrap();
    let key = AzureCredential::AccessKey(AzureAccessKey::try_new(AZURE_KEY).unwrap());
    AzureAuthorizer::new(&key, ID).try_authorize(&mut request).unwrap();
    let answer =
        ReqwestConnector::default().connect(&client).unwrap().execute(request).await.unwrap();
    assert!([201, 409].contains(&answer.status().as_u16()), "{answer:?}");
}

async fn the_full_cycle(speaks: Speaks) {
    let (_server, bucket) = up(speaks).await;
    let place = bucket.store().unwrap();
    let ((objects, _), prefix) = bucket.objects().unwrap();
    // One part of an upload, and several.
    for (n, bytes) in [1 << 10, 60 << 20].into_iter().enumerate() {
        let etcd = Etcd::random(bytes);
        let id = format!("run-{n}");
        let taken = take(&etcd, &place, &NoLimit, &order(&id), at(n as i64), &Progress::default())
            .await
            .unwrap();
        let mut out = Vec::new();
        let proven = prove(place.read(&taken.name).await.unwrap(), &mut out).await.unwrap();
        assert!(out[..bytes] == etcd.db && proven.sha256 == taken.manifest.sha256);
        let again = take(&etcd, &place, &NoLimit, &order(&id), at(100), &Progress::default())
            .await
            .unwrap();
        assert_eq!(again, taken, "the same run");
    }
    assert_eq!(objects.list(Some(&prefix)).count().await, 4);
    // Somebody else's in the same bucket, above, below and beside.
    for path in ["some", "some/where/deeper", "some/whereelse"] {
        let other = Bucket { path: format!("{BUCKET}/{path}"), ..bucket.clone() }.store().unwrap();
        take(&Etcd::new(10), &other, &NoLimit, &order("other"), at(50), &Progress::default())
            .await
            .unwrap();
        assert_eq!(names(&other.list().await.unwrap()), ["other"], "{path}");
    }
    assert_eq!(names(&place.list().await.unwrap()), ["run-0", "run-1"]);
    let own = own();
    let whose = Whose { backup: "nightly", life: Some(&own) };
    assert_eq!(clear(&place, whose, Keep { count: 1, age: None }, None, at(60)).await.unwrap(), 1);
    assert_eq!(names(&place.list().await.unwrap()), ["run-1"]);

    // Cut and altered in the bucket.
    let newest = place.list().await.unwrap().newest().unwrap().name.clone();
    let file = prefix.clone().join(newest.data());
    let whole = objects.get(&file).await.unwrap().bytes().await.unwrap();
    objects.put(&file, whole.slice(..whole.len() / 2).into()).await.unwrap();
    let listed = place.list().await.unwrap();
    assert!(listed.backups.is_empty() && listed.damaged.len() == 1, "{listed:?}");
    let mut flipped = whole.to_vec();
    flipped[whole.len() / 2] ^= 1;
    objects.put(&file, flipped.into()).await.unwrap();
    let error =
        prove(place.read(&newest).await.unwrap(), &mut tokio::io::sink()).await.unwrap_err();
    assert_eq!(error.reason(), Reason::Damaged, "{error}");
}

async fn a_prefix_may_have_any_printable_character(speaks: Speaks) {
    let (_server, bucket) = up(speaks).await;
    for prefix in ["etcd.2026-12-25_03:00:00", "env=prod/a b+c", "größe/100%/#1?"] {
        let place =
            Bucket { path: format!("{BUCKET}/{prefix}"), ..bucket.clone() }.store().unwrap();
        let taken =
            take(&Etcd::new(10), &place, &NoLimit, &order("run"), at(0), &Progress::default())
                .await
                .unwrap();
        assert_eq!(names(&place.list().await.unwrap()), ["run"], "{prefix}");
        place.remove(&taken.name).await.unwrap();
        assert!(place.list().await.unwrap().backups.is_empty(), "{prefix}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_self_signed_store_is_trusted_for_its_own_name_while_its_certificate_is_valid() {
    let (mut server, bucket) = up(Speaks::S3).await;
    let key = rcgen::KeyPair::from_pem(&std::fs::read_to_string(server.path("tls.key")).unwrap())
        .unwrap();
    // Marked as a CA, as `openssl req -x509` does.
    let certificate = |name: &str, expires: i32| {
        let mut params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.is_ca, params.not_after) = (
            rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained),
            rcgen::date_time_ymd(expires, 1, 1),
        );
        params.self_signed(&key).unwrap().pem()
    };
    let name = "minio.store.svc";
    let endpoint = server.endpoint().replace("127.0.0.1", name);
    let (good, expired, other) =
        (certificate(name, 2100), certificate(name, 2020), certificate("other.example", 2100));
    for (served, trusted, works) in [
        (&expired, &expired, false),
        (&other, &other, false),
        (&good, &other, false),
        (&good, &good, true),
    ] {
        std::fs::write(server.path("tls.crt"), served).unwrap();
        server.stop();
        server.start();
        let ca = format!("\u{feff}Bag Attributes\n{trusted}").replace('\n', "\r\n").into_bytes();
        let bucket = Bucket {
            endpoint: endpoint.clone(),
            address: "127.0.0.1".parse().ok(),
            ca: Some(ca),
            ..bucket.clone()
        };
        let taken = take(
            &Etcd::new(10),
            &bucket.store().unwrap(),
            &NoLimit,
            &order("run"),
            at(0),
            &Progress::default(),
        )
        .await;
        assert_eq!(taken.is_ok(), works, "{taken:?}");
        let Ok(taken) = taken else { continue };
        let file =
            Bucket { path: format!("{}/{}", bucket.path, taken.name.data()), ..bucket.clone() };
        let (_, url) = file.signed(Duration::from_secs(60)).await.unwrap();
        prove(
            fetch(&url, bucket.ca.as_deref(), bucket.address).await.unwrap(),
            &mut tokio::io::sink(),
        )
        .await
        .unwrap();
    }
}

/// Credentials that the store does not accept.
fn strangers(speaks: Speaks, server: &Server) -> [Provider; 2] {
    match speaks {
        Speaks::S3 => [(ID, "guess"), ("nobody", SECRET)].map(|(id, secret)| {
            let credentials =
                Credentials { id: id.into(), secret: Hidden(secret.into()), token: None };
            Provider::S3 {
                region: String::new(),
                path_style: true,
                credentials: Some(credentials),
                encryption: Default::default(),
            }
        }),
        Speaks::Azure => [(ID, "Z3Vlc3M="), ("nobody", AZURE_KEY)].map(|(account, key)| {
            Provider::Azure { account: account.into(), key: Some(Hidden(key.into())) }
        }),
        Speaks::Google => [
            GoogleKey::Token(Hidden("guess".into())),
            GoogleKey::ServiceAccount(Hidden(
                server.service_account().replace("backup@", "nobody@"),
            )),
        ]
        .map(|key| Provider::Google(Some(key))),
    }
}

async fn what_is_wrong_with_the_store_is_said_in_one_word(speaks: Speaks) {
    let (mut server, good) = up(speaks).await;
    let [wrong, unknown] = strangers(speaks, &server);
    for (bucket, reason) in [
        (Bucket { provider: wrong, ..good.clone() }, Reason::StoreDenied),
        (Bucket { provider: unknown, ..good.clone() }, Reason::StoreDenied),
        (Bucket { path: "nobucket/x".into(), ..good.clone() }, Reason::StoreMissing),
        (Bucket { ca: None, ..good.clone() }, Reason::StoreUnavailable),
    ] {
        let etcd = Etcd::new(1000);
        let place = bucket.store().unwrap();
        let error = take(&etcd, &place, &NoLimit, &order("run"), at(0), &Progress::default())
            .await
            .unwrap_err();
        assert_eq!(error.reason(), reason, "{:?} at {}: {error}", bucket.provider, bucket.path);
        println!("{}: {error}", error.reason().word());
        assert_eq!(etcd.asked(), 0, "etcd is not bothered for it");
        assert!(!error.to_string().contains("sesame") && !error.to_string().contains(AZURE_KEY));
    }
    server.stop();
    let place = good.store().unwrap();
    let error = take(&Etcd::new(10), &place, &NoLimit, &order("run"), at(0), &Progress::default())
        .await
        .unwrap_err();
    println!("{}: {error}", error.reason().word());
    assert_eq!(error.reason(), Reason::StoreUnavailable, "{error}");
}

async fn a_server_that_dies_in_the_middle_leaves_no_backup_and_the_next_run_makes_one(
    speaks: Speaks,
) {
    let (mut server, bucket) = up(speaks).await;
    let place = bucket.store().unwrap();
    let progress = Progress::default();
    {
        let etcd = Etcd::random(200 << 20);
        let order = order("run-0");
        let taking = take(&etcd, &place, &NoLimit, &order, at(0), &progress);
        tokio::pin!(taking);
        let killed = loop {
            tokio::select! {
                ended = &mut taking => panic!("it ended before the server was killed: {ended:?}"),
                () = tokio::time::sleep(Duration::from_millis(5)) => {}
            }
            // Some parts have gone.
            if progress.now().1 > 60 << 20 {
                server.stop();
                break taking.await;
            }
        };
        let error = killed.unwrap_err();
        assert_eq!(error.reason(), Reason::StoreUnavailable, "{error}");
    }
    server.start();
    make_container(&server, speaks).await;
    assert!(place.list().await.unwrap().backups.is_empty());
    take(&Etcd::random(20 << 20), &place, &NoLimit, &order("run-1"), at(9), &Progress::default())
        .await
        .unwrap();
    assert_eq!(names(&place.list().await.unwrap()), ["run-1"]);
}

/// Carries some 30 MB/s per connection to this address. Returns its own, and what has gone up so far.
async fn slow_link(to: String) -> (String, Arc<AtomicU64>) {
    async fn carry(
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        carried: Option<Arc<AtomicU64>>,
    ) {
        let mut piece = vec![0; 64 << 10];
        while let Ok(read @ 1..) = from.read(&mut piece).await {
            tokio::time::sleep(Duration::from_millis(2)).await;
            if to.write_all(&piece[..read]).await.is_err() {
                break;
            }
            if let Some(carried) = &carried {
                carried.fetch_add(read as u64, Ordering::Relaxed);
            }
        }
        let _ = to.shutdown().await;
    }
    let (listener, up) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicU64::new(0)));
    let (own, carried) = (listener.local_addr().unwrap().to_string(), Arc::clone(&up));
    tokio::spawn(async move {
        while let Ok((here, _)) = listener.accept().await {
            let (from, to) =
                (here.into_split(), TcpStream::connect(&to).await.unwrap().into_split());
            tokio::spawn(carry(from.0, to.1, Some(Arc::clone(&carried))));
            tokio::spawn(carry(to.0, from.1, None));
        }
    });
    (own, up)
}

async fn a_slow_link_holds_back_the_stream_and_not_the_backup(speaks: Speaks) {
    /// Two parts on their way, one that fills, and what the kernel holds of them.
    const AHEAD: u64 = 48 << 20;
    let (server, bucket) = up(speaks).await;
    let address =
        server.endpoint().trim_start_matches("https://").split('/').next().unwrap().to_owned();
    let (link, gone) = slow_link(address.clone()).await;
    let place =
        Bucket { endpoint: server.endpoint().replace(&address, &link), ..bucket }.store().unwrap();
    let (etcd, order, progress) = (Etcd::random(100 << 20), order("run"), Progress::default());
    let taking = take(&etcd, &place, &NoLimit, &order, at(0), &progress);
    tokio::pin!(taking);
    let taken = loop {
        tokio::select! {
            taken = &mut taking => break taken.unwrap(),
            () = tokio::time::sleep(Duration::from_millis(5)) => {}
        }
        let (round, read, _) = progress.now();
        let gone = gone.load(Ordering::Relaxed);
        assert!(
            round != 1 || read < gone + AHEAD,
            "{read} bytes were read from etcd, and {gone} have gone"
        );
    };
    assert!(gone.load(Ordering::Relaxed) > 100 << 20, "it went another way");
    assert_eq!(names(&place.list().await.unwrap()), ["run"]);
    // With the digest that etcd puts behind it.
    assert_eq!(taken.manifest.db_bytes, (100 << 20) + 32);
}

async fn more_than_a_thousand_objects_are_listed(speaks: Speaks) {
    let (_server, bucket) = up(speaks).await;
    let place = bucket.store().unwrap();
    let ((objects, _), prefix) = bucket.objects().unwrap();
    let first = take(&Etcd::new(10), &place, &NoLimit, &order("run"), at(0), &Progress::default())
        .await
        .unwrap();
    let read = async |name: String| {
        objects.get(&prefix.clone().join(name)).await.unwrap().bytes().await.unwrap()
    };
    let (data, manifest) = (read(first.name.data()).await, read(first.name.manifest()).await);
    let manifest = String::from_utf8(manifest.to_vec()).unwrap();
    let copies = (1..=600_i64).flat_map(|n| {
        let name = Name { taken: at(n), id: format!("run-{n}") };
        let text = manifest.replace(&first.name.data(), &name.data());
        [(name.data(), data.clone()), (name.manifest(), text.into())]
    });
    let puts = futures::stream::iter(copies).map(|(name, content)| {
        let (objects, path) = (Arc::clone(&objects), prefix.clone().join(name));
        async move { objects.put(&path, content.into()).await }
    });
    puts.buffer_unordered(16).try_collect::<Vec<_>>().await.unwrap();
    let listed = place.list().await.unwrap();
    assert_eq!((listed.backups.len(), listed.damaged.len()), (601, 0));
    assert_eq!(listed.newest().unwrap().name.id, "run-600");
    let own = own();
    let whose = Whose { backup: "nightly", life: Some(&own) };
    assert_eq!(clear(&place, whose, Keep { count: 5, age: None }, None, at(700)).await.unwrap(), 5);
    assert_eq!(place.list().await.unwrap().backups.len(), 5);
}

async fn a_signed_url_opens_one_backup_for_a_while(speaks: Speaks) {
    let (server, bucket) = up(speaks).await;
    if speaks == Speaks::Google {
        return google_signs_for_its_own_host(&bucket).await;
    }
    let etcd = Etcd::random(20 << 20);
    let place = bucket.store().unwrap();
    let taken =
        take(&etcd, &place, &NoLimit, &order("run"), at(0), &Progress::default()).await.unwrap();
    let of = |file: &str| Bucket { path: format!("{}/{file}", bucket.path), ..bucket.clone() };
    let hour = Duration::from_secs(3600);
    let (manifest, url) = of(&taken.name.data()).signed(hour).await.unwrap();
    assert_eq!(manifest, taken.manifest);
    let ca = Some(server.ca.as_bytes());
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("plain.db");
    write_plain(fetch(&url, ca, None).await.unwrap(), "it", Some(manifest.into()), &out, &NoLimit)
        .await
        .unwrap();
    assert!(std::fs::read(&out).unwrap()[..etcd.db.len()] == etcd.db);

    // More than there is room for is not written, whatever was said of its size.
    let full = super::common::Full;
    let why = write_plain(
        fetch(&url, ca, None).await.unwrap(),
        "it",
        None,
        &dir.path().join("full.db"),
        &full,
    )
    .await
    .unwrap_err();
    assert!(why.contains("full") && std::fs::read_dir(dir.path()).unwrap().count() == 1, "{why}");

    // Another one, another signature, another CA, and one that is over.
    let denied = |url: String| async move { fetch(&url, ca, None).await.map(drop).unwrap_err() };
    let error = denied(url.replace(&taken.name.data(), &taken.name.manifest())).await;
    assert_eq!(error.reason(), Reason::StoreDenied, "{error}");
    let error = fetch(&url, None, None).await.map(drop).unwrap_err();
    assert_eq!(error.reason(), Reason::StoreUnavailable, "{error}");
    assert!(
        !error.to_string().contains("Signature") && !error.to_string().contains("sig="),
        "{error}"
    );
    let (_, short) = of(&taken.name.data()).signed(Duration::from_secs(1)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let error = denied(short).await;
    assert_eq!(error.reason(), Reason::StoreDenied, "{error}");
    for (file, reason) in [
        ("", Reason::StoreMissing),
        ("x.db", Reason::StoreMissing),
        (&taken.name.data().replace("run", "other"), Reason::StoreMissing),
    ] {
        let error = of(file).signed(hour).await.unwrap_err();
        assert_eq!(error.reason(), reason, "{file}: {error}");
    }
}

async fn google_signs_for_its_own_host(bucket: &Bucket) {
    let signed = async |bucket: Bucket| {
        bucket.signed(Duration::from_secs(60)).await.unwrap_err().to_string()
    };
    let why = signed(bucket.clone()).await;
    assert!(why.starts_with("gcs.endpoint") && why.contains("copy the backup"), "{why}");
    let own = Bucket { endpoint: String::new(), ca: None, ..bucket.clone() };
    let token = Provider::Google(Some(GoogleKey::Token(Hidden("token".into()))));
    let why = signed(Bucket { provider: token, ..own.clone() }).await;
    assert!(why.contains("credentials.json"), "{why}");
    let ((_, signer), path) = own.objects().unwrap();
    let url =
        signer.signed_url(reqwest::Method::GET, &path, Duration::from_secs(60)).await.unwrap();
    assert_eq!(url.host_str(), Some("storage.googleapis.com"));
    assert!(url.query().unwrap().contains("X-Goog-Signature="), "{url}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_has_no_backup_until_there_is_room() {
    let (server, bucket) = up(Speaks::S3).await;
    let disk = SmallDisk::mount(server.path("data").join(BUCKET), 30).unwrap();
    let place = bucket.store().unwrap();
    let etcd = Etcd::random(60 << 20);
    let error = take(&etcd, &place, &NoLimit, &order("run-0"), at(0), &Progress::default())
        .await
        .unwrap_err();
    println!("{}: {error}", error.reason().word());
    assert_eq!(error.reason(), Reason::NoRoom, "{error}");
    assert!(place.list().await.unwrap().backups.is_empty());
    disk.resize(300).unwrap();
    take(&etcd, &place, &NoLimit, &order("run-1"), at(9), &Progress::default()).await.unwrap();
    assert_eq!(names(&place.list().await.unwrap()), ["run-1"]);
}
