//! Pools of a secured cluster: real agents through a renewal of the CA, devices, and a restored copy.

use std::fs;
use std::sync::{Arc, Mutex};

use axum::Json;
use serde_json::{Value, json};
use slotkeeper_testkit::wait::eventually;

use super::secured::{ADMIN, PROGRAM, Secured, environment, make_files};
use crate::cluster::SETTLE;
use crate::yarn_double;

fn start_with_providers(secured: &mut Secured, number: usize) {
    let config = format!("CONFIG={}/server.toml", secured.files.display());
    secured.cluster.run_under(number, &environment(&secured.files, number, &[&config]));
    secured.cluster.start_server(number);
}

fn restart(secured: &mut Secured) {
    (0..3).for_each(|number| secured.cluster.kill(number));
    (0..3).for_each(|number| start_with_providers(secured, number));
}

async fn configure(secured: &mut Secured, providers: &str) {
    fs::write(secured.files.join("server.toml"), providers).unwrap();
    restart(secured);
    secured.cluster.wait_until_ready(SETTLE).await;
}

fn refusal(secured: &Secured, line: &str) -> String {
    let output = secured.command(ADMIN, line).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{line}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_start_with_a_large_bundle_follow_a_new_ca_and_share_no_device() {
    let (mut secured, (yarn, _double)) = (Secured::start().await, yarn_double::active().await);
    let (files, renewed) = (secured.files.clone(), make_files(&secured.cluster, "renewed"));
    let others = (0..300).map(|_| slotkeeper_base::tls::issue::authority("other", 1).unwrap().certificate);
    let bundle = fs::read_to_string(files.join("ca.pem")).unwrap() + &others.collect::<String>();
    fs::write(files.join("ca.pem"), &bundle).unwrap();
    let dir = files.display();
    // `timeout` ends the agents of a failed test.
    let agent =
        format!("timeout 300 {PROGRAM} agent --isolation off --refresh-ca 1s >>{dir}/agents.log 2>&1");
    let providers = format!(
        "[providers.local]\nkind = 'process'\nwork_dir = '{dir}/local'\ncommand = ['sh', '-c', 'exec {agent}']\n\
         [providers.yarn]\nkind = 'yarn'\nuser = 'u'\nurls = ['{yarn}']\ncommand = '{agent}'\n\
         env = {{SLOTKEEPER_WORK_DIR = '{dir}/yarn'}}"
    );
    configure(&mut secured, &providers).await;
    secured.run(ADMIN, "settings set heartbeat_timeout=5min");
    assert!(
        refusal(&secured, "pools put a --provider local --max 2 --device gpu=0")
            .contains("share one machine")
    );
    secured.run(ADMIN, "pools put a --provider local --min 1 --max 1 --device gpu=0");
    secured.run(ADMIN, "pools put b --provider yarn --min 1 --max 2 --device gpu=0");
    eventually("both run", async || secured.run(ADMIN, "pools workers").matches("running").count() == 2)
        .await;
    secured.run(ADMIN, "pools put c --provider local --min 1 --max 1 --device gpu=1,0");
    eventually("the device is taken", async || {
        secured.run(ADMIN, "pools get c").contains("gpu=0 belongs to worker-")
    })
    .await;
    assert!(!secured.run(ADMIN, "pools set c --no-devices --min 0 --max 0").contains("gpu:"));

    fs::write(files.join("both.pem"), bundle + &fs::read_to_string(renewed.join("ca.pem")).unwrap()).unwrap();
    fs::rename(files.join("both.pem"), files.join("ca.pem")).unwrap();
    let log = || fs::read_to_string(files.join("agents.log")).unwrap();
    eventually("both have the new CA", async || log().matches("new CAs are in use").count() >= 2).await;
    for file in fs::read_dir(renewed).unwrap().map(Result::unwrap) {
        fs::rename(file.path(), files.join(file.file_name())).unwrap();
    }
    restart(&mut secured);
    let granted = secured.run(ADMIN, "alloc job --create-job --slots 2 --wait 60s -o json");
    let granted: Value = serde_json::from_str(&granted).unwrap();
    let short_ids =
        [0, 1].map(|index| &granted["allocations"][index]["allocation_id"].as_str().unwrap()[30..]);
    for id in short_ids {
        secured.run(ADMIN, &format!("wait allocation {id}"));
    }
    secured.run(ADMIN, "jobs delete job --yes");
    secured.run(ADMIN, &format!("wait allocation {} --for ended", short_ids[0]));
    for pool in ["a", "b"] {
        secured.run(ADMIN, &format!("pools delete {pool} --yes"));
    }
    let header = "worker_id,task_manager_id,cause,pool,requested_at,state";
    eventually("no worker is left", async || secured.run(ADMIN, "pools workers -o csv") == header).await;
}

/// The workers of a webhook, which never register, and how often it has listed any.
#[derive(Default)]
struct Cloud {
    workers: serde_json::Map<String, Value>,
    lists: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vanished_worker_is_replaced_and_a_restored_copy_ends_none_until_it_is_resumed() {
    let (mut secured, cloud) = (Secured::start().await, Arc::new(Mutex::new(Cloud::default())));
    let shared = cloud.clone();
    let answer = async move |Json(call): Json<Value>| {
        let mut cloud = shared.lock().unwrap();
        match (call["worker"]["worker_id"].as_str(), call["worker_id"].as_str()) {
            (Some(started), _) => drop(cloud.workers.insert(started.to_owned(), json!({"state": "alive"}))),
            (_, Some(stopped)) => drop(cloud.workers.remove(stopped)),
            _ => cloud.lists += usize::from(!cloud.workers.is_empty()),
        }
        Json(json!({"workers": cloud.workers}))
    };
    let (url, dir) =
        (yarn_double::serve(axum::Router::new().fallback(answer)).await, secured.files.display().to_string());
    configure(
        &mut secured,
        &format!("[providers.x]\nkind = 'webhook'\nurl = '{url}'\nsecret_file = '{dir}/admin.token'"),
    )
    .await;
    let workers = || cloud.lock().unwrap().workers.clone();
    secured.run(ADMIN, "pools put p --provider x --max 1");
    secured.run(ADMIN, &format!("backup {dir}/backup"));
    secured.run(ADMIN, "pools set p --min 1");
    eventually("the worker is listed", async || cloud.lock().unwrap().lists > 0).await;
    cloud.lock().unwrap().workers.clear();
    eventually("the worker is replaced", async || !workers().is_empty()).await;
    assert!(secured.run(ADMIN, "pools get p").contains("removed from its provider"));

    (0..3).for_each(|number| secured.cluster.kill(number));
    let (original, copy) = (workers(), secured.cluster.reserve());
    let ((api, peer), data) = (secured.cluster.addresses(copy), secured.cluster.data_dir(copy).display());
    secured
        .run(ADMIN, &format!("restore {dir}/backup --data-dir {data} --api-addr {api} --peer-addr {peer}"));
    start_with_providers(&mut secured, copy);
    secured.run(ADMIN, "jobs put job");
    secured.run(ADMIN, "requirements put job --name w --desired 1");
    assert!(secured.run(ADMIN, "jobs explain job").contains("pool `p` is paused"));
    assert!(secured.run(ADMIN, &format!("status --servers {api}")).contains("ALARM pools_paused"));
    for line in ["pools set p --max 2", "pools delete p --yes"] {
        assert!(refusal(&secured, line).contains("pools resume"));
    }
    assert_eq!(workers(), original);
    secured.run(ADMIN, "pools resume --yes");
    eventually("the copy has replaced the orphan", async || workers().len() == 1 && workers() != original)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operator_learns_of_a_missing_work_user_before_a_worker_starts() {
    let mut secured = Secured::start().await;
    let provider = |more: &str| {
        format!(
            "[providers.engine]\nkind = 'docker'\nhost = 'unix:///nonexistent'\nimage = 'slotkeeper'\n\
             env = {{SLOTKEEPER_ALLOW_COMMANDS = 'true'{more}}}"
        )
    };
    configure(&mut secured, &provider(", SLOTKEEPER_WORK_USER = '10001:10001'")).await;
    secured.run(ADMIN, "pools put earlier --provider engine --max 1");
    assert!(!secured.run(ADMIN, "status").contains("pool_needs_work_user"));

    configure(&mut secured, &provider("")).await;
    assert!(refusal(&secured, "pools put later --provider engine --max 1").contains("SLOTKEEPER_WORK_USER"));
    eventually("the alarm names the pool", async || {
        secured.run(ADMIN, "status").contains("new workers of pool `earlier` will not start")
    })
    .await;
}
