//! Builds the commands of schedules and single sign-on.

use std::sync::Arc;

use slotkeeper_state::notifications::Notify;
use slotkeeper_state::schedules::{Recurrence, ScheduleAction, ScheduleSpec};
use slotkeeper_state::sso::{SignIn, SsoCommand, SsoSettings};
use slotkeeper_state::token::TokenHash;
use slotkeeper_state::*;
use slotkeeper_state::{AwaitedEnd, Dependency, LogicalTime, Requirement};

use crate::level_2::{launching, name};
use crate::support::{job, queue, requirement};

pub const ISSUER: &str = "https://id.example";

/// One task of the user `owner`, which reports its end and its failure.
pub fn submission_of(owner: &str) -> JobSubmission {
    let requirement =
        Requirement { work: Some(Arc::new(launching("sh", "true"))), ..requirement("tasks", 0, 1) };
    let notify = Notify { on_end: true, on_fail: true, ..Notify::default() };
    let options = BatchOptions { notify, ..BatchOptions::default() };
    JobSubmission {
        id: None,
        queue: queue("default"),
        priority: 0,
        details: JobDetailsPatch { owner: Some(name(owner)), is_owned_by_user: true, ..Default::default() },
        files: Arc::new([]),
        batch: Some((Arc::new(BatchSpec { requirement, tasks: 1, retries: 0 }), options.into())),
    }
}

pub fn put_schedule(schedule: &str, owner: &str, recurrence: Recurrence, next_ms: u64) -> Command {
    let spec = Arc::new(ScheduleSpec {
        recurrence,
        begin_ms: None,
        submission: submission_of(owner),
        later_stages: Vec::new(),
        period_zone: None,
    });
    Command::Schedule(job(schedule), ScheduleAction::Put { spec, next_ms, must_be_new: false })
}

/// A stage of `alice` with these dependencies.
pub fn stage(name: &str, after: &[(&str, AwaitedEnd)]) -> JobSubmission {
    let mut stage = JobSubmission { id: Some(job(name)), ..submission_of("alice") };
    let options = Arc::make_mut(&mut stage.batch.as_mut().unwrap().1);
    options.after =
        after.iter().map(|(other, awaits)| Dependency { job: job(other), awaits: *awaits }).collect();
    stage
}

pub fn put_pipeline(schedule: &str, mut stages: Vec<JobSubmission>, period_ms: u64, next_ms: u64) -> Command {
    let spec = Arc::new(ScheduleSpec {
        recurrence: Recurrence::Period { ms: period_ms },
        begin_ms: None,
        submission: stages.remove(0),
        later_stages: stages,
        period_zone: Some("Europe/Berlin".into()),
    });
    Command::Schedule(job(schedule), ScheduleAction::Put { spec, next_ms, must_be_new: false })
}

pub fn turn_on_sso(issuer: &str) -> Command {
    Command::Sso(SsoCommand::Configure(Some(Arc::new(SsoSettings {
        issuer: issuer.into(),
        client_id: "slotkeeper".into(),
        groups: [("staff".to_owned(), vec![queue("default")])].into(),
        groups_claim: "groups".to_owned(),
        scope: "openid".to_owned(),
        ca_pem: None,
        client_secret: None,
        device_endpoint: None,
    }))))
}

/// A sign-in at [`ISSUER`], whose token has the hash of `secret`.
pub fn sign_in(subject: &str, user: &str, queues: &[&str], secret: u8) -> Command {
    Command::Sso(SsoCommand::SignIn(SignIn {
        identity: (ISSUER.into(), subject.into()),
        name: name(user),
        queues: queues.iter().map(|own| queue(own)).collect(),
        token: NewToken {
            hash: TokenHash::of(&[b's', secret]),
            at: LogicalTime(secret.into()),
            life_ms: 1_000,
        },
    }))
}
