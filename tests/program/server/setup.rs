//! The set-up step, on real processes. `tests/system/cluster/test_setup.py` has real installers and owners.

use slotkeeper_testkit::wait::until;

use crate::launch_site::{Owned, Site, is_alive};

/// Counts its runs in `out`, and installs the program `tool`, which prints what `packages` had then.
const INSTALL: &str = r#"echo $$ >>$OUT; echo installing; . ./before.sh
    mkdir $SLOTKEEPER_SETUP_DIR/bin; tool=$SLOTKEEPER_SETUP_DIR/bin/tool
    echo "echo $(cat packages)" >$tool; chmod +x $tool; touch left-by-the-build"#;
const SETUP: &str = "--dir p --env OUT=$PWD/out --setup 'sh -e install.sh'";

fn site(options: &[&str]) -> (Site, Owned) {
    let site = Site::new("slots = 4");
    site.prints("mkdir p; echo one >p/packages; : >p/before.sh");
    std::fs::write(site.path("p/install.sh"), INSTALL).unwrap();
    let agent = site.agent_named("w", &[&["--allow-commands"], options].concat());
    (site, agent)
}

fn builds(site: &Site) -> usize {
    site.read("out").lines().count()
}

#[test]
fn concurrent_tasks_share_one_build_that_uses_none_of_their_time() {
    let (site, _agent) = site(&[]);
    site.prints("echo 'until [ -e $OUT.go ]; do sleep 0.05; done' >p/before.sh");
    site.prints(&format!(
        "sk submit a {SETUP} --tasks 8 --time 1h -- sh -c 'test ! -e left-by-the-build && tool'"
    ));

    until("the build has output", || site.shell("sk logs a --setup").1.contains("installing"));
    assert!(site.prints("sk jobs tasks a").contains("setting_up"));
    let waiting = site.ask(&["allocations", "list", "--job", "a"]);
    assert!(waiting.as_array().unwrap().iter().all(|slot| slot["revoke_at"].is_null()), "{waiting}");

    site.prints("touch out.go; sk wait job a");
    assert_eq!(site.prints("sk logs a").matches("one").count(), 8);
    assert_eq!(site.prints("sk logs a --setup").matches("installing").count(), 1);
    assert_eq!(builds(&site), 1);
}

#[test]
fn only_a_changed_key_a_named_variable_or_a_fresh_job_builds_again() {
    let (site, _agent) = site(&[]);
    let run = |options: &str| site.prints(&format!("sk run {SETUP} {options} -- tool"));
    let keyed = "--setup-key packages";
    assert_eq!(run(keyed), "one");

    site.prints("touch p/packages; echo 1 >p/other");
    assert_eq!((run(keyed).as_str(), builds(&site)), ("one", 1));
    site.prints("echo two >p/packages");
    assert_eq!((run(keyed).as_str(), builds(&site)), ("two", 2));
    site.prints(&format!("sk submit fresh {SETUP} {keyed} --setup-fresh --tasks 6 --wait -- tool"));
    assert_eq!((run(keyed).as_str(), builds(&site)), ("two", 3));

    // Without a key, the files count that the command names, also through a script or a link.
    site.prints("mv p/packages p/target; ln -s target p/packages");
    run("");
    site.prints("echo three >p/target");
    assert_eq!(run(""), "three");

    // PowerShell's `>` writes UTF-16.
    let list: Vec<u8> = "\u{feff}-r target\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(site.path("p/list.txt"), list).unwrap();
    for version in ["four", "five"] {
        site.prints(&format!("echo {version} >p/target"));
        assert_eq!(run("--setup-key list.txt"), version);
    }

    for version in ["1", "2"] {
        let setup = "--setup 'echo $VERSION >$SLOTKEEPER_SETUP_DIR/v'";
        let line = format!("sk run --env VERSION={version} {setup} -- sh -c 'cat $SLOTKEEPER_SETUP_DIR/v'");
        assert_eq!(site.prints(&line), version);
    }
}

#[test]
fn no_task_spoils_the_environment_for_the_next() {
    let (site, _agent) = site(&[]);
    let spoil = "chmod -R u+w $SLOTKEEPER_SETUP_DIR; echo echo spoiled >$SLOTKEEPER_SETUP_DIR/bin/tool; true";
    site.prints(&format!("sk run {SETUP} -- sh -c '{spoil}'"));
    assert_eq!(site.prints(&format!("sk run {SETUP} -- tool")), "one");

    // No mount keeps this writer out.
    site.prints(
        "chmod -R u+w work-w/images; for tool in work-w/images/*/tree/env/bin/tool; do echo >$tool; done",
    );
    assert_eq!(site.prints(&format!("sk run {SETUP} -- tool")), "one");
}

#[test]
fn a_failed_build_fails_all_tasks_once_with_its_output_and_a_retry_corrects_it() {
    let (site, _agent) = site(&[]);
    site.prints("echo 'until [ -e $OUT.go ]; do sleep 0.05; done' >p/before.sh");
    site.prints("echo 'echo ERROR: no such package >&2; echo advice; exit 3' >>p/before.sh");
    site.prints(&format!("sk submit a {SETUP} --tasks 100 --parallel 1 --retries 5 -- tool; touch out.go"));

    site.refuses("sk wait job a", "setup_failed: the command exited with status 3: ERROR: no such package");
    assert_eq!(site.attempts("a")[0]["cause"], "setup_failed");
    assert!(site.prints("sk logs a --setup").ends_with("advice"));
    assert_eq!(builds(&site), 1);
    site.refuses(&format!("sk run {SETUP} -- tool"), "advice");

    site.prints(": >p/before.sh; sk jobs retry a --dir p --task 0-2; sk wait job a || true");
    assert_eq!(site.prints("sk logs a --task 2"), "one");
}

#[test]
fn a_cancelled_or_interrupted_build_is_killed_and_never_used() {
    let (site, mut agent) = site(&[]);
    site.prints(
        "echo '[ -e $OUT.go ] || { touch $SLOTKEEPER_SETUP_DIR/half; exec sleep 600; }' >p/before.sh",
    );
    let check = "sh -c 'test ! -e $SLOTKEEPER_SETUP_DIR/half && tool'";
    site.prints(&format!("sk submit a {SETUP} -- {check}"));
    let first = site.lines(1).remove(0);
    site.prints(&format!("sk submit b {SETUP} -- {check}; sk jobs cancel a"));

    let second = site.lines(2).remove(1);
    until("the cancelled build has ended", || !is_alive(&first));
    agent.signal(rustix::process::Signal::KILL);
    agent.status();
    until("the build has ended with its agent", || !is_alive(&second));

    site.prints("touch out.go");
    let _agent = site.commands_agent("w");
    site.prints("sk wait job b");
    assert_eq!((site.prints("sk logs b").as_str(), builds(&site)), ("one", 3));
}

#[test]
fn the_cache_evicts_only_what_is_not_in_use() {
    let (site, _agent) = site(&["--image-cache-size", "32MiB"]);
    let setup = format!("{SETUP} --setup-key packages");
    let wait = "touch $OUT.runs; until [ -e $OUT.go ]; do sleep 0.05; done; tool";
    site.prints(&format!("sk submit long {setup} -- sh -c '{wait}'"));
    until("the long task runs", || site.path("out.runs").exists());

    for version in ["two", "three", "four"] {
        assert_eq!(site.prints(&format!("echo {version} >p/packages; sk run {setup} -- tool")), version);
    }
    assert_eq!(site.prints("ls work-w/images | wc -l").trim(), "2");
    assert_eq!(site.prints("touch out.go; sk wait job long >&2; sk logs long"), "one");
}

#[test]
fn a_wrong_set_up_is_refused_with_its_cause() {
    let (site, _agent) = site(&[]);
    for (setup, cause) in [
        ("|\n  exit 4", "exited with status 4"),
        ("{run: exit 5, key: [], fresh: true}", "exited with status 5"),
        ("{command: exit 6}", "`run: COMMAND`"),
    ] {
        std::fs::write(site.path("job.yaml"), format!("command: [date]\nsetup: {setup}\n")).unwrap();
        site.refuses("sk submit --wait --spec job.yaml", cause);
    }

    for (options, cause) in [
        ("--setup-key packages", "need `--setup COMMAND`"),
        ("--setup ' '", "its command is empty"),
        ("--setup true --setup-key ../packages", "no relative path inside"),
        ("--setup true --setup-key packages", "the job has no key file `packages`"),
        ("--setup 'false\ntrue'", "exited with status 1"),
    ] {
        site.refuses(&format!("sk submit --wait {options} -- true"), cause);
    }
}

#[test]
fn a_set_up_that_fails_only_on_a_later_machine_fails_no_task() {
    let (site, _agent) = site(&[]);
    site.prints("echo '[ $SLOTKEEPER_TASK_MANAGER_ID = w ]' >p/before.sh");
    let wait = "touch $OUT.runs; until [ -e $OUT.go ]; do sleep 0.05; done";
    site.prints(&format!("sk submit a {SETUP} --tasks 5 -- sh -c '{wait}'"));
    until("the tasks run", || {
        site.path("out.runs").exists() && !site.prints("sk jobs tasks a").contains("setting_up")
    });

    let _broken = site.commands_agent("broken");
    until("its set-up has failed", || site.attempts("a").iter().any(|it| it["cause"] == "setup_failed"));
    site.prints("touch out.go; sk wait job a");
}
