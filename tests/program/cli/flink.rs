//! Tests of `flink` and `--flink-home` that need no Java. `tests/run system/flink` has those against real Flink.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::json;
use tempfile::TempDir;

use super::run::{Run, program, run, run_alone, run_command, several};
use crate::scripted_server::Reply;

/// A directory that looks like a Flink installation, and like a Java runtime if `java` is its version.
fn installation(jar: &str, java: Option<&str>) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("lib")).unwrap();
    fs::write(folder.path().join("lib").join(jar), "").unwrap();
    if let Some(version) = java {
        let program = folder.path().join("bin/java");
        fs::create_dir(folder.path().join("bin")).unwrap();
        // A child writes the script: a file that this process had open could be busy when it is run.
        let text = format!("#!/bin/sh\necho 'openjdk version \"{version}\"' >&2\n");
        let mut writer = std::process::Command::new("sh");
        assert!(
            writer.args(["-c", r#"printf %s "$0" >"$1""#, &text]).arg(&program).status().unwrap().success()
        );
        fs::set_permissions(program, fs::Permissions::from_mode(0o755)).unwrap();
    }
    folder
}

async fn run_on(verb: &[&str], folder: &TempDir) -> Run {
    let mut command = program(verb);
    command.arg(folder.path()).env("JAVA_HOME", folder.path()).env("XDG_STATE_HOME", folder.path());
    run_command(command).await
}

#[tokio::test]
async fn an_unusable_flink_or_java_is_refused_with_the_cause() {
    for (jar, java, cause) in [
        ("other.jar", None, "is not a Flink installation"),
        ("flink-dist-2.30.1.jar", None, "holds Flink 2.30.1, but Slotkeeper supports Flink 1.20, 2.0, 2.1"),
        ("flink-dist-2.1.3.jar", None, "bin/java` does not run"),
        ("flink-dist_2.12-1.14.6.jar", None, "holds Flink 1.14.6"),
        ("flink-dist-2.4.0.jar", None, "bin/java` does not run"),
        ("flink-dist-1.20.5.jar", Some("1.8.0_402"), "needs Java 11 or later"),
        ("flink-dist-2.3.0.jar", Some("17.0.1"), "bin/javac` does not run; install a JDK"),
    ] {
        let folder = installation(jar, java);
        for verb in
            [&["flink", "install"][..], &["agent", "--flink-home"], &["dev", "--port", "0", "--flink-home"]]
        {
            let run = run_on(verb, &folder).await;
            assert!(run.assert_status(2).err.contains(cause), "{verb:?}: {}", run.err);
        }
    }
}

#[tokio::test]
async fn up_refuses_bad_names_and_options_before_it_asks_a_server() {
    for (arguments, cause) in [
        (&["a.b"][..], "a cluster name has 1 to 64"),
        (&["a", "-D", "no-value"], "an option is KEY=VALUE"),
        (&["a", "-Djobmanager.memory.process.size=2g"], "use `--jobmanager-memory`"),
        (&["a", "--jobmanagers", "3"], "1..=2"),
        (&["a", "--spare-taskmanagers", "65"], "0..=64"),
        (&["a", "--keep-for", "31d"], "at most 30 days"),
        (&["a", "-Dslotkeeper.keep-for=1s"], "use `--keep-for`"),
        (&["a", "--class", "Main"], "--jar"),
    ] {
        let run = run_alone(&[&["flink", "up"], arguments].concat()).await;
        assert!(run.assert_status(2).err.contains(cause), "{}", run.err);
    }
}

#[tokio::test]
async fn without_a_cluster_or_a_flink_agent_the_commands_say_what_is_missing() {
    let election = json!({"name": "flink.a", "leader": null, "term": 0, "lease_ms": 0, "revision": 1});
    let server = several(vec![
        ("GET /v1/jobs/flink.a.jobmanagers", Reply::problem(404, "unknown_job", false)),
        ("GET /v1/jobs/flink.a.taskmanagers", Reply::problem(404, "unknown_job", false)),
        ("GET /v1/jobs/flink.a.controller", Reply::problem(404, "unknown_job", false)),
        ("GET /v1/elections/flink.a", Reply::ok(election)),
        ("GET /v1/launchers", Reply::ok(json!({"items": [], "pools": 0, "flink_versions": []}))),
    ])
    .await;
    run(&server, &["flink", "up", "a"]).await.assert_status(1).assert_err(&[
        "error: no agent offers Flink",
        "hint: start `slotkeeper agent` or `slotkeeper dev` with `--flink-home DIR`, or put a pool with `--flink-version`",
    ]);
    let down = run(&server, &["flink", "down", "a"]).await;
    assert!(down.assert_status(1).err.contains("there is no Flink cluster `a`"), "{}", down.err);
}

#[tokio::test]
async fn apply_refuses_a_bad_file_with_its_line_and_field_before_it_asks_a_server() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("app.yaml");
    fs::write(folder.path().join("half.jar"), "PK").unwrap();
    fs::File::create(folder.path().join("huge")).unwrap().set_len(513 << 20).unwrap();
    for (rest, cause) in [
        ("paralelism: 2", "line 3: `paralelism`: unknown field"),
        ("parallelism: 0", "line 3: `parallelism`: must be between 1 and 32768"),
        ("taskmanager_memory: 2048", "give a unit"),
        ("flink_version: 2.3", "give the full version"),
        ("upgrade: latest", "line 3: `upgrade`: unknown variant"),
        ("sql: s3://b/a.sql", "line 3: `sql`: give only one of"),
        ("files: [absent]", "line 3: `files[0]`: "),
        ("files: [huge]", "at most 512 MiB"),
        ("files: [half.jar, ./half.jar]", "has another `half.jar`"),
        ("files: ['s3://b/key']", "give a path on this machine"),
        ("files: [/dev/null]", "it is no file or folder"),
        ("env_files:\n  KEY: absent", "line 4: `env_files.KEY`: "),
        ("env_files: {SLOTKEEPER_TOKEN: half.jar}", "only the agent sets"),
        ("env: {A: b}\nenv_files: {A: half.jar}", "`env` sets this variable too"),
        ("image: Not An Image", "line 3: `image`: "),
        ("image: flink\nflink_version: 2.3.0", "has its own version"),
        ("storage_dir: s\njars: [half.jar]", "is not a jar"),
        ("storage_dir: s\njars:\n- s3://b/c.jar\n- absent.jar", "line 6: `jars[1]`: "),
        ("storage_dir: ~/flink", "line 3: `storage_dir`: "),
        ("savepoints:\n  keep: 0", "line 4: `savepoints.keep`: must be between"),
        ("autoscale:\n  mode: on\n  min: 4\n  max: 2", "line 6: `autoscale.max`: must be between 4"),
        ("autoscale: {mode: on}\nconfig:\n  jobmanager.scheduler: default", "line 5: `config.jobmanager"),
        ("config:\n  a: 1\n  jobmanager.memory.process.size: 2g", "use `jobmanager_memory`"),
        ("config:\n  execution.savepoint.path: /a", "use `from_savepoint`"),
        ("slots: 2\nconfig: {taskmanager.numberOfTaskSlots: 3}", "`slots` sets this option too"),
        ("config:\n  execution:\n    savepoint.path: /a", "line 5: `config.execution.savepoint.path`: "),
        ("config:\n  a.b: 1\n  a:\n    b: 2", "`config.a.b`: it is given twice"),
        ("config:\n  a:", "line 4: `config.a`: it has no value"),
        ("config: a=b", "line 3: `config`: write each option as"),
        ("config: {execution.state-recovery.claim-mode: CLAIM}", "use `claim_mode`"),
        ("spare_taskmanagers: 65", "line 3: `spare_taskmanagers`: must be between 0 and 64"),
        ("spare_taskmanagers: 0\nconfig: {slotkeeper.spare-taskmanagers: 1}", "sets this option too"),
        ("commit: late", "line 3: `commit`: unknown variant"),
        ("placement:\n  labels: {a: b}", "line 4: `placement.labels`: unknown field"),
        ("placement:\n  spread: a b", "line 4: `placement.spread`: "),
        ("placement:\n  jobmanager_labels:\n    a b: c", "line 5: `placement.jobmanager_labels.a b`: "),
        ("placement: {taskmanager_labels: {flink.version: 2.3.0}}", "use `flink_version`"),
        ("placement: {taskmanager_labels: {a: \"b\\n\"}}", "without control characters"),
        (
            "placement: {taskmanager_labels: {a: b}}\nconfig: {slotkeeper.taskmanager.labels: 'c:d'}",
            "`placement.taskmanager_labels` sets this option too",
        ),
        ("claim_mode: own", "line 3: `claim_mode`: unknown variant"),
        ("restart:\n  stalled_after: 0s", "line 4: `restart.stalled_after`: must be between"),
        ("restart: {fail: true}", "`restart.fail`: unknown field"),
        ("checkpoint_max_age: 0s", "line 3: `checkpoint_max_age`: must be between"),
        ("autoscale: {mode: on, exclude: ['']}", "`autoscale.exclude`: give a vertex's id"),
        ("python_files: [lib]", "line 3: `python_files`: only a `python` program"),
        ("config:\nenv:\nargs:\nslots: 0", "line 6: `slots`"),
        ("env:\n  A-B: c", "line 4: `env.A-B`: "),
    ] {
        fs::write(&file, format!("name: a\njar: s3://b/a.jar\n{rest}\n")).unwrap();
        let run = run_alone(&["flink", "apply", file.to_str().unwrap()]).await;
        assert!(run.assert_status(2).err.contains(cause), "{rest}: {}", run.err);
    }
    assert!(!folder.path().join("s").exists());
}

const DEPLOYMENT: &str = "
kind: ConfigMap
metadata: {name: settings}
---
apiVersion: flink.apache.org/v1beta1
kind: FlinkDeployment
metadata: {name: orders, namespace: shop}
spec:
  image: orders:7
  flinkConfiguration:
    taskmanager.numberOfTaskSlots: 2
    high-availability: {type: kubernetes, storageDir: 's3://b/ha'}
    pipeline.name: 1.10
    job.autoscaler: {enabled: true, metrics.window: 3 min, stabilization.interval: 1m}
    job.autoscaler.scale-down.interval: '0'
    kubernetes.operator.job.restart.failed: 'false'
    kubernetes.operator.periodic.savepoint.interval: 0 0 * * *
  taskManager:
    replicas: 3
    resource: {memory: 2Gi, cpu: 1}
  podTemplate:
    spec:
      containers:
      - name: flink-main-container
        env:
        - {name: REGION, value: north}
        - {name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}
      - {name: shipper, image: logs}
  job:
    jarURI: s3://b/orders.jar
    args: [--day, 007]
    state: suspended
";

async fn convert(manifest: &str, options: &[&str]) -> Run {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("deployment.yaml");
    fs::write(&file, manifest).unwrap();
    run_alone(&[&["flink", "convert", file.to_str().unwrap()], options].concat()).await
}

#[tokio::test]
async fn convert_maps_a_flink_deployment_and_names_each_field_that_it_leaves_out() {
    let run = convert(DEPLOYMENT, &["--output", "json"]).await;
    let expected = json!({
        "name": "orders", "jar": "s3://b/orders.jar", "args": ["--day", "007"], "storage_dir": "s3://b/ha",
        "upgrade": "stateless", "suspended": true, "slots": 2, "parallelism": 6,
        "taskmanager_memory": "2048MiB",
        "restart": {"failed": false}, "autoscale": {"mode": "on", "window": "3m", "scale_down_after": "0s"},
        "config": {"pipeline.name": "1.10"}, "env": {"REGION": "north"},
    });
    assert_eq!(serde_json::from_str::<serde_json::Value>(&run.assert_status(0).out).unwrap(), expected);
    let named: Vec<_> = run.err.lines().filter_map(|line| line.split('`').nth(1)).collect();
    assert_eq!(
        named,
        [
            "spec.flinkConfiguration.high-availability.type",
            "spec.flinkConfiguration.job.autoscaler.stabilization.interval",
            "spec.flinkConfiguration.kubernetes.operator.periodic.savepoint.interval",
            "metadata.namespace",
            "spec.image",
            "spec.podTemplate.spec.containers[flink-main-container].env[PASSWORD].valueFrom",
            "spec.podTemplate.spec.containers[shipper]",
            "spec.taskManager.resource.cpu",
            "settings",
        ]
    );
    let yaml = convert(DEPLOYMENT, &[]).await;
    assert_eq!(serde_saphyr::from_str::<serde_json::Value>(&yaml.out).unwrap(), expected);
}

#[tokio::test]
async fn convert_refuses_what_is_no_application_with_the_cause() {
    for (from, to, cause) in [
        ("  job:", "  other:", "no FlinkDeployment with a `job`, only the ConfigMap `settings`"),
        ("name: orders", "name: or.ders", "`metadata.name`: a cluster name has"),
        ("state: suspended", "state: asleep", "`spec.job.state`: `asleep` is no valid value"),
        ("jarURI", "jarUri", "`spec.job.jarURI`: missing"),
        ("  image: orders:7", "  image: a\n  image: b", "line 10: "),
    ] {
        let run = convert(&DEPLOYMENT.replace(from, to), &[]).await;
        assert!(run.assert_status(2).err.contains(cause), "{to}: {}", run.err);
    }
}

#[tokio::test]
async fn convert_maps_node_selectors_a_topology_key_and_redundant_taskmanagers() {
    let manifest = "
kind: FlinkDeployment
metadata: {name: orders}
spec:
  job: {jarURI: 's3://b/orders.jar'}
  flinkConfiguration:
    slotmanager.redundant-taskmanager-num: 2
    kubernetes.jobmanager.node-selector: 'pool:steady'
  podTemplate:
    spec:
      nodeSelector: {pool: spot, generation: 1.10}
  taskManager:
    podTemplate:
      spec:
        nodeSelector: {disk: ssd}
        topologySpreadConstraints: [{topologyKey: kubernetes.io/hostname, maxSkew: 1}]
";
    let run = convert(manifest, &[]).await;
    let file: serde_json::Value = serde_saphyr::from_str(&run.assert_status(0).out).unwrap();
    let placement = json!({
        "spread": "machine",
        "jobmanager_labels": {"pool": "steady", "generation": "1.10"},
        "taskmanager_labels": {"pool": "spot", "generation": "1.10", "disk": "ssd"},
    });
    assert_eq!(file["placement"], placement);
    assert_eq!(file["spare_taskmanagers"], 2);
    assert!(!run.err.contains("no counterpart"), "{}", run.err);
}
