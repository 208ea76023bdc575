//! The command line of `chaos/linearizability`: one storm, or a set of them.

use std::num::ParseIntError;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use super::fault_kind::FaultKind;
use super::run::{Plan, run_storm};
use crate::outcome::{Checked, Failure, OrFail, guarded};
use crate::runner::{self, parse_seconds, random_seed};

const AFTER_HELP: &str = "\
SLOTKEEPER_BIN and CHAOS_BIN name the programs; by default a release build, or else the debug build.

The last line is the outcome. Exit status: 0 PASS, 1 VIOLATION, 2 INVALID or wrong usage.
chaos/methods.md lists the checks.";

/// The probes of `chaos/doctor` that must work.
const PROBES: &str = "netns,nft,tap,tbf,attach,faketime";
/// Beyond its duration, a run may need this for its start, its remaining faults, and its search.
const GRACE: Duration = Duration::from_secs(1_500);

/// The faults of each run of `--ci`; together all that three servers can have. Each list has two that change
/// the leader for certain, because a run with fewer changes is invalid.
const CI_FAULTS: [&str; 3] = [
    "kill-leader,cut-leader,stop-leader,loss,reset,terminate-follower,hand-over,late-follower,broken-disk,\
     replace,replace,blocked-ports,stop-all",
    "kill-all,leader-deaf,leader-mute,clients-cut,restart-leader,cut-follower,stop-follower,late-leader,\
     slow-disk,replace,blocked-api,lost-store,slow-links",
    "terminate-leader,kill-leader,bridge,flapping,slow-leader,kill-follower,replace,reorder,duplicate,\
     wrong-clock,starved-leader,blocked-peer,slow-disks",
];

#[derive(Clone, clap::Args)]
#[command(override_usage = "chaos/linearizability [OPTIONS]", after_help = AFTER_HELP)]
#[command(group = clap::ArgGroup::new("set").conflicts_with_all(["faults", "calm", "stale_reads"]))]
pub struct Options {
    /// Six runs of 45 s on three servers, with each fault in two of them
    #[arg(long, group = "set")]
    ci: bool,
    /// 50 runs of 180 s on five servers, with all faults in each
    #[arg(long, group = "set")]
    night: bool,
    /// How many runs, in place of the 6 or 50
    #[arg(long, value_name = "N", requires = "set", value_parser = clap::value_parser!(u64).range(1..))]
    runs: Option<u64>,
    /// Seed of the faults and the clients, in a set that of the first run; drawn and printed when absent
    #[arg(long, value_name = "N", default_value_t = random_seed(), hide_default_value = true)]
    seed: u64,
    /// How many servers
    #[arg(long, value_name = "N", default_value = "3")]
    #[arg(value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|n| n.parse::<usize>()))]
    servers: usize,
    /// How many more servers may join; each `replace` needs one
    #[arg(long, value_name = "N", default_value_t = 0)]
    spares: usize,
    /// How long the run lasts at least; it goes on until every fault has occurred
    #[arg(long, value_name = "SECONDS", default_value_t = 45, value_parser = parse_seconds)]
    duration: u64,
    /// How many clients
    #[arg(long, value_name = "N", default_value_t = 12)]
    clients: u16,
    /// How many independent parts they work on
    #[arg(long, value_name = "N", default_value_t = 4)]
    parts: u16,
    /// How long each client waits after an operation. A storm of hours needs it: the clients would use up the
    /// idempotency keys, and the search takes over 1 KiB an operation
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 0, value_parser = parse_milliseconds)]
    pause: u64,
    /// The longest allowed time without an acknowledged write, after a fault or during one that leaves a
    /// majority
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = parse_seconds)]
    service_within: u64,
    /// The faults, each at least as often as it is listed [default: all that fit the cluster]
    #[arg(long, value_name = "KIND,...", value_delimiter = ',')]
    faults: Vec<FaultKind>,
    /// No faults at all
    #[arg(long, conflicts_with = "faults")]
    calm: bool,
    /// Ask for reads that may be stale; unless the run then ends with VIOLATION, the check is blind
    #[arg(long)]
    stale_reads: bool,
    /// Keep the folder of a run after a pass too
    #[arg(long)]
    keep: bool,
}

fn parse_milliseconds(text: &str) -> Result<u64, ParseIntError> {
    text.strip_suffix("ms").unwrap_or(text).parse()
}

/// The verb `storm`.
pub async fn run(options: &Options) -> Checked<String> {
    let faults = options.chosen_faults()?;
    runner::enter_namespaces(PROBES)?;
    if options.ci || options.night {
        let runs = options.runs.unwrap_or(if options.ci { 6 } else { 50 });
        let run = |seed| (format!("seed {seed}"), format!("storm {}", options.arguments_in_set(seed)));
        return runner::run_set((options.seed..options.seed + runs).map(run).collect()).await;
    }

    let command = format!("chaos/linearizability {}", options.arguments());
    runner::run_one(&command, options.keep, async |folder| {
        let plan = Plan {
            binary: runner::program(),
            servers: options.servers,
            spares: options.spares,
            clients: options.clients,
            parts: options.parts,
            pause: Duration::from_millis(options.pause),
            duration: Duration::from_secs(options.duration),
            faults,
            service_within: Duration::from_secs(options.service_within),
            stale_reads: options.stale_reads,
            seed: options.seed,
            folder: folder.to_owned(),
        };
        guarded(judge(plan)).await
    })
    .await?;
    Ok(format!("seed {}", options.seed))
}

async fn judge(plan: Plan) -> Checked {
    let result = tokio::time::timeout(plan.duration + GRACE, run_storm(plan)).await;
    let result = result.ok().or_invalid("the storm does not end")??;
    crate::tell(&result.summary);
    for violation in &result.violations {
        tracing::error!("{violation}");
    }

    if let Some(first) = result.violations.first() {
        return Err(Failure::Violation(first.lines().next().unwrap_or_default().to_owned()));
    }
    result.shortfalls.is_empty().or_invalid(result.shortfalls.join("; "))
}

impl Options {
    fn chosen_faults(&self) -> Checked<Vec<FaultKind>> {
        let mut faults = self.faults.clone();
        if faults.is_empty() && !self.calm {
            faults.extend(FaultKind::value_variants());
            faults.retain(|kind| kind.fits(self.servers) && (*kind != FaultKind::Replace || self.spares > 0));
        }

        for kind in &faults {
            kind.fits(self.servers).or_invalid(format!("{} needs five servers", crate::value_name(kind)))?;
        }
        let replacements = faults.iter().filter(|kind| **kind == FaultKind::Replace).count();
        (replacements <= self.spares).or_invalid("each `replace` needs a spare server, by `--spares`")?;
        Ok(faults)
    }

    /// The arguments of the set's run with this seed.
    fn arguments_in_set(&self, seed: u64) -> String {
        let run = Self { seed, spares: 2, ..self.clone() };
        if self.night {
            return Self { servers: 5, duration: 180, ..run }.arguments();
        }
        format!("{} --faults {}", run.arguments(), CI_FAULTS[(seed % 3) as usize])
    }

    /// The arguments of one run with these options.
    fn arguments(&self) -> String {
        let Self { seed, servers, spares, duration, clients, parts, pause, service_within, .. } = self;
        let mut words = vec![format!(
            "--seed {seed} --servers {servers} --spares {spares} --duration {duration} --clients {clients} \
             --parts {parts} --pause {pause} --service-within {service_within}"
        )];
        if !self.faults.is_empty() {
            words.push(format!(
                "--faults {}",
                Vec::from_iter(self.faults.iter().map(crate::value_name)).join(",")
            ));
        }
        let flags = [(self.calm, "--calm"), (self.stale_reads, "--stale-reads"), (self.keep, "--keep")];
        words.extend(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| (*flag).to_owned()));
        words.join(" ")
    }
}
