//! The kinds of faults, and how much of the cluster each leaves working.

use clap::ValueEnum;

/// What can be done to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum FaultKind {
    /// kill -9 of the leader.
    KillLeader,
    /// kill -9 of a follower.
    KillFollower,
    /// kill -9 of all, restart in another order.
    KillAll,
    /// kill -9 of the leader, which is back before its successor is elected.
    RestartLeader,
    /// SIGTERM of the leader.
    TerminateLeader,
    /// SIGTERM of a follower.
    TerminateFollower,
    /// SIGSTOP of the leader, then SIGCONT.
    StopLeader,
    /// SIGSTOP of a follower, then SIGCONT.
    StopFollower,
    /// The leader alone on its side of a cut.
    CutLeader,
    /// A follower alone on its side of a cut.
    CutFollower,
    /// The leader and as many others as are no majority.
    CutMinority,
    /// The leader hears no other server and is heard by all.
    LeaderDeaf,
    /// The leader hears all other servers and is heard by none.
    LeaderMute,
    /// The leader and one follower do not hear each other; all others hear both.
    Bridge,
    /// Each server hears only two others; of five.
    Ring,
    /// The leader is cut off and back, again and again.
    Flapping,
    /// Connections between the leader and the others are reset.
    Reset,
    /// A part of all packets between servers is lost.
    Loss,
    /// Clients do not reach the leader, but all others.
    ClientsCut,
    /// What leaves the leader is slowed down to 256 kbit/s.
    SlowLeader,
    /// What the leader sends and receives is 10 to 500 ms late, with jitter.
    LateLeader,
    /// The same at a follower.
    LateFollower,
    /// Packets from and to the leader overtake each other.
    Reorder,
    /// 1 to 50 % of the packets from and to the leader come twice.
    Duplicate,
    /// A server joins, first over a link of 256 kbit/s, becomes a voter, and another one is removed and ended.
    Replace,
    /// Leadership is handed over.
    HandOver,
    /// The disk of the leader or of a follower refuses what is written, or to make it durable.
    BrokenDisk,
    /// Every sync of the leader takes 50 to 300 ms longer.
    SlowDisk,
    /// The leader or a follower has a wall clock that is wrong by hours, or clocks that run up to a tenth too fast or too slow.
    WrongClock,
    /// The leader gets a tenth of a processor.
    StarvedLeader,
}

impl FaultKind {
    /// Whether it can be done to so many servers.
    pub fn fits(self, servers: usize) -> bool {
        !matches!(self, Self::Ring | Self::CutMinority) || servers >= 5
    }

    /// Whether more than half of the servers run and all hear each other in time while it lasts. One server whose packets are
    /// late, however late, leaves one: the others may go on without it, and have to if it leads. So does one whose disk or processor
    /// is slow.
    pub fn leaves_a_majority(self) -> bool {
        !matches!(self, Self::KillAll | Self::Ring | Self::Loss)
    }
}
