//! The id of a pipeline or of a schedule's run in the commands that take a job's id.

use std::fs::{self, File};

use rustix::process::Signal;
use serde_json::Value;
use slotkeeper_testkit::wait::until;

use super::submitting::site;
use crate::launch_site::{Owned, Site};

/// The names are not in alphabetical order, and `alert` is skipped.
const STAGES: &str = r#"
{name: sweep, tasks: 2, results: [score], command: [sh, -c, 'echo "s$SLOTKEEPER_TASK_INDEX" | tee score']}
---
{name: merge, after: [sweep], results: [score, out], command: [sh, -c, 'printf m; mkdir out; echo m | tee score >out/report']}
---
{name: alert, after_failure: [sweep], command: [echo, alarm]}
"#;

const OUTPUT: &str = "[sweep 0] s0\n[sweep 1] s1\n[merge] m";

/// Each stage is its name, its further keys and its script. `await NAME` waits for that file of the site.
fn write_stages(site: &Site, stages: &[(&str, &str, &str)]) {
    let top = site.path("");
    let functions = format!("await() {{ until test -e {}/$1; do sleep 0.05; done; }}", top.display());
    let document = |(name, keys, script): &(&str, &str, &str)| {
        format!("--- {{name: {name}, command: [sh, -c, '{functions}; {script}'], {keys}}}\n")
    };
    fs::write(site.path("p.yaml"), stages.iter().map(document).collect::<String>()).unwrap();
}

/// Starts `logs --follow`, which writes to the files `followed` and `said`.
fn follow(site: &Site, options: &[&str]) -> Owned {
    let mut command = site.cli(&[&["logs", "p", "--follow"], options].concat());
    command.stdout(File::create(site.path("followed")).unwrap());
    command.stderr(File::create(site.path("said")).unwrap());
    Owned(command.spawn().unwrap())
}

fn column(items: &Value, name: &str) -> Vec<Value> {
    items.as_array().unwrap().iter().map(|item| item[name].clone()).collect()
}

#[test]
fn the_id_that_a_schedule_prints_gives_the_output_and_the_tasks_of_all_stages() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    fs::write(site.path("p.yaml"), STAGES).unwrap();
    let run = site.prints("sk submit n -f p.yaml --every @yearly; sk schedules run n");
    site.prints(&format!("sk wait job {run}"));

    assert_eq!(site.prints(&format!("sk logs {run}")), OUTPUT);
    assert_eq!(site.prints(&format!("sk logs {run} --attempt 1")), OUTPUT);
    assert_eq!(site.prints(&format!("sk logs {run} --follow | cut -c2-6 | xargs")), "sweep sweep merge");
    assert_eq!(site.prints(&format!("sk logs {run} --task 1")), "[sweep] s1");
    assert!(site.prints(&format!("sk logs {run} -o json | tail -1")).contains(r#""stage":"merge""#));
    site.refuses(&format!("sk logs {run} --task 2"), "has started task 2");
    site.refuses(&format!("sk logs {run} --attempt 2"), "has started attempt 2");
    site.refuses(&format!("sk logs {run} >/dev/full"), "cannot be written");

    assert_eq!(column(&site.ask(&["jobs", "tasks", &run]), "stage"), ["sweep", "sweep", "merge", "alert"]);
    assert_eq!(
        column(&site.ask(&["jobs", "tasks", &run, "--attempts"]), "stage"),
        ["sweep", "sweep", "merge"]
    );
    assert!(site.must(&format!("jobs tasks {run} --status cancelled")).contains("\nalert  0 "));
    assert!(site.must(&format!("jobs describe {run}")).contains("\nstage merge:\n"));
    assert_eq!(column(&site.ask(&["allocations", "list", "--job", &run, "--ended"]), "job_id").len(), 3);
    assert_eq!(site.must(&format!("events --job {run} --kind allocation_ended")).lines().count(), 3);

    site.must(&format!("jobs delete {run}-sweep --yes"));
    for options in ["", "--follow"] {
        let (status, printed, said) = site.shell(&format!("sk logs {run} {options}"));
        assert_eq!((status, printed.as_str()), (Some(1), "[merge] m\n"), "{said}");
        assert!(said.contains("is not whole") && said.contains("stage sweep: "), "{said}");
    }
}

#[test]
fn cp_gives_each_stage_a_folder_and_fails_unless_the_copy_is_complete() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    fs::write(site.path("p.yaml"), STAGES).unwrap();
    // The id also has the form of a part of an allocation's id.
    site.prints("sk submit 0000 -f p.yaml --wait");
    assert_eq!(site.prints("sk logs 0000"), OUTPUT);

    for (words, files) in [
        ("0000:", "merge/out/report merge/score sweep/0/score sweep/1/score"),
        ("0000:score", "merge/score sweep/0/score sweep/1/score"),
        ("0000:out/report", "merge/report"),
        ("'0000:*/rep*'", "merge/out/report"),
        ("0000:score --task 1", "sweep/score"),
        ("0000:score --all-tasks", "merge/0/score sweep/0/score sweep/1/score"),
    ] {
        let copy = format!("rm -rf got; sk cp {words} got; find got -type f -printf '%P\\n' | sort | xargs");
        assert_eq!(site.prints(&copy), files, "{words}");
    }
    site.refuses("sk cp 0000:absent got", r#"no stage of pipeline `0000` has "absent""#);

    write_stages(&site, &[("a", "", "echo a >f"), ("b", "after: [a]", "echo b >f; false")]);
    site.refuses("sk submit p -f p.yaml --wait", "p-b");
    site.refuses("sk cp p: part", "stage b: the status is failed");
    assert_eq!(site.prints("ls part; sk cp p:f part --task 0; cat part/*/f"), "a\na\nb");
}

#[test]
fn cp_needs_no_stage_without_results_and_no_machine() {
    let site = site(&[]);
    let mut agent = site.commands_agent("w");
    write_stages(
        &site,
        &[("sum", "required_results: [total]", "echo 3 >total"), ("tidy", "input_from: [sum]", "echo done")],
    );
    site.prints("sk submit p -f p.yaml --wait");
    let copy = |words| site.prints(&format!("rm -rf got; sk cp {words} got; find got -type f -printf '%P '"));
    assert_eq!(copy("p:"), "sum/total");

    // An agent that is told to stop first stores its logs.
    agent.signal(Signal::TERM);
    assert_eq!(agent.status(), Some(0));
    assert_eq!([copy("p:"), copy("p:total")], ["sum/total", "sum/total"]);
}

#[test]
fn a_job_waits_for_a_whole_run_and_a_skipped_stage_is_not_listed_as_cancelled() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    write_stages(
        &site,
        &[("a", "", "await go"), ("b", "", "true"), ("alert", "after_any_failure: [a, b]", "true")],
    );
    site.prints(
        "sk submit p -f p.yaml; sk submit next --after p -- true; sk submit page --after-failure p -- true",
    );

    site.prints("sk wait job p-b");
    assert!(site.must("jobs explain p").contains("waits for job p-a, which has not ended"));
    assert_eq!(site.ask(&["jobs", "get", "next"])["batch"]["waits_for"], "dependency");

    site.prints("touch go; sk wait job p next");
    site.refuses("sk wait job page", "cancelled");
    assert_eq!(site.prints("sk jobs list --state cancelled -o csv | tail -n +2 | cut -d, -f1"), "page");
    assert!(site.prints("sk jobs list | grep p-alert").contains("skipped"));
}

#[test]
fn follow_waits_for_later_stages_and_ends_with_a_failed_run() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    write_stages(
        &site,
        &[
            ("slow", "", "await go; seq 3"),
            ("beside", "", "echo early"),
            ("bad", "after: [slow]", "seq 2; false"),
            ("blocked", "after: [bad]", "echo never"),
        ],
    );
    site.prints("sk submit p -f p.yaml --hold");
    site.refuses("sk logs p", "`--follow` waits");

    let mut logs = follow(&site, &[]);
    site.must("jobs resume p");
    until("a stage is printed beside an earlier one", || site.read("followed") == "[beside] early\n");
    site.prints("touch go");

    assert_eq!(logs.status(), Some(0), "{}", site.read("said"));
    assert_eq!(site.read("followed"), "[beside] early\n[slow] 1\n[slow] 2\n[slow] 3\n[bad] 1\n[bad] 2\n");
    assert!(site.read("said").contains("stage blocked has not run"));
}

#[test]
fn follow_fails_if_a_retry_has_added_output_that_it_did_not_print() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let first = "test $SLOTKEEPER_ATTEMPT = 2";
    write_stages(&site, &[("a", "", first), ("b", "after_any: [a]", "echo up; await go")]);
    site.prints("sk submit p -f p.yaml");

    let mut logs = follow(&site, &[]);
    until("the first stage is printed", || site.read("followed") == "[b] up\n");
    site.prints("sk jobs retry p-a; sk wait job p-a; touch go");

    assert_eq!(logs.status(), Some(1));
    assert!(site.read("said").contains("stage a: a retry has started"), "{}", site.read("said"));
}

#[test]
fn a_change_reaches_all_stages_and_a_deletion_starts_none() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let out = site.path("out").display().to_string();
    let first = format!("trap \"echo signal >>{out}\" USR1; echo up >>{out}; await go");
    write_stages(&site, &[("a", "", &first), ("b", "after_any: [a]", "true")]);
    site.prints("sk submit p -f p.yaml");
    site.lines(1);

    site.must("jobs signal p USR1");
    assert_eq!(site.lines(2)[1], "signal");
    assert_eq!(site.prints("sk exec p -- printenv SLOTKEEPER_JOB_ID"), "p-a");
    assert_eq!(column(&site.ask(&["allocations", "list", "--job", "p"]), "job_id"), ["p-a"]);

    site.prints("sk jobs hold p --idempotency-key one; sk jobs set p --priority 7");
    assert_eq!(column(&site.ask(&["jobs", "list"]), "priority"), [7, 7]);
    assert_eq!(site.ask(&["jobs", "explain", "p"])["explanations"][1]["causes"][0]["cause"], "hold");
    site.must("jobs resume p");
    assert_eq!(site.ask(&["jobs", "explain", "p"])["explanations"][1]["causes"][0]["cause"], "dependency");

    site.must("jobs delete p --yes");
    assert_eq!(column(&site.ask(&["jobs", "list"]), "state"), ["finished", "finished"]);
    assert_eq!(column(&site.ask(&["allocations", "list", "--ended"]), "job_id"), ["p-a"]);
}

#[test]
fn a_command_for_one_job_names_the_stages() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    write_stages(&site, &[("a", "", "true"), ("b", "", "true")]);
    site.prints("sk submit p -f p.yaml --hold");

    for line in [
        "jobs set p --time 1h",
        "jobs set p --parallel 1",
        "jobs set p --name x",
        "jobs cancel p --task 0",
        "jobs cancel p p-a --task 0",
        "jobs signal p TERM --task 0",
        "jobs retry p --mem 1G",
        "jobs heartbeat p --job-master-id m",
        "wait job p --for satisfied",
        "wait job p --for finished",
        "submit --input-from p -- true",
        "exec p -- true",
        "port-forward p 0:8080",
        "alloc p",
        "release p --all --yes",
        "requirements get p",
        "defrag --job p",
    ] {
        let (status, _, said) = site.shell(&format!("sk {line}"));
        assert_eq!(status, Some(1), "{line}: {said}");
        assert!(said.contains("name one of its jobs: p-a, p-b"), "{line}: {said}");
        assert!(!said.contains("there is no job"), "{line}: {said}");
    }
    site.must("wait job p --for running");
}
