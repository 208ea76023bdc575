//! A token leaves the machine in plain text only if the user writes `http://`.

use super::*;
use crate::Credentials;

fn with_token(address: &str) -> Client {
    let credentials = Credentials::default().with_token("0123456789abcdef0123456789abcdef".parse().unwrap());
    Client::with_credentials(ClientOptions::new([address]), deps(), credentials).unwrap()
}

#[tokio::test]
async fn with_a_token_a_bare_address_beyond_loopback_means_https() {
    for (given, meant) in [
        ("10.0.0.1", "https://10.0.0.1:7400"),
        ("localhost.example:1", "https://localhost.example:1"),
        ("[2001:db8::1]:1", "https://[2001:db8::1]:1"),
        ("http://10.0.0.1:1", "http://10.0.0.1:1"),
        (" localhost:1/", "http://localhost:1"),
        ("127.0.0.2", "http://127.0.0.2:7400"),
        ("[::1]", "http://[::1]:7400"),
    ] {
        assert_eq!(with_token(given).server_list(), meant);
    }

    let without_token = Client::new(ClientOptions::new(["10.0.0.1:1"]), deps()).unwrap();
    assert_eq!(without_token.server_list(), "http://10.0.0.1:1");
}

#[tokio::test]
async fn a_redirect_takes_a_token_beyond_loopback_only_if_the_user_has_written_http() {
    let leader = ScriptedServer::start(in_turn(vec![Reply::ok(job())])).await;
    // This is no loopback address, but it leads to the same listener.
    let location = format!("http://0.0.0.0:{}/v1/jobs/j", leader.address().port());
    let redirect = Reply::WithHeaders(307, Value::Null, vec![("location", location)]);
    let follower = ScriptedServer::start(in_turn(vec![redirect])).await;

    let error = with_token(&follower.address().to_string()).job("j").await.unwrap_err();
    assert!(matches!(error, ClientError::Unreadable(Failure::Redirection { .. })), "{error:?}");
    assert!(leader.asked().is_empty());

    with_token(&follower.url()).job("j").await.unwrap();
}
