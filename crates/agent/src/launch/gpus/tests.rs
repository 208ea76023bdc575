//! A folder stands in for the machine, and links to common devices for the nodes of its cards.

use std::fs;

use serde_json::json;

use super::*;

/// Linux gives these devices the major number 1.
const STAND_INS: [(&str, u32); 3] = [("/dev/null", 3), ("/dev/zero", 5), ("/dev/urandom", 9)];

struct Machine(tempfile::TempDir);

impl Machine {
    fn with_nodes(names: [&str; 3]) -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("dev/dri")).unwrap();
        for (name, (device, _)) in names.into_iter().zip(STAND_INS) {
            std::os::unix::fs::symlink(device, root.path().join("dev").join(name)).unwrap();
        }
        Self(root)
    }

    /// In PCI order, its cards have the nodes 2, 7 (which is missing), 0 and 1.
    fn nvidia() -> Self {
        let machine = Self::with_nodes(["nvidia0", "nvidia1", "nvidia2"]);
        for (bus, minor) in [("0a", 2), ("1b", 7), ("3b", 0), ("af", 1)] {
            let text = format!("Model: \t\t A\nGPU UUID: \t GPU-{bus}77\nDevice Minor: \t {minor}\n");
            machine.write(&format!("proc/driver/nvidia/gpus/0000:{bus}:00.0/information"), &text);
        }
        machine
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn offer(&self, ids: &[&str]) -> Result<GpuAccess, Unrestricted> {
        Restriction::new(Cards::find(self.0.path()), ids, None).map(GpuAccess::Own)
    }
}

fn work(job: &str, gpus: &[&str], master_port: Option<u16>) -> Work {
    let devices: Vec<_> = gpus.iter().map(|id| json!({"kind": "gpu", "id": id, "share": 1})).collect();
    let master_addr = master_port.map(|_| "host");
    let task = json!({
        "index": 0, "count": 2, "attempt": 1, "batch": true,
        "master_addr": master_addr, "master_port": master_port
    });
    Work {
        allocation_id: uuid::Uuid::nil(),
        job_id: job.to_owned(),
        slot_index: 0,
        fencing_token: 1,
        profile: slotkeeper_api::capacity::resources::Profile::default(),
        confirmed: false,
        document: Arc::new(json!({"launch": {}, "devices": devices, "task": task})),
    }
}

/// The work's list of visible cards, and the minor numbers that it may not open.
fn restricted(access: &GpuAccess, work: &Work) -> (String, Vec<u32>) {
    let mut env = BTreeMap::from([(VISIBLE_GPUS.to_owned(), gpus_of(work).join(","))]);
    let denied = access.restrict(work, &mut env);
    (env[VISIBLE_GPUS].clone(), denied.iter().map(|node| node.minor).collect())
}

#[test]
fn a_number_means_the_pci_order_and_the_work_counts_only_its_own_cards() {
    let machine = Machine::nvidia();
    machine.write("sys/bus/pci/devices/0000:af:00.0/drm/renderD130/dev", "226:130\n");
    let access = machine.offer(&["0", "1", "GPU-af"]).unwrap();
    for (gpus, visible, denied) in [
        (&["0"][..], "0", &[7, 3, 5, 130][..]),
        (&["1"], "0", &[9, 7, 5, 130]),
        (&["1", "GPU-af"], "0,GPU-af", &[9, 7]),
        (&[], "", &[9, 7, 3, 5, 130]),
    ] {
        assert_eq!(restricted(&access, &work("a", gpus, None)), (visible.to_owned(), denied.to_vec()));
    }
}

#[test]
fn only_ranks_of_one_gang_can_open_the_cards_of_each_other() {
    let access = Machine::with_nodes(["nvidia0", "nvidia2", "nvidia10"]).offer(&["0", "1", "2"]).unwrap();
    let mut assigned = [
        work("a", &["2"], Some(20_000)),
        work("a", &["1"], Some(20_001)),
        work("b", &["1"], Some(20_000)),
        work("a", &["0"], Some(20_000)),
        work("c", &["0"], None),
        work("c", &["1"], None),
    ];
    note_gang_gpus(&mut assigned);
    let expected =
        [("1", &[5][..]), ("0", &[3, 9]), ("0", &[3, 9]), ("0", &[5]), ("0", &[5, 9]), ("0", &[3, 9])];
    for (work, (visible, denied)) in assigned.iter().zip(expected) {
        assert_eq!(restricted(&access, work), (visible.to_owned(), denied.to_vec()), "{work:?}");
    }
}

#[test]
fn the_cards_of_amd_are_numbered_as_the_driver_lists_them() {
    let machine = Machine::with_nodes(["dri/renderD128", "dri/renderD129", "dri/renderD130"]);
    for (node, minor) in [(0, 0), (2, 130), (10, 128)] {
        let text = format!("simd_count 4\ndrm_render_minor {minor}\n");
        machine.write(&format!("sys/class/kfd/kfd/topology/nodes/{node}/properties"), &text);
    }
    machine.write("sys/class/drm/renderD130/device/drm/card2/dev", "226:2\n");
    let access = machine.offer(&["0", "1"]).unwrap();
    assert_eq!(restricted(&access, &work("a", &["1"], None)), ("0".to_owned(), vec![9, 2]));
}

#[test]
fn nothing_is_restricted_if_the_card_of_an_id_is_not_certain() {
    let machine = Machine::nvidia();
    for id in ["3", "GPU-", "GPU-1b77", "MIG-0a77"] {
        assert_eq!(machine.offer(&["0", id]).unwrap_err(), Unrestricted::UnknownCard(id.to_owned()));
    }
    let by_speed =
        |id| Restriction::new(Cards::find(machine.0.path()), &[id], Some("FASTEST_FIRST".to_owned()));
    assert!(matches!(by_speed("0"), Err(Unrestricted::Order(_))));
    assert!(by_speed("GPU-0a77").is_ok());
}

#[test]
fn a_supervisor_of_an_earlier_release_gets_no_restricted_work() {
    let earlier: Hello = serde_json::from_str(r#"{"version":1,"no_limits":null}"#).unwrap();
    assert_eq!(can_deny(&earlier), Err(Unrestricted::NotSupported));
    assert!(Machine::nvidia().offer(&["0"]).unwrap().check(&earlier).is_err());
    assert!(GpuAccess::All.check(&earlier).is_ok());
}
