//! Runs the short steps that touch the disk in turn, on one thread.
//!
//! Waking a thread for each step would cost more than the step. But a step can take long or hang, so one
//! that has waited too long gets another thread.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use slotkeeper_base::sync::locked;
use tokio::sync::oneshot;

const WAIT_MAX: Duration = Duration::from_millis(5);

type Step = Box<dyn FnOnce() + Send>;

/// Clones share the queue.
#[derive(Clone, Default)]
pub(super) struct Turns(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    steps: VecDeque<Step>,
    has_thread: bool,
}

impl Turns {
    pub(super) async fn run<T: Send + 'static>(&self, step: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, mut result) = oneshot::channel();
        let has_thread = {
            let mut queue = locked(&self.0);
            queue.steps.push_back(Box::new(move || drop(done.send(step()))));
            queue.has_thread
        };
        if !has_thread {
            self.add_thread();
        }

        let result = if let Ok(result) = tokio::time::timeout(WAIT_MAX, &mut result).await {
            result
        } else {
            self.add_thread();
            result.await
        };
        result.expect("the step does not panic")
    }

    pub(super) fn has_waiting_steps(&self) -> bool {
        !locked(&self.0).steps.is_empty()
    }

    fn add_thread(&self) {
        locked(&self.0).has_thread = true;
        let this = self.clone();
        tokio::task::spawn_blocking(move || std::iter::from_fn(|| this.next()).for_each(|step| step()));
    }

    fn next(&self) -> Option<Step> {
        let mut queue = locked(&self.0);
        let step = queue.steps.pop_front();
        queue.has_thread &= step.is_some();
        step
    }
}
