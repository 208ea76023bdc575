//! Queues, explanations and preemption through the command line, on a development cluster of 16 slots.

use serde_json::json;
use slotkeeper_testkit::dev::{ask, end, servers, start};
use slotkeeper_testkit::wait::until;

use super::dev_failover::{expect, status_of};

const TREE: &str = "queues:
  teams: {guaranteed: {slots: 16}}
  ads: {parent: teams, guaranteed: {slots: 4}}
  search: {parent: teams, guaranteed: {slots: 12}, weight: 3}
";

#[test]
fn a_queue_file_is_applied_whole_or_not_at_all() {
    let (dev, ready) = start(&["--task-managers", "1"]);
    let (servers, folder) = (servers(&ready), tempfile::tempdir().unwrap());
    let file = folder.path().join("queues.yaml");
    let apply = |text: &str, options: &str, status: i32, printed: &str| {
        std::fs::write(&file, text).unwrap();
        expect(&servers, &format!("queues apply {}{options}", file.display()), status, printed);
    };
    let count = || ask(&servers, &["queues", "list"]).as_array().unwrap().len();
    apply(&TREE.replace("12", "13"), "", 1, "guaranteed more than its 16");
    apply(&TREE.replace("weight", "wieght"), "", 2, "line 4");
    apply(TREE, " --dry-run", 0, "nothing was changed");
    assert_eq!(count(), 1);
    apply(TREE, "", 0, "queues changed: 3");
    apply(TREE, "", 0, "nothing to change");
    apply(&status_of(&servers, "queues list --output yaml").1, "", 0, "nothing to change");
    apply("delete: [serach]", "", 0, "no queue `serach`");
    apply(&TREE.replace("weight: 3", "weight: 2"), "", 0, "search  update  weight  3       2");

    expect(&servers, "queues set ads --ordering fair --pending-max 50", 0, "slots=4");
    let printed = status_of(&servers, "queues get ads --output yaml").1;
    std::fs::write(&file, printed).unwrap();
    expect(&servers, &format!("queues put ads --file {}", file.display()), 0, "fair");
    let ads = ask(&servers, &["queues", "set", "ads", "--pending-max", "none"]);
    assert_eq!((&ads["parent"], &ads["pending_max"]), (&json!("teams"), &json!(null)));
    expect(&servers, "queues put ads", 0, "no longer has parent teams");

    apply("queues: {ads: {}}", " --prune", 2, "Delete `search`, `teams`?");
    apply("queues: {ads: {}}", " --prune --yes", 0, "queues changed: 2");
    assert_eq!(count(), 2);
    end(dev);
}

#[test]
fn a_queue_gets_its_guarantee_back_across_a_leader_change() {
    let (dev, ready) = start(&[]);
    let (servers, folder) = (servers(&ready), tempfile::tempdir().unwrap());
    let file = folder.path().join("queues.yaml");
    std::fs::write(&file, TREE).unwrap();
    ask(&servers, &["queues", "apply", file.to_str().unwrap()]);
    let explain = |job: &str| ask(&servers, &["jobs", "explain", job, "--timeout", "60s"]);
    for queue in ["ads", "search"] {
        ask(&servers, &["jobs", "put", queue, "--queue", queue]);
    }
    ask(&servers, &["requirements", "put", "ads", "--name", "w", "--desired", "16", "--max-duration", "1h"]);
    until("ads has borrowed", || explain("ads")["held"] == 16);
    expect(&servers, "queues tree", 0, "400%");
    ask(&servers, &["requirements", "put", "search", "--name", "w", "--desired", "16"]);
    expect(&servers, "jobs explain search", 0, "16 required = 0 held + 16 missing");

    ask(&servers, &["settings", "set", "preemption=observe"]);
    until("victims are named", || explain("search")["would_preempt"] != json!([]));
    assert_eq!(explain("ads")["held"], 16);
    ask(&servers, &["settings", "set", "preemption=on", "preemption_grace=1s"]);
    ask(&servers, &["dev", "kill", "leader"]);
    until("search has its guarantee", || explain("search")["held"] == 12);
    assert_eq!(explain("ads")["held"], 4);
    ask(&servers, &["dev", "restart"]);
    end(dev);
}
