//! A plain directory stands in for the v2 hierarchy. `tests/privileged` uses the machine's real one.

use super::*;

fn hierarchy(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
    dir
}

fn v2(dir: &Path) -> Cgroup {
    Cgroup { cpu: dir.into(), memory: dir.into(), is_v2: true, ..Cgroup::default() }
}

#[test]
fn the_memory_limit_in_v2_is_the_lowest_of_all_ancestors() {
    let top = hierarchy(&[("memory.max", "4096\n"), ("memory.high", "max\n")]);
    let own = top.path().join("own");
    fs::create_dir(&own).unwrap();
    for (limit, lowest) in [("max\n", 4096), ("8192\n", 4096), ("1024\n", 1024)] {
        fs::write(own.join("memory.max"), limit).unwrap();
        assert_eq!(lowest_v2_limit(&own), Some(lowest));
    }
}

#[test]
fn v2_without_the_cpu_controller_limits_memory_and_says_so() {
    let own = std::process::id().to_string();
    let dir = hierarchy(&[("cgroup.controllers", "memory pids\n"), ("cgroup.procs", &own)]);
    let parent = Parent(v2(&enable_controllers(dir.path()).unwrap()));
    assert_eq!(fs::read_to_string(dir.path().join("cgroup.subtree_control")).unwrap(), "+memory +pids");
    assert_eq!(parent.missing_limit(), Some(NO_CPU));
    let child = parent.child(7);
    child.create(&serde_json::from_str(r#"{"cpu_cores":1,"task_heap_memory":4096}"#).unwrap(), &[]).unwrap();
    assert_eq!(counter(&child.memory.join("memory.max"), ""), Some(4096));
    assert!(!child.cpu.join("cpu.weight").exists());
}

#[test]
fn the_own_directory_is_found_in_both_versions_and_below_the_root_of_a_mount() {
    let mounts = "30 25 0:26 / /sys/fs/cgroup/unified rw shared:4 - cgroup2 cgroup2 rw\n\
                  31 25 0:27 /docker/a /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                  32 25 0:28 / /sys/fs/cgroup/cpuset rw - cgroup cgroup rw,cpuset";
    let memberships = "3:cpuset:/\n2:cpu,cpuacct:/docker/a/b\n0::/system.slice/a:b.service";
    let own = |controller| own_directory(mounts, memberships, controller);
    assert_eq!(own("cpu"), Some("/sys/fs/cgroup/cpu,cpuacct/b".into()));
    assert_eq!(own(""), Some("/sys/fs/cgroup/unified/system.slice/a:b.service".into()));
    assert_eq!(own("memory"), None);
}

#[test]
fn v2_gets_the_quota_and_the_sum_of_the_memory() {
    let dir = hierarchy(&[("cpu.max", "max 100000\n"), ("memory.events", "oom 1\noom_kill 0\n")]);
    let cgroup = v2(dir.path());
    let profile = r#"{"cpu_cores":1.5,"task_heap_memory":4096,"network_memory":8192}"#;
    cgroup.create(&serde_json::from_str(profile).unwrap(), &[]).unwrap();
    let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
    assert_eq!(
        ["cpu.max", "cpu.weight", "memory.max", "memory.swap.max"].map(read),
        ["150000 100000", "150", "12288", "0"]
    );
    assert!(!cgroup.was_out_of_memory());
    fs::write(dir.path().join("memory.events"), "oom 1\noom_kill 1\n").unwrap();
    assert!(cgroup.was_out_of_memory());
}

#[test]
fn v2_is_measured_without_the_file_cache() {
    let dir = hierarchy(&[
        ("cpu.stat", "usage_usec 2500000\nuser_usec 7\n"),
        ("memory.current", "9000\n"),
        ("memory.stat", "anon 5000\nactive_file 1000\ninactive_file 3000\n"),
    ]);
    let cgroup = v2(dir.path());
    assert_eq!(cgroup.measure(), Some((Duration::from_millis(2_500), 5_000)));
    drop(dir);
    assert_eq!(cgroup.measure(), None);
}

#[test]
fn v2_is_changed_only_if_the_agent_is_alone_in_its_cgroup() {
    let (own, controllers) = (std::process::id().to_string(), ("cgroup.controllers", "cpu io memory\n"));
    let shared = hierarchy(&[controllers, ("cgroup.procs", &format!("{own}\n0\n"))]);
    assert!(enable_controllers(shared.path()).unwrap_err().to_string().contains("Delegate=yes"));
    assert!(!shared.path().join(AGENT_LEAF).exists());

    let alone = hierarchy(&[controllers, ("cgroup.procs", &own)]);
    assert_eq!(enable_controllers(alone.path()).unwrap(), alone.path());
    let read = |name| fs::read_to_string(alone.path().join(name)).unwrap();
    assert_eq!(["slotkeeper-agent/cgroup.procs", "cgroup.subtree_control"].map(read), [&own, "+cpu +memory"]);
}

#[test]
fn a_reused_cgroup_counts_only_later_processor_time_and_needs_a_peak_that_resets() {
    let dir = hierarchy(&[("cpu.stat", "usage_usec 3000\n")]);
    let cgroup = v2(dir.path());
    let reset = |peak: File| cgroup.reset(Duration::from_millis(3), &reuse::Peak(peak));
    fs::write(cgroup.peak_file(), "").unwrap();
    assert!(reset(File::open(cgroup.peak_file()).unwrap()).is_none());

    let reused = reset(cgroup.open_peak().unwrap().0).unwrap();
    fs::write(dir.path().join("cpu.stat"), "usage_usec 5000\n").unwrap();
    assert_eq!(reused.cpu_time(), Some(Duration::from_millis(2)));
}
