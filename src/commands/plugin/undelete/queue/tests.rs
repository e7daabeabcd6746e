use std::sync::{Arc, Mutex};

use etcd_operator_undo::Resource;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::*;

/// What a fake API server has been sent. A real one cannot tell which requests overlap.
#[derive(Default)]
struct Requests {
    created: Vec<Value>,
    has_refused: bool,
    patches: usize,
    in_flight: usize,
    most_in_flight: usize,
}

/// Creates the objects, and interrupts that when the API server gets the creation with this number.
async fn create(plan: &[Step], interrupt_at: Option<usize>) -> (Outcome, Requests) {
    let requests = Arc::new(Mutex::new(Requests::default()));
    let signal = Arc::new(Notify::new());
    let server_requests = requests.clone();
    let server_signal = signal.clone();
    let api = move |method: Method, body: String| async move {
        let mut object: Value = serde_json::from_str(&body).unwrap();
        if method == Method::PATCH {
            server_requests.lock().unwrap().patches += 1;
            return (StatusCode::OK, object.to_string());
        }
        {
            let mut seen = server_requests.lock().unwrap();
            if object["metadata"]["name"] == "refused-once" && !seen.has_refused {
                seen.has_refused = true;
                let status = json!({"kind": "Status", "status": "Failure", "code": 404});
                return (StatusCode::NOT_FOUND, status.to_string());
            }
            seen.created.push(object.clone());
            seen.in_flight += 1;
            seen.most_in_flight = seen.most_in_flight.max(seen.in_flight);
            if interrupt_at == Some(seen.created.len()) {
                server_signal.notify_one();
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        server_requests.lock().unwrap().in_flight -= 1;
        let name = object["metadata"]["name"].as_str().unwrap();
        object["metadata"]["uid"] = format!("new-{name}").into();
        object["metadata"]["managedFields"] = json!([]);
        (StatusCode::CREATED, object.to_string())
    };
    etcd_operator_tls::install_provider();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(api)).into_future());
    let client = crate::session::tests::session(&url).await.client();
    let outcome = create_all(&client, plan, "", signal.notified()).await;
    (outcome, std::mem::take(&mut *requests.lock().unwrap()))
}

fn config_maps(count: usize) -> Vec<Step> {
    let resource = Resource {
        plural: "configmaps".into(),
        kind: "ConfigMap".into(),
        is_namespaced: true,
        ..Resource::default()
    };
    let step = |number| {
        let value = json!({
            "apiVersion": "v1",
            "metadata": {
                "namespace": "shop",
                "name": format!("c{number}"),
                "uid": format!("old-c{number}"),
                "managedFields": [{"manager": "helm"}],
            },
        });
        let object = Object { resource: resource.clone(), value, is_named: true, revision: 1 };
        Step { object, action: Action::Create }
    };
    (0..count).map(step).collect()
}

#[tokio::test]
async fn objects_of_a_kind_are_created_together_and_a_dependent_after_its_owner() {
    let mut plan = config_maps(60);
    plan[5].object.value["metadata"]["ownerReferences"] = json!([{"uid": "old-c4"}]);
    let (outcome, requests) = create(&plan, None).await;
    assert_eq!((outcome.created, outcome.failed), (60, 0));
    assert!((2..=CONCURRENT_WRITES).contains(&requests.most_in_flight));
    let dependent = requests.created.iter().find(|object| object["metadata"]["name"] == "c5");
    assert_eq!(dependent.unwrap()["metadata"]["ownerReferences"], json!([{"uid": "new-c4"}]));
}

#[tokio::test]
async fn a_signal_lets_the_objects_in_flight_be_completed_and_starts_no_other() {
    let (outcome, requests) = create(&config_maps(60), Some(2)).await;
    let started = 1 + CONCURRENT_WRITES;
    assert!(outcome.is_interrupted);
    assert_eq!((requests.created.len(), requests.patches), (started, started));
    assert_eq!((outcome.created, outcome.failed), (started, 60 - started));
}

#[tokio::test]
async fn an_object_that_is_refused_in_a_batch_still_precedes_the_next_kind() {
    let mut plan = config_maps(30);
    plan[3].object.value["metadata"]["name"] = "refused-once".into();
    plan[29].object.resource.kind = "Pod".into();
    plan[29].object.resource.plural = "pods".into();
    let (outcome, requests) = create(&plan, None).await;
    assert!(requests.has_refused);
    assert_eq!((outcome.created, outcome.failed), (30, 0));
    assert_eq!(requests.created[29]["metadata"]["name"], "c29");
}
