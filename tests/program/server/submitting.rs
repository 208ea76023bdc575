//! The short form of `submit`, and the verbs of a job's owner, on real processes.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use serde_json::json;
use slotkeeper_testkit::wait::until;

use crate::launch_site::{Site, outcome};

const KEYS: &str = "slots = 2\nisolation = 'off'";

pub fn site(options: &[&str]) -> Site {
    with_long_lease(Site::with_options(KEYS, options).with_all_servers())
}

pub fn site_on_dev(options: &[&str]) -> Site {
    with_long_lease(Site::on_dev(KEYS, options).with_all_servers())
}

fn with_long_lease(site: Site) -> Site {
    site.must("settings set heartbeat_timeout=10m");
    site
}

#[test]
fn a_pipeline_runs_from_a_folder_and_a_retry_mends_it_across_a_leader_change() {
    let site = site_on_dev(&[]);
    let _agent = site.commands_agent("w");
    fs::create_dir_all(site.path("my project/.git")).unwrap();
    let train = "#!/bin/sh\n[ $SLOTKEEPER_TASK_INDEX.$SLOTKEEPER_ATTEMPT != 4.1 ]  || exit 3\n\
                 echo \"$SLOTKEEPER_TASK_INDEX $1\" >model.pt";
    for (name, text) in [("train", train), (".gitignore", "*.log\n!kept.log"), (".slotkeeperignore", "data")]
    {
        fs::write(site.path("my project").join(name), text).unwrap();
    }
    fs::set_permissions(site.path("my project/train"), fs::Permissions::from_mode(0o755)).unwrap();
    symlink("train", site.path("my project/link")).unwrap();
    let numbers = site.prints(
        "cd 'my project'; touch .git/HEAD a.log kept.log data; mkdir empty
         job=$(sk submit --dir . --time 2:00:00 --array 0-4:2,200 --result model.pt -- ./link 'a  $b')
         echo $job $(sk submit --after $job --dir . -- env LC_ALL=C ls -A)",
    );
    assert_eq!(numbers, "1 2");
    site.refuses("sk wait job 2", "waits for job 1, which has failed");
    site.refuses("sk wait job 1 || sk cp 1:model.pt some --all-tasks", "task 4");
    site.prints("sk dev kill leader; sk jobs retry 1; sk wait job 1 2");
    assert_eq!(site.attempts("1").len(), 5, "only the failed task ran again");
    assert_eq!(site.prints("sk logs 2 | xargs"), ".gitignore .slotkeeperignore empty kept.log link train");
    let models = site.prints("sk cp 1:model.pt models/ --all-tasks; cd models; cat 0/* 2/* 4/* 200/*");
    assert_eq!(models, "0 a  $b\n2 a  $b\n4 a  $b\n200 a  $b");
    assert_eq!(
        site.prints("sk jobs delete 1 2 --yes >&2; sk submit -- true"),
        "3",
        "no number is used again"
    );
}

#[test]
fn an_owner_holds_signals_cancels_and_resumes() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let script = "trap 'echo got $SLOTKEEPER_TASK_INDEX >>$OUT' USR1; echo up >>$OUT
        until [ -e $OUT.go ]; do sleep 0.05; done";
    site.submit("job", "--tasks 3 --parallel 1 --hold", script);
    assert_eq!(site.ask(&["jobs", "get", "job"])["batch"]["waits_for"], "hold");
    site.prints("sk run -- true; test ! -e out; sk jobs resume job");
    site.lines(1);
    site.must("jobs set job --parallel 2");
    site.lines(2);
    site.prints("sk jobs hold job; sk jobs signal job USR1");
    let mut lines = site.lines(4);
    lines.sort();
    assert_eq!(lines, ["got 0", "got 1", "up", "up"]);
    site.must("jobs cancel job --task 0 --yes");
    until("the task has stopped", || {
        site.attempts("job").iter().any(|attempt| attempt["outcome"] == "interrupted")
    });
    site.prints("touch out.go; sk jobs resume job");
    site.refuses("sk wait job job", "cancelled");
    site.prints("sk jobs retry job --task 0; sk wait job job");
    assert_eq!(site.attempts("job").len(), 4);
}

#[test]
fn verbs_take_several_jobs_or_a_filter() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(
        "for name in a a b; do sk submit --name $name --hold -- true; done; sk jobs cancel --name a --yes",
    );
    site.refuses("sk jobs cancel --state running --yes", "no job");
    site.refuses("sk jobs cancel --yes", "required");
    site.refuses("sk jobs resume 3; sk wait job 1 3", "job 1");
    site.prints("sk wait job --name b; sk jobs delete --state cancelled --yes");
    site.refuses("sk wait job --name typo", "no job");
    site.refuses("sk jobs delete 99 3 --yes", "99");
}

#[test]
fn what_cannot_run_is_said_at_submit_and_leaves_no_job() {
    let site = site(&[]);
    let plain = site.agent(&[]);
    site.refuses("sk submit -- true", "--allow-commands");
    site.refuses("sk submit --launcher sh --env SECRET=1 -- true", "SECRET");
    drop(plain);
    let _agent = site.commands_agent("any");
    for (options, cause) in [
        ("--after 77", "77"),
        ("--mem 8", "unit"),
        ("--time 1:2:3:4", "time"),
        ("--array 5-1", "array"),
        ("--array 0-3 --gang", "gang"),
        ("--result ../x", "result"),
        ("--stdout %q", "%"),
        ("--dir nowhere", "nowhere"),
        ("--env SLOTKEEPER_JOB_ID=1", "SLOTKEEPER_JOB_ID"),
    ] {
        site.refuses(&format!("sk submit {options} -- true"), cause);
    }
    assert_eq!(site.ask(&["jobs", "list", "--state", "running"]), json!([]));
}

#[test]
fn a_file_takes_the_spellings_of_the_flags_and_paths_of_a_shared_file_system() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let shared = site.path("shared");
    let file = format!(
        "command: [sh, -c, 'pwd; echo $A >&2']\nenv: {{A: 1}}\narray: 3,7\ntime: 1-00:00:00\n\
         chdir: {}\nstdout: '%j-%a.out'\nstderr: all.err\n",
        shared.display()
    );
    fs::write(site.path("job.yaml"), file).unwrap();
    let printed =
        site.prints("mkdir shared; sk wait job $(sk submit -f job.yaml) >&2; cd shared; cat 1-7.out all.err");
    assert_eq!(printed, format!("{}\n1\n1", shared.display()));
    let (status, said) = outcome(site.cli(&["run", "--chdir", "/no/such/folder", "--", "true"]));
    assert!(status != Some(0) && said.contains("/no/such/folder"), "{said}");
}

#[test]
fn a_submission_is_one_request() {
    let site = with_long_lease(Site::new(KEYS));
    let _agent = site.commands_agent("w");
    let requests = |route: &str| {
        let metrics = site.prints(&format!("curl -s {}/metrics", site.server));
        let lines = metrics.lines().filter(|line| line.starts_with("slotkeeper_http_requests_total{"));
        let counts = lines.filter(|line| line.contains(route)).map(|line| line.rsplit(' ').next().unwrap());
        counts.map(|count| count.parse::<u32>().unwrap()).sum::<u32>()
    };

    site.prints("sk submit --hold -- true; sk submit named -- true");
    site.prints("sk slurm sbatch -o out --wrap 'echo $SLURM_JOB_PARTITION'");
    assert_eq!(site.lines(1), ["default"]);
    assert_eq!(requests("/v1/jobs"), 3);

    assert_eq!(site.prints("sk run --file out -- cat out"), "default");
    let further = ["/v1/launchers", "/v1/machines", "POST\",route=\"/v1/jobs/"];
    assert_eq!(further.map(requests), [0; 3]);
}
