//! Measures the longest time without an acknowledged write, as one client with default options sees it.
//!
//! The load and `slotkeeper bench` have their own ways to find the leader. But `jobs resume JOB JOB ...`
//! sends one write after the other through the ordinary client, and prints a line for each.

use std::io::{BufRead, BufReader};
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use super::cli::{Background, Cli};
use super::waiting::{START_SECONDS, within};
use crate::outcome::{Checked, OrFail};

/// The ids must fit on one command line.
const WRITES_MAX: usize = 60_000;
/// So many acknowledged writes show that the client is being served.
const WRITES_STEADY: usize = 20;

pub struct Writer {
    process: Background,
    acknowledgements: Receiver<Instant>,
    times: Vec<Instant>,
}

impl Writer {
    pub async fn start(cli: &Cli, job: &str) -> Checked<Self> {
        let (output, input) = std::io::pipe()?;
        let mut command = cli.command(&["jobs", "resume"]);
        command.args(std::iter::repeat_n(job, WRITES_MAX)).stdout(input.try_clone()?).stderr(input);
        let process = Background(command.spawn()?);

        let (sender, acknowledgements) = channel();
        let success = format!("job {job} is running");
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if line.starts_with(&success) {
                    let _unheard = sender.send(Instant::now());
                } else {
                    tracing::info!("the measuring client: {line}");
                }
            }
        });

        let mut writer = Self { process, acknowledgements, times: Vec::new() };
        writer.is_served_within(START_SECONDS).await.or_invalid("the measuring client does not write")?;
        Ok(writer)
    }

    /// Waits until the client is served again, so that no gap is still open.
    pub async fn report_gap(mut self, seconds: u64) -> Checked {
        let is_served = self.is_served_within(seconds).await;
        (is_served || self.process.is_running()).or_invalid("the measuring client has ended early")?;
        is_served
            .or_violation(format!("a long-lived client is not served within {seconds} s of the handover"))?;

        let gaps = self.times.array_windows().map(|[earlier, later]| *later - *earlier);
        tracing::info!(
            "the longest time without an acknowledged write: {} ms, among {} writes of one client",
            gaps.max().unwrap_or_default().as_millis(),
            self.times.len()
        );
        Ok(())
    }

    async fn is_served_within(&mut self, seconds: u64) -> bool {
        self.times.extend(self.acknowledgements.try_iter());
        let wanted = self.times.len() + WRITES_STEADY;
        within(seconds, async || {
            self.times.extend(self.acknowledgements.try_iter());
            self.times.len() >= wanted
        })
        .await
    }
}
