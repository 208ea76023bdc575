//! The store and dependencies with TLS and tenants' tokens, across a leader change and a restore.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use slotkeeper_testkit::wait::until;

use super::attempts::restored_copy;
use super::output::fleet;
use super::secured::{PROGRAM, Secured};
use crate::launch_site::outcome;

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_folder_and_results_are_its_own_and_survive_a_leader_and_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let base = folder.path().display();
    let store = format!("{base}/store");
    let mut secured = Secured::start_with(&["--store", &store, "--store-size", "8MiB"]).await;
    let (mut agent, [red, blue]) = fleet(&secured);
    let submit = |secured: &Secured, token: &str, options: &str, script: &str| {
        let mut submit = secured.command(token, &format!("submit --launcher sh {options} --"));
        submit.arg(script).env("XDG_CACHE_HOME", folder.path().join("cache"));
        outcome(submit)
    };
    fs::create_dir(folder.path().join("p")).unwrap();
    fs::write(folder.path().join("p/secret"), "red").unwrap();
    let first = format!("first --dir {base}/p --hold --result copy");
    assert_eq!(submit(&secured, &red, &first, "cp secret copy").0, Some(0));
    assert_eq!(submit(&secured, &red, "second --after first", "echo second").0, Some(0));
    let (status, said) = submit(&secured, &blue, "--after first", "true");
    assert!(status == Some(1) && said.contains("first"), "{said}");

    let name_in = |kind: &str| {
        let entry = fs::read_dir(format!("{store}/queues/red/{kind}")).unwrap().next().unwrap();
        entry.unwrap().file_name().into_string().unwrap()
    };
    let chunk = format!("GET /v1/store/chunks/{}?queue=", name_in("chunks"));
    assert_eq!(secured.json(&red, &format!("{chunk}red"), &Value::Null).await["stored"], true);
    assert_eq!(secured.json(&blue, &format!("{chunk}blue"), &Value::Null).await["stored"], false);
    assert!(secured.status(0, &blue, &format!("{chunk}red"), &Value::Null).await >= 400);
    let by_chunk = json!({"chunk_ids": [name_in("chunks")]});
    assert!(secured.status(0, &blue, "POST /v1/store/dirs?queue=blue", &by_chunk).await >= 400);
    secured.run(&blue, "jobs put own");
    let by_dir = json!({"launch": {"launcher": "sh", "args": ["cat secret"]}, "dir_id": name_in("dirs")});
    let refusal = secured.json(&blue, "PUT /v1/jobs/own/batch", &by_dir).await;
    assert!(refusal["detail"].as_str().unwrap().contains("dir_id"), "{refusal}");

    let noise: Vec<u8> = (0..8_300_000).map(|_| rand::random()).collect();
    fs::create_dir(folder.path().join("large")).unwrap();
    fs::write(folder.path().join("large/noise"), noise).unwrap();
    let (status, said) = submit(&secured, &blue, &format!("--dir {base}/large"), "true");
    assert!(status == Some(1) && said.contains("its share"), "{said}");

    let leader = secured.cluster.leader().await;
    secured.cluster.kill(leader);
    secured.run(&red, "jobs resume first");
    secured.run(&red, "wait job first second");
    agent.signal(rustix::process::Signal::TERM);
    assert_eq!(agent.status(), Some(0));
    assert_eq!(secured.run(&red, "logs second"), "second");
    assert_eq!(outcome(secured.command(&blue, "logs second")).0, Some(1));

    let (restored, api) = restored_copy(&secured, &["--store", &store]);
    let at_copy = |line: &str| {
        let mut command = Command::new(PROGRAM);
        command.args(["--servers", &api, "--timeout", "60s"]).args(line.split(' '));
        let (status, said) = outcome(command);
        assert_eq!(status, Some(0), "{said}");
    };
    at_copy(&format!("cp first:copy {base}"));
    assert_eq!(fs::read_to_string(folder.path().join("copy")).unwrap(), "red");

    until("the copy has noticed the original", || restored.all_logs().contains("another cluster has used"));
    at_copy("jobs delete second --yes");
    // Each cluster writes its term every few seconds, and the copy looks for deleted jobs more often.
    for _ in 0..3 {
        let term = || fs::read(format!("{store}/term")).unwrap();
        let earlier = term();
        until("the other cluster has written", || term() != earlier);
    }
    assert_eq!(secured.run(&red, "logs second"), "second");
}
