//! The short options of a job. Flags, files and clients pass them on as they are written.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use slotkeeper_state::limits::{TASK_INDEX_MAX, TASKS_MAX};

use crate::capacity::devices::{DeviceAmount, DeviceRequest};
use crate::capacity::resources::{NEEDS_UNIT, Profile};
use crate::ids::Name;
use crate::units::{CpuCores, DurationText, MemorySize};

pub const GPU: &str = "gpu";
/// Text of `--array`.
pub const ARRAY_BYTES_MAX: usize = 100_000;

/// A member of a request, and what is wrong with it.
pub(crate) type BadOption = (&'static str, String);

/// A text, or a number as its text.
fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    match serde_json::Value::deserialize(deserializer)? {
        serde_json::Value::String(text) => Ok(text),
        serde_json::Value::Number(number) => Ok(number.to_string()),
        _ => Err(D::Error::custom("expected a text")),
    }
}

macro_rules! read_by_parse {
    ($($name:ident),*) => {$(
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::parse(&text(deserializer)?).map_err(D::Error::custom)
            }
        }
    )*};
}

read_by_parse!(Memory, TimeLimit, TaskIndexes);

/// The memory of a process, written with a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(into = "String")]
pub struct Memory(pub(crate) MemorySize);

impl Memory {
    /// Reads `8G` or `512MiB`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let size = MemorySize::parse(text)?;
        if text.contains(char::is_alphabetic) { Ok(Self(size)) } else { Err(NEEDS_UNIT.to_owned()) }
    }

    /// The amount.
    pub fn bytes(self) -> u64 {
        self.0.bytes
    }
}

impl From<Memory> for String {
    fn from(memory: Memory) -> Self {
        format!("{}B", memory.0.bytes)
    }
}

/// The time limit of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct TimeLimit(pub DurationText);

impl TimeLimit {
    /// Reads any duration. As in Slurm, `90` is minutes and `1:30` is minutes and seconds.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (minutes, seconds) = text.split_once(':').unwrap_or((text, "0"));
        let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if is_number(minutes) && is_number(seconds) {
            return DurationText::parse(&format!("{minutes}m{seconds}s")).map(Self);
        }
        DurationText::parse(text).map(Self)
    }
}

/// The indexes of a batch's tasks, and perhaps how many run at a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct TaskIndexes {
    text: String,
    #[serde(skip)]
    pub indexes: BTreeSet<u32>,
    #[serde(skip)]
    pub parallel: Option<u32>,
}

impl TaskIndexes {
    /// Reads `0-99,200`. As in Slurm, `0-99:5` takes every fifth, and `0-99%4` runs four at a time.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > ARRAY_BYTES_MAX {
            return Err(format!("an array has at most {ARRAY_BYTES_MAX} bytes"));
        }
        let (list, parallel) = text.split_once('%').map_or((text, None), |(list, most)| (list, Some(most)));
        let mut indexes = BTreeSet::new();
        let mut named = 0;
        for part in list.split(',') {
            let (range, step) = part.split_once(':').unwrap_or((part, "1"));
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last, step) = (index(first)?, index(last)?, index(step)?);
            if first > last || step == 0 {
                return Err(format!("`{}` has no index; a range ascends, by at least 1", part.trim()));
            }
            named += (last - first) / step + 1;
            if named > TASKS_MAX {
                return Err(format!("an array has at most {TASKS_MAX} tasks"));
            }
            indexes.extend((first..=last).step_by(usize::try_from(step).unwrap_or(usize::MAX)));
        }
        Ok(Self { text: text.to_owned(), indexes, parallel: parallel.map(index).transpose()? })
    }
}

fn index(text: &str) -> Result<u32, String> {
    text.trim().parse().ok().filter(|index| *index <= TASK_INDEX_MAX).ok_or_else(|| {
        let shown: String = text.trim().escape_debug().take(40).collect();
        format!("`{shown}` is not a number up to {TASK_INDEX_MAX}; write an array as in `0-99,200`")
    })
}

impl fmt::Display for TaskIndexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The short options for the size and the time limit of each slot.
#[derive(Debug, Clone, Copy, Default)]
pub struct SlotOptions {
    pub cpus: Option<CpuCores>,
    pub mem: Option<Memory>,
    pub gpus: Option<DeviceAmount>,
    pub time: Option<TimeLimit>,
}

/// The members of a request that the short options stand for.
pub struct SlotTerms<'a> {
    pub profile: &'a mut Option<Profile>,
    pub devices: &'a mut DeviceRequest,
    pub max_duration: &'a mut Option<DurationText>,
}

impl SlotOptions {
    /// `counts_gpus`: the fleet has its GPUs as an amount in profiles, and not as devices.
    pub fn add_to(self, terms: SlotTerms<'_>, counts_gpus: bool) -> Result<(), BadOption> {
        let twice = |field, other| Err((field, format!("`{other}` has it too; give only one of them")));
        let gpu = Name::new(GPU).expect("the name is valid");
        let mut profile = terms.profile.clone().unwrap_or_default();
        if let Some(TimeLimit(limit)) = self.time
            && terms.max_duration.replace(limit).is_some()
        {
            return twice("time", "max_duration");
        }
        match self.cpus {
            Some(_) if profile.cpu_cores.millis > 0 => return twice("cpus", "profile"),
            Some(CpuCores { millis: 0 }) => return Err(("cpus", "more than 0".to_owned())),
            Some(cores) => profile.cpu_cores = cores,
            None => {}
        }
        match self.mem {
            Some(_) if profile.task_heap_memory.bytes > 0 => return twice("mem", "profile"),
            Some(Memory(MemorySize { bytes: 0 })) => return Err(("mem", "more than 0".to_owned())),
            Some(Memory(size)) => profile.task_heap_memory = size,
            None => {}
        }
        match self.gpus.filter(|gpus| gpus.millis > 0) {
            Some(_) if terms.devices.contains_key(&gpu) => return twice("gpus", "devices"),
            Some(_) if profile.extended_resources.contains_key(&gpu) => return twice("gpus", "profile"),
            Some(gpus) if counts_gpus && gpus.millis.is_multiple_of(1000) => {
                profile.extended_resources.insert(gpu, gpus.millis / 1000);
            }
            Some(gpus) => drop(terms.devices.insert(gpu, gpus)),
            None => {}
        }
        if profile != terms.profile.clone().unwrap_or_default() {
            // A slot without cores would have no limit, and any number of them would fit.
            if profile.cpu_cores.millis == 0 {
                profile.cpu_cores.millis = 1000;
            }
            *terms.profile = Some(profile);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_limit_has_all_forms_of_slurm_and_ours() {
        for (text, meant) in
            [("90", "90m"), ("1:30", "90s"), ("1:30:00", "90m"), ("1-12", "36h"), ("2h", "2h"), (" 5 ", "5m")]
        {
            assert_eq!(TimeLimit::parse(text).unwrap().0.to_string(), meant, "{text}");
        }
        assert_eq!(serde_json::from_str::<TimeLimit>("90").unwrap().0.ms, 90 * 60_000);
        assert!(TimeLimit::parse("1:").is_err() && TimeLimit::parse("-5").is_err());
    }

    #[test]
    fn an_array_has_ranges_steps_and_a_limit() {
        let array = TaskIndexes::parse("200, 0-10:5,5%2").unwrap();
        assert_eq!((Vec::from_iter(array.indexes), array.parallel), (vec![0, 5, 10, 200], Some(2)));
        for (text, cause) in [
            ("", "not a number"),
            ("1,,2", "not a number"),
            ("9-1", "ascends"),
            ("0-9:0", "ascends"),
            ("0-999999999", "at most 100000 tasks"),
            ("1000000000", "up to 999999999"),
            ("[0-9]", "as in `0-99,200`"),
        ] {
            assert!(TaskIndexes::parse(text).unwrap_err().contains(cause), "{text}");
        }
    }

    #[test]
    fn memory_or_a_counted_gpu_brings_one_core_and_nothing_is_given_twice() {
        let add = |options: SlotOptions, mut profile: Option<Profile>, counts_gpus| {
            let mut devices = DeviceRequest::new();
            let terms = SlotTerms { profile: &mut profile, devices: &mut devices, max_duration: &mut None };
            options.add_to(terms, counts_gpus).map(|()| (profile, devices.len()))
        };
        let gpu = SlotOptions { gpus: Some(DeviceAmount::WHOLE), ..SlotOptions::default() };
        assert_eq!(add(gpu, None, false), Ok((None, 1)));
        let counted = add(gpu, None, true).unwrap().0.unwrap();
        assert_eq!((counted.cpu_cores.millis, counted.extended_resources.len()), (1000, 1));
        assert_eq!(add(gpu, Some(counted), true).unwrap_err().0, "gpus");
        assert!(Memory::parse("8000").unwrap_err().contains("add a unit"));
    }
}
