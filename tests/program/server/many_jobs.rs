//! Commands that list or stop many jobs.

use serde_json::json;
use slotkeeper_testkit::wait::until;

use crate::launch_site::Site;

const SBATCH: &str = "sk slurm sbatch --parsable";
/// Enough for waves of several sizes.
const JOBS: usize = 40;
/// The letters of `squeue --format`, except those whose values change with the time.
const LETTERS: &str = "iAFKjuPQpTtrRENBDCcmbVSeloZkaqfnxwy";
const NAMES: &str = "NumTasks tres-alloc RestartCnt StdOut StdErr StdIn BatchFlag Requeue exit_code";

/// Job 1 takes the whole worker.
fn busy_site() -> (Site, impl Drop) {
    let site = Site::new("total_profile = 'cpu=1,heap=1GiB'\nslots = 1\nisolation = 'off'");
    let agent = site.commands_agent("w");
    site.prints(&format!("{SBATCH} -t 10 --wrap 'exec sleep 600'"));
    until("the first job runs", || site.prints("sk slurm squeue -h -o %t") == "R");
    (site, agent)
}

/// Returns the ids of `JOBS` new jobs, which wait.
fn submit_many(site: &Site) -> Vec<String> {
    let ids = site.prints(&format!("for _ in $(seq {JOBS}); do {SBATCH} --wrap true; done"));
    ids.lines().map(str::to_owned).collect()
}

fn revision(site: &Site) -> u64 {
    site.ask(&["status"])["overview"]["revision"].as_u64().unwrap()
}

#[test]
fn a_column_of_squeue_is_the_same_alone_and_beside_all_others() {
    let (site, _agent) = busy_site();
    let options = "-J named -t 5 --mem 64M --comment why -A lab -o %x.out -e %x.err -d afterok:1";
    site.prints(&format!("{SBATCH} {options} --wrap true; {SBATCH} -H -a 0 --wrap true"));
    site.prints(&format!("{SBATCH} -a 1-4%2 --wrap true; sk slurm scancel 4_2"));
    site.submit("plain", "--hold --cpus 2", "true");

    let letters = LETTERS.chars().map(|letter| format!("%{letter}")).collect();
    let names = NAMES.split(' ').map(|name| format!("{name}:")).collect();
    let formats: [(&str, Vec<String>, &str); 2] = [("-o", letters, "|"), ("-O", names, "|,")];
    for (option, columns, separator) in formats {
        let squeue = |format: &str| site.prints(&format!("sk slurm squeue -h -t all {option} '{format}'"));
        let table = squeue(&columns.join(separator));
        assert_eq!(table.lines().count(), 6, "{table}");

        for (position, column) in columns.iter().enumerate() {
            let wanted: Vec<_> = table.lines().map(|line| line.split('|').nth(position).unwrap()).collect();
            assert_eq!(squeue(column), wanted.join("\n").trim_end(), "{column}");
        }
    }

    for (options, wanted) in [
        ("-t R", "1"),
        ("-t PD -S i", "plain 2 3_0 4_[1,3-4%2]"),
        ("-t CA", "4_2"),
        ("-t R,CA", "4_2 1"),
        ("-w w", "1"),
        ("-n named,absent", "2"),
        ("--me -t PD -p default -S -j,i", "3_0 4_[1,3-4%2] 2"),
        ("-p absent", ""),
        ("-j 4_1,4_3,2_0,3", "3_0 4_[1,3%2]"),
    ] {
        let printed = site.prints(&format!("sk slurm squeue -h -o %i {options}"));
        assert_eq!(printed.replace('\n', " "), wanted, "{options}");
    }
}

#[test]
fn scancel_takes_few_log_entries_and_starts_no_waiting_job() {
    let (site, _agent) = busy_site();
    let ids = submit_many(&site);

    let before = revision(&site);
    site.prints("sk slurm scancel --me");
    assert!(revision(&site) - before < JOBS as u64);

    let listed = site.prints(&format!("sk slurm sacct -XnP -j {} -o State,NodeList", ids.join(",")));
    assert_eq!(listed, ["CANCELLED|None assigned"; JOBS].join("\n"));
}

#[test]
fn jobs_cancel_takes_few_log_entries_and_keeps_an_order_that_matters() {
    let (site, _agent) = busy_site();
    let mut ids = submit_many(&site);
    site.submit("last", &format!("--after-any {}", ids[JOBS - 1]), "true");
    ids.insert(JOBS - 1, "last".to_owned());
    ids.push("1".to_owned());

    let before = revision(&site);
    let answers = site.prints(&format!("sk -o json jobs cancel {}", ids.join(" ")));
    assert!(revision(&site) - before < JOBS as u64);

    let answers: Vec<serde_json::Value> = serde_json::from_str(&answers).unwrap();
    let answered: Vec<_> = answers.iter().map(|batch| json!([batch["job_id"], batch["status"]])).collect();
    assert_eq!(answered, ids.iter().map(|id| json!([id, "cancelled"])).collect::<Vec<_>>());
    assert_eq!(answers[JOBS - 1]["dependencies"][0]["state"], "pending");
    assert!(ids[..=JOBS].iter().all(|id| site.attempts(id).is_empty()));
}

#[test]
fn failures_among_many_jobs_are_reported_in_order_and_stop_no_other_job() {
    let (site, _agent) = busy_site();
    let mut ids = submit_many(&site);
    ids.insert(10, "absent".to_owned());
    ids.insert(21, ids[20].clone());

    let (status, _, said) = site.shell(&format!("sk --yes jobs delete {}", ids.join(" ")));
    let lines: Vec<_> = said.lines().filter(|line| !line.starts_with("hint")).collect();
    assert_eq!((status, lines.len()), (Some(1), ids.len() + 1), "{said}");
    for (position, (line, id)) in lines.iter().zip(&ids).enumerate() {
        assert!(line.contains(&format!("`{id}`")), "{said}");
        assert_eq!(line.starts_with("error"), position == 10, "{said}");
    }
    assert_eq!(site.prints("sk slurm squeue -h -o %i"), "1");
}

#[test]
fn sacct_lists_the_same_jobs_when_its_server_is_slow() {
    let site = Site::on_one_server("slots = 1", &[]);
    let _agent = site.commands_agent("w");
    site.prints("sk submit --wait -- true");
    let end = site.prints("sk slurm sacct -nXP -j 1 -o End");

    let now = std::time::Instant::now();
    site.cluster.signal(rustix::process::Signal::STOP);
    let listed = std::thread::scope(|scope| {
        let listing = scope.spawn(|| site.prints(&format!("sk slurm sacct -nXP -S {end} -o JobID")));
        until("the server has stood still for 3 s", || now.elapsed().as_secs() >= 3);
        site.cluster.signal(rustix::process::Signal::CONT);
        listing.join().unwrap()
    });
    assert_eq!(listed, "1");
}
