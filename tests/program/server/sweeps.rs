//! Tables, mended retries and stages, on real processes. `tests/system/cluster/test_sweeps.py` has tokens and cgroups.

use serde_json::json;
use slotkeeper_testkit::process::Running;
use slotkeeper_testkit::wait::until;

use super::submitting::site;

#[test]
fn values_arrive_unchanged_and_a_corrected_table_keeps_the_succeeded_rows() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let table = "name;code\r\n\"$(touch ran); `id`\n'x'\";0\r\n;\r\nGröße;3\r\n";
    std::fs::write(site.path("t.csv"), table).unwrap();
    let spec = r#"{name: job, each_row: t.csv, command: [sh, -c, 'printenv SLOTKEEPER_ROW_NAME; exit $SLOTKEEPER_ROW_CODE']}"#;
    std::fs::write(site.path("job.yaml"), spec).unwrap();

    site.refuses("sk submit --spec job.yaml --wait", "task 1 (line 5: name=Größe, code=3)");
    assert_eq!(site.prints("sk logs job --task 0"), "$(touch ran); `id`\n'x'");
    site.refuses(r"printf 'name,code\na,0\nb,0' | sk jobs retry job --each-row -", "line 2 has changed");
    site.refuses(r"printf 'name,code\nb,0' | sk jobs retry job --each-row -", "it has 1 rows");
    site.prints("LC_ALL=C sed 's/;3/;0/' t.csv | sk jobs retry job --each-row -; sk wait job job");
    assert!(site.prints("sk jobs get job").contains("task 1 (line 5), attempt 1"));

    let some = "seq 5 9 | sk submit some --each-line - --array 3 --wait -- printenv SLOTKEEPER_TASK_INPUT";
    assert_eq!(site.prints(&format!("{some} >&2; sk logs some")), "8");
    site.refuses("seq 3 | sk submit --each-line - --array 3 -- true", "only the tasks 0 to 2");
    site.refuses("sk jobs get soem", "did you mean job `some`");
}

#[test]
fn a_retry_changes_only_its_tasks_and_each_attempt_records_its_limits() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(
        "mkdir p; echo 'exit 1' >p/task.sh; sk submit job --tasks 3 --time 1h --file p/task.sh -- sh task.sh",
    );
    site.refuses("sk wait job job", "3 failed");

    site.refuses("sk jobs retry job --task 0,2 --time 2h; sk wait job job", "3 failed");
    site.prints("echo 'exit 0' >p/task.sh; sk jobs retry job --dir p; sk wait job job");
    let limits: Vec<_> =
        site.attempts("job").iter().map(|own| own["granted"]["max_duration"].clone()).collect();
    assert_eq!(json!(limits), json!(["1h", "2h", "2h", "1h", "1h", "1h", "2h", "2h"]));
    site.refuses("sk jobs retry job --mem 1G", "no task has failed");
}

#[test]
fn a_stage_gets_every_result_and_keeps_them_beyond_the_retention() {
    let site = site(&["--store-retention", "2s"]);
    let _agent = site.commands_agent("w");
    let long = "n".repeat(150);
    site.prints(&format!(
        "sk submit first --hold --array 1,7 --result out --result absent -- \
           sh -c 'mkdir -p out/{long}; seq 700000 >out/{long}/big; touch out/empty other; cp /bin/true out'
         mkdir -p p/inputs/first/9; touch p/inputs/first/9/stale p/inputs/own
         sk submit second --hold --input-from first --dir p -- sh -ec \
           'cd inputs; seq 700000 | cmp - first/7/out/*/big; first/1/out/true; echo * first/* first/1/* first/1/out/e*'
         sk jobs resume first; sk wait job first; sk submit unread --wait -- echo done"
    ));
    site.refuses("sk jobs delete first --yes", "`second` still needs");
    site.refuses("sk submit --input-from unread -- true", "stores no files");

    site.must("settings set job_retention=5s --yes");
    until("a later job has expired", || site.shell("sk jobs get unread").0 != Some(0));
    site.must("settings set job_retention=1d");
    let said = site.prints("sk jobs resume second; sk wait job second 2>&1");
    assert!(said.contains("`inputs/first` lacks results of 2 of its tasks"), "{said}");
    assert_eq!(site.prints("sk logs second"), "first own first/1 first/7 first/1/out first/1/out/empty");

    until("the results have expired", || {
        site.prints("find data -type f -path '*/first@*' || true").is_empty()
    });
    site.must("task-managers cordon w");
    let _without_cache = site.commands_agent("other");
    site.refuses("sk submit --input-from first --wait -- true", "are lost or have expired");
}

#[test]
fn cp_takes_patterns_and_the_declared_results() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints("sk submit job --tasks 2 --result out --result 'out/*' --wait -- sh -c 'mkdir out; touch a.json out/b.json c[1]'");

    let copied = |words: &str| {
        site.prints(&format!("rm -rf to; sk cp {words} to/ >&2; cd to; find * -type f | sort | xargs"))
    };
    assert_eq!(copied("job:"), "0/out/b.json 1/out/b.json");
    assert_eq!(copied("'job:*.json'"), "0/a.json 1/a.json");
    assert_eq!(copied("'job:**/*.json' --task 1"), "a.json out/b.json");
    assert_eq!(copied("'job:c[1]'"), "c[1]");
    site.refuses("sk cp 'job:*.csv' to", "tasks 0-1: no file matches");
}

#[test]
fn a_later_stage_that_never_fits_is_named_to_its_dependents_and_can_be_mended() {
    let site = site(&[]);
    let _agent = site.agent_named("w", &["--allow-commands", "--total-profile", "cpu=2,heap=1GiB"]);
    let said = site.prints(
        "sk submit a --hold -- true; sk submit b --after a --mem 64G -- true; sk submit c --after b -- true 2>&1",
    );
    assert!(
        said.contains("job b, which cannot start on this fleet: too large") && said.contains("64GiB"),
        "{said}"
    );
    assert_eq!(site.ask(&["jobs", "get", "c"])["batch_details"]["never_fits"]["job_id"], "b");
    site.prints("sk jobs cancel b --yes; sk jobs retry b --mem 64M; sk jobs resume a; sk wait job c");
}

#[test]
fn a_task_has_unbuffered_python_and_a_short_tmpdir_that_goes_with_it() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let print =
        "sh -ec 'mkdir $TMPDIR/d; touch $TMPDIR/d/f; chmod 0 $TMPDIR/d; echo $PYTHONUNBUFFERED:$TMPDIR'";

    let printed = site.prints(&format!("sk run -- {print}"));
    let folder = printed.strip_prefix("1:").unwrap();
    assert!(folder.len() < 60 && !std::path::Path::new(folder).exists(), "{folder}");
    assert_eq!(
        site.prints("sk run --env TMPDIR=/own --env PYTHONUNBUFFERED=x -- printenv TMPDIR PYTHONUNBUFFERED"),
        "/own\nx"
    );
}

#[test]
fn wait_names_a_mistyped_program_while_the_other_rows_still_wait() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints("sk submit typo --tasks 1000 -- pythn");

    let waiting = Running::start_heard(site.cli(&["wait", "job", "typo"]));
    until("the cause is named", || waiting.said().contains("`pythn` did not start"));
}

#[test]
fn a_doubtful_table_needs_a_confirmation_and_another_encoding_is_refused() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let submit =
        |table: &str, options: &str| format!("printf '{table}' | sk submit --each-row - {options} -- true");

    site.refuses(&submit(r"A,0.5\nB,0.1\n", ""), "must name the columns");
    site.refuses(&submit(r"a,n\nx,1\ny,5\nTotal,6\n", ""), "line 4 of the table looks like a row of totals");
    site.prints(&submit(r"a,n\nx,1\ny,5\nTotal,6\n", "--yes --wait"));
    site.refuses(&submit(r"city\nK\366ln\n", "--yes"), "line 2 is not UTF-8");
}

#[test]
fn a_default_is_accepted_if_the_scripts_read_every_column() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(r"echo 'echo $SLOTKEEPER_ROW_RATE $1' >run.sh; printf 'rate\n2\n' >t.csv");

    let command = "-- sh -c 'sh run.sh ${SLOTKEEPER_ROW_SEED:-7}'";
    site.refuses(&format!("sk submit --each-row t.csv {command}"), "SLOTKEEPER_ROW_RATE is unused");
    assert_eq!(
        site.prints(&format!("sk submit j --each-row t.csv --file run.sh --wait {command} >&2; sk logs j")),
        "2 7"
    );
}
