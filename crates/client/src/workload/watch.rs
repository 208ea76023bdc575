//! Long polls for the end of a batch or an allocation.
//!
//! A server may answer early. The reads then keep a growing distance.

use std::time::Duration;

use serde::de::DeserializeOwned;
use slotkeeper_api::framework::allocations::AllocationDetails;
use slotkeeper_api::ids::AllocationId;
use slotkeeper_api::units::DurationText;
use tokio::time::Instant;

use crate::transport::request::{Method, Request, Target};
use crate::{Client, ClientError};

/// The wait at the start and after an early answer. Progress between two requests is likely then, and the
/// server notices only the progress during a request.
const SHORT_WAIT: Duration = Duration::from_millis(500);
/// A longer wait would delay leaving a server that hangs.
const LONG_WAIT: Duration = Duration::from_secs(5);
const DISTANCE_MIN: Duration = Duration::from_millis(1);
const DISTANCE_MAX: Duration = Duration::from_millis(500);

/// A series of reads, which the caller may make without pauses.
#[derive(Debug)]
pub struct Watch<'client> {
    client: &'client Client,
    wait: Duration,
    long_wait: Duration,
    distance: Duration,
    next_at: Instant,
}

impl<'client> Watch<'client> {
    pub fn new(client: &'client Client) -> Self {
        Self::with_long_wait(client, LONG_WAIT)
    }

    pub(crate) fn with_long_wait(client: &'client Client, long_wait: Duration) -> Self {
        Self { client, wait: SHORT_WAIT, long_wait, distance: DISTANCE_MIN, next_at: Instant::now() }
    }

    /// Reads an allocation when it ends, when the number of its job's slots changes, or after some seconds.
    pub async fn allocation(&mut self, id: AllocationId) -> Result<AllocationDetails, ClientError> {
        let target = Target::new(&["v1", "allocations", &id.to_string()])?;
        self.read(target).await
    }

    pub(crate) async fn read<T: DeserializeOwned>(&mut self, target: Target) -> Result<T, ClientError> {
        if Instant::now() < self.next_at {
            tokio::time::sleep_until(self.next_at).await;
        }
        let began = Instant::now();
        let target = target.query("wait", &DurationText::from(self.wait).to_string());
        let answer = self.client.call(Request::new(Method::Get, target).waiting(self.wait)).await;

        if answer.is_ok() && began.elapsed() >= self.wait {
            self.wait = self.long_wait;
            self.distance = DISTANCE_MIN;
        } else {
            self.wait = SHORT_WAIT;
            self.distance = (self.distance + self.distance / 4).min(DISTANCE_MAX);
        }
        self.next_at = began + self.distance;
        answer
    }
}
