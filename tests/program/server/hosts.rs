//! The agent and the service of supervisors under the limits, signals and installations of a host.

use std::fs;
use std::os::unix::net::UnixStream;

use rustix::process::Signal;
use slotkeeper_testkit::process::{apart, with_default_signals};
use slotkeeper_testkit::wait::until;

use crate::launch_site::{Owned, Site, outcome};

const PROGRAM: &str = env!("CARGO_BIN_EXE_slotkeeper");

/// Runs the agent after these shell commands.
fn agent_after(site: &Site, commands: &str) -> Owned {
    site.agent(&["sh", "-c", &format!("{commands} && exec \"$@\""), "sh"])
}

#[test]
fn a_low_soft_limit_of_open_files_stops_no_slot_and_stays_with_the_work() {
    let hooks = "on_start = 'ulimit -Sn > hook'\non_stop = 'true'";
    let site = Site::new(&format!("slots = 31\nisolation = 'off'\n{hooks}"));
    let _agent = agent_after(&site, "ulimit -Sn 64");
    site.ask(&["alloc", "hooked", "--create-job"]);
    until("the hook has run", || site.read("hook") == "64\n");
    let _run = Owned(site.run(&["--slots", "30"], "ulimit -Sn >> $OUT; exec sleep 300").spawn().unwrap());
    assert_eq!(site.lines(30), ["64"; 30]);
    assert!(!site.read("agent.log").contains("open files"));
}

/// Prints what a process inherits, except its variables.
const PRINT_STATE: &str = "grep -E '^(Sig(Blk|Ign)|THP_enabled|Umask|Cpus_allowed):' /proc/self/status; ls /proc/self/fd | grep -x 7; \
                           cd /proc/self; cat limits oom_score_adj personality timerslack_ns; nice";

#[test]
fn tasks_commands_and_hooks_inherit_nothing_from_an_agent_in_the_background() {
    let keys =
        "slots = 4\nisolation = 'off'\non_start = 'sh state > hook.new; mv hook.new hook'\non_stop = 'true'";
    let site = Site::new(keys).with_launcher_keys("exec = true\n");
    fs::write(site.path("state"), PRINT_STATE).unwrap();
    let of_shell = site.prints("sh state");
    // The test run itself may have ignored signals.
    let ignored = of_shell.lines().find(|line| line.starts_with("SigIgn")).unwrap();
    let expected = of_shell.replace(ignored, "SigIgn:\t0000000000000000");
    let _agent = agent_after(&site, "trap '' HUP INT QUIT USR1 TSTP XFSZ && exec 7</dev/null");

    site.submit("job", "", &format!("({PRINT_STATE}) > $OUT.task; echo >> $OUT; exec sleep 300"));
    site.lines(1);
    assert_eq!(site.read("out.task").trim_end(), expected);
    until("the start is confirmed", || site.ask(&["allocations", "list"])[0]["state"] == "active");
    assert_eq!(site.prints("sk exec job -- sh -c \"$(cat state)\""), expected);

    site.ask(&["alloc", "hooked", "--create-job"]);
    until("the hook has run", || !site.read("hook").is_empty());
    assert_eq!(site.read("hook").trim_end(), expected);
}

#[test]
fn a_hard_limit_of_open_files_below_the_need_of_the_slots_gets_a_warning() {
    let site = Site::new("slots = 100\nisolation = 'off'");
    let _agent = agent_after(&site, "ulimit -n 384");
    assert!(site.read("agent.log").contains("open files is enough for about 20 busy slots"));
}

#[test]
fn the_service_outlives_a_hangup_and_follows_the_link_to_a_new_release() {
    let site = Site::new("isolation = 'off'\nsupervisor_socket = 'socket'");
    // Beside the program, so that hard links can stand in for copies.
    let top = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = |name: &str| top.path().canonicalize().unwrap().join(name);
    let install = |release: &str| {
        fs::hard_link(PROGRAM, path(release)).unwrap();
        std::os::unix::fs::symlink(release, path("next")).unwrap();
        fs::rename(path("next"), path("slotkeeper")).unwrap();
    };
    install("1");
    let mut listen = with_default_signals(apart(path("slotkeeper"), &[]));
    let service = Owned(listen.args(["supervisor", "--listen"]).arg(site.path("socket")).spawn().unwrap());
    until("the service listens", || UnixStream::connect(site.path("socket")).is_ok());
    service.signal(Signal::HUP);
    install("2");
    fs::remove_file(path("1")).unwrap();

    let agent = site.agent(&[]);
    let script = "readlink /proc/$PPID/exe >> $OUT; kill -HUP $$";
    assert_eq!(outcome(site.run(&[], script)).0, Some(129), "the work does not ignore SIGHUP");
    assert_eq!(site.lines(1), [path("2").to_str().unwrap()]);

    drop(agent);
    fs::remove_file(path("2")).unwrap();
    let _agent = site.agent(&[]);
    assert_eq!(outcome(site.run(&[], "true")).0, Some(0), "the running program is the last resort");
}

#[test]
fn every_list_of_visible_gpus_restricts_what_an_agent_offers() {
    for (variable, list, offered, status) in [
        ("CUDA_VISIBLE_DEVICES", "", "gpu=0", 2),
        ("CUDA_VISIBLE_DEVICES", "-1", "gpu=GPU-8f", 2),
        ("CUDA_VISIBLE_DEVICES", "GPU-11", "gpu=GPU-8f", 2),
        ("CUDA_VISIBLE_DEVICES", "GPU-8f6b", "gpu=GPU-8f", 0),
        ("CUDA_VISIBLE_DEVICES", "", "fpga=0", 0),
        ("ROCR_VISIBLE_DEVICES", "2,3", "gpu=0,1", 2),
        ("ROCR_VISIBLE_DEVICES", "2,3", "gpu=2,3", 0),
        ("HIP_VISIBLE_DEVICES", "2,3", "gpu=1,2", 2),
        ("GPU_DEVICE_ORDINAL", "2", "gpu=0", 2),
    ] {
        let mut check = apart(PROGRAM, &[]);
        check.args(["agent", "--check", "--id", "a", "--device", offered]).env(variable, list);
        let (ended, said) = outcome(check);
        assert!(
            ended == Some(status) && (status == 0 || said.contains(variable)),
            "{list} {offered}: {said}"
        );
    }
}

#[test]
fn a_hook_gets_the_gpus_of_its_slot_without_the_lists_of_the_agent() {
    let hooks = "on_start = 'env | grep _VISIBLE_DEVICES > hook'\non_stop = 'true'";
    let site = Site::new(&format!("isolation = 'off'\ndevices = {{ gpu = [3] }}\n{hooks}"));
    let _agent = site.agent(&["env", "ROCR_VISIBLE_DEVICES=2,3", "HIP_VISIBLE_DEVICES=2,3"]);
    site.ask(&["alloc", "hooked", "--create-job", "--device", "gpu=1"]);
    until("the hook has run", || site.read("hook").ends_with('\n'));
    assert_eq!(site.read("hook"), "CUDA_VISIBLE_DEVICES=3\n");
}

#[test]
fn the_file_for_two_teams_has_all_options_of_the_shipped_one() {
    let read = |path: &str| fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let manual = read("docs/operating/security.md");
    let recipe = manual.split_once("\n## Two teams on one fleet").unwrap().1;
    let shown: toml::Table =
        recipe.split("```").nth(3).unwrap().strip_prefix("toml").unwrap().parse().unwrap();
    let shipped: toml::Table = read("deploy/systemd/agent.toml").parse().unwrap();
    for (key, value) in shipped.iter().filter(|(key, _)| *key != "launchers") {
        assert_eq!(shown.get(key), Some(value), "{key}");
    }
    assert!(shown.contains_key("queues"));
}
