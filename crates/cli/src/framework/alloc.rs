//! `slotkeeper alloc`: requests slots, or shows a dry run.

use std::collections::BTreeMap;

use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::framework::allocations::{AllocationMode, Preference, SlotRequest};
use slotkeeper_api::framework::constraints::Constraint;
use slotkeeper_api::framework::plan::{DryRun, Plan, PlanDecision};
use slotkeeper_api::ids::{JobId, JobMasterId, Name, StrategyName, TaskManagerId};
use slotkeeper_api::units::DurationText;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::allocations::{allocations_table, reasons_text};
use crate::output::amounts::amounts;
use crate::output::table::Table;
use crate::values;
use crate::workload::launch_options::LaunchOptions;
use crate::workload::new_job::NewJob;

/// Request slots for a job
#[derive(Debug, clap::Args)]
#[command(mut_group("NewJob", |group| group.requires("create_job")))]
pub(crate) struct Alloc {
    /// Job id
    #[arg(value_name = "JOB")]
    job: JobId,
    /// Number of slots
    #[arg(long, default_value_t = 1, value_name = "COUNT", allow_negative_numbers = true, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    slots: u32,
    /// Resources of each slot, for example `cpu=1,mem=1GiB,gpu=1`, or JSON [default: the default slot]
    #[arg(long, value_name = "PROFILE", value_parser = values::profile)]
    profile: Option<Profile>,
    /// Whether to accept fewer slots than requested
    #[arg(long, value_enum, default_value_t = Mode::AllOrNothing)]
    mode: Mode,
    /// How long to wait for slots, at most 60s
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "0s")]
    wait: DurationText,
    /// Act as this job master; refused if another one has replaced it
    #[arg(long, value_name = "ID")]
    job_master_id: Option<JobMasterId>,
    /// Create the job unless it is running
    #[arg(long, conflicts_with = "plan")]
    create_job: bool,
    #[command(flatten)]
    new_job: NewJob,
    /// Dry run: show what would be decided, and why
    #[arg(long, visible_alias = "dry-run")]
    plan: bool,
    #[command(flatten)]
    process: LaunchOptions,
    #[command(flatten)]
    rules: Rules,
}

/// Where slots may go.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Placement")]
pub(crate) struct Rules {
    /// A condition that must hold, for example `zone=a,disk=ssd` or `zone in (a,b)`; may be repeated
    #[arg(long = "constraint", value_name = "CONDITION", value_parser = values::conditions)]
    constraints: Vec<values::Conditions>,
    /// At most COUNT allocations of the job per value of the label [COUNT: 1]
    #[arg(long = "spread-by", value_name = "LABEL[:COUNT]", value_parser = values::spread)]
    spreads: Vec<Constraint>,
    /// Use only this worker
    #[arg(long, value_name = "WORKER")]
    on: Option<TaskManagerId>,
    /// Prefer this worker; repeatable
    #[arg(long, value_name = "WORKER", value_delimiter = ',')]
    prefer: Vec<TaskManagerId>,
    /// Next, prefer workers with the most of these labels
    #[arg(long, value_name = "KEY=VALUE", value_parser = values::labels)]
    prefer_label: Vec<values::Labels>,
    /// Placement strategy [default: the queue's, or else the cluster's setting]
    #[arg(long, value_name = "NAME")]
    strategy: Option<StrategyName>,
}

impl Rules {
    pub(crate) fn constraints(&self) -> Vec<Constraint> {
        let on = self.on.clone().map(Constraint::TaskManager);
        self.constraints
            .iter()
            .flat_map(|conditions| &conditions.0)
            .chain(&self.spreads)
            .cloned()
            .chain(on)
            .collect()
    }

    pub(crate) fn preference(&self) -> Result<Preference, Failure> {
        let key = |text: &str| {
            Name::new(text).map_err(|error| Failure::usage(format!("`--prefer-label`: {error}")))
        };
        let mut labels = BTreeMap::new();
        for (name, value) in self.prefer_label.iter().flat_map(|labels| &labels.0) {
            if labels.insert(key(name)?, value.clone()).is_some() {
                return Err(Failure::usage(format!("`--prefer-label {name}` comes twice")));
            }
        }
        Ok(Preference { task_managers: self.prefer.clone(), labels })
    }

    pub(crate) fn strategy(&self) -> Option<StrategyName> {
        self.strategy.clone()
    }
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Mode {
    /// All slots or none
    #[value(alias = "all_or_nothing")]
    AllOrNothing,
    /// As many slots as are available
    #[value(alias = "best_effort")]
    BestEffort,
}

impl From<Mode> for AllocationMode {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::AllOrNothing => Self::AllOrNothing,
            Mode::BestEffort => Self::BestEffort,
        }
    }
}

pub(crate) async fn run(alloc: &Alloc, context: &Context) -> Result<(), Failure> {
    let mut request = SlotRequest::new(alloc.slots);
    request.profile = alloc.profile.clone();
    request.mode = alloc.mode.into();
    request.wait = alloc.wait;
    request.constraints = alloc.rules.constraints();
    request.prefer = alloc.rules.preference()?;
    request.strategy = alloc.rules.strategy();
    request.job_master_id = alloc.job_master_id.clone();
    request.launch = alloc.process.launch()?;
    request.exclusive = alloc.process.exclusive;
    request.max_duration = alloc.process.max_duration;
    request.on_disconnect = alloc.process.on_disconnect();
    request.devices = alloc.process.devices()?;
    if alloc.plan {
        return plan(&alloc.job, request, context).await;
    }
    if alloc.create_job {
        alloc.new_job.create(&alloc.job, alloc.job_master_id.clone(), context).await?;
    }
    let granted = context.client.request_slots(alloc.job.as_str(), &request).await?;
    context.printer.data(&granted, |granted| allocations_table(&granted.allocations).render());
    if granted.missing > 0 {
        let reasons = reasons_text(&granted.reasons);
        context
            .printer
            .talk(&format!("{} of {} slots are missing ({reasons})", granted.missing, alloc.slots));
    }
    Ok(())
}

async fn plan(job: &JobId, request: SlotRequest, context: &Context) -> Result<(), Failure> {
    let request = DryRun::of(job, request);
    let plan = context.client.dry_run(&request).await?;
    context.printer.data(&plan, |plan| plan_table(plan, &request).render() + &scores_text(plan));
    let decision = match plan.decision {
        PlanDecision::Granted => "would be granted",
        PlanDecision::Partial => "would be granted in part",
        PlanDecision::Refused => "would be refused",
    };
    let reasons = match reasons_text(&plan.reasons) {
        reasons if reasons.is_empty() => String::new(),
        reasons => format!(": {reasons}"),
    };
    context.printer.talk(&format!("the request {decision} by `{}`{reasons}", plan.strategy));
    Ok(())
}

fn scores_text(plan: &Plan) -> String {
    let mut table = Table::new(&["CANDIDATE", "SCORE (LOWEST WINS)"]);
    for candidate in &plan.scores {
        table.row([candidate.task_manager_id.to_string(), candidate.score.to_string()]);
    }
    if plan.scores.is_empty() { String::new() } else { format!("\n{}", table.render()) }
}

fn plan_table(plan: &Plan, request: &DryRun) -> Table {
    let mut table = Table::new(&["TASK MANAGER", "PROFILE"]);
    for slot in &plan.placements {
        let profile = crate::capacity::devices::with_wanted(amounts(&slot.profile), &request.devices);
        table.row([slot.task_manager_id.to_string(), profile]);
    }
    table
}
