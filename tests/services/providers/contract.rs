//! What every provider must do. Each call goes to a new provider object, so nothing can depend on its memory.

use std::collections::BTreeMap;

use futures::future::join_all;
use slotkeeper::api::tokens::Secret;
use slotkeeper::provider::InstanceState;

use super::bench::{Bench, assert_mentions, until};

const STARTED: &str = r#"started with {"a":{"b":1}} {{c}} <CPS> 'd e' \z"#;

/// One test for each rule. `$setup` gives a `Bench` and a value that keeps the outside system running.
macro_rules! suite {
    ($setup:expr) => {
        $crate::providers::contract::suite!(
            $setup,
            repeated_and_concurrent_starts_run_one_worker,
            repeated_and_concurrent_stops_end_only_the_named_worker,
            clusters_neither_see_nor_stop_the_workers_of_another,
            a_failed_worker_is_listed_with_its_cause_until_it_is_stopped,
            a_worker_gets_the_cas_and_its_token_whole_and_no_cause_shows_the_token,
            a_name_that_is_no_dns_label_is_refused
        );
    };
    ($setup:expr, $($rule:ident),+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $rule() {
            let (bench, _system) = $setup;
            $crate::providers::contract::$rule(&bench).await;
            bench.stop_all().await;
        }
    )+};
}
pub(crate) use suite;

pub async fn repeated_and_concurrent_starts_run_one_worker(bench: &Bench) {
    let worker = bench.worker(1);
    assert_eq!(bench.list().await, BTreeMap::new());
    join_all((0..6).map(async |_| bench.provider().start(&bench.cluster, &worker).await.unwrap())).await;
    assert!(bench.list().await.contains_key(&worker.worker_id));
    bench.run(&worker).await;
    let alive = BTreeMap::from([(worker.worker_id.clone(), InstanceState::Alive)]);
    until(async || bench.list().await, |listed| *listed == alive).await;
    bench.provider().start(&bench.cluster, &worker).await.unwrap();

    bench.stop_all().await;
    let events = until(async || bench.events(&worker), |events| events.len() > 1).await;
    assert_eq!(events, [STARTED, "stopped"]);
}

pub async fn repeated_and_concurrent_stops_end_only_the_named_worker(bench: &Bench) {
    // The first id is a prefix of the second.
    let (stopped, kept) = (bench.worker(1), bench.worker(10));
    let stop = async || bench.provider().stop(&bench.cluster, &stopped.worker_id).await.unwrap();
    stop().await;
    bench.run(&kept).await;
    stop().await;
    bench.run(&stopped).await;
    join_all((0..4).map(|_| stop())).await;
    stop().await;

    assert_eq!(Vec::from_iter(bench.settled_list().await.keys()), [&kept.worker_id]);
    until(async || bench.events(&stopped), |events| events.iter().any(|event| event == "stopped")).await;
    assert_eq!(bench.events(&kept), [STARTED]);
}

pub async fn clusters_neither_see_nor_stop_the_workers_of_another(bench: &Bench) {
    let (ours, theirs, other) = (bench.worker(1), bench.worker(2), &bench.other_cluster);
    bench.run(&ours).await;
    bench.provider().start(other, &theirs).await.unwrap();
    bench.provider().stop(other, &ours.worker_id).await.unwrap();

    assert_eq!(Vec::from_iter(bench.provider().list(other).await.unwrap().keys()), [&theirs.worker_id]);
    assert_eq!(Vec::from_iter(bench.list().await.keys()), [&ours.worker_id]);
    until(async || bench.events(&theirs), |events| !events.is_empty()).await;
    bench.provider().stop(other, &theirs.worker_id).await.unwrap();
    assert_eq!(bench.events(&ours), [STARTED]);
}

pub async fn a_failed_worker_is_listed_with_its_cause_until_it_is_stopped(bench: &Bench) {
    let mut worker = bench.worker(1);
    worker.env.insert("FAIL".to_owned(), "the disk is full".to_owned());
    bench.run(&worker).await;
    assert_mentions(bench.failure(&worker).await, bench.failure_words);

    bench.provider().start(&bench.cluster, &worker).await.unwrap();
    assert!(matches!(bench.list().await[&worker.worker_id], InstanceState::Failed(_)));
    assert_eq!(bench.events(&worker), [STARTED]);
    bench.stop_all().await;
}

pub async fn a_worker_gets_the_cas_and_its_token_whole_and_no_cause_shows_the_token(bench: &Bench) {
    let ca = slotkeeper_base::tls::issue::authority("test", 1).unwrap().certificate;
    let (largest, token) = (ca.repeat((32 << 10) / ca.len()), Secret::generate());
    let mut worker = bench.worker(1);
    for (name, value) in
        [("SLOTKEEPER_TLS_CA_PEM", &*largest), ("SLOTKEEPER_TOKEN", token.expose()), ("FAIL", "refused")]
    {
        worker.env.insert(name.to_owned(), value.to_owned());
    }
    bench.run(&worker).await;
    let received = std::fs::read_to_string(bench.path(&format!("{}.credentials", worker.worker_id)));
    assert_eq!(received.unwrap(), largest + token.expose());
    assert!(!bench.failure(&worker).await.contains(token.expose()));
}

pub async fn a_name_that_is_no_dns_label_is_refused(bench: &Bench) {
    let (provider, mut worker) = (bench.provider(), bench.worker(1));
    for name in ["", "a/b", "a,b", "Upper", &"a".repeat(64)] {
        worker.worker_id = name.to_owned();
        assert_mentions(provider.start(&bench.cluster, &worker).await.unwrap_err(), &["DNS label"]);
        assert_mentions(provider.stop(&bench.cluster, name).await.unwrap_err(), &["DNS label"]);
        assert_mentions(provider.list(name).await.unwrap_err(), &["DNS label"]);
    }
}
