//! `sinfo`, and what `scontrol` shows of machines. A partition is a queue.

use std::process::ExitCode;

use slotkeeper_api::capacity::queues::QueueLimits;
use slotkeeper_api::workload::job_options::TimeLimit;
use slotkeeper_api::workload::launchers::{COMMAND_AGENT_LABEL, COMMAND_SIZE_LABEL, GPUS_RESTRICTED_LABEL};
use slotkeeper_api::workload::listings::Machine;
use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::{hostlist, text};

use super::super::getopt::{Grammar, ParsedOptions};
use super::super::submit::demand::hosts;
use super::super::{Cluster, SLURM_VERSION, refused, show};
use super::format::{Entry, Format, entry};
use crate::context::Context;
use crate::failure::Failure;

pub(in crate::slurm) const GRAMMAR: Grammar = Grammar {
    supported: &["partition,p= nodes,n= states,t= Node,N long,l summarize,s noheader,h format,o= Format,O= \
        all,a exact,e noconvert local clusters/cluster,M="],
    ignored: &["sort,S= responding,r"],
    refused: &["list-reasons,R reservation,T dead,d iterate,i= json yaml"],
    ends_at_command: false,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Field {
    MarkedPartition,
    Partition,
    Count,
    CountsByState,
    State,
    ShortState,
    NodeList,
    Host,
    Cpus,
    CpusByState,
    Memory,
    Gpus,
    GpusUsed,
    MemoryUsed,
    BusyAndIdle,
    Features,
    Topology,
    TimeLimit,
    DefaultTime,
    Fixed(&'static str),
}

const ENTRIES: &[Entry<Field>] = &[
    entry('P', "Partition", "PARTITION", Field::MarkedPartition),
    entry('R', "PartitionName", "PARTITION", Field::Partition),
    entry('D', "Nodes", "NODES", Field::Count),
    entry('F', "NodeAIOT", "NODES(A/I/O/T)", Field::CountsByState),
    entry('T', "StateLong", "STATE", Field::State),
    entry('t', "StateCompact", "STATE", Field::ShortState),
    entry('N', "NodeList", "NODELIST", Field::NodeList),
    entry('n', "NodeHost", "HOSTNAMES", Field::Host),
    entry('c', "CPUs", "CPUS", Field::Cpus),
    entry('C', "CPUsState", "CPUS(A/I/O/T)", Field::CpusByState),
    entry('m', "Memory", "MEMORY", Field::Memory),
    entry('G', "Gres", "GRES", Field::Gpus),
    entry(' ', "GresUsed", "GRES_USED", Field::GpusUsed),
    entry('e', "FreeMem", "FREE_MEM", Field::Fixed("N/A")),
    entry('O', "CPUsLoad", "CPU_LOAD", Field::Fixed("N/A")),
    entry('E', "Reason", "REASON", Field::Fixed("N/A")),
    entry('a', "Available", "AVAIL", Field::Fixed("up")),
    entry('l', "Time", "TIMELIMIT", Field::TimeLimit),
    entry('L', "DefaultTime", "DEFAULTTIME", Field::DefaultTime),
    entry('f', "Features", "AVAIL_FEATURES", Field::Features),
    entry('b', "features_act", "ACTIVE_FEATURES", Field::Features),
    entry('V', "Cluster", "CLUSTER", Field::Fixed("slotkeeper")),
    entry('o', "NodeAddr", "NODE_ADDR", Field::Host),
    entry('A', "NodeAI", "NODES(A/I)", Field::BusyAndIdle),
    entry(' ', "AllocMem", "ALLOCMEM", Field::MemoryUsed),
    entry(' ', "StateComplete", "STATECOMPLETE", Field::State),
    entry('v', "Version", "VERSION", Field::Fixed(SLURM_VERSION)),
    entry('z', "SocketCoreThread", "S:C:T", Field::Topology),
    entry('X', "Sockets", "SOCKETS", Field::Fixed("1")),
    entry('Y', "Cores", "CORES", Field::Cpus),
    entry('Z', "Threads", "THREADS", Field::Fixed("1")),
    entry('d', "Disk", "TMP_DISK", Field::Fixed("0")),
    entry('g', "Groups", "GROUPS", Field::Fixed("all")),
    entry('h', "OverSubscribe", "OVERSUBSCRIBE", Field::Fixed("NO")),
    entry('p', "PriorityTier", "PRIO_TIER", Field::Fixed("1")),
    entry('r', "Root", "ROOT", Field::Fixed("no")),
    entry('s', "Size", "JOB_SIZE", Field::Fixed("1-infinite")),
    entry('u', "User", "USER", Field::Fixed("Unknown")),
    entry('U', "UserLong", "USER", Field::Fixed("Unknown")),
    entry('w', "Weight", "WEIGHT", Field::Fixed("1")),
    entry('B', "MaxCPUsPerNode", "MAX_CPUS_PER_NODE", Field::Fixed("UNLIMITED")),
    entry('H', "TimeStamp", "TIMESTAMP", Field::Fixed("Unknown")),
    entry('I', "PriorityJobFactor", "PRIO_JOB_FACTOR", Field::Fixed("1")),
    entry('M', "PreemptMode", "PREEMPT_MODE", Field::Fixed("REQUEUE")),
    entry('S', "AllocNodes", "ALLOCNODES", Field::Fixed("all")),
    entry(' ', "Comment", "COMMENT", Field::Fixed("(null)")),
    entry(' ', "Extra", "EXTRA", Field::Fixed("(null)")),
    entry(' ', "Port", "PORT", Field::Fixed("0")),
];

/// The machines of one line.
#[derive(Clone)]
struct Group {
    partition: String,
    is_default: bool,
    limits: QueueLimits,
    machines: Vec<Machine>,
}

/// Slurm's two names for the state of a machine. `~` marks machines that are started on demand.
struct StateNames {
    short: &'static str,
    long: &'static str,
}

fn state(machine: &Machine) -> StateNames {
    let (short, long) = match machine.state.as_str() {
        "pool" => ("idle~", "idle~"),
        "active" if machine.cpus_free >= machine.cpus => ("idle", "idle"),
        "active" if machine.cpus_free == 0 => ("alloc", "allocated"),
        "active" => ("mix", "mixed"),
        "lost" => ("down*", "down*"),
        _ if machine.cpus_free < machine.cpus => ("drng", "draining"),
        _ => ("drain", "drained"),
    };
    StateNames { short, long }
}

/// The labels that `--constraint` can name, without those that every agent sets.
fn features(machine: &Machine) -> String {
    let automatic = [COMMAND_AGENT_LABEL, COMMAND_SIZE_LABEL, GPUS_RESTRICTED_LABEL];
    let own = machine.labels.iter().filter(|(name, _)| !automatic.contains(&name.as_str()));
    let features: Vec<_> = own.map(|(name, value)| format!("{name}={}", printable(value))).collect();
    if features.is_empty() { "(null)".to_owned() } else { features.join(",") }
}

fn has_state(machine: &Machine, name: &str) -> bool {
    let StateNames { short, long } = state(machine);
    let implied: &[&str] = match short {
        "drng" => &["drain"],
        "mix" => &["alloc", "allocated"],
        "down*" => &["no_respond"],
        "idle~" => &["cloud", "powered_down"],
        _ => &[],
    };
    [short, long, "all"].iter().chain(implied).any(|own| own.trim_end_matches(['*', '~']) == name)
}

impl Group {
    /// Formats Slurm's `allocated/idle/other/total`. `amounts` returns a machine's total and free amount.
    fn by_state(&self, amounts: impl Fn(&Machine) -> (u32, u32)) -> String {
        let (mut allocated, mut idle, mut other) = (0_u64, 0_u64, 0_u64);
        for machine in &self.machines {
            let (total, free) = amounts(machine);
            let free = if machine.is_pool() { total } else { free.min(total) };
            let count = u64::from(machine.count);

            allocated += u64::from(total - free) * count;
            if machine.is_active() || machine.is_pool() {
                idle += u64::from(free) * count;
            } else {
                other += u64::from(free) * count;
            }
        }

        [allocated, idle, other, allocated + idle + other].map(|sum| sum.to_string()).join("/")
    }

    fn value(&self, field: Field) -> String {
        let first = self.machines.first();
        let of_first = |value: fn(&Machine) -> String| first.map_or("n/a".to_owned(), value);
        match field {
            Field::MarkedPartition if self.is_default => format!("{}*", self.partition),
            Field::MarkedPartition | Field::Partition => self.partition.clone(),
            Field::Count => self.machines.iter().map(|machine| machine.count).sum::<u32>().to_string(),
            Field::CountsByState => self.by_state(|machine| (1, (machine.cpus_free >= machine.cpus).into())),
            Field::CpusByState => self.by_state(|machine| (machine.cpus, machine.cpus_free)),
            Field::State => of_first(|machine| state(machine).long.to_owned()),
            Field::ShortState => of_first(|machine| state(machine).short.to_owned()),
            Field::NodeList | Field::Host => hostlist::compress(
                &self.machines.iter().map(|machine| machine.name.clone()).collect::<Vec<_>>(),
            ),
            Field::Cpus => first.map_or(0, |machine| machine.cpus).to_string(),
            Field::Memory => first.map_or(0, |machine| machine.memory_bytes >> 20).to_string(),
            Field::Gpus => first
                .filter(|own| own.gpus > 0)
                .map_or("(null)".to_owned(), |own| format!("gpu:{}", own.gpus)),
            Field::GpusUsed => {
                let used =
                    first.filter(|own| !own.is_pool()).map(|own| own.gpus.saturating_sub(own.gpus_free));
                format!("gpu:{}", used.unwrap_or(0))
            }
            Field::MemoryUsed => of_first(|own| {
                let used =
                    if own.is_pool() { 0 } else { own.memory_bytes.saturating_sub(own.memory_free_bytes) };
                (used >> 20).to_string()
            }),
            Field::BusyAndIdle => {
                self.value(Field::CountsByState).split('/').take(2).collect::<Vec<_>>().join("/")
            }
            Field::Features => of_first(features),
            Field::Topology => of_first(|machine| format!("1:{}:1", machine.cpus)),
            Field::TimeLimit => time_text(self.limits.time_max, true).unwrap_or("infinite".to_owned()),
            Field::DefaultTime => time_text(self.limits.time_default, true).unwrap_or("n/a".to_owned()),
            Field::Fixed(text) => text.to_owned(),
        }
    }

    fn with_only(&self, machine: &Machine) -> Self {
        Self {
            partition: self.partition.clone(),
            is_default: self.is_default,
            limits: self.limits.clone(),
            machines: vec![machine.clone()],
        }
    }
}

fn time_text(time: Option<TimeLimit>, is_short: bool) -> Option<String> {
    Some(text::duration_text(time?.0.ms.div_ceil(1000), is_short))
}

async fn partitions(context: &Context) -> Result<Vec<Group>, Failure> {
    let client = &context.client;
    let (mut fleet, offers, queues) =
        tokio::try_join!(client.machines(), client.launchers(None), client.all_queues())?;
    let limits: std::collections::BTreeMap<_, _> =
        queues.into_iter().map(|queue| (queue.name, queue.effective_limits)).collect();

    fleet.items.sort_by_cached_key(|machine| hostlist::order(&machine.name));
    let group = |queue: &slotkeeper_api::ids::QueueName| Group {
        partition: queue.to_string(),
        is_default: offers.default_queue.as_ref() == Some(queue),
        limits: limits.get(queue).cloned().unwrap_or_default(),
        machines: fleet.items.iter().filter(|machine| machine.queues.contains(queue)).cloned().collect(),
    };
    Ok(fleet.queues.iter().map(group).collect())
}

fn default_format(given: &ParsedOptions) -> &'static str {
    match (given.has("Node"), given.has("summarize"), given.has("long")) {
        (true, _, true) => "%8N %.6D %.9P %.11T %4c %.6m %G",
        (true, ..) => "%8N %.6D %.9P %6t",
        (_, true, _) => "%9P %.5a %.10l %.16F %N",
        (.., true) => "%9P %.5a %.10l %.6D %.11T %N",
        _ => "%9P %.5a %.10l %.6D %.6t %N",
    }
}

pub(in crate::slurm) async fn run(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let given = GRAMMAR.parse_variables("SINFO", "format partition")?.then(GRAMMAR.parse(arguments)?);
    let mut format = Format::of(&given, default_format(&given), ENTRIES)?;

    let names = hosts(&given, "nodes")?;
    let states: Vec<_> = given.list("states").iter().map(|name| name.to_lowercase()).collect();
    let is_wanted = |machine: &&Machine| {
        (names.is_empty() || names.contains(&machine.name))
            && (states.is_empty() || states.iter().any(|name| has_state(machine, name)))
    };

    // Machines share a line if they differ only in the fields that add up.
    let is_summed = |field| {
        matches!(
            field,
            Field::Count | Field::BusyAndIdle | Field::CountsByState | Field::CpusByState | Field::NodeList
        )
    };
    let mut keys: Vec<_> = format.fields().filter(|field| !is_summed(*field)).collect();
    if given.has("Node") {
        keys.push(Field::Host);
    }

    let mut groups: Vec<Group> = Vec::new();
    let mut group_indexes = std::collections::BTreeMap::new();
    let wanted = given.list("partition");
    for whole in partitions(cluster.context()?)
        .await?
        .iter()
        .filter(|own| wanted.is_empty() || wanted.contains(&own.partition))
    {
        let mut singles: Vec<_> =
            whole.machines.iter().filter(is_wanted).map(|machine| whole.with_only(machine)).collect();
        if singles.is_empty() && keys.contains(&Field::MarkedPartition) && !given.has("Node") {
            singles.push(Group { machines: Vec::new(), ..whole.clone() });
        }

        for single in singles {
            let key: Vec<_> = keys.iter().map(|field| single.value(*field)).collect();
            let index = *group_indexes.entry(key).or_insert(groups.len());
            match groups.get_mut(index) {
                Some(group) => {
                    let is_new =
                        |machine: &Machine| group.machines.iter().all(|own| own.name != machine.name);
                    let new: Vec<_> = single.machines.into_iter().filter(is_new).collect();
                    group.machines.extend(new);
                }
                None => groups.push(single),
            }
        }
    }

    if given.last_of(&["format", "Format"]).is_none() {
        let is_name =
            |field| field == Field::MarkedPartition || (field == Field::NodeList && given.has("Node"));
        format.widen(|field| {
            if !is_name(field) {
                return 0;
            }
            groups.iter().map(|group| group.value(field).len()).max().unwrap_or(0)
        });
    }

    given.warn_of_ignored();
    let mut text =
        if given.has("long") && !given.has("noheader") { text::date_line() } else { String::new() };
    text += &format.header(&given);
    text.extend(groups.iter().map(|group| format.line(|field| group.value(field))));
    Ok(show(text))
}

/// The lines of each partition for `scontrol show`.
pub(in crate::slurm) async fn partition_records(
    name: Option<&str>,
    context: &Context,
) -> Result<Vec<Vec<String>>, Failure> {
    let record = |group: &Group| {
        let sum = |amount: fn(&Machine) -> u64| {
            group.machines.iter().map(|own| amount(own) * u64::from(own.count)).sum::<u64>()
        };
        let cpus = sum(|own| own.cpus.into());
        let memory = text::memory_text(sum(|own| own.memory_bytes >> 20));
        let gpus = match sum(|own| own.gpus.into()) {
            0 => String::new(),
            count => format!(",gres/gpu={count}"),
        };
        let default_memory = match group.limits.memory_per_core_default {
            Some(memory) => format!("DefMemPerCPU={}", memory.bytes() >> 20),
            None => "DefMemPerNode=UNLIMITED".to_owned(),
        };

        vec![
            format!("PartitionName={}", group.partition),
            format!(
                "Default={} DefaultTime={} MaxTime={} MaxNodes=UNLIMITED",
                if group.is_default { "YES" } else { "NO" },
                time_text(group.limits.time_default, false).unwrap_or("NONE".to_owned()),
                time_text(group.limits.time_max, false).unwrap_or("UNLIMITED".to_owned()),
            ),
            format!("Nodes={}", group.value(Field::NodeList)),
            format!("State=UP TotalCPUs={cpus} TotalNodes={}", group.value(Field::Count)),
            format!("{default_memory} MaxMemPerNode=UNLIMITED"),
            "AllowGroups=ALL AllowAccounts=ALL AllowQos=ALL QoS=N/A MinNodes=0 MaxCPUsPerNode=UNLIMITED"
                .to_owned(),
            format!("TRES=cpu={cpus},mem={memory},node={}{gpus}", group.value(Field::Count)),
        ]
    };

    let all = partitions(context).await?;
    require_match(
        all.iter().filter(|group| name.is_none_or(|name| name == group.partition)).map(record).collect(),
        name,
    )
}

/// The lines of each machine for `scontrol show`.
pub(in crate::slurm) async fn node_records(
    list: Option<&str>,
    context: &Context,
) -> Result<Vec<Vec<String>>, Failure> {
    let names = list.map(|list| hostlist::expand(list).unwrap_or_default());
    let record = |machine: &Machine| {
        let queues: Vec<_> = machine.queues.iter().map(ToString::to_string).collect();
        vec![
            format!("NodeName={}", machine.name),
            format!("CPUAlloc={} CPUTot={}", machine.cpus.saturating_sub(machine.cpus_free), machine.cpus),
            if machine.gpus > 0 { format!("Gres=gpu:{}", machine.gpus) } else { "Gres=(null)".to_owned() },
            format!("RealMemory={}", machine.memory_bytes >> 20),
            format!("State={}", state(machine).long.to_uppercase()),
            format!("Partitions={}", queues.join(",")),
        ]
    };

    let all = context.client.machines().await?.items;
    let is_wanted =
        |own: &&Machine| !own.is_pool() && names.as_ref().is_none_or(|names| names.contains(&own.name));
    require_match(all.iter().filter(is_wanted).map(record).collect(), list)
}

fn require_match(records: Vec<Vec<String>>, name: Option<&str>) -> Result<Vec<Vec<String>>, Failure> {
    if let Some(name) = name
        && records.is_empty()
    {
        return Err(refused(format!("{} not found", printable(name))));
    }
    Ok(records)
}
