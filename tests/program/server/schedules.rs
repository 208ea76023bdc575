//! Schedules, notifications and the limits of queues, on real processes. `tests/system/teams` has tokens and receivers.

use serde_json::{Value, json};
use slotkeeper_testkit::wait::until;

use super::submitting::{site, site_on_dev};
use crate::launch_site::Site;

#[test]
fn a_schedule_keeps_its_folder_and_goes_on_under_a_new_leader() {
    let site = site_on_dev(&["--store-retention", "1s"]);
    let _agent = site.commands_agent("w");
    let out = site.path("out");
    site.prints(&format!(
        "mkdir p; echo 'echo $SLOTKEEPER_JOB_ID >>{}' >p/run.sh; sk submit tick --every 5s --dir p -- sh run.sh",
        out.display()
    ));

    site.lines(1);
    site.must("dev kill leader");
    until("two more runs have written", || site.read("out").lines().count() >= 3);
    site.prints("sk schedules pause tick");

    let schedule = site.ask(&["schedules", "get", "tick"]);
    let runs: Vec<_> = schedule["runs"]
        .as_array()
        .unwrap()
        .iter()
        .rev()
        .map(|run| run["job_id"].as_str().unwrap())
        .collect();
    site.prints(&format!("sk wait job {}", runs.join(" ")));
    assert_eq!(site.lines(runs.len()), runs);
    assert_eq!(schedule["next_run_at"], Value::Null);

    site.prints("sk wait job $(sk schedules run tick); sk schedules delete tick --yes");
    site.refuses("sk schedules get tick", "there is no schedule `tick`");
}

#[test]
fn a_wrong_schedule_is_refused_with_its_cause() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    for (options, cause) in [
        ("s --every 1s", "shorter than 5s"),
        ("s --every 02:00", "`0 2 * * *`"),
        ("s --every '0 0 2 * * *'", "five fields"),
        ("s --every '0 0 30 2 *'", "no future date"),
        ("s --every @daily --zone Europe/Berlim", "time zone is unknown"),
        ("s --every 1h --hold", "on hold"),
        ("--every 1h", "needs a name"),
        ("--begin soon", "is no time"),
        ("--begin 01/02/27", "is no time"),
        ("s --every '*/90 * * * *'", "larger than its field"),
        ("s --every '0 1,2-23/36 * * *'", "larger than its field"),
        ("s --every '0 0 */2 * MON'", "days that match both"),
        ("s --every '0 9 1-7 * */7'", "days that match both"),
    ] {
        site.refuses(&format!("sk submit {options} -- true"), cause);
    }

    site.prints("echo \"{name: s, every: '0 2 * * MON', zone: Asia/Tokyo, begin: 2100-01-01, command: [date]}\" | sk submit -f -");
    assert_eq!(site.ask(&["schedules", "get", "s"])["next_run_at"], "2100-01-03T17:00:00.000Z");
    site.refuses("sk logs s", "`s` is a schedule");
    assert!(site.prints("sk submit s --every '*/60 * * * *' -- true 2>&1").contains("has replaced"));
    assert!(site.prints("sk submit --begin 2026-01-31 -- true 2>&1").contains("has passed"));
}

#[test]
fn a_schedule_whose_runs_cannot_start_says_so_at_once() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let (_, _, said) = site.shell("sk submit huge --every 1h --cpus 999 -- true");
    assert!(said.contains("warning: no run can start on this fleet"), "{said}");

    site.prints("sk submit small --every 1h --time 2h -- true");
    assert_eq!(site.ask(&["schedules", "get", "small"])["cannot_start"], Value::Null);
    assert!(site.must("schedules get small").contains("time=2h"));
    assert_eq!(site.prints("sk jobs list -o csv | wc -l"), "1");

    site.prints("sk queues set default --time-max 1h");
    assert!(site.must("schedules get small").contains("the time_max of queue `default`"));
}

#[test]
fn a_command_gets_one_message_for_each_batch_and_none_is_lost_while_it_fails() {
    let folder = tempfile::tempdir().unwrap();
    let [config, messages, is_up] = ["server.toml", "messages", "up"].map(|name| folder.path().join(name));
    let command = format!("test -e {} && cat >>{}", is_up.display(), messages.display());
    std::fs::write(&config, format!("notify_command = '{command}'")).unwrap();
    let site = Site::on_one_server("slots = 2\nisolation = 'off'", &["--config", config.to_str().unwrap()]);
    let _agent = site.commands_agent("w");

    site.prints(
        "sk submit good --tasks 3 --notify end,fail --name '$(touch ran)' --wait -- true
         sk submit quiet --notify fail --wait -- true
         sk submit bad --tasks 3 --notify fail --private-env --env KEY=hush -- sh -c 'echo $KEY >&2; exit 3'
         sk submit blocked --after bad --notify fail -- true
         sk submit huge --cpus 999 --notify fail -- true",
    );
    until("the alarm is raised", || site.must("status").contains("notifications_failing"));
    std::fs::write(&is_up, "").unwrap();
    let text = || std::fs::read_to_string(&messages).unwrap_or_default();
    until("all messages have come", || text().matches('\n').count() >= 4);

    let mut all: Vec<Value> = text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    all.sort_by_key(|message| message["job_id"].to_string());
    let events: Vec<_> = all.iter().map(|message| json!([message["job_id"], message["event"]])).collect();
    assert_eq!(
        json!(events),
        json!([["bad", "fail"], ["blocked", "fail"], ["good", "end"], ["huge", "fail"]])
    );
    assert_eq!(all[2]["name"], "$(touch ran)");
    assert!(!text().contains("hush"), "{}", text());
}

#[test]
fn a_cluster_without_a_receiver_says_so() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    for command in ["sk submit --notify end -- true", "sk slurm sbatch --mail-type=FAIL --wrap true"] {
        let (status, _, said) = site.shell(command);
        assert!(
            status == Some(0) && said.contains("until the cluster's operator has set up a receiver"),
            "{command}: {said}"
        );
    }

    let both_streams = site.prints("sk slurm sbatch --parsable --mail-type=FAIL --wrap true 2>&1");
    assert!(both_streams.parse::<u64>().is_ok(), "{both_streams}");
}

#[test]
fn the_time_limits_of_a_queue_reach_submit_run_retry_and_slurm() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints("echo 'queues: {default: {time_default: 1s, time_max: 90, owner_maximum: cpu=8}}' | sk queues apply -");
    site.prints(
        "sk queues set default --weight 2; sk queues get default -o yaml | sk queues put default -f -",
    );

    site.refuses("sk submit hangs --wait -- sleep 600", "time limit");
    site.refuses("sk run -- sleep 600", "time limit");
    site.prints("sk jobs retry hangs --time 2s");
    site.refuses("sk wait job hangs", "`slotkeeper jobs retry hangs --time 4s`");
    // Without `-S`, the list begins at midnight, which may pass during this test.
    assert_eq!(
        site.prints("sk slurm sacct -nXP -S now-1days -o JobID,Timelimit | grep hangs"),
        "hangs|00:00:02"
    );
    for command in [
        "submit --time 2h -- true",
        "run --time 2h -- true",
        "jobs retry hangs --time 2h",
        "slurm sbatch -t 120 --wrap true",
    ] {
        site.refuses(&format!("sk {command}"), "at most 90m, the time_max of queue `default`");
    }
    site.refuses("sk slurm sbatch -t UNLIMITED --wrap true", "the time_max of queue `default` is 90m");
    assert_eq!(site.prints("sk slurm sinfo -h -o '%l %L'"), "1:30:00 0:01");

    let reason = site
        .prints("sk slurm squeue -h -o %r -j $(sk slurm sbatch --parsable --begin now+1hour --wrap true)");
    assert_eq!(reason, "BeginTime");

    site.prints("sk queues set default --time-max 3s");
    site.refuses("sk wait job hangs", "`slotkeeper jobs retry hangs --time 3s`");
    site.prints("sk queues set default --time-max 2s");
    site.refuses("sk wait job hangs", "the time_max of the job's queue allows no more");
}
