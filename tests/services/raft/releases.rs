//! Servers of two releases in one cluster.
//!
//! There is only one release to test with, so a follower plays the earlier one: on the way to it, each record
//! gets the version after the last one that is known here.

use std::io;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use slotkeeper_raft::replica::RECORD_FORMAT;
use slotkeeper_raft::{BoxedStream, PeerListener, Refusal, TcpTransport, Transport};
use slotkeeper_state::codec::{self, Format};
use slotkeeper_testkit::wait::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::cluster::{Cluster, Settings, record, session};

/// The envelope of requests between peers.
const REQUEST_FORMAT: Format = Format { magic: *b"SKpq", version: 1 };

/// TCP, with the address of the follower that plays the earlier release.
#[derive(Debug, Clone, Default)]
struct TwoReleases(Arc<Mutex<Option<String>>>);

impl TwoReleases {
    fn set_earlier(&self, address: Option<&str>) {
        *self.0.lock().unwrap() = address.map(str::to_owned);
    }

    fn is_earlier(&self, address: &str) -> bool {
        self.0.lock().unwrap().as_deref() == Some(address)
    }

    /// Passes requests on until the sender has closed.
    async fn pass_on(
        &self,
        address: &str,
        mut from: impl AsyncReadExt + Unpin,
        mut to: impl AsyncWriteExt + Unpin,
    ) -> io::Result<()> {
        loop {
            let length = from.read_u32_le().await?;
            let mut request = vec![0; usize::try_from(length).unwrap()];
            from.read_exact(&mut request).await?;
            if self.is_earlier(address) {
                request = of_later_release(&request);
            }
            to.write_all(&[&length.to_le_bytes()[..], &request].concat()).await?;
        }
    }
}

#[async_trait]
impl Transport for TwoReleases {
    async fn connect(&self, address: &str) -> io::Result<BoxedStream> {
        let (mut answers, requests) = tokio::io::split(TcpTransport.connect(address).await?);
        let (near, far) = tokio::io::duplex(1 << 20);
        let (sent, mut answered) = tokio::io::split(far);
        let (releases, address) = (self.clone(), address.to_owned());
        tokio::spawn(async move {
            tokio::select! {
                _ = releases.pass_on(&address, sent, requests) => {}
                _ = tokio::io::copy(&mut answers, &mut answered) => {}
            }
        });
        Ok(Box::new(near))
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn PeerListener>> {
        TcpTransport.listen(address).await
    }
}

/// Rewrites a request as if a later release had written its records.
fn of_later_release(request: &[u8]) -> Vec<u8> {
    let later = Format { version: RECORD_FORMAT.version + 1, ..RECORD_FORMAT };
    let mut body = codec::open_bytes(REQUEST_FORMAT, request).unwrap().to_vec();
    let mut place = 0;
    while let Some(before) = body[place..].windows(4).position(|bytes| bytes == RECORD_FORMAT.magic) {
        let start = place + before;
        place = start + codec::sealed_bytes(&body[start..]).unwrap();
        let record =
            codec::seal_bytes(later, codec::open_known(RECORD_FORMAT, &body[start..place]).unwrap().1);
        body[start..place].copy_from_slice(&record);
    }
    codec::seal_bytes(REQUEST_FORMAT, &body).to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_takes_nothing_that_only_a_later_release_can_apply_until_it_is_upgraded() {
    let releases = TwoReleases::default();
    let settings = Settings { transport: Arc::new(releases.clone()), ..Settings::default() };
    let cluster = Cluster::of_three(settings).await;
    cluster.apply(session(1)).await;
    cluster.agree().await;
    let place = cluster.follower().await;
    let follower = &cluster.node(place).consensus;
    let last = follower.status().last_log_index;
    releases.set_earlier(Some(&cluster.places[place].peer_addr));
    for at in 0..50 {
        cluster.apply(record(2_000 + at)).await;
    }
    eventually("the follower has refused", async || !follower.refusals_given().is_empty()).await;
    cluster.apply(record(3_000)).await;
    let given = follower.refusals_given();
    assert!(given.iter().all(|(_, refusal)| *refusal == Refusal::LaterRelease), "{given:?}");
    assert_eq!(follower.status().last_log_index, last, "it has taken what it can not apply");
    releases.set_earlier(None);
    cluster.agree().await;
}
