//! File descriptor budget of the process.
//!
//! The soft limit is raised as far as allowed; a failure to do so never prevents startup. Client connections
//! are capped so that descriptors remain for the log, snapshots and peers.

use slotkeeper_base::logging;
use slotkeeper_raft::PEER_CONNECTIONS_MAX;

/// Descriptors reserved for the log, snapshots, listeners, forwarded requests and peer connections.
const RESERVED: u64 = 256 + PEER_CONNECTIONS_MAX as u64;

/// The default limit of client connections; a TaskManager holds two.
const CONNECTIONS_MAX: u32 = 32_768;
/// Without a configured maximum, the file limit is reported only if it allows fewer connections than this.
const FEW: u32 = 1_024;

/// How many of the `wanted` connections of clients this process can hold; raises its limit of open files
/// first.
pub(crate) fn connections_that_fit(wanted: Option<u32>) -> u32 {
    let limit = raise();
    let fit = fitting(wanted.unwrap_or(CONNECTIONS_MAX), limit);
    if fit < wanted.unwrap_or(FEW) {
        logging::warn!(
            wanted = wanted.unwrap_or(CONNECTIONS_MAX),
            taken = fit,
            open_files_max = limit,
            "the limit of open files leaves room for fewer connections of clients; raise it (`ulimit -n`, LimitNOFILE) or \
             lower --connections-max"
        );
    }
    fit
}

/// How many connections of clients each of so many `servers` of this process can hold.
pub(crate) fn connections_of_each(servers: u32) -> u32 {
    share(servers, CONNECTIONS_MAX, raise())
}

fn share(servers: u32, wanted: u32, limit: Option<u64>) -> u32 {
    (fitting(wanted.saturating_mul(servers), limit) / servers).max(1)
}

/// At least one client gets in, whatever the limit.
fn fitting(wanted: u32, limit: Option<u64>) -> u32 {
    let room = limit.map_or(u64::MAX, |limit| limit.saturating_sub(RESERVED).max(1));
    wanted.min(u32::try_from(room).unwrap_or(u32::MAX))
}

/// Raises the soft limit to the hard one, and gives it; `None` if there is none.
pub fn raise() -> Option<u64> {
    slotkeeper_agent::raise_open_files()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_the_rest() {
        assert_eq!(fitting(16_384, None), 16_384);
        assert_eq!(fitting(16_384, Some(1_000_000)), 16_384);
        assert_eq!(fitting(16_384, Some(1_024)), 256);
        assert_eq!(fitting(100, Some(1_024)), 100);
        assert_eq!(fitting(100, Some(64)), 1);
    }

    #[test]
    fn servers_of_one_process_share_what_there_is_and_none_asks_for_more() {
        for (limit, each) in [(1_024, 85), (4_096, 1_109), (1_048_576, 32_768)] {
            assert_eq!(share(3, 32_768, Some(limit)), each);
            assert_eq!(fitting(each, Some(limit)), each, "there is nothing to warn of");
        }
    }
}
