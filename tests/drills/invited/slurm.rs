//! Slurm's commands on two workers. `tests/run system/slurm` compares them with real Slurm.

use std::fs;

use super::{Site, seconds, until};

/// The leader may correct the date between two commands, which moves both times.
#[track_caller]
fn assert_next_job_is_expected_at_the_end_of_the_first(site: &Site) {
    let end = "slurm squeue -h -j 1 -o %e";
    let [before, start, after] =
        [end, "slurm squeue -h --start -o %S", end].map(|line| site.run("alice", line));
    assert!(start != "N/A" && (start == before || start == after), "{start} for {before} and {after}");
}

#[test]
fn a_script_runs_once_and_its_step_on_both_workers_outlasts_the_leader() {
    let mut site = Site::found("");
    site.add_servers(&[2, 3]);
    site.wait_for_voters(&[1, 2, 3]);
    let invitation = site.run("admin", "invite worker");
    site.start_worker("w1", Some(&invitation));
    site.start_worker("w2", Some(&invitation));
    site.add_user("alice");
    let home = site.home("alice");
    let task = "touch on$SLURM_PROCID; until [ -e go ]; do sleep 0.1; done; echo $SLURMD_NODENAME";
    let script = format!("#!/bin/sh\n#SBATCH -N2 -o out\necho once\nsrun -l sh -c '{task}' | sort\nexit 3\n");
    fs::write(home.join("job.sh"), script).unwrap();
    assert_eq!(site.run("alice", "slurm sbatch job.sh"), "Submitted batch job 1");
    until("both tasks run", || home.join("on0").exists() && home.join("on1").exists());
    assert_eq!(site.run("alice", "slurm squeue -h --me -o '%i %P %t %N'"), "1 lab R w[1-2]");

    site.run("alice", "slurm scontrol update JobId=1 TimeLimit=60");
    site.kill("s1");
    site.run("alice", "slurm scontrol update job 1 TimeLimit+=30");
    assert_eq!(site.run("alice", "slurm squeue -h -j 1 -o %l"), "1:30:00");
    site.run("alice", "slurm sbatch -N2 --exclusive --wrap true");
    assert_next_job_is_expected_at_the_end_of_the_first(&site);
    site.run("alice", "slurm scancel 2");
    fs::write(home.join("go"), "").unwrap();
    until("it has ended", || site.run("alice", "slurm sacct -XnP -j 1 -o State,ExitCode") == "FAILED|3:0");
    assert_eq!(fs::read_to_string(home.join("out")).unwrap(), "once\n0: w1\n1: w2\n");
    assert_eq!(site.run("alice", "slurm srun -N2 echo both"), "both\nboth");
    assert_eq!(site.run("alice", "slurm sacct -XnP -j 3 -o State"), "COMPLETED");
}

#[test]
fn the_end_of_a_job_moves_by_the_time_in_which_no_server_ran() {
    let mut site = Site::found("");
    site.run("admin", "settings set keep_for=5m");
    site.start_worker("w1", Some(&site.run("admin", "invite worker")));
    site.add_user("alice");
    site.run("alice", "slurm sbatch --exclusive -t 60 --wrap 'touch on; sleep 300'");
    site.run("alice", "slurm sbatch --exclusive --wrap true");
    until("the first job runs", || site.home("alice").join("on").exists());
    let end = site.run("alice", "slurm squeue -h -j 1 -o %e");

    site.kill("s1");
    let off_at = seconds();
    until("the server was off for 2 s", || seconds() > off_at + 2);
    site.start_server(1, "", None);
    assert!(site.run("alice", "slurm squeue -h -j 1 -o %e") > end);
    assert_next_job_is_expected_at_the_end_of_the_first(&site);

    site.run("alice", "slurm scancel 1 2");
    until("both jobs are gone", || site.run("alice", "slurm squeue -h").is_empty());
}

#[test]
fn a_tenant_lists_only_its_own_batches_and_the_machines_that_run_its_commands() {
    let mut site = Site::found("");
    let invitation = site.run("admin", "invite worker");
    site.start_worker("w1", Some(&invitation));
    site.start("kept", &format!("{} --queue default", Site::agent_line("kept")), Some(&invitation));
    site.add_user("alice");
    until("both workers run", || site.run("admin", "slurm sinfo -h -p default -o %D") == "2");
    assert_eq!(site.run("alice", "slurm sinfo -h -o '%P %N'"), "lab* w1");
    site.run("admin", "slurm sbatch -H --wrap true");
    site.run("alice", "slurm sbatch -H -a 1-3 --wrap true");
    assert_eq!(site.run("alice", "slurm squeue -h -j 1,2 -o %i"), "2_[1-3]");
    assert_eq!(site.run("admin", "slurm squeue -h -o %i"), "1\n2_[1-3]");
}

#[test]
fn a_job_that_asks_for_all_memory_escapes_the_default_of_its_queue() {
    let mut site = Site::found("");
    let invitation = site.run("admin", "invite worker");
    site.start_worker("w1", Some(&invitation));
    site.add_user("alice");
    until("the worker runs", || site.run("alice", "slurm sinfo -h -o %D") == "1");
    let all = site.run("alice", "slurm sinfo -h -o %m").parse::<u64>().unwrap() << 20;
    let limit = |line: &str| {
        site.run("alice", &format!("slurm {line}"));
        let profile = fs::read_to_string(site.home("alice").join("out")).unwrap();
        serde_json::from_str::<serde_json::Value>(&profile).unwrap()["task_heap_memory"].as_u64().unwrap_or(0)
    };
    let script = "-QW -o out --wrap 'printenv SLOTKEEPER_PROFILE'";

    // Without an amount, the tasks of an array would share the worker.
    assert_eq!(limit(&format!("sbatch --mem=0 {script}")), 0);
    assert_eq!(limit(&format!("sbatch --mem=0 --array=1 {script}")), all);

    site.run("admin", "queues set lab --memory-per-core-default 64MiB");
    assert_eq!(limit(&format!("sbatch {script}")), 64 << 20);
    for options in ["--mem=0", "--exclusive --mem=0", "--mem-per-cpu=0"] {
        assert_eq!(limit(&format!("sbatch {options} {script}")), all, "{options}");
    }

    site.run("alice", "slurm srun --mem=0 true");
    site.run("alice", "slurm salloc --mem=0 true");
    let granted = site.run("alice", "slurm sacct -XnP -j 3,4,7,8 -o ReqMem");
    let granted: Vec<_> = granted.lines().collect();
    assert_eq!(granted, ["64M", granted[1], granted[1], granted[1]]);
}
