//! The provider `kubernetes` on a real API server, scheduler and kubelet, with only the rights that the
//! manual lists.

use std::fs;

use serde_json::{Value, json};
use slotkeeper::provider::InstanceState;

use crate::providers::bench::{Bench, assert_mentions, until};
use crate::{image, output};

const TEMPLATE: &str = "
metadata:
  labels: {team: streams}
spec:
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms:
          - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node1]}]
  volumes: [{name: events, hostPath: {path: FOLDER}}]
  containers:
    - name: worker
      imagePullPolicy: Never
      volumeMounts: [{name: events, mountPath: FOLDER}]
      env: [{name: TEXT, value: replaced}]
      resources: {limits: {cpu: 1, ephemeral-storage: 10Mi}, requests: {cpu: 10m}}
";

fn kubectl(bench: &Bench, line: &str) -> String {
    output("kubectl", &Vec::from_iter(["--namespace", &bench.cluster].into_iter().chain(line.split(' '))))
}

/// With a namespace of its own.
async fn bench() -> Bench {
    let mut bench = Bench::new("kubernetes", |folder, script| {
        let template = folder.join("pod.yaml");
        fs::write(&template, TEMPLATE.replace("FOLDER", folder.to_str().unwrap())).unwrap();
        let kubeconfig =
            std::env::var("KUBECONFIG").expect("start these tests with tests/run system/providers");
        json!({"image": image(), "command": ["sh", script], "pod_template": template, "kubeconfig": kubeconfig, "context": "provider"})
    });
    bench.keys["namespace"] = json!(bench.cluster);
    kubectl(&bench, &format!("create namespace {}", bench.cluster));
    kubectl(&bench, "create role workers --resource=pods --verb=create,get,list,delete");
    kubectl(&bench, "create rolebinding workers --role=workers --user=provider");
    kubectl(&bench, "wait --for=create serviceaccount/default --timeout=90s");
    until(async || bench.provider().list(&bench.cluster).await, Result::is_ok).await.unwrap();
    bench
}

fn edit_template(bench: &Bench, from: &str, to: &str) {
    let path = bench.path("pod.yaml");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace(from, to)).unwrap();
}

crate::providers::contract::suite!((bench().await, ()));

#[tokio::test]
async fn the_pod_keeps_its_template_and_gets_the_resources_and_its_address() {
    let mut bench = bench().await;
    bench.keys["env"] = json!({"BEFORE": r#"TEXT="$TEXT $SLOTKEEPER_ADDRESS""#});
    let mut worker = bench.worker(1);
    (worker.cpu_millis, worker.memory_bytes) = (250, 32 << 20);
    worker.extended_resources.insert("licences".to_owned(), 1);
    worker.env.insert("TEXT".to_owned(), "$(SLOTKEEPER_ID) $$".to_owned());
    let event = bench.run(&worker).await;

    let read = async || {
        serde_json::from_str(&kubectl(&bench, &format!("get pod {} -o json", worker.worker_id))).unwrap()
    };
    let pod: Value = until(read, |pod: &Value| pod["status"]["podIP"].is_string()).await;
    assert_eq!(
        event,
        format!("started with $(SLOTKEEPER_ID) $$ {}", pod["status"]["podIP"].as_str().unwrap())
    );
    let amounts = json!({"cpu": "250m", "memory": "33554432", "ephemeral-storage": "10Mi"});
    assert_eq!(pod["spec"]["containers"][0]["resources"], json!({"requests": amounts, "limits": amounts}));
    assert_mentions(&pod["spec"]["affinity"], &["node1"]);
    assert_eq!(pod["metadata"]["labels"], json!({"team": "streams", "slotkeeper/cluster": bench.cluster}));
    assert_mentions(
        bench.provider().start(&bench.other_cluster, &worker).await.unwrap_err(),
        &["AlreadyExists"],
    );
    bench.stop_all().await;
}

#[tokio::test]
async fn a_worker_above_its_memory_is_oom_killed_although_another_container_runs_on() {
    let mut bench = bench().await;
    let sidecar = format!("containers:\n    - {{name: side, image: '{}', command: [sleep, '60']}}", image());
    edit_template(&bench, "containers:", &sidecar);
    bench.keys["env"] = json!({"BEFORE": "exec tail /dev/zero"});
    let mut worker = bench.worker(1);
    worker.memory_bytes = 32 << 20;
    bench.provider().start(&bench.cluster, &worker).await.unwrap();
    assert_mentions(bench.failure(&worker).await, &["OOMKilled", "exit code 137"]);
    bench.stop_all().await;
}

#[tokio::test]
async fn a_worker_that_fits_no_node_is_blocked() {
    let (bench, is_blocked) =
        (bench().await, |state: &InstanceState| matches!(state, InstanceState::Blocked(_)));
    let mut worker = bench.worker(1);
    worker.extended_resources.insert("nvidia.com/gpu".to_owned(), 1);
    bench.provider().start(&bench.cluster, &worker).await.unwrap();
    let state = until(async || bench.list().await[&worker.worker_id].clone(), is_blocked).await;
    assert_mentions(format!("{state:?}"), &["Unschedulable", "Insufficient nvidia.com/gpu"]);
    bench.stop_all().await;
}

#[tokio::test]
async fn a_missing_image_and_a_misspelt_template_are_reported() {
    let mut bench = bench().await;
    bench.keys["image"] = json!("localhost/missing:1");
    bench.provider().start(&bench.cluster, &bench.worker(1)).await.unwrap();
    assert_mentions(bench.failure(&bench.worker(1)).await, &["ErrImageNeverPull", "localhost/missing:1"]);

    edit_template(&bench, "affinity:", "afinity:");
    let error = bench.provider().start(&bench.cluster, &bench.worker(2)).await.unwrap_err();
    assert_mentions(error, &["unknown field", "spec.afinity"]);
    bench.stop_all().await;
}

#[tokio::test]
async fn a_full_quota_refuses_a_new_worker_but_not_a_repeated_start() {
    let bench = bench().await;
    kubectl(&bench, "create quota one --hard=pods=1");
    let start = async |number| bench.provider().start(&bench.cluster, &bench.worker(number)).await;
    // Kubernetes refuses all pods until it has counted those that exist.
    kubectl(&bench, "wait --for=jsonpath={.status.used.pods}=0 quota/one --timeout=90s");
    until(async || start(1).await, Result::is_ok).await.unwrap();
    kubectl(&bench, "wait --for=jsonpath={.status.used.pods}=1 quota/one --timeout=90s");
    assert_mentions(start(2).await.unwrap_err(), &["Forbidden", "exceeded quota"]);
    assert_eq!(start(1).await, Ok(()));
    bench.stop_all().await;
}

#[tokio::test]
async fn missing_rights_are_named_and_the_output_of_a_credential_plugin_is_not_shown() {
    let mut bench = bench().await;
    bench.keys["namespace"] = json!("default");
    assert_mentions(bench.provider().list(&bench.cluster).await.unwrap_err(), &["Forbidden", "cannot list"]);

    let mut config: Value = serde_json::from_str(&kubectl(&bench, "config view --flatten -o json")).unwrap();
    let plugin = json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "sh", "args": ["-c", "echo hidden-token; exit 1"]});
    config["users"] = json!([{"name": "provider", "user": {"exec": plugin}}]);
    fs::write(bench.path("kubeconfig"), config.to_string()).unwrap();
    bench.keys["kubeconfig"] = json!(bench.path("kubeconfig"));
    let error = bench.provider().list(&bench.cluster).await.unwrap_err().0;
    assert!(error.contains("credentials") && !error.contains("hidden-token"), "{error}");
}
