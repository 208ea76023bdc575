//! Trace checker: no acknowledgement precedes its syncs. Every instance in the trace must obey three rules:
//! 1. A 2xx response to a keyed request is sent only after a majority has made an entry with that key durable
//!    since the request arrived: in a synced WAL frame, or in synced sled followed by a synced checkpoint.
//! 2. A follower acknowledges an index only after a synced WAL frame or checkpoint holds it.
//! 3. A checkpoint is written only after all earlier writes to sled are synced.
//!
//! The tests at the end show that a violation of each rule is detected.

use std::collections::BTreeMap;

use super::trace::{self, Call};

/// The alignment of checkpoint slots and journal frames.
const BLOCK_BYTES: usize = 4096;
const ENVELOPE_BYTES: usize = 18;

/// A traced server.
#[derive(Debug, Clone)]
pub struct Traced {
    /// Its API address.
    pub api_addr: String,
    /// Its peer address.
    pub peer_addr: String,
    /// Its data directory.
    pub data_dir: String,
    /// The last index in its journal or tip record when the trace begins.
    pub durable_index: u64,
}

/// What was looked at, and what was wrong.
#[derive(Debug, Default)]
pub struct Findings {
    /// Keys whose requests were acknowledged.
    pub keys: Vec<String>,
    /// Indexes that followers acknowledged beyond where the trace began.
    pub appends: usize,
    /// Tip records written.
    pub tips: usize,
    /// Broken rules.
    pub broken: Vec<String>,
}

/// What a log writer did with its files.
struct Disk {
    journal_writes: Vec<Call>,
    journal_syncs: Vec<Call>,
    log_writes: Vec<Call>,
    log_syncs: Vec<Call>,
    tip_writes: Vec<Call>,
    tip_syncs: Vec<Call>,
}

/// Checks the trace against the rules.
pub fn examine(trace: &str, servers: &[Traced]) -> Findings {
    let calls = trace::calls(trace);
    let disks: Vec<Disk> = servers.iter().map(|server| Disk::of(server, &calls)).collect();
    let mut findings = Findings::default();
    for server in servers {
        acknowledgements(&calls, server, &disks, &mut findings);
    }
    for (server, disk) in servers.iter().zip(&disks) {
        appends(&calls, server, disk, &mut findings);
        tips(server, disk, &mut findings);
    }
    findings
}

impl Disk {
    fn of(server: &Traced, calls: &[Call]) -> Self {
        let select = |name: &str, file: &str| {
            let path = format!("{}/{file}", server.data_dir);
            let done = |call: &&Call| call.name == name && call.target == path && call.returned >= 0;
            calls.iter().filter(done).cloned().collect()
        };
        Self {
            journal_writes: select("pwrite64", "journal"),
            journal_syncs: select("fdatasync", "journal"),
            log_writes: select("pwrite64", "log/db"),
            log_syncs: select("fdatasync", "log/db"),
            tip_writes: select("pwrite64", "tip"),
            tip_syncs: select("fdatasync", "tip"),
        }
    }

    /// When the first write of `key` after line `since` was durable, in the journal or with its tip record.
    fn durable_at(&self, key: &str, since: usize) -> Option<usize> {
        let wrote = |call: &&Call| call.began > since && holds(&call.data, key);
        let in_journal = self
            .journal_writes
            .iter()
            .find(wrote)
            .and_then(|write| Some(first_after(&self.journal_syncs, write)?.ended));
        let in_log = self.log_writes.iter().find(wrote).and_then(|write| {
            let log_sync = first_after(&self.log_syncs, write)?;
            let tip_write = first_after(&self.tip_writes, log_sync)?;
            Some(first_after(&self.tip_syncs, tip_write)?.ended)
        });
        in_journal.into_iter().chain(in_log).min()
    }

    /// The highest index in a frame or a tip record that was synced before line `at`.
    fn durable_index(&self, at: usize) -> Option<u64> {
        let is_synced = |write: &&Call, syncs: &[Call]| {
            syncs.iter().any(|sync| sync.began > write.ended && sync.ended < at)
        };
        let frames = self.journal_writes.iter().filter(|frame| is_synced(frame, &self.journal_syncs));
        let tips = self.tip_writes.iter().filter(|tip| is_synced(tip, &self.tip_syncs));
        let in_frames = frames.filter_map(|frame| index_in_frame(&frame.data));
        in_frames.chain(tips.filter_map(|tip| index_in_slot(&tip.data))).max()
    }
}

fn first_after<'a>(calls: &'a [Call], earlier: &Call) -> Option<&'a Call> {
    calls.iter().find(|call| call.began > earlier.ended)
}

fn holds(data: &[u8], text: &str) -> bool {
    data.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Rule 1 for the connections of one server's API.
fn acknowledgements(calls: &[Call], server: &Traced, disks: &[Disk], findings: &mut Findings) {
    let local = format!("{}->", server.api_addr);
    // What came in on each connection since its last answer, and when that began to come in.
    let mut requests: BTreeMap<&str, (usize, Vec<u8>)> = BTreeMap::new();
    for call in in_order_of_effect(calls).filter(|call| call.target.starts_with(&local)) {
        if is_receiving(call) {
            let request = requests.entry(&call.target).or_insert((call.ended, Vec::new()));
            request.1.extend_from_slice(&call.data);
        } else if call.data.starts_with(b"HTTP/1.1 ") {
            let Some((since, request)) = requests.remove(call.target.as_str()) else { continue };
            let Some(key) = key_of(&request).filter(|_| call.data.starts_with(b"HTTP/1.1 2")) else {
                continue;
            };
            let durable =
                disks.iter().filter(|disk| disk.durable_at(&key, since).is_some_and(|at| at < call.began));
            let durable = durable.count();
            if durable * 2 <= disks.len() {
                let (at, api_addr) = (call.began + 1, &server.api_addr);
                findings.broken.push(format!(
                    "line {at}: {api_addr} acknowledges `{key}` when {durable} of {} servers have synced it",
                    disks.len()
                ));
            }
            findings.keys.push(key);
        }
    }
}

/// Rule 2 for the connections on which one server answers a leader.
fn appends(calls: &[Call], server: &Traced, disk: &Disk, findings: &mut Findings) {
    let local = format!("{}->", server.peer_addr);
    for call in calls.iter().filter(|call| call.target.starts_with(&local) && !is_receiving(call)) {
        for index in matched_indexes(&call.data) {
            let durable = disk.durable_index(call.began).unwrap_or(0).max(server.durable_index);
            if index > durable {
                let (at, peer_addr) = (call.began + 1, &server.peer_addr);
                findings.broken.push(format!(
                    "line {at}: {peer_addr} says that its log agrees up to {index}, but {durable} is synced"
                ));
            }
            findings.appends += usize::from(index > server.durable_index);
        }
    }
}

/// Rule 3 for one server's checkpoints.
fn tips(server: &Traced, disk: &Disk, findings: &mut Findings) {
    findings.tips += disk.tip_writes.len();
    for tip in &disk.tip_writes {
        let Some(write) = disk.log_writes.iter().rfind(|write| write.began < tip.began) else { continue };
        let is_synced = disk.log_syncs.iter().any(|sync| sync.began > write.ended && sync.ended < tip.began);
        if !is_synced {
            let (at, data_dir) = (tip.began + 1, &server.data_dir);
            findings.broken.push(format!(
                "line {at}: a tip record of {data_dir} is written before the log of line {} is synced",
                write.began + 1
            ));
        }
    }
}

fn is_receiving(call: &Call) -> bool {
    matches!(call.name.as_str(), "recvfrom" | "read" | "readv" | "recvmsg")
}

/// Bytes are there when receiving ends, and are on their way when sending begins.
fn in_order_of_effect(calls: &[Call]) -> impl Iterator<Item = &Call> {
    let mut order: Vec<&Call> = calls.iter().filter(|call| call.returned > 0).collect();
    order.sort_by_key(|call| if is_receiving(call) { call.ended } else { call.began });
    order.into_iter()
}

fn key_of(request: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(request);
    let header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("idempotency-key").then(|| value.trim().to_owned())
    };
    text.lines().find_map(header)
}

/// The indexes up to which the answers in `data` say that the log agrees.
fn matched_indexes(mut data: &[u8]) -> Vec<u64> {
    let mut indexes = Vec::new();
    while let Some((length, rest)) = data.split_first_chunk::<4>() {
        let length = (u32::from_le_bytes(*length) as usize).min(rest.len());
        let (message, rest) = rest.split_at(length);
        data = rest;
        if !message.starts_with(b"SKpa") {
            continue;
        }
        // An answer to an append that agrees up to an entry: its term and index follow.
        let body = message.get(ENVELOPE_BYTES..).unwrap_or_default();
        if let Some(mut log_id) = body.strip_prefix(&[0, 0, 1]) {
            let _term = number(&mut log_id);
            indexes.extend(number(&mut log_id));
        }
    }
    indexes
}

/// The last index in the tip file and the journal of a data directory.
pub fn index_on_disk(tip: &[u8], journal: &[u8]) -> u64 {
    let slots = tip.chunks(BLOCK_BYTES).filter_map(index_in_slot);
    // A frame may go on in the blocks behind its first.
    let frames = (0..journal.len()).step_by(BLOCK_BYTES).filter_map(|at| index_in_frame(&journal[at..]));
    slots.chain(frames).max().unwrap_or(0)
}

/// The last index in a frame of the journal, whose layout is `raft-log/log/wal/mod.rs`.
fn index_in_frame(frame: &[u8]) -> Option<u64> {
    let mut fields = frame.strip_prefix(b"SKjf")?.get(ENVELOPE_BYTES - 4..)?;
    let _tip_counter = number(&mut fields)?;
    let _number = number(&mut fields)?;
    for _hint_and_vote in 0..2 {
        if number(&mut fields)? == 1 {
            let bytes = number(&mut fields)?;
            skip(&mut fields, usize::try_from(bytes).ok()?)?;
        }
    }
    let mut last = None;
    for _entry in 0..number(&mut fields)? {
        last = Some(number(&mut fields)?);
        let _term = number(&mut fields)?;
        let bytes = number(&mut fields)?;
        skip(&mut fields, usize::try_from(bytes).ok()?)?;
    }
    last
}

/// The last index in one tip record, whose layout is `raft-log/log/wal/checkpoint.rs`.
fn index_in_slot(slot: &[u8]) -> Option<u64> {
    let mut fields = slot.strip_prefix(b"SKtp")?.get(ENVELOPE_BYTES - 4 + 2..)?;
    let _counter = number(&mut fields)?;
    skip(&mut fields, 17)?;
    let _node_id = number(&mut fields)?;
    skip(&mut fields, 17)?;
    let _identity_revision = number(&mut fields)?;
    let _sequence = number(&mut fields)?;
    if number(&mut fields)? == 1 {
        skip(&mut fields, 16)?;
    }
    if number(&mut fields)? == 0 {
        return Some(0);
    }
    number(&mut fields)
}

fn skip(bytes: &mut &[u8], count: usize) -> Option<()> {
    *bytes = bytes.get(count..)?;
    Some(())
}

/// A number in the stored form: one byte up to 250, else a mark and 2, 4 or 8 bytes.
fn number(bytes: &mut &[u8]) -> Option<u64> {
    let (mark, rest) = bytes.split_first()?;
    let width = match mark {
        0..=250 => {
            *bytes = rest;
            return Some(u64::from(*mark));
        }
        251 => 2,
        252 => 4,
        253 => 8,
        _ => return None,
    };
    let mut value = [0; 8];
    value[..width].copy_from_slice(rest.get(..width)?);
    *bytes = &rest[width..];
    Some(u64::from_le_bytes(value))
}

/// A valid example trace of one request on three servers, one of which writes the entry directly to sled.
const GOOD: &str = r#"1 recvfrom(9<TCP:[h1:7400->c:1]>, "POST /v1/jobs/j/allocations HTTP/1.1\r\nidempotency-key: key-7\r\n\r\n{}", 99, 0, NULL, NULL) = 66
1 pwrite64(5</d1/journal>, "..key-7..", 9, 0) = 9
1 fdatasync(5</d1/journal> <unfinished ...>
2 pwrite64(5</d2/log/db>, "..key-7..", 9, 0) = 9
1 <... fdatasync resumed>) = 0
2 fdatasync(6</d2/log/db>) = 0
2 pwrite64(7</d2/tip>, "TIP5", 512, 0) = 512
2 fdatasync(7</d2/tip>) = 0
3 pwrite64(5</d3/journal>, "FRAME5", 4096, 0) = 4096
3 fdatasync(5</d3/journal>) = 0
2 writev(8<TCP:[h2:7401->h1:2]>, [{iov_base="\27\0\0\0SKpa\1\0\5\0\0\0\0\0\0\0CRC!\0\0\1\2\5", iov_len=27}], 1) = 27
3 writev(8<TCP:[h3:7401->h1:3]>, [{iov_base="\27\0\0\0SKpa\1\0\5\0\0\0\0\0\0\0CRC!\0\0\1\2\5", iov_len=27}], 1) = 27
1 writev(9<TCP:[h1:7400->c:1]>, [{iov_base="HTTP/1.1 201 Created\r\n", iov_len=22}], 1) = 22
"#;

/// Examines [`GOOD`] after its lines (from 1) were changed by `change`; gives the broken rules.
fn examine_changed(change: impl FnOnce(&mut Vec<&str>)) -> Findings {
    let mut lines: Vec<&str> = GOOD.lines().collect();
    change(&mut lines);
    let id = r"\20................";
    let tip = format!(r"SKtp\1\0........CRC!\20\0\3{id}\1{id}\1\11\0\1\5\2................\0");
    let frame = r"SKjf\1\0........CRC!\11\0\1\1c\0\2\4\2\0\5\2\1x";
    let trace = lines.join("\n").replace("TIP5", &tip).replace("FRAME5", frame);
    let traced = |number: u64| Traced {
        api_addr: format!("h{number}:7400"),
        peer_addr: format!("h{number}:7401"),
        data_dir: format!("/d{number}"),
        durable_index: 4,
    };
    examine(&trace, &[traced(1), traced(2), traced(3)])
}

#[test]
fn a_good_trace_breaks_no_rule() {
    let findings = examine_changed(|_| {});
    assert_eq!(findings.broken, Vec::<String>::new());
    assert_eq!((findings.keys, findings.appends, findings.tips), (vec!["key-7".to_owned()], 2, 1));
}

#[test]
fn a_missing_sync_is_found_wherever_it_is_missing() {
    let too_few = "acknowledges `key-7` when 1 of 3";
    let too_early = "agrees up to 5, but 4 is synced";
    for (missing, rules) in [
        (vec![2, 4], vec![too_few]),
        (vec![5], vec![too_few, "before the log of line 4 is synced"]),
        (vec![7], vec![too_few, too_early]),
        (vec![6, 7], vec![too_few, too_early]),
        (vec![9], vec![too_early]),
        (vec![8, 9], vec![too_early]),
    ] {
        let findings = examine_changed(|lines| {
            for line in missing.iter().rev() {
                lines.remove(*line);
            }
        });
        for rule in rules {
            assert!(findings.broken.iter().any(|broken| broken.contains(rule)), "{missing:?}: {findings:?}");
        }
    }
}

#[test]
fn a_sync_that_comes_too_late_or_fails_does_not_count() {
    let late = examine_changed(|lines| {
        let sync = lines.remove(7);
        lines.push(sync);
    });
    assert_eq!(late.broken.len(), 2, "{late:?}");
    let begun_too_early = examine_changed(|lines| lines.swap(1, 2));
    assert_eq!(begun_too_early.broken.len(), 1, "{begun_too_early:?}");
    let failed =
        examine_changed(|lines| lines[5] = "2 fdatasync(6</d2/log/db>) = -1 EIO (Input/output error)");
    assert_eq!(failed.broken.len(), 2, "{failed:?}");
    let other = examine_changed(|lines| lines[3] = r#"2 pwrite64(5</d2/log/db>, "..key-8..", 9, 0) = 9"#);
    assert_eq!(other.broken.len(), 1, "{other:?}");
}
