//! Certificates and tokens as other tools make and end them, and a move that a member has missed.

use slotkeeper_testkit::wait::eventually;

use std::fs;
use std::process::Command;

use super::runbook::Hands;
use super::secured::{ADMIN, PROGRAM, Secured, environment, host};
use crate::cluster::SETTLE;
use crate::drill::wait_for_member;
use crate::http::Caller;

#[tokio::test(flavor = "multi_thread")]
async fn status_warns_of_a_followers_ca_a_deleted_token_file_and_a_token_without_a_successor() {
    let (secured, hands) = (Secured::start().await, Hands::new(&[]));
    let (files, follower) = (&secured.files, (secured.cluster.leader().await + 1) % 3);
    let status = || String::from_utf8(secured.command(ADMIN, "status").output().unwrap().stdout).unwrap();
    let brief = files.join("brief");
    hands.run(&format!("slotkeeper tls ca --dir {} --days 2", brief.display()));
    hands.run(&format!(
        "slotkeeper tls cert s --dir {} --host {}",
        brief.display(),
        host(&secured.cluster, follower)
    ));
    let both = [files, &brief].map(|folder| fs::read(folder.join("ca.pem")).unwrap()).concat();
    fs::write(files.join("ca.pem"), both).unwrap();
    for end in [".pem", "-key.pem"] {
        fs::copy(brief.join(format!("s{end}")), files.join(format!("{follower}{end}"))).unwrap();
    }
    eventually("the CA's end is shown", async || status().contains("ALARM certificate_expires")).await;
    fs::remove_file(files.join("admin.token")).unwrap();
    eventually("all members miss the file", async || {
        let status = status();
        let others = status.split_once("(also on node ").and_then(|(_, rest)| rest.split_once(')'));
        status.matches("ALARM security_file_unusable").count() == 1
            && others.is_some_and(|(nodes, _)| nodes.contains(", "))
    })
    .await;

    eventually("a token ends soon", async || {
        // A new one in each turn, so that a slow machine cannot miss the alarm.
        secured.token(&format!("x --role worker --task-manager x{} --ttl 6s", rand::random::<u32>()));
        status().contains("ALARM token_expires")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_name_gets_the_public_certificate_whose_ca_has_a_sec1_key() {
    let (mut secured, hands) = (Secured::start().await, Hands::new(&[]));
    let public = secured.files.join("public");
    let folder = public.display();
    hands.run(&format!("slotkeeper tls ca --dir {folder}"));
    // The SEC1 form of a P-256 key follows a header of 29 bytes in its PKCS#8 form.
    let to_sec1 = "key=$(tail -n +2 ca-key.pem | head -n -1 | base64 -d | tail -c +30 | base64); \
                   printf '%s\\n' '-----BEGIN EC PRIVATE KEY-----' $key '-----END EC PRIVATE KEY-----' >ca-key.pem";
    assert!(Command::new("sh").args(["-c", to_sec1]).current_dir(&public).status().unwrap().success());
    hands.run(&format!("slotkeeper tls cert s --dir {folder} --host public.test"));
    let more = [format!("TLS_PUBLIC_CERT={folder}/s.pem"), format!("TLS_PUBLIC_KEY={folder}/s-key.pem")];
    secured.cluster.terminate(0);
    secured.cluster.run_under(0, &environment(&secured.files, 0, &[&more[0], &more[1]]));
    secured.cluster.start_server(0);
    secured.cluster.wait_until_ready(SETTLE).await;

    let address: std::net::SocketAddr = secured.cluster.addresses(0).0.parse().unwrap();
    let ca = reqwest::Certificate::from_pem(&fs::read(public.join("ca.pem")).unwrap()).unwrap();
    let client = slotkeeper_testkit::http_client().add_root_certificate(ca).resolve("public.test", address);
    let answer = client.build().unwrap().get(format!("https://public.test:{}/livez", address.port())).send();
    assert_eq!(answer.await.unwrap().status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_down_during_a_move_accepts_the_certificate_of_the_new_host() {
    let mut secured = Secured::start().await;
    let cluster = &mut secured.cluster;
    (1..3).for_each(|number| cluster.kill(number));
    let (api, peer) = (format!("{}:7500", host(cluster, 3)), format!("{}:7501", host(cluster, 3)));
    let mut moved = Command::new("env");
    moved.args(&environment(&secured.files, 3, &["FREE_SPACE_FLOOR=16MiB"])[1..]);
    moved.args([PROGRAM, "server", "--moved", "--api-addr", &api, "--peer-addr", &peer, "--data-dir"]);
    moved.arg(cluster.data_dir(1)).stderr(fs::File::create(cluster.log_file(1)).unwrap());
    cluster.adopt(1, moved.spawn().unwrap());
    let mut caller = Caller::new(std::slice::from_ref(&api), 0);
    wait_for_member(&mut caller, &api, "voter").await;
    // After a restart, nothing but the log says that the server has moved.
    (0..2).for_each(|number| cluster.kill(number));
    cluster.adopt(1, moved.spawn().unwrap());
    cluster.start_server(2);
    secured.run(ADMIN, &format!("jobs put needs-both --servers {api}"));
}
