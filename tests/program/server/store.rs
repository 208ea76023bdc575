//! The store on real processes. `tests/system/cluster/test_s3.py` has the same on an S3 server, and
//! `tests/system/cluster/test_replication.py`
//! has the faults of a replicated one.

use slotkeeper_testkit::wait::{Polling, until};

use std::fs;

use super::submitting::{site, site_on_dev};
use crate::launch_site::{Owned, Site, outcome};

/// A site whose store is the folder `mount/store`.
fn with_shared_store(start: fn(&[&str]) -> Site) -> (Site, tempfile::TempDir) {
    let mount = tempfile::tempdir().unwrap();
    let site = start(&["--store", mount.path().join("store").to_str().unwrap()]);
    std::os::unix::fs::symlink(mount.path(), site.path("mount")).unwrap();
    until("the store is in use", || site.path("mount/store/term").exists());
    (site, mount)
}

fn has_alarm(site: &Site, code: &str) -> bool {
    site.prints("sk status || true").contains(&format!("ALARM {code}"))
}

/// Counts all copies of an object as one.
fn objects(site: &Site, below: &str) -> usize {
    let files = format!("find data mount/ -type f -path '*{below}*' 2>/dev/null");
    site.prints(&format!("({files} || true) | sed 's|.*/store/||' | sort -u | wc -l")).trim().parse().unwrap()
}

fn until_stored(site: &Site, job: &str) {
    until("the results are stored", || objects(site, &format!("/{job}@*/packs/")) > 0);
}

#[test]
fn equal_content_is_stored_once_and_results_outlive_their_machine() {
    let site = site(&[]);
    let mut agent = site.commands_agent("w");
    site.prints("mkdir p; head -c 5000000 /dev/urandom >p/big; echo old >p/small");
    let submit = "sk wait job $(sk submit --dir p --tasks 2 --result 'out/*' -- \
                  sh -c 'mkdir out; cp big small out; touch other; echo said >&2')";
    site.prints(submit);
    let chunks = objects(&site, "/queues/");
    site.prints(&format!("touch p/small; {submit}"));
    assert_eq!(objects(&site, "/queues/"), chunks + 2, "only the times and the list of chunks are new");
    // The same size and the same second do not hide a change.
    site.prints(&format!("echo new >p/small; {submit}"));
    assert!(objects(&site, "/queues/") <= chunks + 2 + 4, "the large file is stored again");
    agent.signal(rustix::process::Signal::TERM);
    assert_eq!(agent.status(), Some(0));
    fs::remove_dir_all(site.path("work-w")).unwrap();
    let read = "sk cp 3:out got --all-tasks; cmp got/1/out/big p/big; cat got/0/out/small; sk logs 3 --task 1 --stderr";
    assert_eq!(site.prints(read), "new\nsaid");
    site.refuses("sk cp 3:other .", "not among the task's stored files");
    site.must("jobs delete 1 2 3 --yes");
    until("the results are removed", || objects(&site, "/jobs/") == 0);
}

#[test]
fn a_store_that_is_away_fails_no_task_and_a_pool_keeps_its_worker_meanwhile() {
    let (site, _mount) = with_shared_store(site_on_dev);
    site.must("pools put a --provider local --max 1 --idle-timeout 1s");
    site.prints("mv mount/store away; sk submit job --launcher sleep -- 0; sk wait job job");
    until("the alarm is raised", || has_alarm(&site, "store_unavailable"));
    let folder = site.path("away").display().to_string();
    let (status, said) = outcome(site.cli(&["submit", "--launcher", "sleep", "--dir", &folder, "--", "0"]));
    assert!(status != Some(0) && said.contains("store_unavailable"), "{said}");
    // Another pool's idle worker leaves meanwhile, which shows that the time for it has passed.
    site.must("pools put b --provider local --min 1 --max 1 --idle-timeout 5s");
    until("both workers run", || site.must("pools workers").matches("running").count() == 2);
    site.must("pools set b --min 0");
    let mut polling = Polling::begin();
    while site.ask(&["pools", "workers"]).as_array().unwrap().len() != 1 {
        polling.pause_blocking(|| format!("one worker should be left:\n{}", site.must("pools workers")));
    }
    assert_eq!(site.ask(&["pools", "workers"])[0]["pool"], "a");
    site.prints("mv away mount/store");
    until("the pool is empty", || site.ask(&["pools", "workers"]).as_array().unwrap().is_empty());
    site.prints("sk logs job");
    until("the alarm has ended", || !has_alarm(&site, "store_unavailable"));
}

#[test]
fn the_new_files_of_a_run_outlast_the_worker_of_a_pool() {
    let site = site_on_dev(&["--allow-commands"]);
    site.must("pools put a --provider local --max 1 --idle-timeout 1s");
    let (status, _, said) = site.shell("sk run -- sh -c 'echo weights >model'");
    assert!(status == Some(0) && said.contains("`slotkeeper cp 1:. job-1`"), "{said}");
    until("the pool is empty", || site.ask(&["pools", "workers"]).as_array().unwrap().is_empty());
    assert_eq!(site.prints("sk cp 1:. job-1 >&2; cat job-1/model"), "weights");
}

#[test]
fn an_agent_measures_what_waits_for_the_store_and_what_it_keeps() {
    let (site, _mount) = with_shared_store(site_on_dev);
    let _agent = site.commands_agent("w");
    let gauge = |name: &str| -> Option<u64> {
        let series = format!("slotkeeper_agent_{name}{{task_manager=\"w\"}} ");
        let text = site.read("work-w/metrics.prom");
        text.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
    };

    site.prints("mv mount/store away; sk wait job $(sk submit -- echo said)");
    until("the upload waits", || gauge("uploads_pending") == Some(1));

    site.prints("mv away mount/store");
    until("the task is kept", || gauge("uploads_pending") == Some(0) && gauge("ended_kept_bytes") > Some(0));
}

#[test]
fn a_full_store_keeps_results_on_the_machine_until_there_is_room() {
    let site = site_on_dev(&["--store-size", "3MiB"]);
    let _agent = site.commands_agent("w");
    let submit = "sk wait job $(sk submit --result r -- sh -c 'head -c 2000000 /dev/urandom >r')";
    site.prints(submit);
    until_stored(&site, "1");
    // A new leader must count the store before it writes.
    site.must("transfer-leadership");
    site.prints(submit);
    until("the alarm is raised", || has_alarm(&site, "store_full"));
    site.prints("sk cp 2:r early; mkdir p; head -c 2000000 /dev/urandom >p/big");
    site.refuses("sk submit --dir p -- true", "the store is full");
    site.must("jobs delete 1 --yes");
    until_stored(&site, "2");
}

#[test]
fn results_end_with_the_retention_and_a_missing_one_is_named() {
    let site = site(&["--store-retention", "5s"]);
    let mut agent = site.commands_agent("w");
    let (status, _, said) = site.shell("sk wait job $(sk submit --result typo.pt -- echo done)");
    assert!(status == Some(0) && said.contains("typo.pt"), "{said}");
    agent.signal(rustix::process::Signal::TERM);
    assert_eq!(agent.status(), Some(0));
    until("the results are removed", || objects(&site, "/jobs/") == 0);
    site.refuses("sk logs 1", "`w`");
}

#[test]
fn without_a_store_a_small_folder_runs_and_a_large_one_names_the_option() {
    let site = site(&["--store", "off"]);
    let _agent = site.commands_agent("w");
    assert_eq!(
        site.prints("mkdir p; echo small >p/a; sk wait job $(sk submit --dir p -- cat a) >&2; sk logs 1"),
        "small"
    );
    site.refuses("head -c 2000000 /dev/zero >p/b; sk submit --dir p -- true", "`store`");
}

#[test]
fn an_old_file_is_no_result_and_each_missing_result_is_named() {
    let site = site(&[]);
    let mut agent = site.commands_agent("w");
    let (status, _, said) = site.shell(
        "mkdir p; cd p; echo old | tee old.pt >new.pt; echo '*.yaml' >.gitignore; touch a.yaml; ln -s b.yaml link; touch b.yaml
         git init -q; git add -f a.yaml
         sk wait job $(sk submit --dir . --result old.pt --result new.pt --result typo --stdout 'log[%j].out' \
             -- sh -c 'test -e a.yaml && echo new | tee new.pt')",
    );
    assert_eq!(status, Some(0), "{said}");
    for warning in ["`old.pt` came with", "no file matches `typo`", "these links"] {
        assert!(said.contains(warning), "{warning}: {said}");
    }
    agent.signal(rustix::process::Signal::TERM);
    assert_eq!(agent.status(), Some(0));
    let (_, copied, said) = site.shell("sk cp 1:. got; cd got; ls; cat log* new.pt");
    assert_eq!(copied, "log[1].out\nnew.pt\nnew\nnew\n");
    assert!(said.contains("no file matches `typo`"), "{said}");
}

#[test]
fn files_that_the_agent_removes_are_missed_unless_the_job_has_named_its_results() {
    let site = site(&[]);
    let mut agent = site.commands_agent("w");
    site.prints("sk submit plain -- touch r; sk submit named --result r -- touch r; sk wait job plain named");
    agent.signal(rustix::process::Signal::TERM);
    assert_eq!(agent.status(), Some(0));
    fs::rename(site.path("work-w"), site.path("work")).unwrap();
    let _agent = site.agent(&["env", "SLOTKEEPER_MIN_FREE_DISK=7PiB"]);
    until("both are removed", || site.read("work/removed.jsonl").matches("job_id").count() == 2);
    assert!(site.wait("plain").1.contains("the results of task 0 are gone"));
    assert!(!site.wait("named").1.contains("warning"));
    site.prints("sk logs plain; sk cp named:r .");
}

/// Ends a job, and returns the history file that it moves to.
fn move_to_history(site: &Site, job: &str) -> String {
    site.prints(&format!(
        "sk submit {job} --hold --env LONG={:02000} -- true; sk jobs cancel {job} --yes",
        0
    ));

    let search = format!("cd mount/store; zgrep -l {job} history/*.gz");
    until("the job is in the store", || site.shell(&search).0 == Some(0));
    site.prints(&search)
}

#[test]
fn a_damaged_history_file_costs_only_its_own_jobs() {
    let (site, _mount) = with_shared_store(site);
    let _agent = site.commands_agent("w");
    site.must("settings set history_memory=1KiB");
    move_to_history(&site, "intact");
    let file = move_to_history(&site, "damaged");
    site.prints(&format!("echo >>mount/store/{file}"));

    until("a list finds the damage", || site.shell("sk jobs list").0 != Some(0));
    let (status, listed, said) = site.shell("sk jobs list");
    assert!(status == Some(3) && listed.contains("intact") && said.contains(&file), "{listed}{said}");
    assert!(has_alarm(&site, "history_lost") && site.prints("sk store status").contains(&file));

    site.refuses("sk settings set job_retention=1s", "an unknown number");
    site.refuses("sk store forget-lost", "files: 1, jobs: 1");
    site.prints("sk store forget-lost --yes; sk submit damaged --hold -- false");
    assert!(site.prints("sk jobs list").contains("intact") && !has_alarm(&site, "history_lost"));
}

#[test]
fn a_retention_that_deletes_jobs_needs_a_confirmation() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints("sk submit ended -- true; sk wait job ended; sk submit held --hold -- true");
    site.prints("sk settings set job_retention=1d; echo 'job_retention: 1s' >short.yaml");
    until("the job is old enough", || site.prints("sk jobs list --before 1s").contains("ended"));

    site.refuses("sk settings set job_retention=1s", "of 1 ended job.");
    site.refuses("sk settings set --file short.yaml", "--yes");
    site.prints("sk jobs get ended; sk settings set job_retention=1s --yes");
    until("the job is deleted", || site.shell("sk jobs get ended").0 == Some(1));
}

#[test]
fn servers_mend_their_copies_and_a_backup_has_the_store() {
    let site = site_on_dev(&[]);
    let mut agent = site.commands_agent("w");
    site.prints("sk wait job $(sk submit --require-result r -- sh -c 'echo kept >r')");
    agent.signal(rustix::process::Signal::TERM);
    assert_eq!(agent.status(), Some(0));
    let comparison = "for n in 2 3; do diff -r -x incoming -x generation data/server-1/store data/server-$n/store || exit; done";
    until("each server has a copy", || site.shell(comparison).0 == Some(0));

    site.prints(
        "truncate -s 1 data/server-1/store/jobs/*/*/*; mv data/server-2/store lost; sk transfer-leadership",
    );
    assert_eq!(site.prints("sk cp 1:r . >&2; cat r"), "kept");
    until("the copies are mended", || site.shell(comparison).0 == Some(0));
    until("the leader knows it", || site.prints("sk store status").matches("complete").count() == 3);

    assert!(site.shell("sk backup --without-store plain").2.contains("leaves out the store"));
    let restore = "sk restore --data-dir restored --api-addr 127.0.0.1:1 --peer-addr 127.0.0.1:2";
    site.refuses(&format!("sk backup whole; head -c -2048 whole >cut; {restore} cut"), "cut off");
    site.prints(&format!("{restore} whole; diff -r lost/jobs restored/store/jobs"));
}

/// Stops the agent as a power cut would, and empties the files of its task.
fn cut_power(site: &Site, agent: &mut Owned) {
    until("the agent has noted the end", || site.prints("ls work-w/*/").contains("ended"));
    agent.signal(rustix::process::Signal::KILL);
    agent.status();
    site.prints("truncate -s 0 work-w/*/stdout.log $(find work-w/*/work -type f)");
    site.prints(r#"sed -i 's/"boot_id":"[^"]*"/"boot_id":"earlier"/' work-w/*/ended; touch -d '1 hour ago' work-w/synced"#);
}

#[test]
fn a_power_cut_on_the_worker_changes_no_result_and_its_other_files_are_in_doubt() {
    let site = site(&[]);
    let mut agent = site.commands_agent("w");
    site.prints(
        "sk submit train --wait --require-result out -- \
         sh -c 'mkdir out; echo whole >out/small; seq 300000 >out/large; echo other >other; echo said'",
    );
    cut_power(&site, &mut agent);
    site.prints("rm work-w/*/work/out/small");
    let _agent = site.commands_agent("w");
    site.prints("sk submit --wait -- true");

    let read = "sk cp train: got; sk cp train:out/large .; cat got/out/small; tail -qn1 large got/out/large; sk logs train";
    assert_eq!(site.prints(read), "whole\n300000\n300000\nsaid");
    site.refuses("sk cp train:other .", "may be cut short");
    site.refuses("sk cp train:. all", "may be cut short");
    assert_eq!(site.read("all/out/small"), "whole\n");
}

#[test]
fn a_result_that_a_power_cut_may_have_cut_short_is_refused_and_made_again() {
    let (site, _mount) = with_shared_store(site);
    let mut agent = site.commands_agent("w");
    site.prints(
        "mv mount/store mount/away; sk submit train --result model -- sh -c 'echo whole >model; echo said'",
    );
    cut_power(&site, &mut agent);
    site.prints("mv mount/away mount/store");
    let _agent = site.commands_agent("w");
    until_stored(&site, "train");

    site.refuses("sk cp train:model .", "may be cut short");
    site.refuses("sk logs train", "may be cut short");
    assert!(site.prints("sk wait job train 2>&1").contains("may be cut short"));
    assert_eq!(
        site.prints("sk jobs retry train >&2; sk wait job train >&2; sk cp train:model . >&2; cat model"),
        "whole"
    );
}

#[test]
fn a_missing_chunk_raises_the_alarm_fails_the_backup_and_is_made_again() {
    let site = site(&[]);
    let mut agent = site.commands_agent("w");
    site.prints(
        "sk submit train --wait --tasks 2 --require-result out -- \
         sh -c 'head -c $((3000000 + SLOTKEEPER_TASK_INDEX)) /dev/urandom >out'; sk backup --with-store good",
    );
    agent.signal(rustix::process::Signal::TERM);
    agent.status();
    site.prints("rm -r work-w; rm $(find data -path '*/jobs/*' -size 902849c); cp good nightly");

    site.refuses("sk backup --with-store --yes nightly", "missing or damaged");
    site.prints("cmp good nightly");
    until("the alarm is raised", || has_alarm(&site, "store_damaged"));
    site.refuses("sk cp train: got", "jobs retry");

    let _agent = site.commands_agent("w");
    site.prints(
        "sk jobs retry train; sk wait job train; sk cp train: got; sk backup --with-store --yes nightly",
    );
    let attempts: Vec<_> = site.attempts("train").iter().map(|attempt| attempt["task"].clone()).collect();
    assert_eq!(attempts, [0, 1, 1]);
    assert!(!has_alarm(&site, "store_damaged"));
}

#[test]
fn a_backup_without_a_pack_does_not_replace_one_that_has_it() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints("sk submit train --wait --require-result out -- sh -c 'echo whole >out'");
    site.prints("sk backup --with-store good; cp good nightly; rm $(find data -path '*/packs/*')");

    site.refuses("sk backup --with-store --yes nightly", "/packs/");
    site.prints("cmp good nightly; mv nightly kept; sk backup --with-store nightly");
}

#[test]
fn a_missing_folder_raises_the_alarm_and_fails_the_backup_until_it_is_submitted_again() {
    let site = site(&[]);
    site.prints("mkdir src; echo code >src/main");
    let mut agent = site.commands_agent("w");
    site.prints("sk submit first --wait --dir src -- false || true");
    agent.signal(rustix::process::Signal::TERM);
    agent.status();
    site.prints("rm -r work-w; rm $(find data -path '*/dirs/*')");

    let _agent = site.commands_agent("w");
    site.prints("sk jobs retry first");
    until("the alarm is raised", || has_alarm(&site, "store_damaged"));
    site.refuses("sk backup --with-store nightly", "/dirs/");

    site.prints("sk submit second --wait --dir src -- true; sk backup --with-store nightly");
}
