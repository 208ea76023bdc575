//! `exec`, `shell` and `port-forward` on real processes. `tests/system/containers` has terminals, TLS and images.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;

use rustix::process::Signal;
use slotkeeper_testkit::wait::until;

use super::submitting::{site, site_on_dev};
use crate::launch_site::{Owned, Site, is_alive};

/// A site with the running job `job`, and its agent.
fn with_job() -> (Site, Owned) {
    let site = site_on_dev(&[]).with_launcher_keys("exec = true\n");
    let agent = site.agent(&[]);
    site.submit("job", "", "echo kept >note; echo $$ >$OUT; until [ -e done ]; do sleep 0.1; done");
    site.lines(1);
    site.prints("sk exec job -- true");
    (site, agent)
}

/// Starts a command, and returns it with the first line of its output.
fn start(site: &Site, arguments: &[&str]) -> (Owned, String) {
    let mut command = site.cli(arguments);
    let mut child =
        Owned(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    let mut line = String::new();
    BufReader::new(child.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(!line.is_empty(), "{:?}", said(&mut child));
    (child, line.trim().to_owned())
}

/// Its first line is the id of a process that has left its session, and ignores the usual signals.
const STUBBORN: [&str; 6] =
    ["exec", "job", "--", "sh", "-c", "trap '' HUP TERM; setsid sh -c 'echo $$; exec sleep 600' & wait"];

fn said(command: &mut Owned) -> (Option<i32>, String) {
    let mut text = String::new();
    command.0.stderr.take().unwrap().read_to_string(&mut text).unwrap();
    (command.status(), text)
}

#[test]
fn a_command_has_the_slots_files_and_its_bytes_and_status_arrive_through_each_server() {
    let (site, _agent) = with_job();
    let bytes: Vec<u8> =
        (0..5_000_000_u32).map(|number| number.wrapping_mul(2_654_435_761).to_be_bytes()[0]).collect();
    std::fs::write(site.path("bytes"), bytes).unwrap();
    for server in site.server.split(',') {
        let program = env!("CARGO_BIN_EXE_slotkeeper");
        site.prints(&format!("{program} --servers {server} exec job -i -- cat <bytes | cmp - bytes"));
    }
    let (status, printed, said) =
        site.shell("sk exec job -- sh -c 'cat note -; echo $SLOTKEEPER_JOB_ID >&2; exit 42'");
    assert_eq!((status, printed.as_str(), said.as_str()), (Some(42), "kept\n", "job\n"));
    assert_eq!(site.shell("sk exec job -- sh -c 'kill -9 $$'").0, Some(137));
    assert_eq!(site.shell("sk exec job -- no-such-program").0, Some(127));
    assert_eq!(site.prints("yes | sk exec job -i -- head -n 1; sk exec job -- yes | head -n 1"), "y\ny");
    assert_eq!(site.prints("sk exec job -t -- sh -c 'stty size; echo done' </dev/null"), "24 80\r\ndone");
    site.refuses("sk exec job --task 1 -- true", "task 1 of job `job` has no running process");
}

#[test]
fn exec_waits_for_a_task_that_may_start_and_names_input_that_it_does_not_pass_on() {
    let (site, _agent) = with_job();
    site.submit("held", "--hold", "sleep 600");
    site.refuses("sk exec held --timeout 1s -- true", "has no running process yet");
    assert_eq!(site.prints("sk jobs resume held >/dev/null && sk exec held -- echo in"), "in");
    let (status, printed, said) = site.shell("echo data >input; sk exec job -- cat <input");
    assert!(status == Some(1) && printed.is_empty() && said.contains("pass it on with `-i`"), "{said}");
    // The input is written only once the command has started.
    let late = "mkfifo back; (read line <back; echo late) | sk exec job -- sh -c 'echo started; wc -l' >back";
    site.refuses(late, "pass it on with `-i`");
}

#[test]
fn run_passes_its_input_on_and_shell_names_its_time_limit() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    assert_eq!(site.prints("echo data >input; sk run -- cat <input"), "data");
    site.refuses("sk run --slots 2 -- cat <input", "only a single process");
    let (status, _, said) = site.shell("sk shell --time 4s -- sleep 600");
    assert!(status == Some(3) && said.contains("its time limit was 4s"), "{said}");
}

#[test]
fn a_slow_reader_holds_back_neither_a_signal_nor_another_stream() {
    let (site, _agent) = with_job();
    let script = "trap 'touch signalled; kill $!' USR1; echo ready; (trap '' USR1; exec yes) & wait";
    let (slow, _) = start(&site, &["exec", "job", "--", "sh", "-c", script]);
    assert_eq!(site.prints("sk exec job -- seq 1000000 | tail -n 1"), "1000000");
    slow.signal(Signal::USR1);
    until("the signal has arrived", || site.shell("sk exec job -- test -e signalled").0 == Some(0));
}

#[test]
fn no_process_outlives_its_caller_its_agents_connection_or_its_task() {
    let (site, mut agent) = with_job();
    let (caller, pid) = start(&site, &STUBBORN);
    drop(caller);
    until("the process has gone with its caller", || !is_alive(&pid));

    let (mut caller, pid) = start(&site, &STUBBORN);
    agent.signal(Signal::KILL);
    agent.status();
    let (status, text) = said(&mut caller);
    assert!(status == Some(3) && text.contains("has broken"), "{status:?}: {text}");
    until("the process has gone with its agent", || !is_alive(&pid));

    let _agent = site.agent(&[]);
    let (mut caller, pid) = start(&site, &STUBBORN);
    site.prints("sk exec job -- touch done || true");
    let (status, text) = said(&mut caller);
    assert!(
        status == Some(3) && text.contains("the task has ended") && !is_alive(&pid),
        "{status:?}: {text}"
    );
    assert_eq!(site.wait("job").0, Some(0));
    assert_eq!(site.attempts("job")[0]["left_processes"], false);
}

#[test]
fn a_launcher_must_allow_it_and_several_tasks_need_a_number() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.submit("closed", "", "echo >$OUT; sleep 600");
    until("the refusal", || site.shell("sk exec closed -- true").2.contains("needs `exec = true`"));
    site.refuses("sk port-forward closed 0:80", "needs `exec = true`");
    site.prints("sk jobs delete closed --yes; sk submit two --array 3,7 -- sleep 600");
    until("task 7 runs", || site.shell("sk exec two --task 7 -- printenv SLOTKEEPER_TASK_INDEX").1 == "7\n");
    site.refuses("sk exec two -- true", "as in `--task 3`");
}

#[test]
fn a_forwarded_port_keeps_half_closes_and_resets_and_works_after_a_leader_change() {
    let (site, _agent) = with_job();
    let remote = TcpListener::bind("127.0.0.1:0").unwrap();
    let ports = format!("0:{}", remote.local_addr().unwrap().port());
    let (_forwarding, line) = start(&site, &["port-forward", "job", &ports]);
    let connect =
        || (TcpStream::connect(line.split(' ').nth(1).unwrap()).unwrap(), remote.accept().unwrap().0);
    let read = |mut connection: &TcpStream| {
        let mut bytes = Vec::new();
        connection.read_to_end(&mut bytes).map(|_| bytes)
    };
    let exchange = |(mut first, mut second): (TcpStream, TcpStream)| {
        first.write_all(b"question").and_then(|()| first.shutdown(Shutdown::Write)).unwrap();
        assert_eq!(read(&second).unwrap(), b"question");
        let answering = std::thread::spawn(move || second.write_all(&vec![7; 9 << 20]));
        assert_eq!(read(&first).unwrap().len(), 9 << 20);
        answering.join().unwrap().unwrap();
    };
    exchange(connect());
    site.prints("sk dev kill leader");
    let (local, there) = connect();
    exchange((there, local));

    let (local, there) = connect();
    site.prints("sk jobs cancel job --yes");
    assert!(read(&local).is_err() && read(&there).is_err(), "a cut is no end of the data");
}

#[test]
fn a_shell_has_a_slot_of_its_own_which_ends_with_it_or_when_it_is_idle() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    let (status, printed, _) = site.shell("echo 'echo $OMP_NUM_THREADS; exit 7' | sk shell --cpus 1");
    assert_eq!((status, printed.as_str()), (Some(7), "1\n"));
    let (mut idle, pid) =
        start(&site, &["shell", "--idle-timeout", "5s", "--", "sh", "-c", "echo $$; exec cat"]);
    let (status, text) = said(&mut idle);
    assert!(
        status == Some(3) && text.contains("no input, output or computation for 5s"),
        "{status:?}: {text}"
    );
    until("the shell has ended", || !is_alive(&pid));
    assert_eq!(site.ask(&["allocations", "list"]), serde_json::json!([]));
}
