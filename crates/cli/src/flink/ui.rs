//! `slotkeeper flink ui`: a local HTTP proxy whose connections are streams to the leading JobManager.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use serde_json::json;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::workload::streams::DATA_BYTES_MAX;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::workload::stream::Stream;
use slotkeeper_client::{Client, ClientError};
use slotkeeper_server::local_proxy::LocalProxy;
use slotkeeper_server::signals::StopSignals;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::cluster::ClusterName;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// How long a request waits for a leading JobManager, so that an open page outlasts a failover.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Serve a cluster's web UI on this machine, through the servers, until Ctrl-C
#[derive(Debug, clap::Args)]
pub(crate) struct Ui {
    /// Name of the application or cluster
    #[arg(value_name = "NAME", value_parser = ClusterName::parse)]
    name: ClusterName,
    /// Port on 127.0.0.1 [default: a free one]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
}

pub(super) async fn run(ui: &Ui, context: &Context) -> Result<(), Failure> {
    let port = ui.port.unwrap_or(0);
    let unusable =
        |error: io::Error| Failure::new(Exit::Refused, format!("cannot listen on port {port}: {error}"));
    let proxy = LocalProxy::bind(port).await.map_err(unusable)?;

    // The first connection only checks the name and the rights.
    let name = ui.name.to_string();
    let mut last_warning = String::new();
    match context.client.connect_flink_ui(&name).await {
        Ok(_) => {}
        Err(error) if error.code() == Some(ProblemCode::StreamRefused) => {
            warn(&error, &mut last_warning, context)
        }
        Err(error) => return Err(failure(error, &ui.name)),
    }

    let mut signals = StopSignals::listen().map_err(unusable)?;
    let sentence = format!("the web UI of `{name}` is at {}", proxy.url());
    context.printer.line(&json!({"name": name, "address": proxy.address, "url": proxy.url()}), |_| sentence);

    let (outcomes, mut reported) = mpsc::unbounded_channel();
    let connector = Connector { client: context.client.clone(), name, outcomes };
    let mut serving = proxy.serve(Arc::new(move || connector.clone().connect().boxed()));
    loop {
        tokio::select! {
            _ = signals.next() => return Ok(()),
            never = &mut serving => match never {},
            Some(outcome) = reported.recv() => match outcome {
                Ok(()) => last_warning.clear(),
                Err(error) if is_temporary(&error) => warn(&error, &mut last_warning, context),
                Err(error) => return Err(failure(error, &ui.name)),
            },
        }
    }
}

/// Of the refusals, only that of a stream can pass with a failover.
fn is_temporary(error: &ClientError) -> bool {
    error.code().is_none_or(|code| matches!(code, ProblemCode::StreamRefused | ProblemCode::AgentUnreachable))
}

fn warn(error: &ClientError, last_warning: &mut String, context: &Context) {
    let warning = cause(error);
    if warning != *last_warning {
        context.printer.talk(&format!("warning: {}", printable(&warning)));
        *last_warning = warning;
    }
}

fn cause(error: &ClientError) -> String {
    match error {
        ClientError::Unavailable { last, .. } | ClientError::OutcomeUnknown { last, .. } => last.to_string(),
        _ => error.to_string(),
    }
}

fn failure(error: ClientError, name: &ClusterName) -> Failure {
    match error.code() {
        Some(ProblemCode::UnknownJob) => name.unknown(),
        Some(ProblemCode::Forbidden) => Failure::from(error)
            .with_hint("the web UI can cancel jobs, so only the owner and operators open it"),
        _ => error.into(),
    }
}

#[derive(Clone)]
struct Connector {
    client: Client,
    name: String,
    /// Gets the outcome of each attempt. It closes only when the command exits.
    outcomes: mpsc::UnboundedSender<Result<(), ClientError>>,
}

impl Connector {
    async fn connect(self) -> io::Result<DuplexStream> {
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        let stream = loop {
            let error = match self.client.connect_flink_ui(&self.name).await {
                Ok(stream) => break stream,
                Err(error) => error,
            };
            let cause = cause(&error);
            if self.outcomes.send(Err(error)).is_err() || Instant::now() >= deadline {
                return Err(io::Error::other(cause));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };

        let _ = self.outcomes.send(Ok(()));
        let (near, far) = tokio::io::duplex(DATA_BYTES_MAX);
        tokio::spawn(carry(stream, far).boxed());
        Ok(near)
    }
}

/// Copies until either side closes. HTTP itself shows whether a message is complete.
async fn carry(mut stream: Stream, connection: DuplexStream) {
    let (source, sink) = tokio::io::split(connection);
    tokio::select! {
        _ = stream.sender.send_all(source) => {}
        _ = stream.receiver.write_all(sink) => {}
    }
}
