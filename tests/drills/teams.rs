//! Two teams in nested queues: their machines, the tokens of their work, their elections, and the tutorial.

use serde_json::{Value, json};
use slotkeeper_testkit::wait::eventually;

use super::secured::{ADMIN, Secured};
use crate::cluster::SETTLE;
use crate::process::Running;
use crate::tutorial;

/// Puts the queues `red` and `blue` below `org`, and returns a token for each.
pub fn teams(secured: &Secured) -> [String; 2] {
    secured.run(ADMIN, "settings set heartbeat_timeout=10m");
    secured.run(ADMIN, "queues put org");
    ["red", "blue"].map(|team| {
        secured.run(ADMIN, &format!("queues put {team} --parent org"));
        secured.token(&format!("{team} --role tenant --queue {team}"))
    })
}

pub async fn replace_leader(secured: &mut Secured) -> usize {
    let leader = secured.cluster.leader().await;
    secured.cluster.kill(leader);
    secured.cluster.leader().await;
    secured.cluster.start_server(leader);
    secured.cluster.wait_until_ready(SETTLE).await;
    secured.cluster.leader().await
}

pub async fn agent(secured: &Secured, id: &str, config: &str) -> Running {
    let file = secured.files.join(format!("{id}.toml"));
    let work = secured.cluster.folder().join(id);
    std::fs::write(
        &file,
        format!("id = '{id}'\nslots = 4\nisolation = 'off'\nwork_dir = {work:?}\n{config}"),
    )
    .unwrap();
    let token = secured.token(&format!("{id} --role worker --task-manager {id}"));
    let agent = Running::start_heard(secured.command(&token, &format!("agent --config {}", file.display())));
    let line = format!("GET /v1/task-managers/{id}");
    eventually("the agent has registered", async || {
        secured.status(0, ADMIN, &line, &Value::Null).await == 200
    })
    .await;
    agent
}

/// The exit status of a command, and all that it prints.
fn typed(secured: &Secured, token: &str, line: &str) -> (Option<i32>, String) {
    let output = secured.command(token, line).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn work_runs_only_where_its_queue_may_and_has_a_token_until_it_ends() {
    let mut secured = Secured::start().await;
    let [red, blue] = teams(&secured);
    let launcher = "[launchers.red]\ncommand = ['sh', '-c']\nqueues = ['red']\ntoken = true";
    let _agent = agent(&secured, "tm", &format!("queues = ['org']\n{launcher}")).await;
    for (token, line) in
        [(ADMIN, "alloc outside --create-job"), (blue.as_str(), "run blue --launcher red -- true")]
    {
        let (status, said) = typed(&secured, token, line);
        assert!(status == Some(1) && said.contains("kept_for_queues"), "{said}");
    }
    for line in ["launchers", "queues tree"] {
        assert!(
            secured.run(&red, line).contains("red") && !secured.run(&blue, line).contains("red"),
            "{line}"
        );
    }

    let copy = secured.files.join("copy.token");
    let program = super::secured::PROGRAM;
    let script =
        format!("{program:?} jobs put child && cp $SLOTKEEPER_TOKEN_FILE {copy:?} && exec sleep 600");
    secured.run(&red, "jobs put red");
    let request = json!({"slots": 1, "launch": {"launcher": "red", "args": [script]}});
    let granted = secured.json(&red, "POST /v1/jobs/red/allocations", &request).await;
    eventually("the process has used its token", async || copy.metadata().is_ok_and(|file| file.len() > 0))
        .await;
    let own = std::fs::read_to_string(copy).unwrap();
    replace_leader(&mut secured).await;
    let child = secured.json(&own, "GET /v1/jobs/child", &Value::Null).await;
    assert_eq!((&child["queue"], &child["owner"]), (&json!("red"), &json!("red")));
    assert_eq!(secured.status(0, &own, "GET /v1/jobs/blue", &Value::Null).await, 404);

    let both = secured.token("both --role tenant --queue blue --queue red");
    let bound =
        json!({"candidate": "a", "lease": "1h", "allocation_id": granted["allocations"][0]["allocation_id"]});
    let named = json!({"candidate": "a", "lease": "1h", "queue": "red"});
    for (name, campaign, refusal) in [("bound", bound, 404), ("named", named, 403)] {
        let (write, read) =
            (format!("POST /v1/elections/{name}/campaign"), format!("GET /v1/elections/{name}"));
        assert_eq!(secured.status(0, &blue, &write, &campaign).await, refusal);
        assert_eq!(secured.status(0, &both, &write, &campaign).await, 200);
        assert_eq!(secured.status(0, &own, &read, &Value::Null).await, 200);
        assert_eq!(secured.status(0, &blue, &read, &Value::Null).await, 403);
    }
    secured.run(&red, "jobs delete red --yes");
    assert_eq!(secured.status(0, &own, "GET /v1/jobs/child", &Value::Null).await, 401);
    assert!((0..3).all(|server| !secured.cluster.log(server).contains(&own)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_in_a_nested_queue_follows_the_tutorial() {
    let mut secured = Secured::start().await;
    let [red, _] = teams(&secured);
    let page = tutorial::page(tutorial::TUTORIAL);
    let steps = tutorial::steps_of(&page);
    let mut agents = Vec::new();
    let mut killed = 0;
    let (_, fleet) = steps.iter().find(|(command, _)| command.ends_with("workers list")).unwrap();
    for row in fleet.lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>()) {
        let size = "total_profile = 'cpu=8,heap=16GiB,managed=4GiB'";
        let config = format!("{size}\nlabels = '{}'\n[launchers.sleep]\ncommand = ['sleep']", row[5]);
        agents.push(agent(&secured, row[0], &config).await);
    }
    for (command, expected) in steps {
        match command.trim_start_matches("slotkeeper ") {
            "dev kill leader" => {
                killed = secured.cluster.leader().await;
                secured.cluster.kill(killed);
            }
            "dev restart" => secured.cluster.start_server(killed),
            line => {
                // Machines are the operator's part.
                let is_of_machines = line.starts_with("workers ") || line.starts_with("wait worker ");
                let token = if is_of_machines { ADMIN } else { red.as_str() };
                let expected = expected.replace("default", "red").replace("127.0.0.1:", "127");
                // A token gives its jobs an owner.
                let expected = expected.replace("PENDING  CREATED", "PENDING  CREATED  OWNER  NAME");
                eventually(command, async || {
                    let (status, printed) = typed(&secured, token, line);
                    let is_right = status == Some(i32::from(expected.starts_with("error:")))
                        && tutorial::output_matches(&expected, &printed);
                    assert!(is_right || tutorial::REPEATED.contains(&command), "{command}:\n{printed}");
                    is_right
                })
                .await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_in_a_nested_queue_follows_the_batch_chapter() {
    const CHAPTER: &str = include_str!("../../docs/guides/batch.md");
    let store = tempfile::tempdir().unwrap();
    let mut secured = Secured::start_with(&["--store", store.path().to_str().unwrap()]).await;
    let ([red, blue], home) = (teams(&secured), tempfile::tempdir().unwrap());
    let config = "total_profile = 'cpu=4,heap=4GiB'\n[launchers.command]\nany_command = true";
    let _agent = agent(&secured, "tm", config).await;
    let (_, section) = CHAPTER.split_once("## A batch in a file").unwrap();
    let yaml = section.split_once("```yaml\n").unwrap().1.split_once("```").unwrap().0;
    std::fs::write(home.path().join("job.yaml"), yaml).unwrap();
    let last = (
        "slotkeeper submit --spec job.yaml && slotkeeper logs squares-2 --task 19 --follow",
        "...\nsquaring 19",
    );
    let first_job = tutorial::page(tutorial::FIRST_JOB);
    let steps = [&first_job, CHAPTER].into_iter().flat_map(tutorial::steps_of);
    for (line, expected) in steps.chain([last]) {
        if line.contains("wait job squares") {
            replace_leader(&mut secured).await;
        }
        let (tenant, script) =
            (secured.command(&red, "status"), format!("exec 2>&1; PATH=${{0%/*}}:$PATH; {line}"));
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &script, super::secured::PROGRAM]).current_dir(&home);
        let output =
            shell.envs(tenant.get_envs().filter_map(|(name, value)| Some((name, value?)))).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success() != expected.starts_with("error:")
                && tutorial::output_matches(expected, &printed),
            "{line}:\n{printed}"
        );
    }
    for line in ["jobs tasks squares", "jobs cancel squares", "logs squares"] {
        assert!(typed(&secured, &blue, line).1.contains("unknown_job"), "{line}");
    }
}
