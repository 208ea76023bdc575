//! Reports the changes in the health of this machine's replicas.

use std::collections::BTreeMap;

use slotkeeper_api::capacity::task_managers::{FailedAllocation, FailureCause, StatusReport};
use slotkeeper_api::ids::{AllocationId, Epoch};
use slotkeeper_api::workload::services::{CheckOutcome, CheckReport};
use slotkeeper_client::ClientError;
use tokio::sync::watch;
use uuid::Uuid;

use crate::contact::{Contact, Outage, RETRY_PAUSE};
use crate::launch::Verdict;

impl Contact {
    pub(crate) async fn send_checks(mut self, mut verdicts: watch::Receiver<BTreeMap<Uuid, Verdict>>) {
        let mut taken = BTreeMap::new();
        let mut outage = Outage::default();
        loop {
            let changed = verdicts.wait_for(|verdicts| *verdicts != taken).await.map(drop);
            let (Ok(()), Ok(registration)) = (changed, self.registered(|_| true).await) else { return };

            let current = verdicts.borrow_and_update().clone();
            let news = current.iter().filter(|(id, verdict)| taken.get(*id) != Some(*verdict));
            match self.report_verdicts(Epoch(registration.epoch), news.collect()).await {
                Ok(()) => {
                    outage.note_recovery("the checks of replicas are reported again");
                    taken = current;
                }
                Err(error) => {
                    outage.note_failure("the checks of replicas cannot be reported", &error);
                    // The report may have had its effect, and the health may change back before the next try.
                    taken.clear();
                    self.sleep_with_jitter(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn report_verdicts(&self, epoch: Epoch, news: Vec<(&Uuid, &Verdict)>) -> Result<(), ClientError> {
        let mut report = CheckReport { epoch, checks: Vec::new() };
        let mut leaving = StatusReport::new(epoch);
        for (id, verdict) in news {
            let allocation_id = AllocationId(*id);
            match verdict.clone() {
                Verdict::Passing => {
                    report.checks.push(CheckOutcome { allocation_id, problem: None, overdue: false })
                }
                Verdict::Failing { problem, is_overdue: overdue } => {
                    report.checks.push(CheckOutcome { allocation_id, problem: Some(problem), overdue });
                }
                Verdict::Leaving => {
                    let reason = "its agent is leaving".to_owned();
                    leaving.failed.push(FailedAllocation {
                        allocation_id,
                        reason,
                        cause: FailureCause::Leaving,
                    });
                }
            }
        }

        let client = &self.surroundings.client;
        if !leaving.failed.is_empty() {
            client.report_status(self.id.as_str(), &leaving).await?;
        }
        if !report.checks.is_empty() {
            client.report_checks(self.id.as_str(), &report).await?;
        }
        Ok(())
    }
}
