//! `slotkeeper sim --pools` on cases that can be worked out by hand, and `slotkeeper autoscale`.

use serde_json::{Value, json};
use slotkeeper_testkit::counts::by_tier;
use tempfile::TempDir;

use super::run::{Run, program, run_command};

/// The second job finds an idle worker, and the third finds none.
const JOBS: &str = r#"{"task_managers": 9, "slots": 9}
{"submit": "0s", "run": "100s", "slots": 3}
{"submit": "180s", "run": "100s"}
{"submit": "1000s", "run": "40s"}
"#;
const POOL: &str = "--slots 2 --max 2 --boot-time 1min --cost-per-hour 3.6";

struct Folder(TempDir);

impl Folder {
    fn with(jobs: &str) -> Self {
        let folder = Self(TempDir::new().unwrap());
        std::fs::write(folder.0.path().join("jobs"), jobs).unwrap();
        folder
    }

    /// Up to two workers of two slots, which boot in a minute and cost 0.001 a second.
    fn pool(&self, file: &str, members: Value) -> &Self {
        let mut pool = json!({"provider": "any", "template": {"slots": 2}, "max": 2, "idle_timeout": "30s", "cost_per_hour": 3.6});
        pool.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
        self.write(file, &json!({"pools": {"p": pool}, "boot_times": {"p": "1min"}}).to_string())
    }

    fn write(&self, file: &str, text: &str) -> &Self {
        std::fs::write(self.0.path().join(file), text).unwrap();
        self
    }

    async fn run(&self, words: &str) -> Run {
        let mut command = program(&words.split(' ').collect::<Vec<_>>());
        command.current_dir(&self.0);
        run_command(command).await
    }

    async fn json(&self, words: &str) -> Value {
        self.run(&format!("{words} --output json")).await.assert_status(0).json()
    }
}

#[track_caller]
fn assert_near(value: &Value, expected: f64) {
    assert!((value.as_f64().unwrap() - expected).abs() < 1e-9, "{value} is not {expected}");
}

fn regular_job_count() -> u32 {
    by_tier(12, 60)
}

/// One job of a minute every five minutes.
fn regular_jobs() -> String {
    (0..regular_job_count())
        .map(|number| format!("{{\"submit\": \"{}min\", \"run\": \"1min\"}}\n", number * 5))
        .collect()
}

#[tokio::test]
async fn a_worker_is_paid_for_from_its_start_until_its_idle_timeout_and_jobs_wait_for_its_boot() {
    let folder = Folder::with(JOBS);
    folder.pool("short", json!({})).pool("long", json!({"idle_timeout": "1h"}));
    let runs = folder.json("sim jobs --pools short --pools long --wait-cost-per-hour 36").await;
    for (run, started, worker_s, wait_s) in
        [(&runs[0], 3.0, 190.0 + 310.0 + 100.0, 120.0), (&runs[1], 2.0, 2080.0, 60.0)]
    {
        let costs = &run["costs"];
        assert_near(&costs["workers_started"], started);
        assert_near(&costs["worker_hours"], worker_s / 3600.0);
        assert_near(&costs["machines"], worker_s * 0.001);
        assert_near(&costs["waiting"], wait_s * 0.01);
        assert_near(&costs["total"], worker_s * 0.001 + wait_s * 0.01);
    }
    assert!(folder.run("sim jobs --pools short").await.assert_status(0).out.contains("total cost"));
    assert_eq!(folder.json("sim jobs").await.get("costs"), None);
}

#[tokio::test]
async fn demand_below_a_threshold_waits_for_wait_max_and_then_for_the_boot() {
    let folder = Folder::with(r#"{"submit": "0s", "run": "10s"}"#);
    let steps = json!([{"start_at": 2, "stop_below": 0}, {"start_at": 4, "stop_below": 1}]);
    folder.pool("pool", json!({"thresholds": {"steps": steps, "wait_max": "200s"}}));
    let run = folder.json("sim jobs --pools pool").await;
    assert_near(&run["wait_max_s"], 260.0);
    assert_near(&run["costs"]["machines"], 0.07);
}

#[tokio::test]
async fn fixed_nodes_run_jobs_beside_a_pool_and_a_gang_above_both_stays_unfinished() {
    let folder = Folder::with(&format!("{JOBS}{}", r#"{"submit": "2000s", "run": "1s", "slots": 6}"#));
    folder.pool("pool", json!({})).write("nodes", r#"{"task_managers": 1, "slots": 1}"#);
    let run = folder.json("sim jobs --pools pool --nodes nodes").await;
    assert_eq!((&run["jobs"], &run["jobs_unfinished"]), (&json!(3), &json!(1)));
    assert_near(&run["costs"]["workers_started"], 1.0);
}

#[tokio::test]
async fn both_verbs_keep_a_worker_only_if_waiting_is_dear_and_a_pool_takes_what_they_write() {
    let folder = Folder::with(&regular_jobs());
    for verb in ["plan", "advise"] {
        for (wait_cost, start_at, wait_hours) in
            [(0, 1, f64::from(regular_job_count()) / 60.0), (1000, 0, 1.0 / 60.0)]
        {
            let words = format!("autoscale {verb} jobs {POOL} --wait-cost-per-hour {wait_cost} --write out");
            let proposal = folder.json(&words).await;
            let written: Value =
                serde_json::from_slice(&std::fs::read(folder.0.path().join("out")).unwrap()).unwrap();
            assert_eq!(written, proposal["thresholds"]);
            assert_eq!(written["steps"][0]["start_at"], start_at, "{words}: {written}");
            assert_near(&proposal["duration_s"], 60.0);
            folder.pool("pool", json!({"thresholds": written, "idle_timeout": proposal["idle_timeout"]}));
            assert_near(&folder.json("sim jobs --pools pool").await["costs"]["wait_hours"], wait_hours);
        }
    }
}

#[tokio::test]
async fn a_plan_from_one_bursty_load_costs_less_on_another_than_starting_on_demand() {
    let folder = Folder::with("");
    let pool = "--slots 8 --max 40 --boot-time 1min --cost-per-hour 0.4 --wait-cost-per-hour 10";
    let jobs = by_tier(100, 300);
    let plan = folder.json(&format!("autoscale plan --generate bursty --jobs {jobs} {pool}")).await;
    let mut members = json!({"template": {"slots": 8}, "max": 40, "cost_per_hour": 0.4});
    folder.pool("on-demand", members.clone());
    members["thresholds"] = plan["thresholds"].clone();
    members["idle_timeout"] = plan["idle_timeout"].clone();
    folder.pool("planned", members);
    let words = format!(
        "sim --generate bursty --jobs {jobs} --seed 2 --pools on-demand --pools planned --wait-cost-per-hour 10"
    );
    let runs = folder.json(&words).await;
    let [on_demand, planned] = [0, 1].map(|index| runs[index]["costs"]["total"].as_f64().unwrap());
    assert!(planned < on_demand, "{runs:#}");
}

#[tokio::test]
async fn bad_input_is_refused_with_its_cause() {
    let folder = Folder::with(JOBS);
    folder.pool("slow", json!({"start_timeout": "10s"})).pool("min", json!({"min": 3}));
    folder.write("no-boot", "pools: {p: {provider: any, max: 1}}\nboot_times: {}");
    folder.write("other", "pools: {p: {provider: any, max: 1}}\nboot_times: {q: 1s}");
    folder.write("none", "pools: {}\nboot_times: {}");
    let plan = |load: &str| format!("autoscale plan {POOL} --wait-cost-per-hour 1{load}");
    let sized = |size: &str| format!("autoscale advise jobs --cost-per-hour 1 --wait-cost-per-hour 1 {size}");
    for (words, cause) in [
        ("sim jobs --pools slow".to_owned(), "above its `start_timeout`"),
        ("sim jobs --pools min".to_owned(), "3 is above `max`"),
        ("sim jobs --pools no-boot".to_owned(), "missing in `boot_times`"),
        ("sim jobs --pools other".to_owned(), "`q`, which is not in `pools`"),
        ("sim jobs --pools none".to_owned(), "has no pool"),
        ("sim jobs --pools min --wait-cost-per-hour NaN".to_owned(), "a price is a number"),
        (plan(""), "the load is missing"),
        (plan(" --jobs-per-hour 5 --duration 1h"), "need 5.0 slots on average"),
        (plan(" --jobs-per-hour NaN --duration 1h"), "jobs per hour"),
        (plan(" --jobs-per-hour 1 --duration 0s"), "at least 1ms"),
        (plan(" --jobs-per-hour 1 --duration 1s --job-slots 5"), "1 to 4 slots"),
        (plan(" jobs --write missing/out"), "can not be written"),
        (sized("--max 0 --boot-time 1s"), "1 to 256 workers"),
        (sized("--max 9 --slots 0 --boot-time 1s"), "1 to 4096 slots"),
        (sized("--max 9 --boot-time 0s"), "1s to 1h"),
        (sized("--max 9 --boot-time 1s --strategy unknown"), "unknown"),
    ] {
        let run = folder.run(&words).await;
        assert!(run.assert_status(2).err.contains(cause), "{words}: {}", run.err);
    }
}
