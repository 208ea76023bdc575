//! An agent whose work runs as another user.

use slotkeeper_testkit::wait::until;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::launch_site::{Site, is_alive, outcome};

const KEYS: &str = "isolation = 'off'\nwork_user = '61001:61001,61002'";

/// A site whose folder the work can enter only by its second group.
fn site() -> Site {
    let site = Site::new(KEYS);
    fs::write(site.path("out"), "").unwrap();
    for (name, mode) in [("", 0o750), ("out", 0o660)] {
        std::os::unix::fs::chown(site.path(name), None, Some(61002)).unwrap();
        fs::set_permissions(site.path(name), Permissions::from_mode(mode)).unwrap();
    }
    site
}

#[test]
fn files_behind_a_group_of_the_work_are_copied_and_removed() {
    let site = site();
    let _agent = site.agent(&[]);
    let script = "echo 42 > result; cd $SLOTKEEPER_SCRATCH_DIR && touch file && pwd >> $OUT";
    assert_eq!(outcome(site.run(&[], script)).0, Some(0));
    let (status, said) = outcome(site.cli(&["cp", "job:result", site.path("copy").to_str().unwrap()]));
    assert_eq!((status, site.read("copy")), (Some(0), "42\n".to_owned()), "{said}");
    let scratch = site.lines(1).remove(0);
    until("the scratch files are gone", || !fs::exists(&scratch).unwrap());
}

#[test]
fn a_daemon_ends_with_its_slot_although_the_agent_cannot_inspect_other_users() {
    let withhold = ["setpriv", "--bounding-set", "-sys_ptrace,-sys_admin,-perfmon"];
    let hide = "mount -t proc -o hidepid=2,gid=61003 proc /proc && exec \"$@\"";
    let script = "setsid -f sh -c 'echo $$ >> $OUT; exec sleep 300' > /dev/null 2>&1; \
                  for _ in $(seq 1000); do test -s $OUT && break; sleep 0.1; done";
    for wrapper in [&[][..], &["unshare", "--mount", "sh", "-c", hide, "sh"]] {
        let site = site();
        let _agent = site.agent(&[wrapper, &withhold].concat());
        assert_eq!(outcome(site.run(&[], script)).0, Some(0));
        assert!(!is_alive(&site.lines(1)[0]), "{wrapper:?}");
    }
}
