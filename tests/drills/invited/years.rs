//! What happens to an invited cluster over the years, with lifetimes of seconds.

use std::fs;

use super::{Site, seconds, until};

const TTL_SECONDS: u64 = 8;
const OPTIONS: &str = "--credential-ttl 8s";

#[test]
fn a_batch_outlasts_renewals_a_long_absence_and_the_replacement_of_every_server() {
    let mut site = Site::found(OPTIONS);
    site.add_servers(&[2, 3]);
    site.wait_for_voters(&[1, 2, 3]);
    site.run("admin", "settings set keep_for=10m");
    let invitation = site.run("admin", "invite worker");
    site.start_worker("w1", Some(&invitation));
    site.add_user("alice");
    let end = site.folder.path().join("end");
    let task = format!(
        "echo started >>{0}.starts; for _ in $(seq 3000); do [ -e {0} ] && exit; sleep 0.1; done; false",
        end.display()
    );
    let job = site.run("alice", &format!("submit --cpus 0.1 --tasks 2 -- sh -c '{task}'"));
    let starts = || fs::read_to_string(end.with_extension("starts")).unwrap_or_default().lines().count();
    until("both tasks run", || starts() == 2);
    site.start_worker("w2", Some(&invitation));

    // The first server is lost for good.
    let first = site.node_id(1);
    site.kill("s1");
    fs::remove_dir_all(site.data_dir(1)).unwrap();
    site.start_server(4, &format!("--replace {first}"), Some(&site.run("admin", "invite server")));
    site.wait_for_voters(&[2, 3, 4]);

    // A server and a worker are off until their credentials have ended.
    site.kill("s2");
    site.kill("w2");
    let off_at = seconds();
    let earlier = site.tokens_of("w1");
    until("all credentials have ended", || seconds() > off_at + TTL_SECONDS + 1);
    site.start_server(2, "", None);
    site.start_worker("w2", None);
    site.wait_for_voters(&[2, 3, 4]);
    until("the running worker has replaced its tokens", || {
        let tokens = site.tokens_of("w1");
        !tokens.is_empty() && tokens.iter().all(|token| !earlier.contains(token))
    });

    site.add_servers(&[5, 6]);
    site.wait_for_voters(&[2, 3, 4, 5, 6]);
    site.run("alice", "jobs list");
    for server in [2, 3] {
        site.run("admin", &format!("members remove {} --yes", site.node_id(server)));
        site.kill(&format!("s{server}"));
    }
    site.wait_for_voters(&[4, 5, 6]);
    // A worker that has missed the whole replacement cannot find the cluster again.
    for worker in ["w1", "w2"] {
        let list = format!(".local/state/slotkeeper/agent-{worker}/credentials/servers");
        until("the worker knows the new servers", || {
            fs::read_to_string(site.home(worker).join(&list)).unwrap().contains(&site.address(6))
        });
    }
    site.kill("s4");
    fs::write(&end, "").unwrap();
    site.run("alice", &format!("wait job {job} --timeout 60s"));
    assert_eq!(starts(), 2);
    site.kill("w2");
    site.start_worker("w2", None);
    let status = site.run("admin", "status");
    assert!(!status.contains("expires") && !status.contains("unusable"), "{status}");
}

#[test]
fn a_restored_server_never_starts_open_and_takes_the_old_ca_or_a_new_one() {
    let mut site = Site::found(OPTIONS);
    site.start_worker("w1", Some(&site.run("admin", "invite worker")));
    site.run("admin", "backup cluster.backup");
    let backed_up = site.tokens_of("w1");
    until("the worker has a token that the backup lacks", || {
        site.tokens_of("w1").iter().all(|own| !backed_up.contains(own))
    });
    let kept = site.home("kept");
    let restore = |site: &mut Site| {
        site.kill("s1");
        let _ = fs::rename(site.data_dir(1).join("tls"), &kept);
        fs::remove_dir_all(site.data_dir(1)).unwrap();
        let addresses = format!("--api-addr {} --peer-addr {}1:7401", site.address(1), site.network);
        site.run("s1", &format!("restore ../admin/cluster.backup --data-dir data {addresses}"));
        site.assert_refused("s1", &site.server_line(1, ""), None, "copy its ca.pem and ca-key.pem");
    };

    restore(&mut site);
    for file in ["ca.pem", "ca-key.pem"] {
        fs::copy(kept.join(file), site.data_dir(1).join("tls").join(file)).unwrap();
    }
    site.start_server(1, "", None);
    assert_eq!(site.run("admin", "run --cpus 1 --timeout 60s -- echo back"), "back");

    restore(&mut site);
    site.start_server(1, "--init", None);
    site.log_in_first_admin(1);
    site.kill("w1");
    site.start_worker("w1", Some(&site.run("admin", "invite worker")));
}
