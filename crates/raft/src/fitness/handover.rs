//! Hands leadership over when another voter is fitter, or when a follower relays an operator's request.

use std::time::Duration;

use slotkeeper_base::logging;
use tokio::time::{Instant, sleep, timeout};

use super::Fitness;
use super::report::RelayedTransfer;
use super::verdict::{Assessment, Fault};
use crate::errors::{MembershipConflict, MembershipError};
use crate::membership::is_caught_up;
use crate::status::{Member, Status};

/// A new leader waits so many leases, because reports may still describe its restart.
const GRACE_LEASES: u32 = 4;
/// The leases between a failed handover and the next attempt. Each attempt interrupts writes.
const RETRY_LEASES: u32 = 20;
/// How many leases a follower waits for a relayed transfer.
const RELAY_LEASES: u32 = 10;
/// Overload moves with leadership, so the whole cluster hands over for it at most this often.
const UNRESPONSIVE_PAUSE: Duration = Duration::from_secs(330);
/// Traffic can make a link slow, and it moves with leadership too.
const SLOW_LINK_PAUSE: Duration = Duration::from_secs(330);
/// When all disks are near the floor, leadership must not flap: each new leader restarts every lease.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(30);

/// Until when this server does not hand over for each cause.
struct Throttle {
    any: Instant,
    unresponsive: Instant,
    full_disk: Instant,
    slow_link: Instant,
}

impl Fitness {
    pub(super) async fn hand_over_when_needed(&self) {
        let now = Instant::now();
        let mut throttle = Throttle { any: now, unresponsive: now, full_disk: now, slow_link: now };
        loop {
            sleep(self.lease() / 3).await;
            self.reports().own().was_unresponsive = Instant::now() < throttle.unresponsive;
            if !self.is_leader() {
                throttle.any = Instant::now() + self.lease() * GRACE_LEASES;
                continue;
            }

            let metrics = self.membership().metrics();
            let assessment = self.reports().assess(&metrics);
            let mut relayed = assessment.reports.values().filter_map(|report| report.transfer);
            if let Some(transfer) = relayed.find(|transfer| transfer.term == metrics.current_term) {
                self.hand_over(transfer.to).await;
            } else if throttle.any <= Instant::now() {
                self.hand_over_if_unfit(&assessment, metrics.id, &mut throttle).await;
            }
        }
    }

    async fn hand_over_if_unfit(&self, assessment: &Assessment, own_id: u64, throttle: &mut Throttle) {
        let is_unresponsive = assessment.is_unresponsive(own_id);
        let may_be_overload =
            is_unresponsive && assessment.reports.values().any(|report| report.was_unresponsive);
        let mut faults = assessment.certain_faults(own_id);
        faults.retain(|fault| match fault {
            Fault::Api => !may_be_overload,
            Fault::Disk => throttle.full_disk <= Instant::now(),
            Fault::Link => throttle.slow_link <= Instant::now() && !self.is_overloaded(),
            Fault::Store | Fault::PeerPort | Fault::Clock => true,
        });
        let Some((successor, fault)) = self.choose_successor(assessment, &faults).await else { return };

        let cause = assessment.describe(own_id, fault);
        logging::warn!(successor, cause, "this server is unfit to lead, and hands over");
        if !self.hand_over(Some(successor)).await {
            throttle.any = Instant::now() + self.lease() * RETRY_LEASES;
        } else if fault == Fault::Disk {
            throttle.full_disk = Instant::now() + FULL_DISK_PAUSE;
        } else if fault == Fault::Link {
            throttle.slow_link = Instant::now() + SLOW_LINK_PAUSE;
        } else if fault == Fault::Api && is_unresponsive {
            throttle.unresponsive = Instant::now() + UNRESPONSIVE_PAUSE;
        }
    }

    async fn choose_successor(&self, assessment: &Assessment, faults: &[Fault]) -> Option<(u64, Fault)> {
        for (node_id, fault) in assessment.fitter_than(faults) {
            // A report can be a second old, and the disks of all servers fill at the same rate.
            let can_take_over = match fault {
                Fault::Disk => self.consensus.successors_with_room().await.contains(&node_id),
                _ => is_caught_up(&self.membership().metrics(), node_id),
            };
            if can_take_over {
                return Some((node_id, fault));
            }
        }
        None
    }

    /// Returns whether another server leads afterwards.
    async fn hand_over(&self, to: Option<u64>) -> bool {
        match self.consensus.transfer_leadership(to).await {
            Ok(leader) => logging::info!(%leader, "leadership was handed over"),
            Err(MembershipError::NotLeader { .. }) => {}
            Err(error) => {
                logging::warn!(%error, "leadership could not be handed over");
                return false;
            }
        }
        true
    }

    /// Whether this server follows a leader whose API it does not reach.
    pub fn must_relay_transfer(&self) -> bool {
        self.consensus.status().leader.is_some_and(|leader| self.last_api_error(leader.node_id).is_some())
    }

    /// On a follower: asks the leader for a transfer through this server's report, which needs no open port
    /// on the leader.
    pub async fn relay_transfer(&self, to: Option<u64>) -> Result<Member, MembershipError> {
        let before = self.consensus.status();
        let no_leader = || MembershipError::NotLeader { leader: None };
        let leader = before.leader.ok_or_else(no_leader)?;
        match to {
            Some(to) if to == leader.node_id => return Ok(leader),
            Some(to) if before.members.iter().all(|(member, _)| member.node_id != to) => {
                return Err(MembershipError::UnknownMember(to));
            }
            _ => {}
        }

        self.reports().own().transfer = Some(RelayedTransfer { term: before.term, to });
        let _withdrawal = WithdrawTransfer(self);
        let mut status = self.consensus.watch_status();
        let has_changed = |now: &Status| now.leader.as_ref().is_some_and(|other| *other != leader);
        match timeout(self.lease() * RELAY_LEASES, status.wait_for(has_changed)).await {
            Ok(Ok(now)) => now.leader.clone().ok_or_else(no_leader),
            Ok(Err(_)) => Err(MembershipError::Stopped),
            Err(_) => {
                Err(MembershipConflict::NoSuccessor(format!("{leader} did not hand over; see its log"))
                    .into())
            }
        }
    }
}

/// Withdraws the relayed request when its caller stops waiting.
struct WithdrawTransfer<'a>(&'a Fitness);

impl Drop for WithdrawTransfer<'_> {
    fn drop(&mut self) {
        self.0.reports().own().transfer = None;
    }
}
