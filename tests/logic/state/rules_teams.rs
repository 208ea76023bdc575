//! Rules that keep teams apart: kept machines and launchers, and the tokens of allocations.

use std::sync::Arc;

use slotkeeper_state::token::{Access, TokenHash};
use slotkeeper_state::*;

use crate::level_2::*;
use crate::support::*;
use crate::tokens::for_allocation;

/// `tm` is kept for `org`, and its launcher for `a`. Each leaf has a job of its name.
fn fleet() -> Ledger {
    let mut ledger = Ledger::at_level_3();
    ledger.reply(put_queues([spec("org"), spec("a").under("org"), spec("b").under("org")]));
    let offer = Offer::Static { slots: 4, slot_profile: ResourceProfile::default() };
    let mut registration = capable(register("tm", "s", offer), &["sh"], None);
    if let Command::RegisterTaskManager { capabilities, .. } = &mut registration {
        capabilities.kept_for.machine = [queue("org")].into();
        capabilities.kept_for.launchers = [(name("sh"), [queue("a")].into())].into();
    }
    ledger.reply(registration);
    for leaf in ["a", "b", "default"] {
        ledger.reply(put_job(leaf, leaf));
    }
    ledger
}

#[test]
fn a_grant_must_pass_the_queues_of_the_machine_and_of_the_launcher() {
    let mut ledger = fleet();
    assert_eq!(ledger.stale("default", &["tm"]), StaleDecision::TaskManager);
    assert_eq!(ledger.allocate("b", &["tm"]).len(), 1);
    let [of_a, of_b] = ["a", "b"].map(|id| ledger.work(id, &["tm"], launching("sh", "x")));
    assert_eq!(ledger.refusal(of_b), Rejection::StaleDecision(StaleDecision::TaskManager));
    assert_eq!(ledger.granted(of_a).len(), 1);
}

#[test]
fn a_launched_allocation_has_one_token_from_its_own_agent_until_it_ends() {
    let mut ledger = fleet();
    let rights = |ledger: &Ledger| {
        [1, 2].map(|text| Some(ledger.state.tokens().find(&TokenHash::of(&[text]))?.access.clone()))
    };
    ledger.allocate("b", &["tm"]);
    assert!(ledger.refusal(for_allocation(&ledger.state, 1).unwrap()).to_string().contains("only launched"));
    let held = ledger.granted(ledger.work("a", &["tm"], launching("sh", "x")));
    for (host, session) in [("other", "s"), ("tm", "earlier")] {
        let mut command = for_allocation(&ledger.state, 1).unwrap();
        if let Command::Token(TokenCommand::CreateForAllocation(token)) = &mut command {
            let token = Arc::make_mut(token);
            (token.task_manager, token.session) =
                (task_manager(host), TaskManagerSession::new(session).unwrap());
        }
        ledger.refusal(command);
    }
    for text in [1, 2, 2] {
        ledger.reply(for_allocation(&ledger.state, text).unwrap());
    }
    assert_eq!(rights(&ledger), [None, Some(Access::Tenant([queue("a")].into()))]);
    ledger.reply(release("a", &held));
    assert_eq!(rights(&ledger), [None, None]);
}
