//! The commands, the API and the metrics of every server show the same figures.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::process::Stdio;

use rustix::fs::{Mode, OFlags};
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{Winsize, tcsetwinsize};
use serde_json::Value;
use slotkeeper_testkit::process::apart;
use slotkeeper_testkit::program;
use slotkeeper_testkit::wait::{Polling, until};

use super::waiting::get;
use crate::launch_site::{Owned, Site};

/// Each figure by its member in the overview.
type Figures = BTreeMap<&'static str, u64>;

/// A figure's member in the overview, its column in `status`, and its metric.
const NAMES: [(&str, &str, &str); 7] = [
    ("slots_total", "SLOTS", "slotkeeper_slots"),
    ("slots_allocated", "ALLOCATED", "slotkeeper_allocations"),
    ("slots_free", "FREE", "slotkeeper_slots_free"),
    ("slots_unavailable", "UNAVAILABLE", "slotkeeper_slots_unavailable"),
    ("pending_slots", "PENDING", "slotkeeper_slots_pending"),
    ("jobs_active", "JOBS", "slotkeeper_jobs_running"),
    ("jobs_waiting", "WAITING JOBS", "slotkeeper_jobs_waiting"),
];

/// The figures that a queue has too, with their metrics.
const QUEUE_NAMES: [(&str, &str, &str); 2] = [
    ("pending_slots", "PENDING", "slotkeeper_queue_slots_pending{queue=\"default\"}"),
    ("jobs_active", "JOBS", "slotkeeper_queue_jobs{queue=\"default\"}"),
];

/// The cells of one column of a printed table, which ends at an empty line.
fn column(printed: &str, header: &str) -> Vec<String> {
    let cells = |line: &str| -> Vec<String> {
        line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).map(str::to_owned).collect()
    };
    let mut rows = printed.lines().map(cells);
    let Some(place) = rows.find_map(|row| row.iter().position(|cell| cell == header)) else {
        return Vec::new();
    };
    rows.take_while(|row| !row.is_empty()).map(|row| row[place].clone()).collect()
}

fn column_sum(printed: &str, header: &str) -> u64 {
    column(printed, header).iter().map(|cell| cell.parse::<u64>().unwrap()).sum()
}

fn metric(text: &str, series: &str) -> u64 {
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no series {series}")).trim_end_matches(".0").parse().unwrap()
}

/// What one server says by itself: its metrics, and the overview that the dashboard reads.
fn figures_of_server(server: &str) -> Vec<(String, Figures)> {
    let metrics = get(server, "/metrics").unwrap();
    let answer = get(server, "/v1/overview?consistency=stale").unwrap();
    let overview: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();

    let in_overview = NAMES.map(|(member, ..)| (member, overview[member].as_u64().unwrap_or(u64::MAX)));
    let in_metrics = NAMES.map(|(member, _, series)| (member, metric(&metrics, series)));
    let of_queue = QUEUE_NAMES.map(|(member, _, series)| (member, metric(&metrics, series)));
    vec![
        (format!("the overview of {server}"), in_overview.into()),
        (format!("the metrics of {server}"), in_metrics.into()),
        (format!("the queue's metrics of {server}"), of_queue.into()),
    ]
}

fn figures_of_commands(site: &Site) -> Vec<(String, Figures)> {
    let mut shown = Vec::new();
    for (command, names) in
        [("status", &NAMES[..]), ("queues tree", &QUEUE_NAMES), ("queues list", &QUEUE_NAMES)]
    {
        let printed = site.shell(&format!("sk {command}")).1;
        let figures = names.iter().map(|(member, header, _)| (*member, column_sum(&printed, header)));
        shown.push((command.to_owned(), figures.collect()));
    }

    let jobs = site.prints("sk jobs list --state running");
    let states = column(&jobs, "STATE");
    let of_jobs = [
        ("jobs_active", states.len() as u64),
        ("jobs_waiting", states.iter().filter(|state| *state == "waiting").count() as u64),
        ("pending_slots", column_sum(&jobs, "PENDING")),
    ];
    shown.push(("jobs list".to_owned(), of_jobs.into()));

    let free = column_sum(&site.prints("sk task-managers list"), "FREE");
    shown.push(("task-managers list".to_owned(), [("slots_free", free)].into()));
    shown
}

/// Removes the escape sequences of a terminal, and the spaces, for which a cursor movement may stand.
fn visible_text(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let parts = text.split('\x1b').filter_map(|part| part.split_once(|end: char| end.is_ascii_alphabetic()));
    parts.flat_map(|(_, visible)| visible.split_whitespace()).collect()
}

/// Runs `top` in a terminal of its own, until it has drawn the figures.
fn assert_top_shows(site: &Site, figures: &Figures) {
    let terminal = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    pty::grantpt(&terminal).and_then(|()| pty::unlockpt(&terminal)).unwrap();
    tcsetwinsize(&terminal, Winsize { ws_row: 30, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
    rustix::fs::fcntl_setfl(&terminal, OFlags::NONBLOCK).unwrap();
    let path = pty::ptsname(&terminal, Vec::new()).unwrap();
    let peer =
        rustix::fs::open(&*path, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).unwrap();

    let mut top = apart("setsid", &["--ctty", program::word(), "--servers", &site.server, "top"]);
    let _top = Owned(top.stdin(peer.try_clone().unwrap()).stdout(peer).spawn().unwrap());

    let [total, held, free, unavailable, pending, jobs, waiting] = NAMES.map(|(member, ..)| figures[member]);
    let expected = [
        format!("{jobs}jobs,{waiting}waiting"),
        format!("{held}of{total}slotsheld,{pending}pending,{free}free,{unavailable}unavailable"),
    ];
    let mut terminal = File::from(terminal);
    let mut output = Vec::new();
    let mut polling = Polling::begin();
    while !expected.iter().all(|part| visible_text(&output).contains(part)) {
        polling.pause_blocking(|| format!("`top` lacks {expected:?}: {}", visible_text(&output)));
        // The read ends with an error as soon as it would block.
        let _ = terminal.read_to_end(&mut output);
    }
}

/// `values` are in the order of [`NAMES`].
fn assert_all_show(site: &Site, values: [u64; 7]) {
    let expected: Figures = NAMES.iter().map(|(member, ..)| *member).zip(values).collect();
    let mut polling = Polling::begin();
    loop {
        let mut differing = figures_of_commands(site);
        differing.extend(site.server.split(',').flat_map(figures_of_server));
        differing.retain(|(_, shown)| shown.iter().any(|(member, value)| expected[member] != *value));
        if differing.is_empty() {
            break;
        }
        polling.pause_blocking(|| format!("expected {expected:?}, but got {differing:#?}"));
    }
    assert_top_shows(site, &expected);
}

fn start(site: &Site, line: &str) -> Owned {
    let mut command = site.cli(&line.split(' ').collect::<Vec<_>>());
    Owned(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

#[test]
fn all_commands_and_servers_show_the_same_figures_also_after_a_change_of_leader() {
    let site = Site::on_dev("slots = 3\nisolation = 'off'", &[]).with_all_servers();
    site.must("settings set heartbeat_timeout=2m");
    let _agent = site.agent(&[]);

    // These two jobs have ended, and count nowhere.
    site.submit("done", "", "true");
    assert_eq!(site.wait("done").0, Some(0));
    site.must("run kept --launcher sh -- true");
    assert_eq!(column(&site.must("jobs list"), "STATE"), ["succeeded", "ended"]);
    assert_all_show(&site, [3, 0, 3, 0, 0, 0, 0]);

    // One job takes the worker, and two runs, a requirement and a batch wait for 1, 2, 4 and 8 slots.
    site.prints("sk jobs put holder; sk requirements put holder --name w --desired 1 --exclusive");
    until("the worker is held", || site.ask(&["jobs", "get", "holder"])["slots_allocated"] == 1);
    let mut run = start(&site, "run waiter --wait 10m --launcher sh -- true");
    let large_run = start(&site, "run large --slots 2 --wait 10m --launcher sh -- true");
    site.prints("sk jobs put declarer; sk requirements put declarer --name w --desired 4");
    site.submit("batch", "--tasks 8", "true");
    assert_all_show(&site, [3, 1, 0, 2, 15, 5, 4]);

    // The callers repeat their requests at the new leader, and the restarted server learns of them.
    site.must("dev kill leader");
    site.must("--timeout 120s settings set heartbeat_timeout=3m");
    site.must("dev restart");
    until("all servers are ready", || {
        let is_ready =
            |server| get(server, "/readyz").is_some_and(|answer| answer.starts_with("HTTP/1.1 200"));
        site.server.split(',').all(is_ready)
    });
    assert_all_show(&site, [3, 1, 0, 2, 15, 5, 4]);

    drop(large_run);
    site.prints("for job in large declarer holder; do sk jobs delete $job --yes; done");
    assert_eq!((run.status(), site.wait("batch").0), (Some(0), Some(0)));
    assert_all_show(&site, [3, 0, 3, 0, 0, 0, 0]);
}
