//! Tells the user of a job's images and of the pulls that it waits for.

use std::time::Duration;

use slotkeeper_api::workload::images::{JobImages, PinnedImage};
use slotkeeper_base::terminal::printable;

use crate::context::Context;

const FIRST_LOOK: Duration = Duration::from_millis(1500);
const INTERVAL: Duration = Duration::from_secs(5);

/// Empty if the cluster is away. The caller's own requests report that.
pub(crate) async fn of(job: &str, context: &Context) -> JobImages {
    context.client.job_images(job).await.unwrap_or_default()
}

/// Names the tags that the job has resolved, or `only` one. The user may have pushed to them since.
pub(crate) async fn note_resolved(job: &str, only: Option<&str>, context: &Context) {
    let images = of(job, context).await.items;
    let tags = images.iter().filter(|pinned| !pinned.image.contains('@'));
    for PinnedImage { image, digest } in tags.filter(|pinned| only.is_none_or(|only| only == pinned.image)) {
        let note = format!("note: job {job} keeps `{image}` at {digest}; a newer image needs a new job");
        context.printer.talk(&printable(&note));
    }
}

/// One line for each machine.
pub(crate) fn lines(images: &JobImages) -> Vec<String> {
    let line = |pull: &slotkeeper_api::workload::images::Pull| {
        let detail = pull.detail.as_deref().unwrap_or("starting");
        printable(&format!("`{}` pulls the image: {detail}", pull.task_manager_id))
    };
    let by_machine: std::collections::BTreeMap<_, _> =
        images.pulls.iter().map(|pull| (&pull.task_manager_id, line(pull))).collect();
    by_machine.into_values().collect()
}

/// Runs `work`, and meanwhile passes each change of the pulls to `tell`, if the job has an image.
pub(crate) async fn beside<T>(
    job: Option<&str>,
    context: &Context,
    tell: impl Fn(&str),
    work: impl Future<Output = T>,
) -> T {
    let Some(job) = job else { return work.await };
    let report = async {
        let mut told = Vec::new();
        tokio::time::sleep(FIRST_LOOK).await;
        loop {
            let mut images = of(job, context).await;
            // A start from the cache is not worth a line.
            images.pulls.retain(|pull| pull.detail.is_some());
            let now = lines(&images);
            now.iter().filter(|line| !told.contains(*line)).for_each(|line| tell(line));
            told = now;
            tokio::time::sleep(INTERVAL).await;
        }
    };
    tokio::select! {
        done = work => done,
        never = report => never,
    }
}
