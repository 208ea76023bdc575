//! The servers, which `top` shows first.

use ratatui::style::Stylize as _;
use ratatui::text::Line;
use slotkeeper_api::cluster::{Cluster, Member, MemberState};
use slotkeeper_base::terminal::printable;
use slotkeeper_client::Client;

use crate::cluster::members::list::state_text;
use crate::context::Context;
use crate::monitoring::status::{client_for_a_look, count_voters, lost_majority};

/// Asks the leader, or else every server. `None` if no server answers.
pub(super) async fn read(context: &Context) -> Option<Cluster> {
    match client_for_a_look(context).cluster().await {
        Ok(cluster) => Some(cluster),
        Err(_) => context.stale(ask, |cluster| cluster).await,
    }
}

async fn ask(client: Client) -> Result<Cluster, slotkeeper_client::ClientError> {
    client.cluster().await
}

pub(super) fn lines(cluster: Option<&Cluster>) -> Vec<Line<'static>> {
    let Some(cluster) = cluster else {
        return vec!["NO SERVER ANSWERS. What follows may be old.".white().on_red().bold().into()];
    };
    let mut lines = summary(cluster);
    lines.extend(cluster.members.iter().map(member_line));
    lines.extend(cluster.last_failover.map(|last| format!("Last failover: {last}, at {}", last.at).into()));
    lines
}

fn summary(cluster: &Cluster) -> Vec<Line<'static>> {
    if let Some(lines) = lost_majority(cluster) {
        return lines.map(|line| line.white().on_red().bold().into()).to_vec();
    }

    let (up, total) = count_voters(cluster);
    let count = format!("{up} of {total} servers up");
    let line = match cluster.leader_id {
        Some(leader) if up == total => format!("{count}; node {leader} leads").bold(),
        Some(leader) => format!("{count}; node {leader} leads").yellow().bold(),
        None => format!("{count}; they are electing a leader").yellow().bold(),
    };
    vec![line.into()]
}

fn member_line(member: &Member) -> Line<'static> {
    let lag = member.lag.map(|lag| format!("lag {lag}")).unwrap_or_default();
    let (id, state, address) = (member.node_id, state_text(member.state), printable(&member.api_addr));
    let text = format!("  node {id}  {state:<11}  {address}  {lag}");
    if member.state == MemberState::Unreachable { text.yellow().into() } else { text.into() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn text(states: [&str; 3], leader: Option<u64>) -> String {
        let member = |(state, id): (&str, u64)| json!({"node_id": id, "api_addr": "host", "peer_addr": "", "role": "voter", "state": state, "lag": id});
        let members: Vec<_> = states.into_iter().zip(1..).map(member).collect();
        let last =
            json!({"at": "2027-01-05T10:00:00Z", "previous_leader_id": 1, "leader_id": 2, "duration_ms": 40});
        let cluster = json!({"leader_id": leader, "term": 2, "feature_level": 7, "members": members, "last_failover": last});
        lines(Some(&serde_json::from_value(cluster).unwrap()))
            .iter()
            .map(|line| format!("{line}\n"))
            .collect()
    }

    #[test]
    fn it_says_who_leads_and_names_a_lost_majority() {
        let shown = text(["unreachable", "leader", "follower"], Some(2));
        assert!(shown.starts_with("2 of 3 servers up; node 2 leads\n"), "{shown}");
        assert!(
            shown.contains("lag 3") && shown.contains("node 2 took over from node 1 in 40 ms"),
            "{shown}"
        );

        let shown = text(["unreachable", "unreachable", "candidate"], None);
        assert!(shown.starts_with("MAJORITY LOST: 1 of 3 servers up"), "{shown}");
    }
}
