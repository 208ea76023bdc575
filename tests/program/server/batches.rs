//! Batches and ranked runs as real processes on a development cluster.

use std::fs;
use std::process::Output;

use serde_json::json;
use slotkeeper_testkit::counts::by_tier;
use slotkeeper_testkit::dev::{ask, end, servers, start};
use slotkeeper_testkit::process::{Running, slotkeeper};
use slotkeeper_testkit::wait::until;
use tempfile::TempDir;

use super::dev_failover::expect;

/// A cluster, and a directory that its tasks know as `$0`.
struct Site {
    dev: Running,
    servers: String,
    dir: TempDir,
}

impl Site {
    fn start(task_managers: &str) -> Self {
        Self::with_options(&["--task-managers", task_managers])
    }

    fn with_options(options: &[&str]) -> Self {
        let (dev, ready) = start(&[&["--launcher", "sh=sh -c", "--slots", "2"], options].concat());
        let site = Self { dev, servers: servers(&ready), dir: tempfile::tempdir().unwrap() };
        site.expect("settings set heartbeat_timeout=60s", 0, "");
        site
    }

    #[track_caller]
    fn expect(&self, line: &str, status: i32, text: &str) {
        expect(&self.servers, &format!("--timeout 120s {line}"), status, text);
    }

    #[track_caller]
    fn launch(&self, line: &str, script: &str, expected: i32) -> String {
        let mut command = slotkeeper(&["--servers", &self.servers, "--timeout", "120s"]);
        // Not every script reads the folder in `$0`.
        command.arg("--yes");
        command.current_dir(&self.dir).args(line.split(' ')).args(["--launcher", "sh", "--", script]);
        let Output { status, stderr, .. } = command.arg(self.dir.path()).output().unwrap();
        let said = String::from_utf8(stderr).unwrap();
        assert_eq!(status.code(), Some(expected), "{said}");
        said
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.dir.path().join(name), content).unwrap();
    }

    fn log(&self) -> Vec<String> {
        let text = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }
}

#[test]
fn each_task_runs_once_with_its_files_on_a_pool_across_a_leader_change() {
    let site = Site::start("0");
    site.expect("pools put a --provider local --max 2 --slots 2", 0, "");
    // The two files together exceed the limit by one byte.
    let bytes = by_tier(1 << 14, 1 << 20);
    site.write("data", (0..=255).cycle().take(bytes).collect::<Vec<u8>>());
    site.write("more", "1".repeat((1 << 20) + 1 - bytes));
    assert!(site.launch("submit all --file data --file more", "", 2).contains("shared storage"));
    let script = "[ \"$(cksum <data)\" = \"$(cksum <$0/data)\" ] || exit 9; echo $SLOTKEEPER_TASK_INDEX/$SLOTKEEPER_TASK_COUNT >>$0/log
        until [ $SLOTKEEPER_TASK_INDEX -lt 3 -o -e $0/go ]; do sleep 0.1; done";
    site.launch("submit all --tasks 10 --file data", script, 0);
    until("three tasks have ended, and four run", || site.log().len() == 7);
    site.expect("dev kill leader", 0, "");
    site.write("go", "");
    site.expect("wait job all --for completed", 0, "10 of 10 tasks succeeded");
    assert_eq!(site.log(), (0..10).map(|index| format!("{index}/10")).collect::<Vec<_>>());
    assert!(site.launch("submit all", "", 1).contains("jobs delete all"));
    end(site.dev);
}

#[test]
fn the_members_of_a_gang_find_each_other_and_restart_together() {
    let site = Site::start("2");
    let script = "echo $SLOTKEEPER_ATTEMPT $RANK/$WORLD_SIZE $LOCAL_RANK $MASTER_ADDR:$MASTER_PORT >>$0/log
        [ $SLOTKEEPER_ATTEMPT = 2 ] && exit; [ $RANK = 1 ] || exec sleep 600
        until [ $(wc -l <$0/log) = 3 ]; do sleep 0.1; done; echo broken >&2; exit 3";
    site.launch("submit gang --gang --tasks 3 --retries 1", script, 0);
    site.expect("wait job gang --for completed", 0, "3 of 3 tasks succeeded");
    site.expect("jobs get gang", 0, "status 3: broken");
    let log = site.log();
    let ports = [&log[0], &log[3]].map(|line| line.split_once(':').unwrap().1);
    let line =
        |number: usize| format!("{} {}/3 0 127.0.0.1:{}", number / 3 + 1, number % 3, ports[number / 3]);
    assert_eq!(log, (0..6).map(line).collect::<Vec<_>>());
    assert_ne!(ports[0], ports[1]);

    site.write("status", "7");
    let script = "[ $RANK$MASTER_PORT = 11234 ] || exec sleep 100; exit $(cat status)";
    let said = site.launch("run ranks --slots 2 --fail-fast --file status --env MASTER_PORT=1234", script, 7);
    assert!(said.contains("0 of 2 processes succeeded"), "{said}");
    end(site.dev);
}

#[test]
fn a_file_describes_a_batch_and_its_faults_are_named_with_their_line() {
    let site = Site::start("1");
    let submit = format!("submit --spec {}", site.dir.path().join("job.yaml").display());
    site.write("task.sh", "exit $SLOTKEEPER_TASK_INDEX");
    for (last, status, text) in
        [("task: 2", 2, "line 4"), ("tasks: 100001", 1, "line 4"), ("tasks: 2", 0, "submitted")]
    {
        site.write(
            "job.yaml",
            format!("name: two\nfiles: [task.sh]\nlaunch: {{launcher: sh, args: [sh task.sh]}}\n{last}\n"),
        );
        site.expect(&submit, status, text);
    }
    site.expect("wait job two --for completed", 1, "task 1, attempt 1, on `tm-1`: status 1");
    assert_eq!(
        ask(&site.servers, &["jobs", "tasks", "two", "--status", "failed"])[0]["cause"],
        json!("exit status 1")
    );
    site.expect("submit typo --launcher bash --tasks 100000", 0, "no launcher `bash`");
    site.expect("jobs cancel typo", 0, "100000 cancelled");
    site.expect("wait job typo --for completed", 1, "is cancelled");
    end(site.dev);
}

#[test]
fn neither_an_earlier_attempt_nor_a_run_passes_for_the_result_of_a_task() {
    let site = Site::with_options(&["--task-managers", "1", "--store", "off"]);
    let (copy, script) = (
        format!("cp job:out {}", site.dir.path().join("log").display()),
        "echo $SLOTKEEPER_ATTEMPT >out; [ $SLOTKEEPER_ATTEMPT = 2 ] || { echo started >$0/log; exec sleep 600; }",
    );
    site.launch("submit job --tasks 0 --priority 1", "", 1);
    site.launch("submit job --priority 2", script, 0);
    until("the first attempt runs", || site.log() == ["started"]);
    site.expect("pools put a --provider local --max 1 --idle-timeout 1h", 0, "");
    site.expect("task-managers drain tm-1 --deadline 1s --yes", 0, "");
    site.expect("wait job job --for completed", 0, "1 of 1");
    site.launch("run job", "echo wrong >out", 0);
    site.expect(&copy, 0, "");
    assert_eq!(site.log(), ["2"]);
    site.expect("pools set a --idle-timeout 1s", 0, "");
    until("the worker has gone", || {
        ask(&site.servers, &["--timeout", "120s", "pools", "workers"]) == json!([])
    });
    site.expect(&copy, 3, "only attempt 1");
    end(site.dev);
}
