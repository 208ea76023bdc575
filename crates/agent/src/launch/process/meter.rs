//! Reads the real use of launched processes from their cgroups, and keeps the peaks.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use slotkeeper_api::ids::AllocationId;
use slotkeeper_api::workload::usage::SlotUsage;
use slotkeeper_base::sync::locked;
use uuid::Uuid;

use super::cgroup::Cgroup;
use super::protocol::boot_clock;
use crate::launch::work_dir::AllocationDir;

/// One meter for each process that has a cgroup.
#[derive(Default)]
pub(crate) struct Meters(Mutex<BTreeMap<Uuid, Meter>>);

struct Meter {
    cgroup: Cgroup,
    /// On the boot clock.
    started_at: Duration,
    memory_peak_bytes: u64,
}

impl Meters {
    pub(crate) fn start(&self, id: Uuid, cgroup: Cgroup, started_at: Duration) {
        self.meters().insert(id, Meter { cgroup, started_at, memory_peak_bytes: 0 });
    }

    pub(crate) fn stop(&self, id: Uuid) {
        self.meters().remove(&id);
    }

    /// Reads all cgroups. Blocks, but holds the lock for none of the reads.
    pub(crate) fn sample(&self) -> Vec<SlotUsage> {
        let cgroups: Vec<_> = self.meters().iter().map(|(id, meter)| (*id, meter.cgroup.clone())).collect();
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let sample = |(id, cgroup): (Uuid, Cgroup)| {
            let (time, memory_bytes) = cgroup.measure()?;
            let mut meters = self.meters();
            let meter = meters.get_mut(&id)?;
            meter.memory_peak_bytes = meter.memory_peak_bytes.max(memory_bytes);
            Some(SlotUsage {
                allocation_id: AllocationId(id),
                measured_ms: ms(boot_clock().saturating_sub(meter.started_at)),
                cpu_ms: ms(time),
                memory_bytes,
                memory_peak_bytes: meter.memory_peak_bytes,
            })
        };
        cgroups.into_iter().filter_map(sample).collect()
    }

    fn meters(&self) -> MutexGuard<'_, BTreeMap<Uuid, Meter>> {
        locked(&self.0)
    }
}

/// Tells whether the processes of a slot compute, also without cgroups.
pub(crate) struct ProcessorUse {
    dir: AllocationDir,
    /// The processor time at the last look.
    used: Duration,
    looked_at: Instant,
}

impl ProcessorUse {
    pub(crate) fn new(dir: AllocationDir) -> Self {
        Self { dir, used: Duration::ZERO, looked_at: Instant::now() }
    }

    /// Whether they have used a hundredth of a core since the last look. An idle editor uses less.
    pub(crate) async fn has_grown(&mut self) -> bool {
        let dir = self.dir.clone();
        let measure = move || dir.tree().map(|mut tree| tree.processor_time());
        let Ok(Ok(used)) = tokio::task::spawn_blocking(measure).await else { return false };

        let earlier = std::mem::replace(&mut self.used, used);
        let elapsed = std::mem::replace(&mut self.looked_at, Instant::now()).elapsed();
        used.saturating_sub(earlier) > elapsed / 100
    }
}
