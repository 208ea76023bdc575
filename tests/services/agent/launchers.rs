//! Launched processes: their input, their exit, their output, and that none is left behind.

use std::io::Write as _;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use slotkeeper::agent::{AgentEnd, AgentHandle, LaunchConfig, Launcher};
use slotkeeper::api::ids::Name;
use slotkeeper_testkit::launch_site::is_frozen;
use slotkeeper_testkit::wait::eventually;

use super::stage::{LEASE, Mood, Stage, allocation, id, running};

/// Longer than any test may take, so a process that ends was not killed by the end of its grace.
const ENDLESS: Duration = Duration::from_secs(3600);
/// Starts one child in a session of its own without a parent, and one without an environment. All ignore
/// SIGTERM.
const STUBBORN_TREE: &str = "trap '' TERM; (setsid sleep 300 & echo $! >> pids); env -i sleep 300 & echo $! >> pids; \
                             echo $$ >> pids; wait";

/// An agent with the launcher `sh`, which runs its first argument.
struct Machine {
    stage: Stage,
    agent: AgentHandle,
    dir: tempfile::TempDir,
}

fn script(number: u64, text: &str) -> Value {
    launched(number, json!({"launcher": "sh", "args": [text]}))
}

fn launched(number: u64, launch: Value) -> Value {
    let mut allocation = allocation(number, u32::try_from(number).unwrap());
    allocation["launch"] = launch;
    allocation
}

impl Machine {
    async fn with(allocations: Vec<Value>, stop_grace: Duration) -> Self {
        let stage = Stage::with(allocations).await;
        let dir = tempfile::tempdir().unwrap();
        let mut launcher = Launcher::new(["sh", "-c"]);
        launcher.env_allowed = vec!["APP_*".to_owned(), "SLOTKEEPER_*".to_owned()];
        launcher.env.insert("OWN".to_owned(), "own".to_owned());
        launcher.stop_grace = stop_grace;
        let mut launch = LaunchConfig::new(dir.path()).with(Name::new("sh").unwrap(), launcher);
        (launch.isolate, launch.output_file_bytes, launch.ended_kept) = (false, 4096, 2);
        let agent = stage.builder(stage.config()).launch(launch).start();
        Self { agent: agent.await.unwrap(), stage, dir }
    }

    fn path(&self, number: u64, name: &str) -> PathBuf {
        self.dir.path().join(id(number).to_string()).join(name)
    }

    fn read(&self, number: u64, name: &str) -> String {
        std::fs::read_to_string(self.path(number, name)).unwrap_or_default()
    }

    async fn exit(&self, number: u64) -> Value {
        eventually("the exit is reported", async || self.stage.exit(number).is_some()).await;
        self.stage.exit(number).unwrap()
    }

    async fn lose_the_lease(&self) {
        self.stage.change(|script| script.mood = Mood::NoLeader);
        self.stage.more_heartbeats(2).await;
        self.stage.clock.advance(LEASE);
    }

    /// The processes of `STUBBORN_TREE` in allocation 1, once all run.
    async fn tree(&self) -> Vec<String> {
        eventually("the tree runs", async || {
            self.read(1, "work/pids").lines().count() == 3 && running(&self.agent.view()) == 1
        })
        .await;
        let pids: Vec<String> = self.read(1, "work/pids").lines().map(str::to_owned).collect();
        assert_eq!(living(&pids), 3);
        pids
    }
}

fn living(pids: &[String]) -> usize {
    let is_alive = |pid: &&String| {
        std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    };
    pids.iter().filter(is_alive).count()
}

#[tokio::test]
async fn arguments_stay_data_and_the_environment_is_clean() {
    let args = ["printf '%s\\n' \"$@\" >&2; env", "name", "a b", "$HOME; *"];
    let launch = json!({"launcher": "sh", "args": args, "env": {"APP_MODE": "$x y"}});
    let machine = Machine::with(vec![launched(1, launch), allocation(2, 0)], ENDLESS).await;
    let exit = machine.exit(1).await;
    assert_eq!((&exit["code"], &exit["stderr_tail"]), (&json!(0), &json!("a b\n$HOME; *\n")));
    let environment = machine.read(1, "stdout.log");
    for line in ["APP_MODE=$x y", "OWN=own", "SLOTKEEPER_FENCING_TOKEN=1", "SLOTKEEPER_TASK_MANAGER_ID=tm-1"]
    {
        assert!(environment.lines().any(|seen| seen == line), "{line}: {environment}");
    }
    assert!(!environment.contains("CARGO_"), "{environment}");
    eventually("other work goes to the hooks", async || machine.stage.hooks.calls() == ["start 2"]).await;
    assert_eq!(machine.stage.server.asked()[0].body["launchers"], json!(["sh"]));
}

#[tokio::test]
async fn what_the_owner_has_not_allowed_does_not_start() {
    let launches = [
        (json!({"launcher": "other"}), "no launcher `other`"),
        (json!({"launcher": "sh", "env": {"LANG": "C"}}), "`LANG` is not in `env_allowed`"),
        (json!({"launcher": "sh", "env": {"SLOTKEEPER_JOB_ID": "x"}}), "is set by the agent"),
    ];
    let allocations = launches.iter().zip(1..).map(|((launch, _), number)| launched(number, launch.clone()));
    let machine = Machine::with(allocations.collect(), ENDLESS).await;
    for ((_, cause), number) in launches.iter().zip(1..) {
        eventually("the failure is reported", async || machine.stage.failure(number).is_some()).await;
        assert!(machine.stage.failure(number).unwrap().contains(cause), "{cause}");
        assert!(!machine.path(number, "").exists());
    }
}

#[tokio::test]
async fn an_exit_has_the_status_and_the_end_of_stderr_and_leaves_no_child() {
    let failing = script(1, "setsid sleep 300 & echo $! > pids; seq 20000 >&2; exit 3");
    let machine = Machine::with(vec![failing, script(2, "kill -9 $$")], ENDLESS).await;
    let exit = machine.exit(1).await;
    let tail = exit["stderr_tail"].as_str().unwrap();
    assert_eq!((&exit["code"], tail.len()), (&json!(3), 2048));
    assert!(tail.ends_with("19999\n20000\n"));
    assert_eq!(living(&[machine.read(1, "work/pids").trim().to_owned()]), 0);
    assert!(machine.read(1, "stderr.log").ends_with("20000\n"));
    assert_eq!(machine.read(1, "stderr.log.3").len(), 4096);
    assert!(!machine.path(1, "stderr.log.4").exists());
    assert_eq!(machine.exit(2).await["signal"], 9);
}

#[tokio::test]
async fn only_the_newest_directories_of_ended_allocations_are_kept() {
    let machine = Machine::with(vec![], ENDLESS).await;
    let foreign = machine.path(9, "notes");
    std::fs::create_dir_all(&foreign).unwrap();
    for number in 1..=3 {
        machine.stage.assign(vec![script(number, "true")]);
        machine.exit(number).await;
    }
    assert!(machine.path(1, "").exists(), "the cluster has ended only two allocations");
    machine.stage.assign(vec![]);
    eventually("the oldest is removed", async || !machine.path(1, "").exists()).await;
    assert!(machine.path(2, "").exists() && machine.path(3, "").exists() && foreign.exists());
}

#[tokio::test]
async fn a_stop_sends_sigterm_and_waits_for_the_whole_tree() {
    let child = "trap 'sleep 0.1; echo child >> log; exit' TERM; echo up >> log; sleep 300 & wait";
    let launch = json!({"launcher": "sh", "args": ["setsid sh -c \"$0\" & wait", child]});
    let machine = Machine::with(vec![launched(1, launch)], ENDLESS).await;
    eventually("it runs", async || machine.read(1, "work/log") == "up\n").await;
    machine.stage.assign(vec![]);
    eventually("it has ended", async || machine.path(1, "ended").exists()).await;
    assert_eq!(machine.read(1, "work/log"), "up\nchild\n");
    assert_eq!(machine.stage.exit(1), None);
}

#[tokio::test]
async fn a_tree_that_ignores_sigterm_is_killed_after_the_grace() {
    let machine = Machine::with(vec![script(1, STUBBORN_TREE)], Duration::from_millis(50)).await;
    let pids = machine.tree().await;
    assert_eq!(machine.agent.leave().await, AgentEnd::Left);
    assert_eq!(living(&pids), 0);
}

#[tokio::test]
async fn a_lost_lease_ends_the_grace() {
    let machine = Machine::with(vec![script(1, STUBBORN_TREE)], ENDLESS).await;
    let pids = machine.tree().await;
    machine.stage.assign(vec![]);
    eventually("it is stopping", async || running(&machine.agent.view()) == 0).await;
    machine.lose_the_lease().await;
    eventually("the tree is gone", async || living(&pids) == 0).await;
}

#[tokio::test]
async fn frozen_work_goes_on_if_it_is_still_listed_and_is_killed_after_frozen_max() {
    let machine = Machine::with(vec![script(1, STUBBORN_TREE)], ENDLESS).await;
    let pids = machine.tree().await;
    machine.lose_the_lease().await;
    eventually("the tree is frozen", async || pids.iter().all(|pid| is_frozen(pid))).await;

    machine.stage.change(|script| script.mood = Mood::Serving);
    eventually("the tree is thawed", async || !pids.iter().any(|pid| is_frozen(pid))).await;
    assert_eq!((living(&pids), machine.stage.failure(1)), (3, None));

    machine.lose_the_lease().await;
    machine.stage.clock.advance(Duration::from_secs(120));
    eventually("the tree is gone", async || living(&pids) == 0).await;
}

#[tokio::test]
async fn frozen_work_that_is_no_longer_listed_is_killed_and_never_thawed() {
    let machine = Machine::with(vec![script(1, STUBBORN_TREE)], ENDLESS).await;
    let pids = machine.tree().await;
    machine.lose_the_lease().await;
    eventually("the tree is frozen", async || pids.iter().all(|pid| is_frozen(pid))).await;

    // The answer that extends the lease is the first to withdraw the work.
    machine.stage.change(|script| {
        script.generation += 1;
        script.allocations.clear();
        script.mood = Mood::OnlyHeartbeats;
    });
    eventually("the freeze is over", async || machine.read(1, "stderr.log").ends_with('\n')).await;
    let told = machine.read(1, "stderr.log");
    assert!(told.contains("was then killed"), "agent: revoked work was thawed: {told}");
    eventually("the tree is gone", async || living(&pids) == 0).await;
}

#[tokio::test]
async fn a_displaced_or_dropped_agent_kills_its_processes() {
    let machine = Machine::with(vec![script(1, STUBBORN_TREE)], ENDLESS).await;
    let pids = machine.tree().await;
    machine.stage.change(|script| script.mood = Mood::Displaced);
    eventually("the tree is gone", async || living(&pids) == 0).await;

    let machine = Machine::with(vec![script(1, STUBBORN_TREE)], ENDLESS).await;
    let pids = machine.tree().await;
    drop(machine.agent);
    eventually("the tree is gone", async || living(&pids) == 0).await;
}

#[tokio::test]
async fn an_outdated_supervisor_is_refused_with_the_steps_to_take() {
    let dir = tempfile::tempdir().unwrap();
    let sockets = dir.path().join("supervisors");
    std::fs::create_dir(&sockets).unwrap();
    let listener = UnixListener::bind(sockets.join("0000000a")).unwrap();
    let supervisor = std::thread::spawn(move || {
        let (mut agent, _) = listener.accept().unwrap();
        writeln!(agent, "{}", json!({"version": 1, "takes_job_files": true, "running": []})).unwrap();
        std::io::read_to_string(agent).unwrap()
    });

    let stage = Stage::with(vec![]).await;
    let started = stage.builder(stage.config()).launch(LaunchConfig::new(dir.path())).start().await;

    let refusal = started.unwrap_err().to_string();
    assert!(refusal.contains("older than release 0.7.0") && refusal.contains("drain"), "{refusal}");
    assert_eq!(supervisor.join().unwrap(), "", "the agent leaves that supervisor's work alone");
    assert_eq!(stage.registrations(), 0);
}
