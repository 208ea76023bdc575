//! As which Unix user an agent with a token runs work, and when it refuses to start.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::process::Command;

use slotkeeper_testkit::process::apart;

use super::launch_site::{Site, outcome};
use super::program;

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

fn set_mode(site: &Site, name: &str, mode: u32) {
    fs::set_permissions(site.path(name), Permissions::from_mode(mode)).unwrap();
}

/// The servers ignore the token, but the agent acts as on a secured cluster.
fn site_with_token() -> Site {
    let site = Site::new("isolation = 'off'\ntoken_file = 'token'");
    fs::write(site.path("token"), TOKEN).unwrap();
    set_mode(&site, "token", 0o644);
    set_mode(&site, "", 0o755);
    site
}

#[test]
fn work_has_a_user_of_the_default_range_with_a_private_umask_and_cannot_read_the_token() {
    let site = site_with_token();
    let _agent = site.agent(&[]);
    let script = format!("id -u; umask; echo $USER; cat {:?} 2>/dev/null || echo closed", site.path("token"));
    assert_eq!(outcome(site.run(&[], &script)).0, Some(0));

    let said = site.cli(&["logs", "job"]).output().unwrap();
    let said = String::from_utf8(said.stdout).unwrap();
    let uid: u32 = said.lines().next().and_then(|line| line.parse().ok()).expect(&said);
    assert!((1_879_048_192..=2_147_352_575).contains(&uid), "{said}");
    assert_eq!(said, format!("{uid}\n0077\nslotkeeper-work-{uid}\nclosed\n"));
}

#[test]
fn the_output_file_of_a_task_is_as_private_as_the_files_that_the_task_creates() {
    let site = site_with_token();
    let _agent = site.agent(&[]);
    for name in ["private", "with-acl"] {
        fs::create_dir(site.path(name)).unwrap();
        set_mode(&site, name, 0o1777);
    }
    let acl = Command::new("setfacl").args(["-dm", "g::rx,o::-"]).arg(site.path("with-acl")).status();
    assert!(acl.unwrap().success());

    for (name, expected) in [("private", [0o700, 0o600]), ("with-acl", [0o750, 0o640])] {
        let folder = site.path(name).join("logs");
        let output = folder.join("out");
        let submit =
            ["submit", name, "--wait", "--stdout", output.to_str().unwrap(), "--launcher", "sh", "--", "id"];
        let (status, said) = outcome(site.cli(&submit));
        assert_eq!(status, Some(0), "{said}");
        assert_eq!([folder, output].map(|path| path.metadata().unwrap().mode() & 0o777), expected, "{name}");
    }
}

#[test]
fn an_agent_that_cannot_separate_owners_does_not_start_and_names_the_remedy() {
    let site = site_with_token();
    let start = |wrapper: &[&str], options: &[&str]| {
        let words = [wrapper, &[program::word(), "agent", "--config", "agent.toml"], options].concat();
        let mut agent = apart(words[0], &words[1..]);
        agent.current_dir(site.path(""));
        outcome(agent)
    };

    let without_rights = ["setpriv", "--bounding-set", "-setuid,-setgid"];
    for wrapper in [&without_rights[..], &["unshare", "--map-root-user"]] {
        let (status, said) = start(wrapper, &[]);
        assert!(status == Some(2) && said.contains("`--work-user 0:0`"), "{said}");
        assert_eq!(start(wrapper, &["--check", "--work-user", "0:0"]).0, Some(0));
    }

    set_mode(&site, "", 0o700);
    let (status, said) = start(&[], &[]);
    assert!(status == Some(2) && said.contains("chmod o+x"), "{said}");
}
