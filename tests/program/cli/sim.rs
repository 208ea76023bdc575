//! `slotkeeper sim` on small traces whose results can be worked out by hand.

use std::io::Write as _;

use flate2::write::GzEncoder;
use serde_json::Value;
use tempfile::TempDir;

use super::run::{Run, program, run_command};

/// On 4 processors, job 2 waits for job 1. Job 4 backfills; job 3 would delay job 2, so it goes last. Job 5
/// never ran.
const SWF: &str = "; MaxNodes: 2\n; MaxProcs: 4\n\
    1 0 0 100 3 -1 -1 3 100 -1 1 1 1 -1 -1 -1 -1 -1\n\
    2 10 0 100 4 -1 -1 4 100 -1 1 2 1 -1 -1 -1 -1 -1\n\
    3 20 0 900 1 -1 -1 -1 200 -1 1 1 1 -1 -1 -1 -1 -1\n\
    4 30 0 50 1 -1 -1 1 60 -1 1 1 1 -1 -1 -1 -1 -1\n\
    5 40 0 -1 1 -1 -1 1 60 -1 5 1 1 -1 -1 -1 -1 -1\n";
const NODES: &str = "sn,cpu_milli,memory_mib,gpu,model\nn0,8000,8192,1,T4\nn1,8000,8192,1,A10\n";
const PODS: &str = "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos,creation_time,deletion_time,scheduled_time\n\
    p0,1000,1024,1,500,T4,LS,0,105,5.0\n\
    p1,1000,1024,1,500,T4|P100,BE,10,110,\n";
/// `a` fills the fleet, and `b` arrives later.
const TWO_TENANTS: &str = r#"{"task_managers": 2, "slots": 2}
{"submit": "0s", "run": "1000s", "slots": 4, "tenant": "a"}
{"submit": "100s", "run": "100s", "slots": 2, "tenant": "b"}
"#;
const GUARANTEE: &str = "queues:\n  a: {}\n  b: {guaranteed: {slots: 2}}\ndelete: [old]\n";

struct Folder(TempDir);

impl Folder {
    fn with(files: &[(&str, &str)]) -> Self {
        let folder = Self(TempDir::new().unwrap());
        files.iter().for_each(|(name, text)| folder.write(name, text.as_bytes()));
        folder
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        std::fs::write(self.0.path().join(name), bytes).unwrap();
    }

    async fn sim(&self, words: &str) -> Run {
        let mut command = program(&["sim"]);
        command.args(words.split(' ')).current_dir(&self.0);
        run_command(command).await
    }

    async fn json(&self, words: &str) -> Value {
        self.sim(&format!("{words} --output json")).await.assert_status(0).json()
    }
}

#[track_caller]
fn assert_figures(summary: &Value, expected: &[(&str, f64)]) {
    for (name, value) in expected {
        assert!((summary[name].as_f64().unwrap() - value).abs() < 1e-9, "{name} is not {value}: {summary:#}");
    }
}

#[tokio::test]
async fn an_swf_job_backfills_only_if_its_requested_time_ends_before_the_reservation() {
    let summary = Folder::with(&[("t.swf", SWF)]).json("t.swf").await;
    let served = [550.0 / 730.0, 400.0 / 760.0_f64];
    assert_figures(
        &summary,
        &[
            ("jobs", 4.0),
            ("wait_mean_s", (90.0 + 180.0) / 4.0),
            ("wait_max_s", 180.0),
            ("bounded_slowdown_mean", (1.0 + 1.9 + 1.9 + 1.0) / 4.0),
            ("makespan_s", 400.0),
            ("utilization", 950.0 / 1600.0),
            ("fairness", (served[0] + served[1]).powi(2) / (2.0 * (served[0].powi(2) + served[1].powi(2)))),
        ],
    );
}

#[tokio::test]
async fn the_table_goes_to_standard_output_and_no_progress_bar_to_a_pipe() {
    let run = Folder::with(&[("t.swf", SWF)]).sim("t.swf").await;
    run.assert_status(0).assert_err(&["note: jobs skipped for lack of a submit time, run time or size: 1"]);
    assert!(run.out.contains("\nmean wait                 67.5 s\n"), "{}", run.out);
}

#[tokio::test]
async fn a_gzipped_trace_with_latin_1_and_windows_line_ends_gives_the_same_result() {
    let folder = Folder::with(&[("t.swf", SWF)]);
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder
        .write_all(&[b"; Acknowledge: J\xf6rg\r\n", SWF.replace('\n', "\r\n").as_bytes()].concat())
        .unwrap();
    let gzipped = encoder.finish().unwrap();
    folder.write("t.gz", &gzipped);
    assert_eq!(folder.json("t.gz").await, folder.json("t.swf").await);
    folder.write("cut.gz", &gzipped[..gzipped.len() - 12]);
    assert!(folder.sim("cut.gz").await.assert_status(2).err.contains("can not be decompressed"));
}

#[tokio::test]
async fn an_openb_pod_keeps_to_its_gpu_model_and_shares_a_gpu() {
    let from_spreadsheet = format!("Pods;;\n\n{};;;\n", PODS.replace(',', ";").replace("qos", "\"QoS\""));
    let folder = Folder::with(&[("pods.csv", PODS), ("sheet.csv", &from_spreadsheet), ("nodes.csv", NODES)]);
    let summary = folder.json("pods.csv --nodes nodes.csv").await;
    assert_figures(&summary, &[("jobs", 2.0), ("wait_max_s", 0.0), ("utilization", 100.0 / 220.0)]);
    assert_eq!(summary["utilization_by_resource"]["gpu"], summary["utilization"]);
    assert_eq!(summary["tenants"]["be"]["wait_max_s"], 0.0);
    assert_eq!(folder.json("sheet.csv --nodes nodes.csv").await, summary);
}

#[tokio::test]
async fn preemption_modes_are_compared_side_by_side_and_a_victim_keeps_its_progress() {
    let folder = Folder::with(&[("t", TWO_TENANTS), ("q.yaml", GUARANTEE)]);
    let runs =
        folder.json("t --queues q.yaml --set preemption=off,observe,on --set preemption-grace=10s").await;
    assert_eq!(runs[2]["configuration"], "q.yaml preemption=on preemption_grace=10s");
    assert_figures(&runs[0], &[("wait_max_s", 900.0), ("preemptions", 0.0), ("preemptions_observed", 0.0)]);
    assert_figures(&runs[1], &[("wait_max_s", 900.0), ("preemptions", 0.0), ("preemptions_observed", 4.0)]);
    assert_figures(&runs[2], &[("preemptions", 4.0), ("interruptions", 1.0), ("makespan_s", 1100.0)]);
    assert_figures(&runs[2]["tenants"]["b"], &[("wait_max_s", 10.0)]);
}

#[tokio::test]
async fn packing_leaves_room_for_a_large_slot_and_spreading_does_not() {
    let trace = r#"{"task_managers": 2, "total_profile": {"cpu_cores": 4}}
        {"submit": "0s", "run": "1m", "slots": 2, "min": 1, "profile": {"cpu_cores": 1}}
        {"submit": "10s", "run": "1m", "profile": {"cpu_cores": 4}}"#;
    let runs = Folder::with(&[("t", trace)]).json("t --strategy least_utilization,most_utilization").await;
    assert_figures(&runs[0], &[("wait_max_s", 50.0)]);
    assert_figures(&runs[1], &[("wait_max_s", 0.0)]);
}

#[tokio::test]
async fn a_gang_takes_the_fewest_machines_as_in_a_cluster() {
    let trace = r#"{"task_managers": 2, "total_profile": {"cpu_cores": 4}}
        {"submit": "0s", "run": "1m", "slots": 2, "profile": {"cpu_cores": 1}}
        {"submit": "10s", "run": "1m", "profile": {"cpu_cores": 4}}"#;
    let runs = Folder::with(&[("t", trace)]).json("t --strategy auto,least_utilization").await;
    assert_figures(&runs[0], &[("wait_max_s", 0.0)]);
    assert_figures(&runs[1], &[("wait_max_s", 0.0)]);
}

#[tokio::test]
async fn a_large_job_starts_beside_a_service_and_tasks_that_run_far_longer_than_expected() {
    let mut trace = r#"{"task_managers": 2, "slots": 4}
        {"submit": "0s", "run": "100d", "slots": 2, "min": 1, "tenant": "service"}
        {"submit": "100s", "run": "1m", "slots": 6, "tenant": "large"}"#
        .to_owned();
    for number in 0..900 {
        let run = if number % 3 == 0 { "5m" } else { "1s" };
        trace +=
            &format!("\n{{\"submit\": \"{}s\", \"run\": \"{run}\", \"tenant\": \"small\"}}", number * 30);
    }
    let summary = Folder::with(&[("t", &trace)]).json("t").await;
    assert_eq!(summary["jobs_unfinished"], 0);
    assert!(summary["wait_max_s"].as_f64().unwrap() < 3_600.0, "{summary}");
}

#[tokio::test]
async fn an_elastic_job_runs_at_its_minimum_and_jobs_that_can_not_run_are_counted() {
    let trace = r#"{"task_managers": 1, "slots": 2}
        {"submit": "0s", "run": "1m", "slots": 4, "min": 1, "tenant": "elastic"}
        {"submit": "1s", "run": "1m", "slots": 3}
        {"submit": "2s", "run": "1m", "slots": 2, "tenant": "small"}"#;
    let folder = Folder::with(&[("t", trace), ("q.json", r#"{"put": {"small": {"pending_max": 1}}}"#)]);
    let summary = folder.json("t --queues q.json").await;
    assert_figures(&summary, &[("jobs", 1.0), ("jobs_unfinished", 1.0), ("jobs_rejected", 1.0)]);
    assert_figures(&summary["tenants"]["elastic"], &[("wait_max_s", 0.0), ("served", 0.5)]);
    let notes = summary["notes"].to_string();
    assert!(notes.contains("on line 4: queue `small`") && notes.contains("the first on line 3"), "{notes}");
}

#[tokio::test]
async fn a_generated_load_depends_only_on_its_seed() {
    let folder = Folder::with(&[]);
    for load in ["streaming", "batch", "ml-training"] {
        let words = |seed| format!("--generate {load} --jobs 40 --seed {seed} --set preemption=on");
        let summary = folder.json(&words(1)).await;
        assert_eq!(summary["jobs"], 40);
        assert_eq!(folder.json(&words(1)).await, summary);
        assert_ne!(folder.json(&words(2)).await, summary);
    }
}

#[tokio::test]
async fn the_report_has_its_plots_inline_and_shows_names_as_text() {
    let folder = Folder::with(&[("<i>t", TWO_TENANTS), ("<b>&.yaml", GUARANTEE), ("none", "{}")]);
    folder.sim("<i>t --queues <b>&.yaml --queues none --report r.html").await.assert_status(0);
    let page = std::fs::read_to_string(folder.0.path().join("r.html")).unwrap();
    assert_eq!(page.matches("<svg").count(), 3);
    assert!(page.contains("<th>&lt;b&gt;&amp;.yaml</th><th>none</th>") && page.contains("&lt;i&gt;t"));
    for part in ["<b>", "<i>", "<script", "src=", "href=", "NaN"] {
        assert!(!page.contains(part), "{part}");
    }
}

#[tokio::test]
async fn a_bad_trace_is_refused_with_its_line() {
    let folder = Folder::with(&[("nodes.csv", NODES)]);
    for (trace, part) in [
        (SWF.replace("2 10 0", "2 ten 0"), "line 4: field 2 is `ten`"),
        (format!("{SWF}\n6 50 0"), "line 9: a job in Standard Workload Format has 18 fields"),
        (SWF.replace("MaxProcs: 4", "MaxProcs: many"), "line 2: MaxProcs is `many`"),
        (SWF.replace("4 30 0", "4 9000000000 0"), "more than 20 years"),
        (PODS.replace("p1,1000", "\n\np1,1.000"), "line 5: `cpu_milli` is `1.000`"),
        (PODS.replace(",110,", ",9,"), "line 3: `deletion_time` is before"),
        (PODS.replace(",110,", ""), "line 3: expected 10 fields, found 8"),
        (format!("{PODS}Total,2000,2048,2,1000,,,10,215,5"), "line 4: this is a row of totals"),
        (NODES.to_owned(), "line 1: expected one column `num_gpu`"),
        (TWO_TENANTS.replace("\"run\": \"100s\"", "\"run\": 100"), "line 3: `run`"),
        (TWO_TENANTS.replace("tenant", "tennant"), "line 2: `tennant`: unknown field"),
        (TWO_TENANTS.replace(", \"slots\": 2}", "}"), "line 1: slots: `slots` or `total_profile`"),
        (r#"{"submit": "0s", "run": "1s", "slots": 99}"#.to_owned(), "no job could run"),
        (
            "JobID|Submit|NCPUS\n1|2026-01-01|4".to_owned(),
            "line 1: `JobID|Submit|NCPUS` is in no known format",
        ),
        (PODS.replace("p1,1000", "p1,1.0E+03"), "line 3: `cpu_milli` is `1.0E+03`"),
        (String::new(), "it has no job"),
    ] {
        folder.write("t", trace.as_bytes());
        let run = folder.sim("t --nodes nodes.csv").await;
        assert!(run.assert_status(2).assert_out(&[]).err.contains(part), "not `{part}`: {}", run.err);
    }
}

#[tokio::test]
async fn a_bad_configuration_is_refused_with_its_cause() {
    let folder = Folder::with(&[("t", SWF), ("pods.csv", PODS), ("q", "put: {a: {parent: b}}")]);
    for (words, part) in [
        ("pods.csv", "give `--nodes FILE`"),
        ("t --nodes t", "it has no nodes"),
        ("t --strategy best", "`best` is not known"),
        ("t --queues q", "the parent `b` of queue `a` does not exist"),
        ("t --set preemption=always", "`preemption`"),
        ("t --set reservation_timeout=0s", "1s to 24h"),
        ("t --set confirm_timeout=1s", "only the settings of"),
        ("t --set preemption=off,on,observe --set preemption_slots_max=1,2,3", "9 configurations"),
        ("t --report missing/r.html", "can not be written"),
    ] {
        let run = folder.sim(words).await;
        assert!(run.assert_status(2).err.contains(part), "not `{part}`: {}", run.err);
    }
}

#[tokio::test]
async fn packing_stops_when_the_demand_reaches_all_devices_and_needs_no_times() {
    let pods = "cpu_milli,memory_mib,num_gpu,gpu_milli\n1000,1024,1,600\n";
    let folder = Folder::with(&[("pods.csv", pods), ("nodes.csv", NODES), ("t.swf", SWF)]);
    let packings = folder
        .json("pods.csv --nodes nodes.csv --pack --seeds 2 --strategy best_fit,least_fragmentation")
        .await;
    assert_eq!(packings[1]["configuration"], "least_fragmentation");
    assert_figures(
        &packings[1],
        &[("allocated", 0.6), ("arrived", 8.0), ("refused", 4.0), ("refused_with_room", 0.0)],
    );
    assert!(
        folder.sim("t.swf --pack").await.assert_status(2).err.contains("needs nodes and jobs with devices")
    );
}

#[tokio::test]
async fn partial_runs_are_one_job_and_exact_scientific_numbers_are_read() {
    let whole = "2 10 0 100 4 -1 -1 4 100 -1 1 2 1 -1 -1 -1 -1 -1\n";
    let parts =
        "2 10 0 60 4 -1 -1 4 100 -1 2 2 1 -1 -1 -1 -1 -1\n2 -1 5 40 4 -1 -1 4 100 -1 3 2 1 -1 -1 -1 -1 -1\n";
    for (plain, other, words) in [
        (SWF, SWF.replace(whole, parts), "t"),
        (SWF, SWF.replace(whole, &[whole, parts].concat()), "t"),
        (PODS, PODS.replace(",110,", ",1.1000E+02,"), "t --nodes nodes"),
    ] {
        let folder = Folder::with(&[("t", plain), ("nodes", NODES)]);
        let expected = folder.json(words).await;
        folder.write("t", other.as_bytes());
        assert_eq!(folder.json(words).await, expected, "{other}");
    }
}

#[tokio::test]
async fn queues_may_be_a_list_or_share_an_anchor_and_errors_are_short_and_printable() {
    let aliases: Vec<_> = (0..200).map(|number| format!("  q{number}: *same\n")).collect();
    let folder = Folder::with(&[("t", TWO_TENANTS)]);
    for queues in [
        format!("queues:\n  a: &same {{weight: 2}}\n{}", aliases.concat()),
        "- {name: a, weight: '2'}\n".to_owned(),
    ] {
        folder.write("q", queues.as_bytes());
        folder.sim("t --queues q").await.assert_status(0);
    }
    for (queues, part) in [
        (r#"{"queues": {"a": {"weight": "2"}}}"#.to_owned(), "remove the quotes"),
        (format!(r#"{{"\u001b[2J{}": 1}}"#, "k".repeat(1 << 20)), "unknown field"),
    ] {
        folder.write("q", queues.as_bytes());
        let said = folder.sim("t --queues q").await.err;
        assert!(said.contains(part) && said.len() < 3_000 && !said.contains('\x1b'), "{said}");
    }
}
