//! Owners, private variables, the record of use, and the alarm of an open cluster.

use super::{Site, until};

#[test]
fn a_persons_job_is_changed_and_its_private_variables_are_seen_only_by_that_person_and_operators() {
    let mut site = Site::found("");
    site.start_worker("w1", Some(&site.run("admin", "invite worker")));
    site.add_user("alice");
    site.add_user("bob");
    site.run("admin", "tokens create v --role viewer >v.token");
    // It has her name, and no user.
    site.run("admin", "tokens create alice --role tenant --queue lab >twin.token");
    site.run("alice", "submit mine --private-env --env KEY=hunter2 --cpus 0.1 -- sleep 60");
    site.run("bob", "submit his --env KEY=plain --hold -- true");
    until("it runs", || site.run("admin", "allocations list").contains("active"));
    let slot = site.json("admin", "allocations list")[0]["allocation_id"].as_str().unwrap().to_owned();
    let reads =
        ["jobs get mine", "requirements get mine", "allocations list", &format!("allocations get {slot}")];
    let sees = |name: &str, line: &str| site.run(name, &format!("{line} -o json")).contains("hunter2");
    for line in reads {
        assert!(!sees("bob", line), "{line}");
        assert!(
            ["v", "twin"].iter().all(|token| !sees("admin", &format!("{line} --token-file {token}.token"))),
            "{line}"
        );
    }
    assert!(reads[1..].iter().all(|line| sees("alice", line) && sees("admin", line)));
    for line in ["task-managers get w1", "task-managers list"] {
        assert!(sees("admin", line) && !sees("admin", &format!("{line} --token-file v.token")), "{line}");
    }
    assert!(site.run("alice", "requirements get his -o json").contains("plain"));

    for line in
        ["exec mine -- env", "jobs cancel mine --yes", "run mine -- true", "jobs set mine --priority 1"]
    {
        site.assert_refused("bob", line, None, "belongs to `alice`");
    }
    site.assert_refused("admin", "exec mine --token-file twin.token -- env", None, "belongs to `alice`");
    assert_eq!(site.run("alice", "exec mine -- printenv KEY"), "hunter2");
    let own = site.json("bob", "jobs list --mine");
    assert_eq!((own.as_array().unwrap().len(), &own[0]["job_id"]), (1, &"his".into()));
    site.run("admin", "jobs cancel mine --yes");
}

#[test]
fn as_owner_takes_only_a_user_that_an_admin_has_named_and_never_root() {
    let mut site = Site::found("");
    site.start(
        "w1",
        &format!("{} --as-owner", Site::agent_line("w1")),
        Some(&site.run("admin", "invite worker")),
    );
    until("it registers", || site.worker("w1")["state"] == "active");
    site.assert_refused("admin", "submit -- id", None, "has no `user`");
    site.assert_refused("admin", "run -- id", None, "has no `user`");
    site.assert_refused("admin", "submit --env slotkeeper:as=owner=root -- id", None, "only servers set");
    site.add_user("root");
    site.assert_refused("root", "run -- id", None, "root or a system account");
}

#[test]
fn use_outlasts_its_jobs_and_its_leader_and_each_tenant_sees_only_its_own() {
    let mut site = Site::found("");
    site.add_servers(&[2, 3]);
    site.wait_for_voters(&[1, 2, 3]);
    site.start_worker("w1", Some(&site.run("admin", "invite worker")));
    site.add_user("alice");
    site.run("admin", "settings set usage_half_life=7d");
    site.run("alice", "submit idle --cpus 0.5 --tasks 2 -- sleep 1");
    site.run("admin", "submit busy --cpus 0.5 -- awk 'BEGIN { while (i++ < 5000000); }'");
    for job in ["idle", "busy"] {
        site.run("admin", &format!("wait job {job} --timeout 60s"));
        site.run("admin", &format!("jobs delete {job} --yes"));
    }
    let rows = site.json("admin", "usage --by owner");
    site.kill("s1");
    assert_eq!(site.json("admin", "usage --by owner"), rows);
    assert_eq!(site.json("admin", "settings get")["usage_half_life"], "7d");
    let number = |row: usize, member: &str| rows[row][member].as_f64().unwrap();
    assert_eq!(
        (&rows[0]["key"], &rows[1]["key"], number(1, "waits")),
        (&"admin".into(), &"alice".into(), 2.0)
    );
    assert!(number(1, "core_hours") * 3_600.0 >= 0.99 && number(1, "gpu_hours") == 0.0, "{rows}");
    assert!(number(0, "cpu_used_share") > number(1, "cpu_used_share"), "{rows}");
    let csv = site.run("alice", "usage -o csv");
    assert!(csv.lines().count() == 2 && csv.contains("core_hours") && csv.contains("lab"), "{csv}");
}

#[test]
fn an_open_server_beyond_loopback_warns_of_an_agent_that_runs_any_command() {
    let mut site = Site::found("");
    // A name counts as beyond loopback, and this one is read as a loopback address.
    let host = u32::from((format!("{}9", site.network)).parse::<std::net::Ipv4Addr>().unwrap());
    let [api, peer] = [7400, 7401].map(|port| format!("{}9:{port}", site.network));
    let addresses = format!("--api-addr {host:#x}:7400 --advertise-api-addr {api} --peer-addr {peer}");
    site.start(
        "open",
        &format!("server --data-dir data {addresses} --initial-cluster {peer} --auth off"),
        None,
    );
    let status = |site: &Site| site.run("open", &format!("status --servers {api} --timeout 30s"));
    until("it serves", || site.log("open").contains("this node serves"));
    assert!(!status(&site).contains("any_command"));
    site.start("w", &format!("{} --servers {api}", Site::agent_line("w")), None);
    until("the alarm is raised", || status(&site).contains("can run any command on `w`"));
}
