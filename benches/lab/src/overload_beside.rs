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
use crate::slotkeeper::Slotkeeper;

type Failed = Box<dyn Error>;

/// Few enough clients that the servers refuse none, so that only the extra connections affect the latency.
const CLIENTS_BESIDE_A_CROWD: u32 = 1_000;
const GREEDY_CONNECTIONS: usize = 20;

fn print_ratios(what: &str, p99_ratios: &[f64]) {
    let ratio = median(p99_ratios.iter().copied());
    println!("       p99 beside {what}: {ratio:.2} times, median of {p99_ratios:.2?}");
}

impl Overload {
    /// Offers the capacity beside idle and slow connections to the leader. Returns the failed checks.
    pub(crate) async fn beside_a_crowd(
        &self,
        cluster: &mut Slotkeeper,
        capacity: f64,
    ) -> Result<Vec<String>, Failed> {
        let (mut p99_ratios, mut failures) = (Vec::new(), Vec::new());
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
            p99_ratios.push(beside.accepted_p99_ms / alone.accepted_p99_ms.max(0.001));
            failures.extend(beside.failures("the capacity beside a crowd"));
            if crowd.failed() > 0 {
                failures.push(format!("{} connections below the limit were refused", crowd.failed()));
            }
            // Later turns reuse the memory of the first.
            if turn == 0 {
                let new_keys = (cluster.metric(KEYS).await? / 3).saturating_sub(keys);
                let explained = memory + new_keys * MEMORY_OF_A_KEY_BYTES_MAX;
                let grown_mib = memory_of(cluster).saturating_sub(explained) >> 20;
                println!("       memory {grown_mib} MiB more than its {new_keys} new keys explain");
            }
        }
        let what = format!("{} idle and {} slow connections", self.idle, self.slow);
        print_ratios(&what, &p99_ratios);
        Ok(failures)
    }

    /// Offers half of the capacity, and times one tenant while another keeps exceeding its quota. Returns the
    /// failed checks.
    pub(crate) async fn beside_a_greedy_tenant(
        &self,
        cluster: &mut Slotkeeper,
        capacity: f64,
    ) -> Result<Vec<String>, Failed> {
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
        print_ratios("a greedy tenant", &seen.p99_ratios());
        Ok(step.failures("half of the capacity beside a greedy tenant"))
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
