//! Tests of the DNS cache, with a scripted resolver and a paused clock.

use std::sync::atomic::{AtomicU32, Ordering};

use futures::FutureExt;
use tokio::time::{sleep, timeout};

use super::*;

const HOST: &str = "peer.test";
const DELAY: Duration = Duration::from_millis(600);

/// Answers every lookup after a delay, with the addresses that were set when the lookup started.
#[derive(Debug, Default)]
struct ScriptedResolver {
    delay: Duration,
    addresses: Mutex<Option<Vec<SocketAddr>>>,
    lookups: AtomicU32,
}

impl ScriptedResolver {
    fn new(delay: Duration, addresses: Vec<SocketAddr>) -> Arc<Self> {
        Arc::new(Self { delay, addresses: Mutex::new(Some(addresses)), ..Self::default() })
    }

    /// `None` makes lookups fail.
    fn set(&self, addresses: Option<Vec<SocketAddr>>) {
        *self.addresses.lock().unwrap() = addresses;
    }

    fn lookups(&self) -> u32 {
        self.lookups.load(Ordering::SeqCst)
    }
}

#[async_trait]
impl Resolver for ScriptedResolver {
    async fn lookup(&self, _host: &str) -> io::Result<Vec<SocketAddr>> {
        self.lookups.fetch_add(1, Ordering::SeqCst);
        let addresses = self.addresses.lock().unwrap().clone();
        sleep(self.delay).await;
        addresses.ok_or_else(|| io::Error::other("SERVFAIL"))
    }
}

fn loopback(last: u8) -> Vec<SocketAddr> {
    vec![SocketAddr::from(([127, 0, 0, last], 0))]
}

fn cache(delay: Duration) -> (NameCache, Arc<ScriptedResolver>) {
    let resolver = ScriptedResolver::new(delay, loopback(1));
    (NameCache::new(resolver.clone()), resolver)
}

#[tokio::test(start_paused = true)]
async fn one_lookup_outlives_the_callers_that_give_up() {
    let (names, resolver) = cache(DELAY);
    for _ in 0..3 {
        assert!(timeout(Duration::from_millis(150), names.cached(HOST)).await.is_err());
    }
    sleep(DELAY / 2).await;
    assert_eq!(names.cached(HOST).now_or_never().unwrap().unwrap(), loopback(1));
    assert_eq!(resolver.lookups(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_old_answer_serves_at_once_and_is_refreshed_in_the_background() {
    let (names, resolver) = cache(DELAY);
    names.cached(HOST).await.unwrap();
    resolver.set(Some(loopback(2)));
    sleep(REFRESH_AFTER).await;
    assert_eq!(names.cached(HOST).now_or_never().unwrap().unwrap(), loopback(1));
    sleep(DELAY * 2).await;
    assert_eq!(names.cached(HOST).await.unwrap(), loopback(2));
}

#[tokio::test(start_paused = true)]
async fn current_waits_for_a_refresh_unless_that_takes_too_long() {
    for (delay, expected) in [(DELAY, 2), (REFRESH_PATIENCE * 5, 1)] {
        let (names, resolver) = cache(delay);
        assert_eq!(names.current(HOST).await.unwrap(), loopback(1));
        resolver.set(Some(loopback(2)));
        sleep(REFRESH_AFTER).await;
        assert_eq!(names.current(HOST).await.unwrap(), loopback(expected), "{delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_lookups_back_off_and_keep_the_last_good_answer() {
    let (names, resolver) = cache(Duration::ZERO);
    names.cached(HOST).await.unwrap();
    resolver.set(None);
    sleep(REFRESH_AFTER).await;
    for _ in 0..1_000 {
        assert_eq!(names.cached(HOST).await.unwrap(), loopback(1));
        assert_eq!(names.confirmed_since(HOST, Instant::now()).await, None);
        sleep(Duration::from_millis(10)).await;
    }
    // At 0, 0.1, 0.3, 0.7, 1.5, 3.1, 5.1, 7.1 and 9.1 seconds.
    assert_eq!(resolver.lookups(), 1 + 9);
    resolver.set(Some(loopback(2)));
    sleep(BACKOFF_MAX).await;
    assert_eq!(names.current(HOST).await.unwrap(), loopback(2));
}

#[tokio::test(start_paused = true)]
async fn without_an_answer_the_error_names_the_host_and_the_cause() {
    for (addresses, cause) in [(None, "SERVFAIL"), (Some(Vec::new()), "no address")] {
        let (names, resolver) = cache(DELAY);
        resolver.set(addresses);
        let error = names.cached(HOST).await.unwrap_err();
        assert_eq!(error.to_string(), format!("the DNS lookup of {HOST} failed: {cause}"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lookup_that_started_too_early_confirms_nothing() {
    let (names, resolver) = cache(DELAY);
    names.prefetch(HOST);
    sleep(DELAY / 2).await;
    resolver.set(Some(loopback(2)));
    assert_eq!(names.confirmed_since(HOST, Instant::now()).await, Some(loopback(2)));
}

#[tokio::test(start_paused = true)]
async fn unused_hosts_are_evicted() {
    let (names, _) = cache(DELAY);
    names.cached(HOST).await.unwrap();
    sleep(EVICT_AFTER + REFRESH_AFTER).await;
    names.prefetch("other.test");
    assert_eq!(names.hosts.lock().unwrap().keys().collect::<Vec<_>>(), ["other.test"]);
}

#[tokio::test(start_paused = true)]
async fn slowness_and_an_outage_are_each_logged_once() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.reopen().unwrap()).finish();
    // With a single dispatcher, tracing lets a parallel test that has none disable a call site for all
    // threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _logging = tracing::subscriber::set_default(subscriber);
    let (names, resolver) = cache(DELAY);
    for addresses in [Some(loopback(1)), None, Some(loopback(1))] {
        resolver.set(addresses);
        for _ in 0..3 {
            names.current(HOST).await.unwrap();
            sleep(BACKOFF_MAX).await;
        }
    }
    let log = std::fs::read_to_string(log.path()).unwrap();
    let [slow, failed, recovered] = log.lines().collect::<Vec<_>>()[..] else { panic!("{log}") };
    assert!(slow.contains("is slow") && slow.contains(HOST) && slow.contains("took=60"), "{slow}");
    assert!(failed.contains(HOST) && failed.contains("SERVFAIL"), "{failed}");
    assert!(recovered.contains("succeeds again"), "{recovered}");
}
