//! Scheduling: which demand is served next, and on which TaskManagers.

#[expect(deprecated, reason = "it is released")]
pub use slotkeeper_model::scheduler::Habit;
pub use slotkeeper_model::scheduler::{
    Advice, AllocationRequest, AnyFit, BatchHint, BestFit, Blocklist, Candidate, Cause, Decision, DefragGoal,
    Defragmentation, DotProduct, Explains, Explanation, LeastFragmentation, LeastUtilization, MOVES_MAX,
    MissingSlots, MostUtilization, Move, Optimal, Order, Outlook, PendingDemand, Plan, Planner, Programme,
    Question, Rearrangement, Registry, RequirementCursor, Row, Scheduler, SlotRequest, Solution, Solver,
    Strategy, Ticket, UnmetDemand, UnmetPart, Variable, View, WalkBudget, defragment, explain_requirement,
    plan_allocation,
};

// Names of an earlier release.
#[doc(hidden)]
pub use slotkeeper_model::scheduler::{Avoidance, RequirementWalk};
