//! A pool of threads that grows on demand. Starting and ending four threads would cost as much as a short
//! task does.

use std::io;
use std::sync::Mutex;
use std::sync::mpsc::{self, Sender};
use std::thread;

use crate::agent::launch::locked;

/// Further threads end with their function.
const IDLE_MAX: usize = 128;

type Function = Box<dyn FnOnce() + Send>;

static IDLE: Mutex<Vec<Sender<Function>>> = Mutex::new(Vec::new());

/// Runs `function` at once, on a thread that does nothing else meanwhile.
pub(super) fn run(function: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let function: Function = Box::new(function);
    let idle = locked(&IDLE).pop();
    match idle {
        Some(idle) => idle.send(function).map_err(|_| io::Error::other("an idle thread has ended")),
        None => thread::Builder::new().name("launch".to_owned()).spawn(|| serve(function)).map(drop),
    }
}

fn serve(first: Function) {
    let (sender, later) = mpsc::channel();
    for function in [first].into_iter().chain(later) {
        function();
        let mut idle = locked(&IDLE);
        if idle.len() >= IDLE_MAX {
            return;
        }
        idle.push(sender.clone());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn no_function_waits_for_another_also_beyond_the_size_of_the_pool() {
        let count = 2 * IDLE_MAX;
        for _ in 0..2 {
            let (done, results) = mpsc::channel();
            let all_run = Arc::new(Barrier::new(count));
            for _ in 0..count {
                let done = done.clone();
                let all_run = Arc::clone(&all_run);
                run(move || done.send(all_run.wait()).unwrap()).unwrap();
            }
            drop(done);
            assert_eq!(results.iter().count(), count);
        }
    }
}
