//! The pages of the manual that are made of the source: errors, alarms, limits, the keys of files, and the
//! invariants. `tests/regenerate` rewrites them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use slotkeeper::api::ProblemCode;

use crate::tutorial::{assert_generated, page};

/// The text above a table, and the table's sources. A source is a file below `crates/`, and names in it.
type Section = (&'static str, &'static [&'static str]);

const LIMITS: &[Section] = &[
    (
        "These limits are fixed. Other pages have those of [a server](../operating/troubleshooting.md#limits-of-one-server), \
         [a request](http.md#limits), [names](cli.md#names) and [a tenant](../operating/security.md#shares-of-the-limits).\n\n\
         ## Tables of the cluster\n\n\
         The metrics `slotkeeper_limit_used` and `slotkeeper_limit_max` show these tables, with the `table` in parentheses. \
         `history_memory` limits the further table `bytes_of_history`, and `store_size` limits `bytes_of_the_store`, which only the leader reports.\n\
         A full history or table of notifications drops the oldest entries, and every other table refuses new ones.",
        &[
            "state/src/limits.rs JOBS_MAX INPUT_BYTES_TOTAL_MAX TASK_MANAGERS_MAX QUEUES_MAX MINTED_NODES_MAX",
            "state/src/entities/capacity/pool.rs POOLS_MAX",
            "state/src/entities/workload/schedules.rs SCHEDULES_MAX SCHEDULE_BYTES_MAX",
            "state/src/entities/workload/notifications.rs NOTIFICATIONS_MAX",
            "state/src/entities/framework/election.rs ELECTIONS_MAX TOTAL_BYTES_MAX",
            "state/src/entities/access/token.rs TOKENS_MAX",
            "state/src/entities/access/people.rs PEOPLE_MAX",
        ],
    ),
    (
        "## Queues, workers and tokens",
        &[
            "state/src/limits.rs QUEUE_DEPTH_MAX QUEUE_WEIGHT_MAX KEPT_QUEUES_MAX SLOTS_PER_TASK_MANAGER_MAX LABELS_MAX \
             LAUNCHERS_MAX DEVICES_MAX DEVICE_KINDS_MAX DEVICE_KIND_BYTES_MAX LAUNCHER_RULES_BYTES_MAX",
            "state/src/entities/capacity/pool.rs WORKERS_MAX",
            "state/src/entities/access/token.rs TOKEN_QUEUES_MAX",
        ],
    ),
    (
        "## Requests and requirements",
        &["state/src/limits.rs SLOTS_PER_REQUEST_MAX ALLOCATIONS_PER_REQUEST_MAX REQUIREMENTS_PER_JOB_MAX \
           DESIRED_SLOTS_MAX MOVES_PARALLEL_MAX GANG_SLOTS_MAX CONSTRAINTS_MAX CONSTRAINT_VALUES_MAX EXTENDED_RESOURCES_MAX"],
    ),
    (
        "## Processes and images\n\n\
         The agent's `image_cache_size` limits the size of an unpacked image, and of a set-up's environment.",
        &[
            "state/src/limits.rs LAUNCH_ITEMS_MAX LAUNCH_BYTES_MAX LAUNCH_BYTES_TOTAL_MAX STDERR_TAIL_BYTES_MAX IMAGE_BYTES_MAX",
            "api/src/convert/terms.rs STOP_GRACE_MAX_MS",
            "agent/src/launch/images/registry.rs LAYERS_MAX CONFIG_BYTES_MAX",
            "api/src/workload/setup.rs KEY_FILES_MAX",
            "agent/src/launch/setup/build.rs TIME_MAX OUTPUT_BYTES_MAX",
        ],
    ),
    (
        "## Tasks and tables",
        &[
            "state/src/limits.rs TASKS_MAX RETRIES_MAX OVERRIDES_MAX DEPENDENCIES_MAX TASK_INDEX_MAX ARRAY_RANGES_MAX",
            "api/src/workload/job_options.rs ARRAY_BYTES_MAX",
            "api/src/workload/tables.rs TABLE_BYTES_MAX",
            "api/src/workload/tables/parse.rs COLUMNS_MAX ROW_BYTES_MAX",
            "state/src/entities/workload/runs.rs STAGES_MAX",
            "api/src/workload/pipelines.rs PIPELINE_BYTES_MAX",
            "api/src/workload/secrets.rs SECRETS_MAX SECRET_BYTES_MAX",
        ],
    ),
    (
        "## Services",
        &[
            "state/src/limits.rs REPLICAS_MAX VISIBLE_TO_MAX",
            "api/src/workload/services.rs REPLICAS_LISTED_MAX",
            "api/src/convert/service.rs PATH_BYTES_MAX START_WITHIN_MAX_MS TIMEOUT_MAX_MS",
        ],
    ),
    (
        "## Schedules and notifications",
        &[
            "state/src/entities/workload/schedules.rs SCHEDULE_NAME_BYTES_MAX RUNS_KEPT",
            "state/src/entities/workload/notifications.rs NOTIFICATION_AGE_MAX_MS DETAIL_BYTES_MAX MAIL_USER_BYTES_MAX",
            "http/src/notifications/delivery.rs TIME_LIMIT",
        ],
    ),
    (
        "## Elections",
        &[
            "state/src/entities/framework/election.rs NAME_BYTES_MAX CANDIDATE_BYTES_MAX LEASE_MS_MIN LEASE_MS_MAX \
           VALUE_BYTES_MAX RECORDS_MAX ELECTION_BYTES_MAX",
        ],
    ),
    (
        "## Uploads and results\n\n\
         An attempt whose results exceed their limits fails, and its further files stay on the machine. \
         `--input-from` passes on at most 2,000,000 files and folders.",
        &[
            "api/src/cluster/store.rs DIR_BYTES_MAX DIR_ENTRIES_MAX DIR_STREAM_BYTES_MAX DIR_CHUNKS_MAX",
            "state/src/limits.rs INPUT_FILES_MAX INPUT_BYTES_MAX UPLOADS_PER_JOB_MAX",
            "state/src/apply/workload/inputs.rs PATH_BYTES_MAX",
            "api/src/workload/work_files.rs RESULT_PATTERNS_MAX",
            "api/src/workload/output.rs PATH_BYTES_MAX",
            "agent/src/launch/results/search.rs FILES_MAX",
            "agent/src/launch/results/survey.rs BYTES_MAX",
            "agent/src/launch/results/undeclared.rs BYTES_MAX",
            "agent/src/launch/plan/mod.rs TASK_OUTPUT_FILE_BYTES TASK_OUTPUT_FILES_KEPT",
        ],
    ),
];

/// The first struct has the keys. A key without a doc comment takes that of the second struct.
const KEYS: &[Section] = &[
    (
        "## Batch files\n\n`submit --spec` reads [this file](../guides/batch.md#a-batch-in-a-file).",
        &["cli/src/workload/batch/file.rs File", "api/src/workload/batches/request.rs BatchRequest"],
    ),
    ("### `setup`", &["api/src/workload/setup.rs Setup"]),
    ("### `health`", &["api/src/workload/services.rs HealthCheck"]),
    ("### `migrate`", &["api/src/framework/requirements.rs Migrate"]),
    (
        "## Flink files\n\n`flink apply` reads [this file](../flink/applications.md).",
        &["cli/src/flink/file/keys.rs File"],
    ),
    ("### `savepoints`", &["cli/src/flink/file/keys.rs Savepoints"]),
    ("### `restart`", &["cli/src/flink/file/keys.rs Restart"]),
    ("### `autoscale`", &["cli/src/flink/file/keys.rs Scaling"]),
    ("### `placement`", &["cli/src/flink/placement.rs Placement"]),
    (
        "## Queues\n\nEach queue in the file of [`queues apply`](../operating/queues.md) has these keys.",
        &["api/src/capacity/queues.rs QueueSpec"],
    ),
    (
        "## Launchers\n\nEach [launcher](../operating/workers.md#launchers) is a table `[launchers.NAME]` in the agent's file.",
        &["cli/src/agent/file.rs LauncherKeys", "agent/src/launch/config.rs Launcher"],
    ),
    (
        "## Providers\n\nEach [provider](../operating/pools.md#providers) is a table `[providers.NAME]` in the server's file. \
         It has `kind`, optionally `servers`, and the keys of its kind.\n\n### process",
        &["provider/src/process/mod.rs Keys"],
    ),
    ("### docker", &["provider/src/docker.rs Docker"]),
    ("### kubernetes", &["provider/src/kubernetes/mod.rs Keys"]),
    ("### yarn-master", &["provider/src/yarn_master.rs Keys"]),
    ("### yarn", &["provider/src/yarn.rs Keys"]),
    ("### webhook", &["provider/src/webhook.rs Keys"]),
];

const INVARIANTS: &str = "
These conditions hold in every state of the replicated state machine. Each has a permanent number, a function in `crates/state/src/invariants/`, and a test that corrupts a valid state and checks that the violation is detected. Some, such as I3, compare a state with an earlier state of the same log.

The tests check all invariants after every command. A server checks them every 30 s, or less often for a large state, and [exits with status 70](../operating/troubleshooting.md#exit-statuses-of-a-server) if one is violated.

The descriptions use these terms:

- An id or a token is *minted* when the cluster issues it from one of its counters.
- A *line* is a requirement of a job.
- A *ceiling* is a queue's maximum, or its guarantee plus its borrowing limit.
- An allocation is *living* until it is released or revoked. It *lingers* while it is unreachable or stopping.
- One object *ends with* another if it is removed or revoked when the other is.

| Number | Name | What must hold |
|---|---|---|
";

const SIZES: &[(u64, &str)] = &[(1 << 30, " GiB"), (1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")];
const DURATIONS: &[(u64, &str)] = &[(3_600_000, " h"), (60_000, " min"), (1_000, " s"), (1, " ms")];
const COUNTS: &[(u64, &str)] = &[(1, "")];

fn head(title: &str) -> String {
    format!("# {title}\n\n<!-- Generated by tests/regenerate from the source. Do not edit. -->\n")
}

/// Each line of code, with the doc comment above it as one line.
fn documented(code: &str) -> Vec<(&str, String)> {
    let mut lines = Vec::new();
    let mut comment = Vec::new();
    for line in code.lines().map(str::trim) {
        if let Some(words) = line.strip_prefix("///") {
            comment.push(words.trim());
        } else if !line.starts_with("#[") {
            lines.push((line, comment.join(" ")));
            comment.clear();
        }
    }
    lines
}

/// The expression of a constant, and the first sentence of its doc comment.
fn constant(file: &str, name: &str) -> (String, String) {
    let code = page(&format!("crates/{file}"));
    let found = documented(&code).into_iter().find(|(line, _)| line.contains(&format!("const {name}:")));
    let (line, comment) = found.unwrap_or_else(|| panic!("{file} has no {name}"));
    assert!(!comment.is_empty(), "{name} in {file} needs a doc comment");

    let expression = line.split_once(" = ").unwrap().1.trim_end_matches(';');
    let sentence = comment.split(". ").next().unwrap().trim_end_matches('.');
    (expression.to_owned(), sentence.to_owned())
}

/// A duration has its value in milliseconds.
fn evaluate(expression: &str) -> u64 {
    let words: Vec<&str> = expression.trim_end_matches(')').split([' ', '(']).collect();
    match words[..] {
        [left, "-", right] => evaluate(left) - evaluate(right),
        [left, "*", right] => evaluate(left) * evaluate(right),
        [left, "<<", right] => evaluate(left) << evaluate(right),
        ["Duration::from_secs", seconds] => evaluate(seconds) * 1_000,
        ["Duration::from_hours", hours] => evaluate(hours) * 3_600_000,
        _ => match expression.strip_prefix("limits::") {
            Some(name) => evaluate(&constant("state/src/limits.rs", name).0),
            None => expression.replace('_', "").parse().expect(expression),
        },
    }
}

/// The value of a constant, in the largest unit that divides it.
fn amount(name: &str, expression: &str) -> String {
    let units = if name.contains("BYTES") {
        SIZES
    } else if name.contains("_MS") || expression.starts_with("Duration") {
        DURATIONS
    } else {
        COUNTS
    };
    let value = evaluate(expression);
    let &(size, unit) = units.iter().find(|(size, _)| value.is_multiple_of(*size)).unwrap();

    let mut digits = (value / size).to_string();
    for position in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(position, ',');
    }
    digits + unit
}

/// The fields of a struct, with their doc comments.
fn fields(source: &str) -> Vec<(String, String)> {
    let (file, name) = source.split_once(' ').unwrap();
    let code = page(&format!("crates/{file}"));
    let (_, rest) = code.split_once(&format!("struct {name} {{\n")).expect(source);
    let (body, _) = rest.split_once("\n}\n").unwrap();

    let mut fields = Vec::new();
    for (line, comment) in documented(body) {
        if let Some((declaration, _)) = line.split_once(": ") {
            fields.push((declaration.rsplit(' ').next().unwrap().to_owned(), comment));
        }
    }
    fields
}

fn files_below(path: &Path) -> Vec<String> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files_below(&entry.unwrap().path())).collect(),
        Err(_) => vec![fs::read_to_string(path).unwrap()],
    }
}

#[test]
fn the_reference_has_the_page_of_every_error() {
    let mut reference = head("Errors");
    reference += "\nAn [error](http.md#errors) has one of these codes. Every server also serves each text at `/errors/CODE`.\n";
    for code in ProblemCode::ALL {
        reference += &format!("\n#{}", ProblemCode::page_text(code.as_str()).unwrap());
    }
    assert_generated("docs/reference/errors.md", &reference);
}

#[test]
fn the_reference_lists_the_limits() {
    let mut reference = head("Limits");
    for &(text, sources) in LIMITS {
        reference += &format!("\n{text}\n\n| Limit | Value |\n|---|---|\n");
        for source in sources {
            let (file, names) = source.split_once(' ').unwrap();
            for name in names.split(' ') {
                let (expression, meaning) = constant(file, name);
                reference += &format!("| {meaning} | {} |\n", amount(name, &expression));
            }
        }
    }
    assert_generated("docs/reference/limits.md", &reference);
}

#[test]
fn the_reference_lists_every_key_of_the_files() {
    let mut reference = head("Keys of files");
    for &(text, sources) in KEYS {
        reference += &format!("\n{text}\n\n| Key | Meaning |\n|---|---|\n");
        let comments: Vec<(String, String)> = sources.iter().copied().flat_map(fields).collect();
        for (key, _) in fields(sources[0]) {
            let found = comments.iter().find(|(name, comment)| *name == key && !comment.is_empty());
            let (_, meaning) =
                found.unwrap_or_else(|| panic!("`{key}` in {} needs a doc comment", sources[0]));
            reference += &format!("| `{key}` | {meaning} |\n");
        }
    }
    assert_generated("docs/reference/files.md", &reference);
}

/// The code that raises an alarm describes it in a doc comment, as a list item that begins with "Alarm".
#[test]
fn the_reference_lists_every_alarm() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates");
    let folders = ["http/src", "leader/src", "store/src"];
    let code: String = folders.iter().flat_map(|folder| files_below(&crates.join(folder))).collect();

    let mut alarms = BTreeMap::new();
    for (_, comment) in documented(&code) {
        for item in comment.split("- Alarm `").skip(1) {
            let (name, meaning) = item.split_once("`: ").unwrap();
            assert!(code.contains(&format!("\"{name}\"")), "no code raises the alarm `{name}`");
            alarms.insert(name.to_owned(), meaning.trim().to_owned());
        }
    }
    for start in [" code: \"", "alarm(\"", "alarms.push((\"", "ALARM: &str = \""] {
        for name in code.split(start).skip(1).filter_map(|rest| rest.split('"').next()) {
            assert!(alarms.contains_key(name), "the alarm `{name}` needs a doc comment");
        }
    }

    let mut reference = head("Alarms");
    reference += "\n`slotkeeper status`, the dashboard and `GET /v1/overview` show these alarms, with their details.\n";
    reference += "\n| Alarm | Meaning |\n|---|---|\n";
    for (name, meaning) in &alarms {
        reference += &format!("| `{name}` | {meaning} |\n");
    }
    assert_generated("docs/reference/alarms.md", &reference);
}

#[test]
fn the_design_lists_every_invariant() {
    let mut reference = head("Invariants") + INVARIANTS;
    for entry in page("crates/state/src/invariants.rs").split("\n    Invariant {\n").skip(1) {
        let [number, name, description] = ["number: ", "name: ", "description: "].map(|field| {
            let (_, rest) = entry.split_once(field).unwrap();
            rest.split_once(",\n").unwrap().0.trim_matches('"')
        });
        reference += &format!("| I{number} | {name} | {description} |\n");
    }
    assert_generated("docs/design/invariants.md", &reference);
}
