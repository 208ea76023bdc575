//! `slotkeeper run`, `allocations` and an agent with a configuration file, against a real cluster.

use rustix::process::Signal;
use serde_json::json;
use slotkeeper_testkit::process::slotkeeper;
use slotkeeper_testkit::wait::until;

use crate::launch_site::{Owned, Site, is_alive, outcome};

const KEYS: &str = "slots = 2\nisolation = 'off'";

fn printed(site: &Site, arguments: &[&str]) -> String {
    String::from_utf8(site.cli(arguments).output().unwrap().stdout).unwrap()
}

#[test]
fn run_exits_with_the_status_of_the_process_and_the_cluster_keeps_it() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    assert_eq!(outcome(site.run(&["--slots", "2"], "echo $SLOTKEEPER_SLOT_INDEX >> $OUT")).0, Some(0));
    assert_eq!(site.lines(2).iter().map(|line| line.parse::<u32>().unwrap()).sum::<u32>(), 1);
    assert_eq!(outcome(site.run(&[], "kill -9 $$")).0, Some(137));

    let (status, said) = outcome(site.run(&[], "printf 'no \\033[2Jinput\\n' >&2; exit 7"));
    assert_eq!(status, Some(7));
    assert!(said.contains("ended with status 7\nno ?[2Jinput\n"), "{said}");
    let ended = site.ask(&["allocations", "list", "--state", "ended", "--job", "job"]);
    assert_eq!((ended.as_array().unwrap().len(), &ended[0]["exit"]["code"]), (4, &json!(7)));
    let shown = printed(&site, &["allocations", "get", ended[0]["allocation_id"].as_str().unwrap()]);
    assert!(shown.contains("status 7") && shown.ends_with("End of stderr:\nno ?[2Jinput\n"), "{shown}");

    let (status, said) = outcome(site.cli(&["run", "job", "--launcher", "missing"]));
    assert!(status == Some(1) && said.contains("no TaskManager has this launcher"), "{said}");
    let (status, said) = outcome(site.run(&["--profile", "cpu=100"], "true"));
    assert!(status == Some(1) && said.contains("is large enough"), "{said}");
    let declare = ["requirements", "put", "job", "--name", "w", "--desired", "1"];
    site.ask(&[&declare[..], &["--launcher", "sh", "--", "sleep 300"]].concat());
    until("the slot is granted", || {
        site.ask(&["requirements", "get", "job"])["requirements"][0]["granted"] == 1
    });
    let (status, said) = outcome(site.cli(&declare));
    assert!(status == Some(2) && said.contains("End its 1 slots at once?"), "{said}");
    site.ask(&["requirements", "clear", "job", "--yes"]);
    let (status, said) = outcome(site.run(&["--env", "LANG=C"], "true"));
    assert!(status == Some(1) && said.contains("`LANG` is not in `env_allowed`"), "{said}");
}

#[test]
fn a_rolling_edit_asks_nothing_and_wait_follows_it_to_its_end_or_its_halt() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    let declare = |ready_after: &str, script: &str| {
        let line = ["requirements", "put", "web", "--name", "w", "--desired", "1", "--launcher", "sh"];
        site.ask(&[&line[..], &["--ready-after", ready_after, "--", script]].concat());
        outcome(site.cli(&["wait", "job", "web"]))
    };
    let scripts = || {
        let held = site.ask(&["allocations", "list", "--job", "web"]);
        held.as_array().unwrap().iter().map(|slot| slot["launch"]["args"][0].clone()).collect::<Vec<_>>()
    };

    site.ask(&["jobs", "put", "web"]);
    for script in ["exec sleep 300", "exec sleep 301"] {
        assert_eq!((declare("500ms", script).0, scripts()), (Some(0), vec![json!(script)]));
    }

    let (status, said) = declare("1m", "echo no model >&2; exit 3");
    assert!(status == Some(1) && said.contains("status 3") && said.contains("no model"), "{said}");
    assert_eq!(scripts()[0], "exec sleep 301");
    assert!(printed(&site, &["status"]).contains("update_failed: job `web`"));
}

#[test]
fn a_service_gets_its_input_files_and_without_a_port_must_outlive_its_start() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    let file = site.path("greeting");
    let submit = |script: &str| {
        let service =
            ["submit", "web", "--replicas", "1", "--ready-after", "0s", "--launcher", "sh", "--wait"];
        outcome(site.cli(&[&service[..], &["--file", file.to_str().unwrap(), "--", script]].concat()))
    };

    std::fs::write(&file, "hello").unwrap();
    let (status, said) = submit("exit 3");
    assert!(status == Some(1) && said.contains("status 3"), "{said}");

    for text in ["first", "second"] {
        std::fs::write(&file, text).unwrap();
        assert_eq!(submit("cat greeting; exec sleep 300").0, Some(0));
        assert_eq!(printed(&site, &["logs", "web", "--task", "0"]).trim(), text);
    }
}

#[test]
fn an_interrupted_run_leaves_no_allocation_and_no_process() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    let mut run = Owned(site.run(&["--slots", "2"], "echo $$ >> $OUT; exec sleep 300").spawn().unwrap());
    let pids = site.lines(2);
    assert_eq!(site.ask(&["allocations", "list"])[0]["launch"]["launcher"], "sh");

    let log = std::fs::File::create(site.path("waiting.log")).unwrap();
    let mut waiting = Owned(site.run(&[], "exec sleep 300").stderr(log).spawn().unwrap());
    until("the second run waits", || site.read("waiting.log").contains("waiting for slots"));
    waiting.signal(Signal::TERM);
    run.signal(Signal::INT);
    assert_eq!((run.status(), waiting.status()), (Some(130), Some(143)));
    assert_eq!(site.ask(&["allocations", "list"]), json!([]));
    until("the processes are gone", || !pids.iter().any(|pid| is_alive(pid)));
}

#[test]
fn a_stuck_slot_and_the_message_of_a_failed_hook_can_be_seen() {
    let hooks = "on_start = 'test $SLOTKEEPER_JOB_ID = stuck || { echo no licence >&2; exit 1; }'\n\
                 on_stop = 'test $SLOTKEEPER_JOB_ID != stuck || { echo device busy >&2; exit 1; }'";
    let site = Site::new(&format!("{KEYS}\n{hooks}"));
    let _agent = site.agent(&[]);
    site.ask(&["alloc", "stuck", "--create-job"]);
    until("the start is confirmed", || site.ask(&["allocations", "list"])[0]["state"] == "active");
    site.ask(&["--yes", "jobs", "delete", "stuck"]);
    until("the slot shows as stuck", || {
        printed(&site, &["task-managers", "get", "w"]).contains("status 1: device busy")
    });
    assert_eq!(site.ask(&["alloc", "other", "--create-job"])["allocations"][0]["slot_index"], 1);
    until("the message shows", || {
        printed(&site, &["allocations", "list", "--ended"]).contains("status 1: no licence")
    });
}

#[test]
fn a_launched_process_sees_only_its_own_devices() {
    let site = Site::new(&format!("{KEYS}\ndevices = {{ gpu = [4, 'GPU-b'] }}"));
    let _agent = site.agent(&[]);
    let script = r#"echo "${CUDA_VISIBLE_DEVICES-unset} $SLOTKEEPER_DEVICES" >> $OUT"#;
    for options in [&["--device", "gpu=0.25"][..], &["--device", "gpu=2"], &[]] {
        assert_eq!(outcome(site.run(options, script)).0, Some(0));
    }
    let lines = site.lines(3);
    assert_eq!((&*lines[0], &*lines[2]), (r#"4 [{"kind":"gpu","id":"4","share":0.25}]"#, " []"));
    assert!(lines[1].starts_with("4,GPU-b ["), "{lines:?}");
    assert_eq!(outcome(site.run(&["--device", "gpu=1"], r#"test -n "$CUDA_DEVICE_ORDER""#)).0, Some(0));
    assert!(printed(&site, &["alloc", "job", "--device", "gpu=0.5"]).contains("gpu:4=0.5"));
    assert!(printed(&site, &["task-managers", "get", "w"]).contains("gpu:4=0.5 gpu:GPU-b=1"));
}

#[test]
fn a_secret_is_read_at_each_start_and_stays_out_of_the_cluster() {
    let site = Site::new(KEYS);
    let write = |name: &str, text: &str| std::fs::write(site.path(name), text).unwrap();
    write("agent.toml", &(site.read("agent.toml") + "env_files.KEY = 'key'"));
    write("key", "first");
    let _agent = site.agent(&["env", "SLOTKEEPER_LOG=debug"]);
    write("key", "canary\r\n");
    let (status, message) = outcome(site.run(&[], "echo \"<$KEY>\" >&2; exit 1"));
    assert!(status == Some(1) && message.contains("logs --stderr"), "{message}");
    assert_eq!(printed(&site, &["logs", "job", "--stderr"]), "<canary>\n");
    let ended = site.ask(&["allocations", "list", "--ended"]).to_string();
    assert!(!(ended + &site.read("agent.log")).contains("canary"));
    assert!(outcome(site.run(&["--env", "KEY=own"], "true")).1.contains("is set by the agent"));
}

#[test]
fn an_unusable_user_or_secret_stops_the_agent_with_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("large"), [b'a'; 65_537]).unwrap();
    std::fs::write(dir.path().join("binary"), [0]).unwrap();
    for (key, cause) in [
        ("user = 'no-such-user'", "does not exist"),
        ("user = '4294967295:7'", "reserved id"),
        ("env_files.A = 'missing'", "`A` in `env_files`"),
        ("env_files.A = 'large'", "more than 65536 bytes"),
        ("env_files.A = 'binary'", "not UTF-8 text"),
        ("env_files.A = '.'", "not a regular file"),
    ] {
        let file = format!("work_dir = 'work'\n[launchers.a]\ncommand = ['true']\n{key}");
        std::fs::write(dir.path().join("agent.toml"), file).unwrap();
        let mut check = slotkeeper(&[]);
        check.args(["agent", "--config", "agent.toml", "--check"]).current_dir(dir.path());
        let (status, message) = outcome(check);
        assert!(status == Some(2) && message.contains(cause), "{key}: {message}");
    }
}

#[test]
fn a_short_success_between_failed_starts_keeps_the_machine_open() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    let run = |options: &[&str]| {
        outcome(site.cli(&[&["run", "--launcher", "sh"], options, &["--", "true"]].concat()))
    };
    for _ in 0..5 {
        let (status, said) = run(&["--chdir", "/missing"]);
        assert!(status == Some(1) && said.contains("`chdir`"), "{said}");
        let (status, said) = run(&["--wait", "0s"]);
        assert_eq!(status, Some(0), "{said}");
    }
}
