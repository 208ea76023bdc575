//! `slotkeeper sim`: reads the files, replays each configuration, and prints the results side by side.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use slotkeeper_scheduler::Registry;
use slotkeeper_server::text_file;
use slotkeeper_simulator::scaling::PRICE_MAX;
use slotkeeper_simulator::{Configuration, Pools, ReadError, ReplayError, Summary, Trace};

use crate::capacity::queues::file::QueueFile;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::printer::Printer;
use crate::output::table;
use crate::values::{self, document};

/// Bytes of a trace, also after decompression.
const TRACE_BYTES_MAX: u64 = 512 << 20;
/// As many as the report has colours.
const CONFIGURATIONS_MAX: usize = 8;

/// Replay a trace through the scheduler, without a cluster
///
/// Several values of --strategy, --queues, --pools or --set are compared side by side, in every combination.
#[derive(Debug, clap::Args)]
pub(crate) struct Sim {
    /// Standard Workload Format, openb pods as CSV, or JSON Lines; may be gzipped; `-` is standard input
    #[arg(value_name = "TRACE", required_unless_present = "generate")]
    trace: Option<PathBuf>,
    /// Generate a load in place of a trace
    #[arg(long, value_enum, value_name = "LOAD", conflicts_with = "trace")]
    generate: Option<Load>,
    /// Jobs to generate
    #[arg(long, value_name = "N", default_value_t = 1000, conflicts_with = "trace",
        value_parser = clap::value_parser!(u32).range(1..=slotkeeper_simulator::JOBS_MAX as i64))]
    jobs: u32,
    /// Seed of the generated load, and the first seed of --pack; a replay uses no randomness
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Measure packing: shuffled jobs arrive and never leave, until they ask for all devices
    #[arg(long, conflicts_with_all = ["queues", "pools", "report"])]
    pack: bool,
    /// With --pack: the number of shuffles; at most 100
    #[arg(long, value_name = "N", default_value_t = 10, requires = "pack", value_parser = clap::value_parser!(u64).range(1..=100))]
    seeds: u64,
    /// The fleet, in place of the trace's own: openb nodes as CSV, or JSON Lines
    #[arg(long, value_name = "FILE")]
    nodes: Option<PathBuf>,
    /// The queue tree: a file for `queues apply`; may be repeated
    #[arg(long, value_name = "FILE")]
    queues: Vec<PathBuf>,
    /// Pools and their boot times as JSON or YAML, in place of the trace's own fleet; may be repeated
    #[arg(long, value_name = "FILE")]
    pools: Vec<PathBuf>,
    /// With pools: the price of one job that waits for an hour
    #[arg(long, value_name = "PRICE", default_value_t = 0.0, requires = "pools", value_parser = price)]
    wait_cost_per_hour: f64,
    /// The placement strategy
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    strategy: Vec<String>,
    /// A setting of the scheduler, for example `preemption=off,on` or `strategy_parameters.KEY=1`; may be
    /// repeated
    #[arg(long, value_name = "SETTING=VALUE,...", value_parser = setting)]
    set: Vec<(String, Vec<String>)>,
    /// Also write an HTML report with plots
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Load {
    /// Long elastic jobs without a time limit
    Streaming,
    /// Short gangs with a time limit
    Batch,
    /// Gangs on GPUs, and urgent experiments
    MlTraining,
    /// Small gangs in bursts, for pools
    Bursty,
}

impl Load {
    pub(crate) fn named(self) -> (&'static str, slotkeeper_simulator::Load) {
        match self {
            Self::Streaming => ("streaming", slotkeeper_simulator::Load::Streaming),
            Self::Batch => ("batch", slotkeeper_simulator::Load::Batch),
            Self::MlTraining => ("ML training", slotkeeper_simulator::Load::MlTraining),
            Self::Bursty => ("bursty", slotkeeper_simulator::Load::Bursty),
        }
    }
}

pub(crate) fn price(text: &str) -> Result<f64, String> {
    let price = text.trim().parse().ok().filter(|price: &f64| (0.0..=PRICE_MAX).contains(price));
    price.map(f64::abs).ok_or_else(|| format!("a price is a number from 0 to {PRICE_MAX}, such as `0.42`"))
}

pub(crate) fn run(options: &Sim, registry: &Registry, printer: Printer) -> Result<(), Failure> {
    let configurations = configurations(options)?;
    for configuration in &configurations {
        configuration.check(registry).map_err(|error| failure(configuration, &error))?;
    }
    let (title, trace) = trace(options)?;
    if options.pack {
        return pack(options, &trace, &configurations, registry, printer);
    }
    let replayed = configurations.iter().map(|configuration| replay(&trace, configuration, registry));
    let summaries = replayed.collect::<Result<Vec<_>, _>>()?;
    let figures = || table::grid(&slotkeeper_simulator::figure_rows(&summaries));
    match summaries.as_slice() {
        [only] => printer.data(only, |_| figures()),
        all => printer.data(all, |_| figures()),
    }
    for note in summaries.iter().flat_map(|summary| &summary.notes).collect::<BTreeSet<_>>() {
        printer.talk(&format!("note: {note}"));
    }
    let Some(file) = &options.report else { return Ok(()) };
    std::fs::write(file, slotkeeper_simulator::html(&title, &summaries)).map_err(|error| {
        Failure::usage(format!("the report `{}` can not be written: {error}", file.display()))
    })
}

fn pack(
    options: &Sim,
    trace: &Trace,
    configurations: &[Configuration],
    registry: &Registry,
    printer: Printer,
) -> Result<(), Failure> {
    let packed = configurations.iter().map(|configuration| {
        let seeds = (0..options.seeds).map(|step| options.seed.wrapping_add(step));
        slotkeeper_simulator::pack(trace, configuration, registry, seeds)
            .map_err(|error| failure(configuration, &error))
    });
    let packings = packed.collect::<Result<Vec<_>, _>>()?;
    let mut table = table::Table::new(&[
        "CONFIGURATION",
        "ALLOCATED",
        "LEAST",
        "MOST",
        "ARRIVED",
        "REFUSED",
        "REFUSED WITH ROOM",
    ]);
    for packing in &packings {
        let each = || packing.allocated_by_seed.iter().copied();
        let shares = [packing.allocated, each().fold(1.0, f64::min), each().fold(0.0, f64::max)]
            .map(|share| format!("{:.2} %", share * 100.0));
        let counts =
            [packing.arrived, packing.refused, packing.refused_with_room].map(|count| count.to_string());
        table.row([packing.configuration.clone()].into_iter().chain(shares).chain(counts));
    }
    match packings.as_slice() {
        [only] => printer.data(only, |_| table.render()),
        all => printer.data(all, |_| table.render()),
    }
    Ok(())
}

fn replay(trace: &Trace, configuration: &Configuration, registry: &Registry) -> Result<Summary, Failure> {
    // indicatif draws only if standard error is a terminal.
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} jobs, {eta} left");
    let bar = ProgressBar::new(trace.jobs.len() as u64)
        .with_style(style.expect("the template is valid"))
        .with_message(configuration.name.clone())
        .with_finish(ProgressFinish::AndClear);
    slotkeeper_simulator::replay(trace, configuration, registry, |ended| bar.set_position(ended as u64))
        .map_err(|error| failure(configuration, &error))
}

fn failure(configuration: &Configuration, error: &ReplayError) -> Failure {
    let exit = if error.is_bug() { Exit::Bug } else { Exit::Usage };
    Failure::new(exit, format!("configuration `{}`: {error}", configuration.name))
}

fn setting(text: &str) -> Result<(String, Vec<String>), String> {
    let (name, list) =
        text.split_once('=').ok_or("expected SETTING=VALUE, for example `preemption=off,on`")?;
    let name = match name.trim().split_once('.') {
        Some((map, key)) => format!("{}.{key}", map.replace('-', "_")),
        None => name.trim().replace('-', "_"),
    };
    Ok((name, list.split(',').map(|value| value.trim().to_owned()).collect()))
}

/// Every combination of the files and the values of the settings.
fn configurations(options: &Sim) -> Result<Vec<Configuration>, Failure> {
    let mut choices: Vec<(&str, Vec<&str>)> = Vec::new();
    let strategies = options.strategy.iter().map(|name| ("strategy", name));
    let settings =
        options.set.iter().flat_map(|(name, list)| list.iter().map(|value| (name.as_str(), value)));
    for (name, value) in strategies.chain(settings) {
        match choices.iter_mut().find(|(known, _)| *known == name) {
            Some((_, list)) => list.push(value),
            None => choices.push((name, vec![value])),
        }
    }
    let files = options.queues.len().max(1) * options.pools.len().max(1);
    let count = choices.iter().map(|(_, list)| list.len()).fold(files, usize::saturating_mul);
    if count > CONFIGURATIONS_MAX {
        return Err(Failure::usage(format!(
            "these are {count} configurations; at most {CONFIGURATIONS_MAX} can be compared"
        )));
    }
    let mut combinations: Vec<Vec<(&str, &str)>> = vec![Vec::new()];
    for (name, list) in &choices {
        let extended =
            |start: Vec<_>| list.iter().map(move |value| [start.as_slice(), &[(*name, *value)]].concat());
        combinations = combinations.into_iter().flat_map(extended).collect();
    }
    let (trees, fleets) = (documents::<QueueFile>(&options.queues)?, documents::<Pools>(&options.pools)?);
    if let Some((Some(file), _)) = fleets.iter().find(|(_, fleet)| fleet.pools.is_empty()) {
        return Err(Failure::usage(format!("`{file}` has no pool")));
    }
    let mut all = Vec::new();
    for (tree_file, QueueFile(queues)) in &trees {
        for (pools_file, pools) in &fleets {
            for settings in &combinations {
                let words = tree_file.iter().chain(pools_file).cloned().collect();
                all.push(Configuration {
                    queues: queues.clone(),
                    pools: pools.clone(),
                    wait_cost_per_hour: options.wait_cost_per_hour,
                    ..configuration(words, settings)?
                });
            }
        }
    }
    Ok(all)
}

/// Each file with its name, or the default if there is none.
fn documents<T: DeserializeOwned + Default>(files: &[PathBuf]) -> Result<Vec<(Option<String>, T)>, Failure> {
    if files.is_empty() {
        return Ok(vec![Default::default()]);
    }
    files.iter().map(|file| Ok((Some(file.display().to_string()), document::read(file)?))).collect()
}

/// The settings, and a name that begins with `words`.
fn configuration(mut words: Vec<String>, settings: &[(&str, &str)]) -> Result<Configuration, Failure> {
    let (mut members, mut parameters) = (Map::new(), Map::new());
    for (name, value) in settings {
        match name.strip_prefix("strategy_parameters.") {
            Some(key) => parameters.insert(key.to_owned(), Value::from(*value)),
            None => members.insert((*name).to_owned(), values::number_or_text(value)),
        };
        words.push(if *name == "strategy" { (*value).to_owned() } else { format!("{name}={value}") });
    }
    members.entry("strategy_parameters").or_insert(Value::Object(parameters));
    let settings = values::from_members(members)
        .map_err(|error| Failure::usage(format!("a setting can not be read: {error}")))?;
    let name = if words.is_empty() { "default".to_owned() } else { words.join(" ") };
    Ok(Configuration { name, settings, ..Configuration::default() })
}

/// The trace with its fleet, and its title in the report.
fn trace(options: &Sim) -> Result<(String, Trace), Failure> {
    let nodes =
        options.nodes.as_deref().map(|file| read(file, slotkeeper_simulator::read_nodes)).transpose()?;
    let fleet = |own: Vec<_>| nodes.clone().or(options.pools.is_empty().then_some(own)).unwrap_or_default();
    let Some(file) = &options.trace else {
        let (name, load) = options.generate.expect("clap requires a trace or a load").named();
        let mut trace = slotkeeper_simulator::generate(load, options.jobs, options.seed, nodes.clone());
        trace.nodes = fleet(trace.nodes);
        return Ok((format!("{name}, seed {}", options.seed), trace));
    };
    let mut trace = read(
        file,
        if options.pack { slotkeeper_simulator::read_shapes } else { slotkeeper_simulator::read_trace },
    )?;
    trace.nodes = fleet(trace.nodes);
    if trace.nodes.is_empty() && options.pools.is_empty() {
        return Err(Failure::usage(format!("`{}` does not describe a fleet", file.display())).with_hint(
            "give `--nodes FILE`; in Standard Workload Format, a header line `; MaxProcs: 128` also does",
        ));
    }
    Ok((file.file_name().unwrap_or_default().to_string_lossy().into_owned(), trace))
}

pub(crate) fn read<T>(file: &Path, parse: fn(&str) -> Result<T, ReadError>) -> Result<T, Failure> {
    let refused = |problem: String| Failure::usage(format!("`{}`: {problem}", file.display()));
    let mut bytes = bytes(file).map_err(|error| refused(error.to_string()))?;
    remove_letters_from_header(&mut bytes);
    parse(&text_file::decode(&bytes).map_err(refused)?).map_err(|error| refused(error.to_string()))
}

/// The comments at the top of an SWF file have names in any encoding. Only their ASCII part has a meaning.
fn remove_letters_from_header(bytes: &mut Vec<u8>) {
    let is_comment = |line: &&[u8]| matches!(line.trim_ascii_start(), [] | [b';', ..]);
    let end =
        bytes.split_inclusive(|byte| *byte == b'\n').take_while(is_comment).map(<[u8]>::len).sum::<usize>();
    bytes.extract_if(..end, |byte| !byte.is_ascii()).for_each(drop);
}

fn bytes(file: &Path) -> io::Result<Vec<u8>> {
    let bytes = if file == Path::new("-") { limited(io::stdin())? } else { limited(File::open(file)?)? };
    if !bytes.starts_with(&[0x1f, 0x8b]) {
        return Ok(bytes);
    }
    limited(MultiGzDecoder::new(bytes.as_slice()))
        .map_err(|error| io::Error::other(format!("it can not be decompressed: {error}")))
}

fn limited(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(TRACE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > TRACE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {} MiB", TRACE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}
