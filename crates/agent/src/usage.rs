//! The agent's task that samples the real use of slots and reports it.
//!
//! A lost report is not repeated: the next one holds the totals again.

use std::sync::Arc;
use std::time::Duration;

use slotkeeper_api::ids::Epoch;
use slotkeeper_api::workload::usage::UsageReport;
use slotkeeper_base::logging::debug;

use crate::contact::Contact;
use crate::launch::Meters;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES_PER_REPORT: u32 = 5;

impl Contact {
    /// Runs for as long as the agent does. Without a measured process it sends nothing.
    pub(crate) async fn send_usage(self, meters: Arc<Meters>) {
        let client = self.surroundings.client.with_deadline(SAMPLE_INTERVAL * 2);
        loop {
            let mut slots = Vec::new();
            for _ in 0..SAMPLES_PER_REPORT {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                let meters = Arc::clone(&meters);
                slots = tokio::task::spawn_blocking(move || meters.sample()).await.unwrap_or_default();
            }
            let registration = self.position.borrow().registration;
            let Some(registration) = registration.filter(|_| !slots.is_empty()) else { continue };
            let report = UsageReport { epoch: Epoch(registration.epoch), slots };
            if let Err(error) = client.report_usage(self.id.as_str(), &report).await {
                debug!(%error, "a report of use is not taken");
            }
        }
    }
}
