//! Pipelines, secrets and changed schedules, on real processes. `tests/system/teams` has tokens and colleagues.

use std::fs;

use serde_json::json;

use super::submitting::{site, site_on_dev};

const PIPELINE: &str = r#"---
name: grid
each_row: rates.csv
required_results: [score]
command: [sh, -c, 'test $SLOTKEEPER_ROW_RATE != 9 -o $SLOTKEEPER_ATTEMPT = 2 && echo $SLOTKEEPER_ROW_RATE >score']
--- # It waits for a retry.
name: merge
input_from: [grid]
command: [sh, -c, 'cat inputs/grid/*/score; echo "$SLOTKEEPER_RUN_AT"']
---
name: alert
after_failure: [merge]
command: ["false"]
---
"#;

#[test]
fn a_scheduled_pipeline_is_made_up_and_retried_as_a_whole_across_a_leader_change() {
    let site = site_on_dev(&[]);
    let _agent = site.commands_agent("w");
    fs::write(site.path("p.yaml"), PIPELINE.replace('\n', "\r\n")).unwrap();
    site.prints(
        "printf 'rate\n1\n9\n' >rates.csv; sk submit n -f p.yaml --every '0 2 1 1 *' --zone Asia/Tokyo",
    );

    let run = site.prints("sk schedules run n --at 2025-01-01");
    assert_eq!(run, "n-20241231T170000Z");
    site.refuses(&format!("sk wait job {run}"), "task 1 (line 3: rate=9)");
    assert_eq!(site.ask(&["schedules", "get", "n"])["runs"][0]["status"], "failed");
    site.refuses(&format!("sk jobs set {run} --time 1h"), "name one of its jobs");

    site.must("dev kill leader");
    site.prints(&format!("sk jobs retry {run}; sk wait job {run}"));
    assert_eq!(site.prints(&format!("sk logs {run}-merge | xargs")), "1 9 2025-01-01T02:00:00+09:00");
    let pipeline = site.ask(&["jobs", "get", &run]);
    assert_eq!(
        (&pipeline["status"], &pipeline["stages"][2]["status"]),
        (&json!("succeeded"), &json!("skipped"))
    );
}

#[test]
fn a_cancelled_pipeline_starts_no_later_stage_until_it_is_retried() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let out = site.path("out").display().to_string();
    let stages = format!(
        "{{name: a, command: [sh, -c, 'until test -e {out}.go; do sleep 0.1; done; echo a >>{out}']}}\n---\n\
         {{name: b, after_any: [a], command: [sh, -c, 'echo b >>{out}']}}"
    );
    fs::write(site.path("p.yaml"), stages).unwrap();

    site.prints("sk submit p -f p.yaml; sk jobs cancel p");
    site.refuses("sk wait job p", "jobs p-a, p-b");
    site.refuses("sk submit p -f p.yaml", "nothing was submitted");
    site.refuses("sk submit p -- true", "a pipeline has the id `p`");
    site.prints("sk jobs retry p; touch out.go; sk wait job p; sk submit -f p.yaml --wait; sk wait job a b");
    assert_eq!(site.lines(4), ["a", "b", "a", "b"]);
}

#[test]
fn a_wrong_pipeline_is_refused_with_its_cause_and_leaves_no_job() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    for (second, cause) in [
        ("command: [date]", "document 2 has none"),
        ("name: a\ncommand: [date]", "two stages have the name `a`"),
        ("name: b\ncommand: [date]\nafter: [b]", "must come before it"),
        ("name: b\ncommand: [date]\ninput_from: [a]", "`p.yaml`, line 6"),
        ("name: b\ncommand: [date]\nafter: [c]", "no job `c`"),
        ("name: b\ncommand: [date]\nevery: 1h", "line 6: `every`"),
        ("name: b\ncomand: [date]", "line 5"),
        ("name: b\ncommand: [date]\nretries: 5000", "at most 1000"),
    ] {
        fs::write(site.path("p.yaml"), format!("name: a\ncommand: [date]\n---\n{second}\n")).unwrap();
        site.refuses("sk submit -f p.yaml", cause);
    }
    assert_eq!(site.prints("sk jobs list -o csv | wc -l"), "1");
}

#[test]
fn a_later_job_goes_on_without_the_failed_rows_and_a_later_retry_adds_them() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(
        r#"printf 'rate,note\n1,"a,b"\n9,c\n3,d\n' >rates.csv
           sk submit grid --each-row rates.csv --require-result score -- sh -c 'test $SLOTKEEPER_ROW_RATE != 9 && echo $SLOTKEEPER_ROW_RATE >score'"#,
    );
    let merge = "sk submit best --input-from grid --after-any grid --wait -- sh -c 'cat inputs/grid/*/score inputs/grid.rows'; sk logs best";
    assert_eq!(site.prints(merge), "1\n3\nslotkeeper_task,slotkeeper_line,rate,note\n0,2,1,\"a,b\"\n2,4,3,d");

    site.prints(
        "sed -i s/9/2/ rates.csv; sk jobs retry grid --each-row rates.csv; sk jobs delete best --yes",
    );
    assert!(site.prints(merge).starts_with("1\n2\n3\n"));
    let attempts = site.must("jobs tasks grid --attempts");
    assert_eq!(attempts.matches("rate=2").count(), 1, "only the second attempt had that value: {attempts}");
}

#[test]
fn a_sweep_does_not_start_without_its_values() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(r#"echo 'echo "$SLOTKEEPER_ROW_RATE"' >run.sh; printf 'model|rate\na|1\n' >bars.csv"#);
    site.refuses(
        "sk submit -y --each-row bars.csv -- sh -c 'echo $SLOTKEEPER_ROW_RATE'",
        "the command reads",
    );
    site.refuses("sk submit --each-row bars.csv --dir . -- sh run.sh", "`run.sh` reads SLOTKEEPER_ROW_RATE");
    site.refuses(
        "sk submit --each-line bars.csv --file run.sh -- sh run.sh",
        "which the table does not give",
    );
    site.refuses(
        r#"printf 'text\n"Hello" she said\n' | sk submit --each-row - -- true"#,
        "line 2 has text after",
    );

    let blanks =
        r#"printf 'a \t\r\n' | sk submit l --each-line - --wait -- sh -c 'echo "[$SLOTKEEPER_TASK_INPUT]"'"#;
    assert_eq!(site.prints(&format!("{blanks}; sk logs l")), "[a]");
}

#[test]
fn a_secret_reaches_the_task_and_no_answer_or_uploaded_folder() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(
        r#"mkdir p; cd p; echo first-word >db; echo 'ls; echo "$DB"; echo "$DB" >&2; exit 1' >run.sh"#,
    );
    assert_eq!(site.prints("cd p; sk run --env-file DB=db -- sh -c 'echo $DB'"), "first-word");
    site.refuses("cd p; sk submit --env-file DB=db --file . -- true", "would send the secret");
    site.refuses("cd p; sk submit --env-file DB=db --env DB=x -- true", "give only one");
    site.refuses("sk submit --env-file .env -- true", "NAME=PATH");

    site.prints("cd p; sk submit n --every 1h --dir . --env-file DB=db -- sh run.sh");
    let output_of_a_run = "run=$(sk schedules run n); sk wait job $run 2>&1 | grep -c word || true; sk logs $run 2>/dev/null | grep -v stderr | head -2 | xargs";
    assert_eq!(site.prints(output_of_a_run), "0\nrun.sh first-word");

    site.prints("cd p; sk schedules set n --dir .; echo 'second-word($x)' >../other; sk schedules set n --env-file DB=../other");
    assert_eq!(site.prints(output_of_a_run), "0\nrun.sh second-word($x)");
    let answers = site.prints("sk backup --without-store b >/dev/null; sk -o json schedules get n; sk -o json jobs get n-2; grep -ac word b || true");
    assert!(!answers.contains("-word") && answers.ends_with("\n0"), "{answers}");
}

#[test]
fn the_secret_of_one_stage_reaches_no_other_stage() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let stages = "{name: a, env_files: {DB: a.pw}, command: [printenv, DB]}\n---\n\
                  {name: b, env_files: {DB: b.pw}, command: [sh, -c, 'ls; test $SLOTKEEPER_ATTEMPT = 2']}";
    site.prints("mkdir p; cd p; echo of-a >a.pw; echo of-b >b.pw; echo new >../new.pw; touch data");
    fs::write(site.path("p/p.yaml"), stages).unwrap();

    site.refuses("sk submit n -f p/p.yaml --env-file DB=new.pw", "they do not share `DB`");
    site.prints("sk submit n -f p/p.yaml --every @yearly --env-file ALL=p/b.pw");
    site.refuses("sk schedules set n --env-file DB=new.pw", "the stages have different values of `DB`");
    site.prints("sk schedules set n --env-file ALL=new.pw");

    let run = site.prints("sk schedules run n");
    site.refuses(&format!("sk wait job {run}"), &format!("{run}-b"));
    assert_eq!(site.prints(&format!("sk logs {run}-a")), "of-a");

    let files = site.prints(&format!("sk jobs retry {run}-b --dir p; sk wait job {run}; sk logs {run}-b"));
    assert!(files.contains("data") && !files.contains("a.pw"), "{files}");
}

#[test]
fn a_changed_schedule_keeps_its_other_options_and_a_replaced_one_lists_the_changes() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints("sk submit n --every @daily --zone Asia/Tokyo --time 1h --private-env --env PW=word -- true");
    assert!(
        site.prints("sk schedules set n --every '0 3 * * *' 2>&1").ends_with("  every: @daily -> 0 3 * * *")
    );
    assert!(site.prints("sk submit n -- true 2>&1").contains("schedule n is unchanged"));

    site.refuses("sk submit n --every @daily --env PW=word -- true", "`PW` is private");
    let said = site.prints("sk submit n --every '0 3 * * *' --env PW=other --yes -- true 2>&1");
    let changes: Vec<_> = said.lines().filter_map(|line| line.strip_prefix("  ")).collect();
    let meant = [
        "zone: Asia/Tokyo -> UTC",
        "env PW: changed",
        "private_env: removed; it was true",
        "time: removed; it was 1h",
    ];
    assert_eq!(changes, meant);
}

#[test]
fn the_dates_of_input_files_are_no_change_of_a_schedule() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let submit = "sk submit n --every @yearly --file a --file b -- true 2>&1";

    site.prints(&format!("echo a >a; echo b >b; touch -d yesterday a; {submit}"));
    assert!(site.prints(&format!("touch -d '2 days ago' b; {submit}")).contains("nothing has changed"));
    assert!(site.prints(&format!("echo c >b; {submit}")).contains("files: changed"));
}

#[test]
fn a_limit_is_checked_before_any_upload() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(
        r#"mkdir p big; echo word >p/pw; head -c 600000 /dev/zero >input; truncate -s 600M big/file
           stages() { for n in $(seq $1); do printf -- '---\n{name: s%s, dir: p, command: [env], %s}\n' $n "$2"; done; }
           stages 101 >many.yaml; stages 3 'files: [input]' >large.yaml
           (stages 1; echo '--- {name: b, dir: big, command: [env]}') >folder.yaml
           (stages 1; echo '--- {name: b, retries: "1001", command: [env]}') >retries.yaml"#,
    );
    let secrets = |count: u32| format!("$(seq -f '--env-file V%g=p/pw' {count})");
    // The server may still be writing its own files at the top of the store.
    let stored = || site.prints("find data -path '*/store/*/*' -type f | sort");
    let before = stored();

    site.refuses("sk submit -f many.yaml", "at most 100 stages");
    site.refuses("sk submit -f large.yaml", "at most 2 MiB together");
    site.refuses("sk submit -f folder.yaml", "512 MiB");
    site.refuses("sk submit -f retries.yaml", "`retries.yaml`, line 3");
    site.refuses("sk submit --dir big --env-file V=p/pw -- true", "512 MiB");
    site.refuses("sk submit --dir p --tasks 100001 -- true", "1 to 100000");
    site.refuses(&format!("sk run {} -- true", secrets(65)), "at most 64 secrets");
    assert_eq!(stored(), before);

    site.prints(&format!("sk submit n --every @yearly {} -- true", secrets(64)));
    assert_ne!(stored(), before);
    site.refuses("sk schedules set n --env-file W=p/pw", "at most 64 secrets");
    site.prints("sk schedules set n --env-file V1=p/pw");
}

#[test]
fn a_retry_can_change_the_gpus() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints("sk submit g --gpus 2 -- true; sk jobs cancel g");
    assert!(site.prints("sk jobs retry g --gpus 1 2>&1; sk jobs cancel g").contains("no task can start"));
    site.prints("sk jobs retry g --gpus 0; sk wait job g");
}

#[test]
fn a_new_folder_or_table_is_checked_for_the_variables_too() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(
        r#"mkdir old new; printf 'side\n1\n' >t.csv; printf 'size\n1\n' >renamed.csv
           echo 'echo $SLOTKEEPER_ROW_SIDE; false' >old/run.sh; echo 'echo $SLOTKEEPER_ROW_SIZE' >new/run.sh
           sk submit n --every @yearly --each-row t.csv --dir old -- sh run.sh
           sk submit j --each-row t.csv --dir old --wait -- sh run.sh || true"#,
    );

    site.refuses("sk schedules set n --dir new", "`run.sh` reads SLOTKEEPER_ROW_SIZE");
    site.refuses("sk jobs retry j --dir new", "`run.sh` reads SLOTKEEPER_ROW_SIZE");
    site.refuses("sk jobs retry j --each-row renamed.csv", "no longer gives SLOTKEEPER_ROW_SIDE");
    site.prints("sk jobs retry j --each-row renamed.csv --dir new; sk wait job j");
}

#[test]
fn a_replaced_schedule_does_not_upload_its_earlier_secret() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(
        "mkdir p; cd p; echo word >db; touch data; sk submit n --every @yearly --dir . --env-file DB=db -- ls
         sk submit n --every @yearly --dir . -- ls",
    );

    let files = site.prints("run=$(sk schedules run n --at 2025-01-01); sk wait job $run; sk logs $run");
    assert!(files.contains("data") && !files.contains("db"), "{files}");
}

#[test]
fn a_date_that_has_succeeded_runs_again_only_after_a_confirmation() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let gate = site.path("gate").display().to_string();
    site.prints(&format!("sk submit n --every @yearly -- test -e {gate}"));
    let run = "run=$(sk schedules run n --at 2025-01-01); sk wait job $run";

    site.refuses(run, "failed");
    site.prints(&format!("touch gate; {run}"));
    site.refuses(run, "has succeeded. Run it again?");
    assert_eq!(site.ask(&["schedules", "get", "n"])["run_count"], 2);
    site.prints("sk wait job $(sk schedules run n --at 2025-01-01 --yes)");

    // The deletion of a run's job does not make its date new.
    site.prints("run=$(sk schedules run n --at 2024-01-01); sk wait job $run; sk jobs delete $run --yes");
    site.refuses("sk schedules run n --at 2024-01-01", "succeeded");
}

#[test]
fn a_retry_repeats_a_later_stage_with_the_new_results() {
    let site = site_on_dev(&[]);
    let _agent = site.commands_agent("w");
    let stages = "{name: a, tasks: 2, required_results: [n], command: [sh, -c, \
                  'test $SLOTKEEPER_TASK_INDEX = 0 -o $SLOTKEEPER_ATTEMPT = 2 && echo 1 >n']}\n---\n\
                  {name: b, input_from: [a], after_any: [a], required_results: [sum], \
                  command: [sh, -c, 'cat inputs/a/*/n | wc -l >sum']}\n---\n\
                  {name: c, input_from: [b], command: [cat, inputs/b/0/sum]}";
    fs::write(site.path("p.yaml"), stages).unwrap();

    site.refuses("sk submit p -f p.yaml --wait", "because of job `p-a`");
    assert_eq!(site.prints("sk logs p-c"), "1");

    // The agent has the first sum in its cache.
    site.prints("sk dev kill leader; sk jobs retry p-a; sk wait job p");
    assert_eq!(site.prints("sk logs p-c; sk cp p-b:sum .; cat sum"), "2\n2");
}

#[test]
fn a_failed_run_tidies_up_and_alerts_and_one_retry_gives_all_stages_a_new_password() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let out = site.path("out").display().to_string();
    let stage = |name: &str, keys: &str, script: &str| {
        format!("--- {{name: {name}, {keys}, command: [sh, -c, 'echo {name} >>{out}; {script}']}}\n")
    };
    let stages = [
        stage("load", "env_files: {DB: pw}", "test $DB = new"),
        stage("sum", "after: [load], env_files: {DB: pw}", "test $DB = new"),
        stage("alert", "after_any_failure: [load, sum]", "true"),
        stage("tidy", "after_any: [sum, alert]", "true"),
    ];
    fs::write(site.path("p.yaml"), stages.concat()).unwrap();

    site.refuses("echo old >pw; sk submit p -f p.yaml --wait", "because of job `p-load`");
    assert_eq!(site.lines(3), ["load", "alert", "tidy"]);

    site.refuses("sk jobs retry p-load --env-file OTHER=pw", "no secret `OTHER`");
    site.prints("echo new >pw; sk jobs retry p --env-file DB=pw; sk wait job p");
    assert_eq!(site.lines(6)[3..], ["load", "sum", "tidy"]);

    site.refuses("sed -i s/after_any_failure/after_failure/ p.yaml; sk submit q -f p.yaml", "can never run");
}

#[test]
fn a_pipeline_of_which_no_stage_runs_has_not_succeeded() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints("sk submit p-a --wait -- true");

    fs::write(site.path("q.yaml"), "{name: a, command: [date]}\n---\n{name: b, command: [date]}").unwrap();
    site.refuses("sk submit q -f q.yaml --after-failure p-a --wait", "no stage has run");
    site.prints("printf 'command: [date]\n---\n' | sk submit -f - --wait");
}
