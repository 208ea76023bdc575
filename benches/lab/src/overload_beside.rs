//! Interference benchmark: the same load with and without many extra connections or a greedy tenant.
//!
//! The two cases alternate within one run, because a single p99 on a shared machine says little. The CPU time
//! of the extra connections, in client and server, is not evaluated.

use std::error::Error;
use std::rc::Rc;

use crate::aftermath::{KEYS, MEMORY_OF_A_KEY_BYTES_MAX};
use crate::crowd::Crowd;
use crate::figures::median;
use crate::others::look_on;
use crate::overload::Overload;
use crate::overload_step::Step;
use crate::slotkeeper::Slotkeeper;

type Failed = Box<dyn Error>;

/// What idle and slow connections may do to the p99 of the others, and what they may take of memory.
const BESIDE_A_CROWD_P99_MAX: f64 = 2.0;
const CROWD_MIB_MAX: u64 = 64;
/// What a tenant may do to the others' p99.
const OTHERS_P99_MAX: f64 = 1.2;
/// The load beside a crowd of connections: as much as the servers can do, from so few clients that nobody has to be turned away. What is
/// judged is what the crowd does to those who are served.
const CLIENTS_BESIDE_A_CROWD: u32 = 1_000;
const GREEDY_CONNECTIONS: usize = 20;

/// What all turns gave.
#[derive(Default)]
pub struct Beside {
    /// The p99 beside it, in those without it; one for each pair that was compared.
    pub p99_ratios: Vec<f64>,
    /// The bars that were not met.
    pub missed: Vec<String>,
}

impl Beside {
    fn take(&mut self, alone: &Step, beside: &Step) {
        self.p99_ratios.push(beside.accepted_p99_ms / alone.accepted_p99_ms.max(0.001));
    }

    fn judge(&mut self, what: &str, p99_max: f64, without_speed_bars: bool) {
        let ratio = median(self.p99_ratios.iter().copied());
        println!("       p99 beside {what}: {ratio:.2} times, median of {:.2?}", self.p99_ratios);
        if ratio > p99_max && !without_speed_bars {
            self.missed.push(format!("{what} raises p99 of the others more than {p99_max} times"));
        }
    }
}

impl Overload {
    /// The capacity again, while thousands of connections to the leader ask nothing or take for ever.
    pub(crate) async fn beside_a_crowd(
        &self,
        cluster: &mut Slotkeeper,
        capacity: f64,
    ) -> Result<Beside, Failed> {
        let mut turns = Beside::default();
        for turn in 0..self.turns {
            let alone = self.step(cluster, capacity, CLIENTS_BESIDE_A_CROWD).await?;
            alone.print("alone", capacity);
            let leader = cluster.leader().await?;
            let address = cluster.nodes()[leader].api_addr.clone();
            let memory_of = |cluster: &Slotkeeper| cluster.memory().get(leader).copied().unwrap_or_default();
            let (memory, keys) = (memory_of(cluster), cluster.metric(KEYS).await? / 3);
            let crowd = Crowd::gather(&address, self.idle, self.slow).await?;
            let beside = self.step(cluster, capacity, CLIENTS_BESIDE_A_CROWD).await?;
            beside.print("crowd", capacity);
            turns.take(&alone, &beside);
            turns.missed.extend(self.missed_bars(&beside, "1 times the capacity beside a crowd", 0.0));
            if crowd.failed() > 0 {
                turns.missed.push(format!("{} connections below the limit were refused", crowd.failed()));
            }
            // Later turns find the memory of the first one.
            if turn == 0 {
                let new_keys = (cluster.metric(KEYS).await? / 3).saturating_sub(keys);
                let explained = memory + new_keys * MEMORY_OF_A_KEY_BYTES_MAX;
                let grown_mib = memory_of(cluster).saturating_sub(explained) >> 20;
                println!("       memory {grown_mib} MiB more than its {new_keys} new keys explain");
                if grown_mib > CROWD_MIB_MAX && !self.without_speed_bars {
                    turns.missed.push("a crowd of connections takes more than 64 MiB".to_owned());
                }
            }
        }
        let what = format!("{} idle and {} slow connections", self.idle, self.slow);
        turns.judge(&what, BESIDE_A_CROWD_P99_MAX, self.without_speed_bars);
        Ok(turns)
    }

    /// Half of the capacity, while one tenant asks again and again for more than its queue may have, and rests, by turns. What
    /// another tenant sees of it.
    pub(crate) async fn beside_a_greedy_tenant(
        &self,
        cluster: &mut Slotkeeper,
        capacity: f64,
    ) -> Result<Beside, Failed> {
        cluster.command(&["queues", "put", "greedy", "--maximum", "slots=1"]).await?;
        cluster.command(&["jobs", "put", "greedy", "--queue", "greedy"]).await?;
        cluster.command(&["jobs", "put", "other"]).await?;
        let leader = cluster.leader().await?;
        let address = cluster.nodes()[leader].api_addr.clone();
        let greedy = Crowd::greedy(&address, &request_of("greedy", 2, &address), GREEDY_CONNECTIONS);
        let (request, seen) = (request_of("other", 1, &address), Rc::default());
        let mut long = self.clone();
        long.seconds *= self.turns * 2;
        let step = tokio::select! {
            step = long.step(cluster, capacity / 2.0, self.clients) => step?,
            error = look_on(&address, &request, &greedy, &seen) => return Err(error),
        };
        step.print("greedy", capacity);
        cluster.command(&["jobs", "delete", "other", "--yes"]).await?;
        let seen = seen.take();
        println!(
            "       beside a tenant that was refused {} times, now and then; another one was served {} times",
            greedy.served(),
            seen.count()
        );
        let mut beside = Beside { p99_ratios: seen.p99_ratios(), missed: Vec::new() };
        let at = "half of the capacity beside a greedy tenant";
        beside.missed.extend(self.missed_bars(&step, at, capacity / 2.0));
        beside.judge("a greedy tenant", OTHERS_P99_MAX, self.without_speed_bars);
        Ok(beside)
    }
}

fn request_of(job: &str, slots: u32, address: &str) -> String {
    let body = format!(r#"{{"slots":{slots}}}"#);
    format!(
        "POST /v1/jobs/{job}/allocations HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    )
}
