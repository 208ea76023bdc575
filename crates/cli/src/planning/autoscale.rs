//! `slotkeeper autoscale`: proposes thresholds for a pool. It needs no cluster, and changes none.

use std::path::PathBuf;

use slotkeeper_api::cluster::settings::SettingsChange;
use slotkeeper_api::units::DurationText;
use slotkeeper_scheduler::Registry;
use slotkeeper_simulator::Trace;
use slotkeeper_simulator::scaling::{self, Demand, Problem, Proposal, Rates, ScalingError, Training};

use super::sim::{Load, price, read};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::printer::Printer;
use crate::output::table::{Details, Table};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Autoscale {
    Plan(Box<Plan>),
    Advise(Box<Advise>),
}

/// Compute the thresholds with the lowest expected cost, by value iteration
///
/// The load is measured from a trace, or given by --jobs-per-hour and --duration.
#[derive(Debug, clap::Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    question: Question,
    /// Jobs that arrive in an hour, in place of a trace
    #[arg(long, value_name = "RATE", requires = "duration", conflicts_with_all = ["trace", "generate", "jobs", "seed"])]
    jobs_per_hour: Option<f64>,
    /// Mean run time of those jobs
    #[arg(long, value_name = "DURATION", conflicts_with_all = ["trace", "generate"], value_parser = DurationText::parse)]
    duration: Option<DurationText>,
    /// Slots of each of those jobs
    #[arg(long, value_name = "COUNT", default_value_t = 1, conflicts_with_all = ["trace", "generate"])]
    job_slots: u32,
}

/// Learn thresholds by Q-learning, in replays of a trace
#[derive(Debug, clap::Args)]
pub(crate) struct Advise {
    #[command(flatten)]
    question: Question,
    /// Replays of the trace
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    episodes: u32,
    /// The placement strategy of the replays
    #[arg(long, value_name = "NAME")]
    strategy: Option<String>,
}

#[derive(Debug, clap::Args)]
struct Question {
    /// A trace, as for `sim`
    #[arg(value_name = "TRACE")]
    trace: Option<PathBuf>,
    /// Generate a load in place of a trace
    #[arg(long, value_enum, value_name = "LOAD", conflicts_with = "trace")]
    generate: Option<Load>,
    /// Jobs to generate
    #[arg(long, value_name = "N", default_value_t = 1000, conflicts_with = "trace",
        value_parser = clap::value_parser!(u32).range(1..=slotkeeper_simulator::JOBS_MAX as i64))]
    jobs: u32,
    /// Seed of the generated load, and of the random actions of `advise`
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Default slots of each worker
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    slots: u32,
    /// Maximum number of workers
    #[arg(long, value_name = "COUNT")]
    max: u32,
    /// Time from the decision to start a worker until it registers
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    boot_time: DurationText,
    /// Price of one worker for an hour
    #[arg(long, value_name = "PRICE", value_parser = price)]
    cost_per_hour: f64,
    /// Price of one job that waits for an hour
    #[arg(long, value_name = "PRICE", value_parser = price)]
    wait_cost_per_hour: f64,
    /// Also write the thresholds, for `pools set --thresholds`
    #[arg(long, value_name = "FILE.json")]
    write: Option<PathBuf>,
}

impl From<ScalingError> for Failure {
    fn from(error: ScalingError) -> Self {
        match &error {
            ScalingError::Overload { .. } => {
                Self::usage(error.to_string()).with_hint("raise `--max` or `--slots`")
            }
            ScalingError::Replay(cause) if cause.is_bug() => Self::new(Exit::Bug, error.to_string()),
            _ => Self::usage(error.to_string()),
        }
    }
}

pub(crate) fn run(verb: &Autoscale, registry: &Registry, printer: Printer) -> Result<(), Failure> {
    let (question, proposal) = match verb {
        Autoscale::Plan(plan) => (&plan.question, demand(plan)?.plan()),
        Autoscale::Advise(advise) => (&advise.question, advice(advise, registry)?),
    };
    if let Some(file) = &question.write {
        let text = serde_json::to_string_pretty(&proposal.thresholds).expect("thresholds are JSON");
        std::fs::write(file, text + "\n")
            .map_err(|error| Failure::usage(format!("`{}` can not be written: {error}", file.display())))?;
    }
    printer.data(&proposal, table);
    Ok(())
}

fn demand(plan: &Plan) -> Result<Demand, Failure> {
    let problem = plan.question.problem();
    let Some((jobs_per_hour, duration)) = plan.jobs_per_hour.zip(plan.duration) else {
        let trace = plan.question.trace("a trace, `--generate`, or `--jobs-per-hour` with `--duration`")?;
        return Ok(Demand::measured(&problem, &trace)?);
    };
    let rates = Rates { jobs_per_hour, duration_ms: duration.ms as f64, job_slots: plan.job_slots.into() };
    Ok(Demand::given(&problem, rates)?)
}

fn advice(advise: &Advise, registry: &Registry) -> Result<Proposal, Failure> {
    let Advise { question, episodes, strategy } = advise;
    let settings: SettingsChange = serde_json::from_value(serde_json::json!({"strategy": strategy}))
        .map_err(|error| Failure::usage(format!("`--strategy`: {error}")))?;
    let training = Training { episodes: *episodes, seed: question.seed, settings };
    Ok(scaling::advise(
        &question.problem(),
        &question.trace("a trace or `--generate`")?,
        &training,
        registry,
    )?)
}

impl Question {
    fn problem(&self) -> Problem {
        let Self { slots, max, boot_time, cost_per_hour, wait_cost_per_hour, .. } = *self;
        Problem { slots, max, boot_ms: boot_time.ms, cost_per_hour, wait_cost_per_hour }
    }

    fn trace(&self, sources: &str) -> Result<Trace, Failure> {
        match (&self.trace, self.generate) {
            (Some(file), _) => read(file, slotkeeper_simulator::read_trace),
            (None, Some(load)) => {
                Ok(slotkeeper_simulator::generate(load.named().1, self.jobs, self.seed, None))
            }
            (None, None) => Err(Failure::usage(format!("the load is missing; give {sources}"))),
        }
    }
}

fn table(proposal: &Proposal) -> String {
    let details = Details::default()
        .with("jobs per hour", format!("{:.2}", proposal.jobs_per_hour))
        .with("mean duration", format!("{:.1} s", proposal.duration_s))
        .with("slots per job", format!("{:.1}", proposal.job_slots))
        .with("idle timeout", proposal.idle_timeout)
        .with_some("wait max", proposal.thresholds.wait_max);
    let mut steps = Table::new(&["WORKERS", "START AT", "STOP BELOW"]);
    for (workers, step) in (0..).zip(&proposal.thresholds.steps) {
        steps.row([workers, step.start_at, step.stop_below]);
    }
    format!(
        "{}\n{}\nTo apply what `--write FILE` saves: slotkeeper pools set POOL --thresholds FILE --idle-timeout {} --spare 0\n",
        details.render(),
        steps.render(),
        proposal.idle_timeout
    )
}
