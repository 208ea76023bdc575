//! No server is open by accident. `tests/privileged` has the cases that need a network or another user.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use slotkeeper_testkit::process::Running;
use slotkeeper_testkit::{dev, program};

const ON_NETWORK: &str = "--api-addr 192.0.2.1:7400 --peer-addr 192.0.2.1:7401";

/// `config check` decides as a start does, and opens no port.
fn check(data_dir: &std::path::Path, options: &str) -> program::Ended {
    let line = format!("config check --data-dir {} {options}", data_dir.display());
    program::run(data_dir.parent().unwrap(), &Vec::from_iter(line.split_whitespace()))
}

#[test]
fn a_new_cluster_beyond_loopback_needs_an_admin_token_or_auth_off() {
    let folder = tempfile::tempdir().unwrap();
    let [data, token, config] = ["data", "token", "server.toml"].map(|name| folder.path().join(name));
    fs::write(&token, "0123456789abcdef0123456789abcdef").unwrap();
    fs::write(&config, "auth = 'off'").unwrap();
    let (token, config) = (token.display(), config.display());
    let founding = format!("{ON_NETWORK} --initial-cluster 192.0.2.1:7401");

    for options in [
        founding.clone(),
        format!("{founding} --auth required"),
        format!("{founding} --auth permissive --admin-token-file {token}"),
        format!("{ON_NETWORK} --join 127.0.0.1:7400"),
        "--peer-addr 192.0.2.1:7401 --initial-cluster 192.0.2.1:7401".to_owned(),
        "--api-addr [::]:7400 --advertise-api-addr localhost:7400 --initial-cluster 127.0.0.1:7401"
            .to_owned(),
    ] {
        let ended = check(&data, &options);
        assert!(ended.status == Some(2) && ended.said.contains("`--auth off`"), "{options}: {}", ended.said);
    }

    for (options, mode) in [
        (format!("{founding} --auth off"), "off"),
        (format!("{founding} --config {config}"), "off"),
        (format!("{founding} --admin-token-file {token}"), "required"),
        (format!("{ON_NETWORK} --init"), "required"),
        (format!("{ON_NETWORK} --join 192.0.2.2:7400"), "off"),
        (format!("{ON_NETWORK} --join http://192.0.2.2:7400 --join-token-file {token}"), "required"),
        ("--initial-cluster 127.0.0.1:7401".to_owned(), "off"),
    ] {
        let ended = check(&data, &options);
        assert!(ended.said.contains(&format!("auth = \"{mode}\"")), "{options}: {}", ended.said);
    }
}

#[test]
fn a_restored_or_recovered_cluster_with_tokens_does_not_start_open() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (running, ready) = dev::start(&["--task-managers", "0", "--data-dir", &path("dev")]);
    let servers = dev::servers(&ready);
    dev::ask(&servers, &["jobs", "put", "demo"]);
    dev::ask(&servers, &["backup", &path("open.backup")]);
    dev::ask(&servers, &["tokens", "create", "ci", "--role", "viewer"]);
    dev::ask(&servers, &["backup", &path("secured.backup")]);
    dev::end(running);

    let survivors = [1, 2, 3].map(|number| format!("--from {}/server-{number}", path("dev"))).join(" ");
    for (name, command, status) in [
        ("open", format!("restore {}", path("open.backup")), 0),
        ("secured", format!("restore {}", path("secured.backup")), 2),
        ("recovered", format!("recover {survivors} --force-quorum --force-running"), 2),
    ] {
        let line = format!("{command} --yes --data-dir {} {ON_NETWORK}", path(name));
        let made = program::run(folder.path(), &Vec::from_iter(line.split(' ')));
        assert_eq!(made.status, Some(0), "{}", made.said);

        let data = folder.path().join(name);
        assert_eq!(check(&data, ON_NETWORK).status, Some(status), "{name}");
        assert_eq!(check(&data, &format!("{ON_NETWORK} --auth required")).status, Some(0), "{name}");
    }
}

/// The status for a request that is the first of its connection, and so can take the fast path.
fn status(server: &str, line: &str, host: &str) -> u16 {
    let body = if line.starts_with("POST") { r#"{"slots": 1}"# } else { "" };
    let mut stream = TcpStream::connect(server).unwrap();
    let request = format!("{line} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).unwrap();

    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer).unwrap();
    answer.split(' ').nth(1).unwrap().parse().unwrap()
}

#[test]
fn an_open_server_on_loopback_refuses_a_foreign_host() {
    let (running, ready) = dev::start(&[]);
    let servers = dev::servers(&ready);
    dev::ask(&servers, &["jobs", "put", "demo"]);

    for server in servers.split(',') {
        // A page that has rebound its name sends reads without an `Origin`.
        for line in
            ["GET /v1/jobs", "GET /ui/", "GET /metrics", "GET /v1/events", "POST /v1/jobs/demo/allocations"]
        {
            for host in ["site.example:7400", "localhost.example", "127.0.0.1.example", "0.0.0.0:7400"] {
                assert_eq!(status(server, line, host), 403, "{line} for {host}");
            }
        }
        assert_eq!(status(server, "GET http://site.example/v1/jobs", server), 403);

        // A tunnel has a port of its own.
        for host in [server, "localhost", "LocalHost:8000", "[::1]:8000"] {
            assert_eq!(status(server, "GET /ui/", host), 200, "{host}");
        }
    }
    assert_eq!(dev::ask(&servers, &["jobs", "get", "demo"])["slots_allocated"], 0);

    let mut dashboard =
        Running::start(&["--servers", &servers, "--output", "json", "dashboard", "--no-browser"]);
    let url = dashboard.lines_until("}");
    let port = url.split('/').nth(2).unwrap();
    assert_eq!([port, "site.example"].map(|host| status(port, "GET /ui/", host)), [200, 403]);
    dev::end(running);
}
