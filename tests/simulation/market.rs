//! Seeded resource profiles and placement rules for offers and requests.
//!
//! Most requests accept any slot anywhere, so that they compete with the constrained ones.

use std::sync::Arc;

use slotkeeper_state::{
    AllocationId, BatchAction, BatchCommand, BatchSpec, Command, Constraint, Device, DeviceDemand, JobId,
    LabelOperator, Labels, Launch, Name, Offer, OnDisconnect, PlacementRules, Requirement, ResourceProfile,
    State, TaskManagerId, WorkSpec,
};

use crate::draw::Draw;

pub const TASK_MANAGERS_MAX: usize = 6;
const ZONES: [&str; 2] = ["a", "b"];

pub fn task_manager(number: usize) -> TaskManagerId {
    TaskManagerId::new(&format!("tm-{number}")).unwrap()
}

fn zone() -> Name {
    Name::new("zone").unwrap()
}

fn cpu(millis: u64) -> ResourceProfile {
    ResourceProfile::from_plain([millis, 0, 0, 0, 0])
}

/// A random offer: static slots without a profile, static slots of one core, or dynamic slots.
pub fn offer(draw: &mut Draw) -> Offer {
    let slots = u32::from(draw.byte() % 4) + 1;
    match draw.index(4) {
        0 => Offer::Static { slots, slot_profile: cpu(1_000) },
        1 => Offer::Dynamic { total: cpu(1_000 * u64::from(slots)), slot_profile: cpu(1_000) },
        _ => Offer::Static { slots, slot_profile: ResourceProfile::default() },
    }
}

pub fn labels(draw: &mut Draw) -> Labels {
    Labels::from([(zone(), (*draw.one_of(&ZONES)).to_owned())])
}

/// A random slot profile, usually none.
pub fn profile(draw: &mut Draw) -> Option<ResourceProfile> {
    let is_any = draw.percent(80);
    let millis = *draw.one_of(&[500, 1_000, 2_000]);
    (!is_any).then(|| cpu(millis))
}

/// Random placement rules, usually none.
pub fn rules(draw: &mut Draw) -> PlacementRules {
    let constraint = match draw.within(0..=99) {
        0..=6 => Constraint::Label {
            label: zone(),
            operator: *draw.one_of(&[LabelOperator::Equal, LabelOperator::NotEqual]),
            values: vec![(*draw.one_of(&ZONES)).to_owned()],
        },
        7..=12 => Constraint::SpreadBy { label: zone(), per_value_max: u32::from(draw.byte() % 2) + 1 },
        13..=16 => Constraint::TaskManager(task_manager(draw.index(TASK_MANAGERS_MAX))),
        _ => return PlacementRules::default(),
    };
    PlacementRules { constraints: vec![constraint], ..PlacementRules::default() }
}

pub const IMAGE_VARIABLE: &str = "slotkeeper:image";

/// What the launchers of a TaskManager with devices allow.
pub fn launcher_rules() -> std::collections::BTreeMap<Name, slotkeeper_state::LauncherRule> {
    let images = slotkeeper_state::ImageRule { patterns: vec!["*".to_owned()], is_required: false };
    [(gpu(), slotkeeper_state::LauncherRule { images, ..Default::default() })].into()
}

fn gpu() -> Name {
    Name::new("gpu").unwrap()
}

/// One or two GPUs, once the cluster can store them.
pub fn devices(draw: &mut Draw) -> Vec<Device> {
    let count = draw.within(1..=2);
    (0..count).map(|id| Device { kind: gpu(), id: Name::new(&id.to_string()).unwrap() }).collect()
}

/// At times adds devices to the terms and chooses a strategy that scores, if some TaskManager has devices.
pub fn add_devices(
    draw: &mut Draw,
    state: &State,
    work: &mut Option<Arc<WorkSpec>>,
    rules: &mut PlacementRules,
) {
    if state.task_managers().values().any(|known| known.status.devices.is_some()) && draw.percent(25) {
        let devices = DeviceDemand([(gpu(), *draw.one_of(&[300, 460, 460, 810, 1_000, 2_000]))].into());
        // A TaskManager has a launcher for each kind of its devices. Only launched work gets tokens.
        let has_image = state.revision().0.is_multiple_of(2);
        let env =
            has_image.then(|| (IMAGE_VARIABLE.to_owned(), "a.example/x:1".to_owned())).into_iter().collect();
        let launch = Some(Launch { launcher: gpu(), args: Vec::new(), env });
        *work = Some(Arc::new(WorkSpec { devices, launch, ..work.as_deref().cloned().unwrap_or_default() }));
        rules.strategy =
            Some(draw.one_of(&["least_fragmentation", "best_fit", "least_utilization"]).parse().unwrap());
    }
}

/// At times lets the work outlive its lease, once the cluster can store that.
pub fn add_keep_for(draw: &mut Draw, work: &mut Option<Arc<WorkSpec>>) {
    if draw.percent(50) {
        // The grace, the kill margin and a failover together hide an early replacement of up to 3 s.
        let terms = OnDisconnect { keep_for_ms: draw.within(500..=8_000), replace: draw.percent(20) };
        let max_duration_ms = draw.percent(20).then(|| draw.within(500..=3_000));
        let work_before = work.as_deref().cloned().unwrap_or_default();
        *work = Some(Arc::new(WorkSpec { on_disconnect: Some(terms), max_duration_ms, ..work_before }));
    }
}

/// Lets the slots of every other declaration move, once the cluster can store that.
pub fn migrating(version: u64) -> Option<Arc<WorkSpec>> {
    let migrate = Some(slotkeeper_state::Migrate { max_parallel: 1, ready_after_ms: 100 });
    (version % 2 == 1).then(|| Arc::new(WorkSpec { migrate, ..WorkSpec::default() }))
}

/// A gang of two, or six tasks of which two run at a time.
pub fn batch(draw: &mut Draw, state: &State, job: &JobId) -> Command {
    let ((min, tasks), mut work) = (*draw.one_of(&[(2, 2), (0, 6)]), None);
    let has_launcher = state.task_managers().values().any(|known| known.status.devices.is_some());
    if has_launcher && state.revision().0.is_multiple_of(2) {
        let env = [(Launch::REQUIRES_RESULTS.to_owned(), "1".to_owned())].into();
        work = Some(Arc::new(WorkSpec {
            launch: Some(Launch { launcher: gpu(), args: Vec::new(), env }),
            ..WorkSpec::default()
        }));
    }
    add_keep_for(draw, &mut work);
    let requirement = Requirement {
        name: "tasks".parse().unwrap(),
        profile: None,
        min,
        desired: 2,
        rules: PlacementRules::default(),
        work,
    };
    let action = BatchAction::Submit(Arc::new(BatchSpec { requirement, tasks, retries: 2 }), Arc::default());
    Command::Batch(BatchCommand { job: job.clone(), action })
}

pub fn requires_results(state: &State, id: &AllocationId) -> bool {
    let launch = state.allocations().get(id).and_then(|held| held.work.as_ref()?.launch.as_ref());
    launch.is_some_and(|launch| launch.env.contains_key(Launch::REQUIRES_RESULTS))
}
