//! The GPUs that launched work can open, under the machine's cgroups.
//!
//! No real GPU is involved. The agent has a `/dev` and a `/proc/driver` of its own, with three stand-in cards
//! whose nodes have no driver. Opening one fails with another error if the cgroup permits it.

use slotkeeper_testkit::wait::until;

use super::launch_site::{Owned, Site, outcome};

const KEYS: &str = "total_profile = 'cpu=4,heap=1GiB'\nslots = 4";

/// In PCI order the cards have the nodes 2, 0 and 1. Linux gives the major number 60 to no driver.
const MACHINE: &str = r#"set -e
    mkdir dev && mount -t tmpfs -o mode=755 none dev && cp -a /dev/null /dev/zero /dev/urandom dev
    mount -t tmpfs -o mode=755 none /proc/driver
    for card in 1a:2 3b:0 af:1; do
        mknod -m 666 dev/nvidia${card#*:} c 60 ${card#*:}
        dir=/proc/driver/nvidia/gpus/0000:${card%:*}:00.0
        mkdir -p $dir && echo "Device Minor: ${card#*:}" > $dir/information
    done
    mknod -m 660 dev/nvidiactl c 60 255 && chgrp 61002 dev/nvidiactl
    mount --no-mtab --move dev /dev && exec "$@""#;

/// Writes the slot's list of visible cards, and the nodes that the cgroup permits.
const REPORT: &str = r#"echo "$CUDA_VISIBLE_DEVICES:" $(for node in 0 1 2 ctl; do
    cat /dev/nvidia$node 2>&1 | grep -q 'No such device' && echo $node; done) >> $OUT"#;

fn agent(site: &Site, wrapper: &[&str]) -> Owned {
    site.agent(&[&["unshare", "--mount", "sh", "-c", MACHINE, "sh"], wrapper].concat())
}

fn shown(site: &Site) -> (serde_json::Value, String) {
    let text = site.cli(&["task-managers", "get", "w"]).output().unwrap().stdout;
    let label = site.ask(&["task-managers", "get", "w"])["labels"]["gpu.restricted"].take();
    (label, String::from_utf8(text).unwrap())
}

#[test]
fn a_slot_opens_only_its_own_card_and_a_rank_also_those_of_its_gang() {
    let site = Site::new(&format!("{KEYS}\ndevices = {{ gpu = [0, 1, 2] }}"));
    let _agent = agent(&site, &[]);
    let (label, text) = shown(&site);
    assert!(label == "true" && text.contains("restricted to their slots"), "{}", site.read("agent.log"));

    let _first =
        Owned(site.run(&["--device", "gpu=1"], &format!("{REPORT}; exec sleep 300")).spawn().unwrap());
    assert_eq!(site.lines(1), ["0: 2 ctl"]);
    assert_eq!(outcome(site.run(&[], REPORT)).0, Some(0));
    assert_eq!(site.lines(2)[1], ": ctl");

    let out = format!("OUT={}", site.path("out").display());
    let gang = ["submit", "gang", "--gang", "--tasks", "2", "--device", "gpu=1", "--launcher", "sh"];
    let script = format!("{REPORT}; exec sleep 300");
    assert_eq!(outcome(site.cli(&[&gang[..], &["--env", &out, "--", &script]].concat())).0, Some(0));
    let mut ranks = site.lines(4).split_off(2);
    ranks.sort();
    assert_eq!(ranks, ["0: 0 1 ctl", "1: 0 1 ctl"]);
    for job in ["gang", "job"] {
        site.ask(&["--yes", "jobs", "delete", job]);
    }
    until("the work has stopped", || site.read("agent.log").matches("process ended").count() == 4);
}

#[test]
fn an_agent_without_the_rights_says_so_and_keeps_the_numbers_of_the_machine() {
    let site = Site::new(&format!("{KEYS}\ndevices = {{ gpu = [1] }}"));
    let _agent = agent(&site, &["setpriv", "--bounding-set", "-sys_admin,-net_admin"]);
    let (label, text) = shown(&site);
    assert!(label == "false" && text.contains("not restricted"), "{text}");
    assert!(site.read("agent.log").contains("devices cannot be denied"));
    assert_eq!(site.ask(&["task-managers", "get", "w"])["enforces_limits"], true);
    assert_eq!(outcome(site.run(&["--device", "gpu=1"], REPORT)).0, Some(0));
    assert_eq!(site.lines(1), ["1: 0 1 2 ctl"]);
}

#[test]
fn the_agent_names_a_missing_node_and_a_user_outside_the_group_of_a_node() {
    let users = "[launchers.member]\ncommand = ['true']\nuser = '61001:61001,61002'\n\
                 [launchers.stranger]\ncommand = ['true']\nuser = '61001:61001'";
    let site = Site::new(&format!("{KEYS}\ndevices = {{ gpu = [0] }}\n{users}"));
    let _agent = agent(&site, &[]);
    let log = site.read("agent.log");
    let lines = |text: &str| log.lines().filter(|line| line.contains(text)).collect::<Vec<_>>();
    assert!(matches!(lines("is missing")[..], [line] if line.contains("/dev/nvidia-uvm")), "{log}");
    assert!(matches!(lines("cannot open a GPU")[..], [line] if line.contains("stranger")), "{log}");
}
