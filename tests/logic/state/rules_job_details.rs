//! A job's owner, name and images.

use slotkeeper_state::*;

use super::follower::{Follower, put, with_details};
use crate::support::*;

impl Follower {
    #[track_caller]
    fn assert_details(&self, owner: Option<&str>, name: Option<&str>) {
        let found = self.0.read().jobs().get(&job("job")).cloned();
        let found = found.as_ref().map(|job| (job.owner.as_ref().map(Name::as_str), job.name.as_deref()));
        assert_eq!(found.unwrap_or_default(), (owner, name));
    }
}

#[test]
fn a_job_keeps_its_first_owner_and_its_name_until_that_is_changed() {
    let follower = Follower::at(FeatureLevel::FOUR);
    follower.apply(with_details(put("job"), Some("alice"), Some(Some("first")))).unwrap();
    follower.apply(with_details(put("job"), Some("bob"), None)).unwrap();
    follower.accept(put("job"));
    follower.assert_details(Some("alice"), Some("first"));
    let patch = Command::WriteJob {
        id: job("job"),
        job_master_id: None,
        write: JobWrite::Patch(JobPatch::default()),
    };
    follower.apply(with_details(patch.clone(), None, Some(Some("größer, \"zwei\"")))).unwrap();
    follower.assert_details(Some("alice"), Some("größer, \"zwei\""));
    follower.apply(with_details(patch, None, Some(None))).unwrap();
    follower.assert_details(Some("alice"), None);
}

#[test]
fn the_details_are_in_the_snapshot_and_its_hash() {
    let [named, other, restored] = [FeatureLevel::FOUR; 3].map(Follower::at);
    named.apply(with_details(put("job"), Some("alice"), Some(Some("first")))).unwrap();
    other.apply(with_details(put("job"), Some("alice"), Some(Some("other")))).unwrap();
    assert_ne!(named.0.read().chain(), other.0.read().chain());
    restored.0.install(&named.0.snapshot().encode().unwrap()).unwrap();
    restored.assert_details(Some("alice"), Some("first"));
    assert_eq!(restored.0.state_hash(), named.0.state_hash());
}

#[test]
fn the_details_last_as_long_as_the_record_of_their_job() {
    let follower = Follower::at(FeatureLevel::FOUR);
    let create_and_delete = || {
        follower.apply(with_details(put("job"), Some("alice"), Some(Some("first")))).unwrap();
        follower.accept(Command::DeleteJob { id: job("job") });
        follower.assert_details(Some("alice"), Some("first"));
    };
    create_and_delete();
    follower.accept(put("job"));
    follower.assert_details(None, None);
    follower.accept(Command::DeleteJob { id: job("job") });

    create_and_delete();
    while follower.0.read().due_at().is_some() {
        follower.apply_after(Command::ExpireDue, limits::TIME_STEP_MAX_MS).unwrap();
    }
    follower.assert_details(None, None);
}

#[test]
fn a_refused_write_changes_neither_the_job_nor_its_details() {
    let follower = Follower::at(FeatureLevel::FOUR);
    for name in ["", " ", "two\nlines", &"x".repeat(257)] {
        let refused = follower.apply(with_details(put("job"), None, Some(Some(name))));
        assert!(
            matches!(refused, Err(Rejection::InvalidCommand { field, .. }) if field == "name"),
            "{name:?}"
        );
    }
    assert!(follower.0.read().jobs().is_empty());
    follower.apply(with_details(put("job"), None, Some(Some(&"x".repeat(256))))).unwrap();
    let stranger = Some(JobMasterId::new("stranger").unwrap());
    let fenced = Command::WriteJob {
        id: job("job"),
        job_master_id: stranger,
        write: JobWrite::Patch(JobPatch::default()),
    };
    assert_eq!(
        follower.apply(with_details(fenced, None, Some(None))),
        Err(Rejection::StaleJobMaster(job("job")))
    );
    follower.assert_details(None, Some(&"x".repeat(256)));
}

/// Asks for a slot of a minute with `image` on a machine whose launcher has `rule`.
fn grant_with_image(follower: &Follower, rule: LauncherRule, image: &str) -> Result<AllocationId, Rejection> {
    let launcher = Name::new("any").unwrap();
    let mut command =
        register("tm", "session", Offer::Static { slots: 64, slot_profile: ResourceProfile::default() });
    if let Command::RegisterTaskManager { capabilities, launchers, .. } = &mut command {
        capabilities.launchers.insert(launcher.clone());
        *launchers = std::sync::Arc::new([(launcher.clone(), rule)].into());
    }
    follower.apply(command)?;
    follower.accept(put("job"));
    let launch = Launch { launcher, args: vec![], env: [("slotkeeper:image".into(), image.into())].into() };
    let work = WorkSpec { launch: Some(launch), max_duration_ms: Some(60_000), ..WorkSpec::default() };
    let request = Allocate {
        job: job("job"),
        job_master_id: None,
        slots: 1,
        profile: None,
        mode: AllocationMode::AllOrNothing,
        placements: vec![Placement { task_manager: task_manager("tm"), epoch: Epoch(1) }],
        reasons: vec![],
        shortfall: None,
        work: Some(work.into()),
    };
    match follower.apply_after(Command::Allocate(request), 0)? {
        Reply::Allocated { allocations, .. } => Ok(allocations[0].id),
        other => panic!("{other:?}"),
    }
}

fn taking(pattern: &str) -> LauncherRule {
    LauncherRule {
        images: ImageRule { patterns: vec![pattern.into()], is_required: false },
        ..LauncherRule::default()
    }
}

#[test]
fn an_image_goes_only_to_a_launcher_that_allows_it_and_has_a_runtime() {
    let follower = Follower::at(FeatureLevel::FOUR);
    let without_runtime = LauncherRule { no_containers: Some("none".into()), ..taking("*") };
    for rule in [LauncherRule::default(), taking("b.example/*"), without_runtime] {
        assert!(matches!(
            grant_with_image(&follower, rule, "a.example/x:1"),
            Err(Rejection::StaleDecision(_))
        ));
    }
    grant_with_image(&follower, taking("a.example/*"), "a.example/x:1").unwrap();
}

#[test]
fn the_first_digest_holds_and_the_time_limit_starts_after_the_pull() {
    let follower = Follower::at(FeatureLevel::FOUR);
    let pin =
        |allocation, digest: &str| follower.apply(Command::PinImage { allocation, digest: digest.into() });
    let ids = ["first", "second"].map(|digest| {
        let id = grant_with_image(&follower, taking("*"), "a.example/x:1").unwrap();
        pin(id, digest).map(|_| id).unwrap()
    });
    assert_eq!(follower.0.read().due_at(), None);
    let report = Command::Report {
        id: task_manager("tm"),
        epoch: Epoch(1),
        started: vec![ids[0]],
        failed: vec![],
        exited: vec![],
        ends: Vec::new(),
    };
    follower.apply_after(report, 1_000).unwrap();
    assert_eq!(follower.0.read().due_at(), Some(LogicalTime(START_MS + 61_000)));

    for number in 0..40 {
        let id = grant_with_image(&follower, taking("*"), &format!("a.example/other:{number}")).unwrap();
        pin(id, "other").unwrap();
        follower.accept(Command::Release { job: job("job"), allocations: vec![id] });
    }
    let images = follower.0.read().jobs().get(&job("job")).unwrap().images.clone();
    assert!(images.len() <= 16 && &*images["a.example/x:1"] == "first", "{images:?}");
}
