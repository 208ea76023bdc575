//! `restore` and `recover` on a mounted disk that belongs to the server's user.

use rustix::process::Signal;

use crate::launch_site::Site;

#[test]
fn root_fills_a_mount_point_for_its_owner() {
    let mut site = Site::on_one_server("", &[]);
    site.prints("sk backup backup; mkdir disk");
    site.cluster.signal(Signal::KILL);
    site.cluster.status();

    let program = crate::program::word();
    for verb in ["restore backup", "recover --yes --force-quorum --from data"] {
        let owners = site.prints(&format!(
            "unshare --mount sh -ec 'mount -t tmpfs -o uid=61001,gid=61002,mode=700 none disk
             {program} {verb} --data-dir disk --api-addr 127.0.0.1:1 --peer-addr 127.0.0.1:2 >&2
             test -e disk/identity; find disk -printf \"%U:%G\\n\" | sort -u'"
        ));
        assert_eq!(owners, "61001:61002");
    }
}
