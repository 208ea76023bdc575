//! `slotkeeper recover`.

use serde::Serialize;
use slotkeeper_api::units::Timestamp;
use slotkeeper_server::recover::{self, RecoverOptions, Recovery, RecoveryError};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// The report, for scripts.
#[derive(Debug, Serialize)]
struct Report {
    data_dir: String,
    taken: String,
    former_cluster_id: String,
    cluster_id: String,
    restore_epoch: u64,
    last_revision: u64,
    last_written_at: Timestamp,
    last_fencing_token: u64,
    survivors: Vec<SurvivorLine>,
    empty: Vec<String>,
    lost_voters: Vec<String>,
    may_be_missing: Vec<String>,
}

#[derive(Debug, Serialize)]
struct SurvivorLine {
    data_dir: String,
    node_id: u64,
    last_log_term: u64,
    last_log_index: u64,
    committed_index: u64,
    damage: Option<String>,
}

/// Recovers on this machine, without any server.
pub(crate) async fn run(options: &RecoverOptions, context: &Context) -> Result<(), Failure> {
    context.confirm(
        "Begin a new cluster from these directories? What only the lost members knew is lost for good, and no member \
         of the old cluster can come back.",
    )?;
    let given = options.clone();
    let recovered = tokio::task::spawn_blocking(move || recover::run_with_damage(&given)).await;
    let recovered = recovered.map_err(|error| Failure::new(Exit::Bug, error.to_string()))?;
    let recovered = recovered.map_err(|error| Failure::usage(error.to_string()))?.map_err(refused)?;
    let mut report = Report::of(options, &recovered.log);
    for key in &recovered.damaged_objects {
        report.may_be_missing.push(format!("the stored object `{key}`: no survivor has an intact copy"));
    }
    context.printer.data(&report, Report::text);
    if !options.data_dir.join(slotkeeper_raft_log::STORE_FOLDER).exists() {
        context.printer.talk(
            "note: these directories have no stored objects; if the cluster had results in a replicated store, \
             copy a folder `store` into the new data directory before you start the server",
        );
    }
    Ok(())
}

fn refused(error: RecoveryError) -> Failure {
    let hint = match &error {
        RecoveryError::QuorumIsLeft { .. } => {
            Some("`--force-quorum` goes on all the same, for example when all addresses change")
        }
        RecoveryError::Incomplete { .. } | RecoveryError::Gap { .. } => Some(
            "name every other directory that is left, also damaged ones: what one has lost is taken from the others; `--force-incomplete` goes \
             on with what there is",
        ),
        RecoveryError::StillRuns { .. } | RecoveryError::OtherAnswers { .. } => Some(
            "`--force-running` goes on all the same, for example when something else has that address now. But if the new server is started at the \
             address of a former member, all others that still run find it there and end for good",
        ),
        RecoveryError::Succeeded { .. } => Some(
            "`--force-recovered` begins one more cluster from the old logs all the same, for example when the new one has never served",
        ),
        RecoveryError::Directory { error, .. } if error.is_in_use() => {
            Some("a server still runs on it: end every server of the old cluster first")
        }
        RecoveryError::Directory { .. } => Some(
            "of one whose disk takes no writes any more, name a copy on another disk; leave one out only if nothing of it can be read, because what \
             it alone holds is lost then; if none can be read, see `The majority is lost for good` in the operations guide",
        ),
        RecoveryError::Taken(_) => Some("do not remove it, it may be all that is left"),
        _ => None,
    };
    let failure = Failure::new(Exit::Refused, error.to_string());
    match hint {
        Some(hint) => failure.with_hint(hint),
        None => failure,
    }
}

impl Report {
    fn of(options: &RecoverOptions, recovery: &Recovery) -> Self {
        let survivors = recovery.survivors.iter().map(|survivor| SurvivorLine {
            data_dir: survivor.path.display().to_string(),
            node_id: survivor.node_id,
            last_log_term: survivor.last_log.0,
            last_log_index: survivor.last_log.1,
            committed_index: survivor.committed_index,
            damage: survivor.damage.clone(),
        });
        let survivors: Vec<SurvivorLine> = survivors.collect();
        Self {
            data_dir: options.data_dir.display().to_string(),
            taken: survivors[0].data_dir.clone(),
            former_cluster_id: recovery.former_cluster_id.to_string(),
            cluster_id: recovery.cluster_id.to_string(),
            restore_epoch: recovery.restore_epoch,
            last_revision: recovery.last_revision,
            last_written_at: Timestamp { unix_ms: recovery.last_written_at_ms },
            last_fencing_token: recovery.last_fencing_token,
            empty: recovery.empty.iter().map(|path| path.display().to_string()).collect(),
            lost_voters: lost_voters(recovery)
                .map(|(id, api_addr)| format!("node {id} at {api_addr}"))
                .collect(),
            may_be_missing: may_be_missing(recovery),
            survivors,
        }
    }

    fn text(&self) -> String {
        let mut text = format!(
            "taken           {}\nnew data        {}\ncluster         {} (was {})\nrestore epoch   {}\n",
            self.taken, self.data_dir, self.cluster_id, self.former_cluster_id, self.restore_epoch,
        );
        for survivor in &self.survivors {
            text.push_str(&format!(
                "left            node {} in {}: log to index {} of term {}, known committed to {}\n",
                survivor.node_id,
                survivor.data_dir,
                survivor.last_log_index,
                survivor.last_log_term,
                survivor.committed_index,
            ));
            if let Some(damage) = &survivor.damage {
                text.push_str(&format!(
                    "                no server starts on it: {damage}; what is whole in it was used\n"
                ));
            }
        }
        for empty in &self.empty {
            text.push_str(&format!("empty           {empty}\n"));
        }
        for lost in &self.lost_voters {
            text.push_str(&format!("lost            {lost}\n"));
        }
        text.push_str("\nMay be missing or more than was acknowledged:\n");
        for line in &self.may_be_missing {
            text.push_str(&format!("  - {line}\n"));
        }
        text
    }
}

/// The voters of the former cluster of which no directory was named.
fn lost_voters(recovery: &Recovery) -> impl Iterator<Item = (&u64, &String)> {
    recovery.voters.iter().filter(move |(id, _)| recovery.survivors.iter().all(|left| left.node_id != **id))
}

/// Describes the data that the recovery may have lost.
fn may_be_missing(recovery: &Recovery) -> Vec<String> {
    let mut lines = known_to_be_missing(recovery);
    let is_any_lost = lost_voters(recovery).next().is_some();
    if is_any_lost {
        lines.push(format!(
            "everything that was acknowledged after log index {} (revision {}, about {} on the cluster's own clock, which \
             may be behind), if only the lost members had it: allocations, releases, jobs, requirements, \
             settings, and the ends of tasks, which then run again",
            recovery.last_log_index,
            recovery.last_revision,
            Timestamp { unix_ms: recovery.last_written_at_ms },
        ));
    }
    if !lines.is_empty() {
        lines.push(format!(
            "allocations with fencing tokens above {}: TaskManagers that hold such are told to stop them when they \
             register again",
            recovery.last_fencing_token,
        ));
    }
    lines.push(
        "slots whose TaskManagers have stopped their work, as agents do when no leader has answered them for the heartbeat timeout: they end \
         as soon as these register again, and their jobs get new ones or have to ask again"
            .to_owned(),
    );
    let (committed_index, last_index) = (recovery.survivors[0].committed_index, recovery.last_log_index);
    if committed_index < last_index {
        lines.push(format!(
            "the log entries {} to {last_index} are kept; some of them may never have been acknowledged to anyone",
            committed_index + 1,
        ));
    }
    lines
}

/// Describes the data that is certainly lost.
fn known_to_be_missing(recovery: &Recovery) -> Vec<String> {
    let (last_index, longest) = (recovery.last_log_index, recovery.survivors[0].last_log.1);
    let mut lines = Vec::new();
    if let Some(epoch) = recovery.dropped_epoch {
        lines.push(format!(
            "everything that was acknowledged by the new cluster that was begun in place of this one before (restore epoch {epoch}): none of \
             it is in the old logs"
        ));
    }
    if longest > last_index {
        lines.push(format!(
            "the log entries {} to {longest}: damage has taken them, or what they follow",
            last_index + 1
        ));
    }
    for survivor in recovery.survivors.iter().filter(|survivor| survivor.may_lack_its_end) {
        let (node_id, damage) = (survivor.node_id, survivor.damage.as_deref().unwrap_or_default());
        lines.push(format!(
            "what node {node_id} had acknowledged after log index {last_index}, unless another one that is left has it: {damage}"
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use slotkeeper_server::recover::RecoverySource;

    use super::*;

    /// A recovery of three voters, of which those in `left` survive.
    fn recovery(left: &[u64], dropped_epoch: Option<u64>) -> Recovery {
        let survivor = |node_id: &u64| RecoverySource {
            path: "left".into(),
            node_id: *node_id,
            last_log: (2, 9),
            committed_index: 9,
            damage: None,
            may_lack_its_end: false,
        };
        Recovery {
            survivors: left.iter().map(survivor).collect(),
            empty: Vec::new(),
            voters: (1..=3).map(|id| (id, format!("host-{id}:7400"))).collect(),
            former_cluster_id: Default::default(),
            dropped_epoch,
            has_tokens: false,
            cluster_id: Default::default(),
            restore_epoch: 1,
            last_log_index: 9,
            last_fencing_token: 5,
            last_revision: 7,
            last_written_at_ms: 0,
        }
    }

    #[test]
    fn what_only_lost_members_had_is_missing_only_where_members_are_lost() {
        let said = |left: &[u64]| may_be_missing(&recovery(left, None)).join("\n");
        assert!(said(&[1, 2]).contains("if only the lost members had it"), "{}", said(&[1, 2]));
        let complete = said(&[1, 2, 3]);
        assert!(!complete.contains("lost members") && !complete.contains("tokens above"), "{complete}");
    }

    #[test]
    fn what_an_earlier_new_cluster_has_acknowledged_is_the_first_thing_that_is_said_to_be_missing() {
        let said = may_be_missing(&recovery(&[1], Some(1)));
        assert!(said[0].contains("begun in place of this one before"), "{said:?}");
        assert!(!may_be_missing(&recovery(&[1], None))[0].contains("before"));
    }
}
