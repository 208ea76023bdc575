//! Collects the reads of all copies that are under way, and sends them in bulk.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;

use slotkeeper_api::workload::bulk_reads::ProcessRead;
use slotkeeper_client::workload::bulk_reads::{BulkReader, Found};
use slotkeeper_client::{Client, ClientError};
use tokio::sync::{Notify, oneshot};

type Caller = oneshot::Sender<Result<Found, ClientError>>;

/// The reads of one job. They get their answers only within [`Self::serve_during`].
pub(super) struct ReadQueue<'a> {
    reader: BulkReader,
    job_id: &'a str,
    waiting: RefCell<VecDeque<(ProcessRead, Caller)>>,
    filled: Notify,
}

impl<'a> ReadQueue<'a> {
    pub(super) fn new(client: &Client, job_id: &'a str) -> Self {
        Self { reader: BulkReader::new(client), job_id, waiting: RefCell::default(), filled: Notify::new() }
    }

    pub(super) async fn read(&self, read: ProcessRead) -> Result<Found, ClientError> {
        let (caller, answer) = oneshot::channel();
        self.waiting.borrow_mut().push_back((read, caller));
        self.filled.notify_one();
        answer.await.expect("the queue keeps a read until it has an answer")
    }

    pub(super) async fn serve_during<T>(&self, copying: impl Future<Output = T>) -> T {
        tokio::select! {
            // The copies go first, so that a request has all reads that they can name by then.
            biased;
            copied = copying => copied,
            never = self.serve() => match never {},
        }
    }

    async fn serve(&self) -> Infallible {
        loop {
            let mut asked = self.waiting.take();
            asked.retain(|(_, caller)| !caller.is_closed());
            if asked.is_empty() {
                self.filled.notified().await;
                continue;
            }

            match self.reader.read(self.job_id, asked.iter().map(|(read, _)| read.clone())).await {
                Ok(answers) => {
                    for ((_, caller), found) in asked.drain(..answers.len()).zip(answers) {
                        let _ = caller.send(Ok(found));
                    }
                }
                Err(error) => {
                    for (_, caller) in asked.drain(..) {
                        let _ = caller.send(Err(error.clone()));
                    }
                }
            }

            // The unanswered reads stay ahead of those that came meanwhile.
            asked.extend(self.waiting.take());
            self.waiting.replace(asked);
            tokio::task::yield_now().await;
        }
    }
}
