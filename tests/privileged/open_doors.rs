//! Other Unix users on a development cluster, and tokens without TLS on a network.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::process::Uid;
use slotkeeper_testkit::process::{Running, slotkeeper};
use slotkeeper_testkit::wait::{DEADLINE, until};
use slotkeeper_testkit::{dev, launch_site::outcome};

use super::private_network::{HOST, PrivateNetwork};

/// On Linux, each thread has its own user, and a socket belongs to the user who has made it.
fn as_stranger<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let switched = || {
        rustix::thread::set_thread_uid(Uid::from_raw(61_001)).unwrap();
        work()
    };
    std::thread::scope(|scope| scope.spawn(switched).join().unwrap())
}

fn answer(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start).into_owned()
}

#[test]
fn dev_that_runs_commands_serves_no_other_user_on_any_port() {
    const READ: &str = "GET /v1/jobs HTTP/1.1\r\nhost: localhost\r\n\r\n";
    const FAST: &str =
        "POST /v1/jobs/demo/allocations HTTP/1.1\r\nhost: localhost\r\ncontent-length: 2\r\n\r\n{}";
    let folder = tempfile::tempdir().unwrap();

    PrivateNetwork::new().among_clients(|| {
        let mut command = slotkeeper(&["--output", "json", "dev", "--allow-commands"]);
        command.env("TMPDIR", folder.path());
        let (running, ready) = dev::until_ready(Running::start_heard(command));
        let servers = dev::servers(&ready);
        dev::ask(&servers, &["jobs", "put", "demo"]);

        for server in servers.split(',') {
            assert_eq!(answer(server, READ), "HTTP/1.1 200");
            assert_eq!(
                as_stranger(|| [READ, FAST].map(|request| answer(server, request))),
                ["HTTP/1.1 403"; 2]
            );
        }

        // Raft itself would wait for the caller's greeting for longer than this.
        let mut peer = as_stranger(|| TcpStream::connect("127.0.0.1:7401").unwrap());
        peer.set_read_timeout(Some(Duration::from_millis(900))).unwrap();
        assert_eq!(peer.read(&mut [0]).unwrap(), 0);

        let socket = folder.path().join("slotkeeper-dev-7400.sock");
        for path in [folder.path(), &socket] {
            fs::set_permissions(path, fs::Permissions::from_mode(0o777)).unwrap();
        }
        let mut control = as_stranger(|| UnixStream::connect(&socket).unwrap());
        let _may_be_closed = control.write_all(br#"{"Restart": {"target": null}}"#);
        let _may_be_closed = control.shutdown(std::net::Shutdown::Write);
        assert_eq!(control.read(&mut [0]).unwrap_or(0), 0);

        let mut dashboard =
            Running::start(&["--servers", &servers, "-ojson", "dashboard", "--no-browser", "--port", "8000"]);
        dashboard.lines_until("}");
        assert_eq!(as_stranger(|| answer("127.0.0.1:8000", READ)), "HTTP/1.1 403");
        assert!(as_stranger(|| fs::read_dir(ready["data_dir"].as_str().unwrap())).is_err());
        dev::end(running);
    });
}

#[test]
fn a_cluster_with_tokens_and_without_tls_works_where_it_is_named_with_http() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().display();
    let program = slotkeeper_testkit::program::word();
    fs::write(folder.path().join("token"), "0123456789abcdef0123456789abcdef").unwrap();
    // `timeout` ends the agent of a failed test.
    let agent = format!("['timeout', '300', '{program}', 'agent', '--isolation', 'off']");
    let providers =
        format!("[providers.local]\nkind = 'process'\nwork_dir = '{dir}/workers'\ncommand = {agent}");
    fs::write(folder.path().join("server.toml"), providers).unwrap();

    let api = format!("{HOST}254:7400");
    let command = |line: String| slotkeeper(&Vec::from_iter(line.split(' ')));
    let server = |port: u16, options: &str| {
        let addresses = format!("--api-addr {HOST}254:{port} --peer-addr {HOST}254:{}", port + 1);
        command(format!("server --data-dir {dir}/{port} --free-space-floor 1MiB {addresses} {options}"))
    };
    let admin = |line: &str| {
        let output =
            command(format!("--servers http://{api} --token-file {dir}/token {line}")).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };

    PrivateNetwork::new().among_clients(|| {
        let founding = format!("--initial-cluster {HOST}254:7401");
        assert_eq!(outcome(server(7400, &founding)).0, Some(2));
        assert!(!folder.path().join("7400").exists());

        let secured = format!("--admin-token-file {dir}/token --config {dir}/server.toml");
        let _first = Running::start_heard(server(7400, &format!("{founding} {secured}")));
        until("the server serves", || admin("status").0 == Some(0));
        let (status, said) =
            outcome(command(format!("--servers {api} --token-file {dir}/token --timeout 2s jobs list")));
        assert!(status == Some(3) && said.contains("write `http://`"), "{said}");

        let _second = Running::start_heard(server(7410, &format!("--join http://{api} {secured}")));
        until("the second server is a member", || admin("members list").1.contains(":7410"));

        let (status, said) = admin("pools put local --provider local --min 1 --max 1 --slots 1");
        assert_eq!(status, Some(0), "{said}");
        until("the pool's worker has registered", || admin("task-managers list").1.contains("active"));
        assert_eq!(admin("pools delete local --yes").0, Some(0));
        until("the pool's worker has left", || !admin("task-managers list").1.contains("local"));
    });
}
