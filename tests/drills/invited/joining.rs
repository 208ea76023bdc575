//! Invitations and contexts.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use slotkeeper::client::Client;

use super::{Site, files, until};

#[test]
fn ten_commands_make_a_secured_cluster_whose_secrets_stay_where_they_belong() {
    let mut site = Site::found("");
    site.add_servers(&[2, 3]);
    let invitation = site.run("admin", "invite worker");
    site.start_worker("w1", Some(&invitation));
    site.start_worker("w2", Some(&invitation));
    site.add_user("alice");
    site.wait_for_voters(&[1, 2, 3]);
    assert_eq!(site.run("alice", "run --cpus 1 -- echo hello"), "hello");
    let cores = std::thread::available_parallelism().unwrap().get();
    assert_eq!(site.worker("w1")["total_profile"]["cpu_cores"].as_f64(), Some(cores as f64));
    site.assert_refused("alice", "invite worker", None, "may not");
    until("the servers give up the tokens of their joins", || {
        site.json("admin", "tokens list").as_array().unwrap().len() == 4
    });
    assert!(!site.run("admin", "status").contains("ALARM"));

    site.run("admin", "backup cluster.backup");
    let key = fs::read_to_string(site.data_dir(3).join("tls/ca-key.pem")).unwrap();
    let secrets = [key.lines().nth(1).unwrap(), invitation.split('/').nth(4).unwrap()];
    for file in files(site.folder.path()) {
        let text = String::from_utf8_lossy(&fs::read(&file).unwrap_or_default()).into_owned();
        assert!(
            file.ends_with("tls/ca-key.pem") || secrets.iter().all(|secret| !text.contains(secret)),
            "{file:?}"
        );
        let is_private = ["/.config/", "/tls/", "/credentials/", "admin.invite"]
            .iter()
            .any(|part| file.to_string_lossy().contains(part));
        assert!(!is_private || file.metadata().unwrap().permissions().mode() & 0o077 == 0, "{file:?}");
    }
    let listed = site.json("admin", "invitations list");
    let of_workers = listed.as_array().unwrap().iter().find(|own| own["kind"] == "worker").unwrap();
    assert_eq!(of_workers["uses"], 2);
    let accepted = format!("/v1/invitations/{}/accept", of_workers["invitation_id"].as_str().unwrap());
    let audit = || {
        [1, 2, 3].map(|server| fs::read_to_string(site.data_dir(server).join("audit.log")).unwrap()).concat()
    };
    until("both joins are audited", || audit().matches(&accepted).count() >= 2);
}

#[test]
fn a_bad_invitation_is_refused_with_its_cause() {
    let site = Site::found("");
    let login =
        |invitation: &str, cause| site.assert_refused("bob", "login --timeout 2s", Some(invitation), cause);
    let brief = site.run("admin", "invite user bob --queue lab --ttl 1s");
    let good = site.run("admin", "invite user bob --queue lab");
    login(&good[..good.len() - 20], "cut off");
    login(&good.replace(":7400", ":7500"), "altered");
    login(&site.run("admin", "invite worker"), "is for a worker");
    site.assert_refused("w", &Site::agent_line("w"), Some(&good), "is for a user");
    site.assert_refused(
        "s2",
        &site.server_line(2, ""),
        Some(&site.run("admin", "invite worker")),
        "is for a worker",
    );
    site.assert_refused("s2", &site.server_line(2, ""), Some(""), "is empty");
    let revoked = site.run("admin", "invite user bob --queue lab");
    site.run("admin", &format!("invitations revoke {revoked}"));
    login(&revoked, "revoked");
    until("the brief one ends", || site.run("admin", "invitations list").contains("expired"));
    login(&brief, "expired");
    assert!(site.command("bob", "login", Some(&good)).status().unwrap().success());
    login(&good, "has been used");

    // Another cluster answers at the address.
    let late = site.run("admin", "invite user bob --queue lab");
    let mut site = site;
    site.kill("s1");
    fs::remove_dir_all(site.data_dir(1)).unwrap();
    site.start_server(1, "--init", None);
    until("it serves", || site.data_dir(1).join("admin.invite").exists());
    let open = format!(
        "tokens bootstrap --servers {} --tls-ca {}/tls/ca.pem",
        site.address(1),
        site.data_dir(1).display()
    );
    site.assert_refused("eve", &open, None, "has had an admin token");
    site.assert_refused("bob", "login --timeout 2s", Some(&late), "fingerprint");
    site.assert_refused("bob", "jobs list --timeout 2s", None, "certificate");
    assert!(!fs::read_to_string(site.data_dir(1).join("audit.log")).unwrap().contains("accept"));
}

#[test]
fn a_worker_is_revoked_alone_and_keeps_its_id_while_it_lives() {
    let mut site = Site::found("");
    site.run(
        "admin",
        "settings set heartbeat_interval=200ms heartbeat_timeout=2s mass_loss_share_percent=100",
    );
    let invitation = site.run("admin", "invite worker");
    site.start_worker("w1", Some(&invitation));
    site.start_worker("w2", Some(&invitation));
    site.assert_refused("twin", &Site::agent_line("w1"), Some(&invitation), "a living worker has the id");
    let own = ".local/state/slotkeeper/agent-w2/credentials";
    let as_worker = format!("--servers {} --tls-ca {own}/ca.pem --token-file {own}/token", site.address(1));
    site.assert_refused("w2", &format!("jobs list {as_worker}"), None, "the role `worker` may not");

    site.run("admin", &format!("tokens revoke {} --yes", site.tokens_of("w1")[0]));
    until("w1 is out", || site.worker("w1")["state"] == "lost" && site.log("w1").contains("revoked"));
    assert_eq!(site.worker("w2")["state"], "active");
    site.kill("w1");
    site.assert_refused("w1", &Site::agent_line("w1"), Some(&invitation), "needs a new invitation");
    site.start_worker("w1", Some(&site.run("admin", "invite worker")));

    // The reinstalled machine keeps its name.
    let earlier = site.tokens_of("w2");
    site.kill("w2");
    until("w2 is lost", || site.worker("w2")["state"] == "lost");
    fs::remove_dir_all(site.home("w2").join(own)).unwrap();
    site.start_worker("w2", Some(&invitation));
    assert!(site.tokens_of("w2").iter().all(|token| !earlier.contains(token)));
}

#[test]
fn a_context_applies_only_without_named_servers() {
    let site = Site::found("");
    let invitation = site.run("admin", "invite user alice --queue lab");
    assert!(site.command("admin", "login --name alice", Some(&invitation)).status().unwrap().success());
    assert_eq!(site.json("admin", "tokens whoami")["user"], "alice");
    let named =
        format!("jobs list --servers {} --tls-ca {}/tls/ca.pem", site.address(1), site.data_dir(1).display());
    site.assert_refused("admin", &named, None, "needs a token");

    let mut itself = std::process::Command::new(std::env::current_exe().unwrap());
    itself.args(["--exact", "invited::joining::the_rust_client_reads_the_context"]).env_clear();
    let ran = itself.env("HOME", site.home("admin")).env(EXPECTED_USER, "alice").output().unwrap();
    assert!(String::from_utf8_lossy(&ran.stdout).contains("1 passed"), "{ran:?}");

    let token = site.home("admin").join(".config/slotkeeper/contexts/alice/token");
    fs::set_permissions(&token, fs::Permissions::from_mode(0o644)).unwrap();
    site.assert_refused("admin", "jobs list", None, "chmod 600");
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    site.run("admin", "logout");
    let left = site.json("admin", "contexts list");
    assert_eq!((left.as_array().unwrap().len(), &left[0]["current"]), (1, &false.into()));
    site.run("admin", &format!("contexts use {}", left[0]["name"].as_str().unwrap()));
    site.assert_refused("admin", "logout", None, "--yes");
    assert_eq!((site.tokens_of("admin").len(), site.tokens_of("alice").len()), (1, 0));
}

const EXPECTED_USER: &str = "DRILL_EXPECTED_USER";

/// The test above runs it in a process of its own, with a home directory.
#[tokio::test]
async fn the_rust_client_reads_the_context() {
    match std::env::var(EXPECTED_USER) {
        Ok(user) => assert_eq!(Client::connect("").await.unwrap().whoami().await.unwrap().user, Some(user)),
        Err(_) => assert!(Client::connect("ftp://named").await.is_err()),
    }
}
