//! `slotkeeper port-forward`: each local connection gets a stream of its own.

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, SocketAddr};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::json;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::streams::ForwardRequest;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::ClientError;
use slotkeeper_client::workload::stream::Stream;
use slotkeeper_server::signals::StopSignals;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::exec::TASK_HELP;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::runs::{self, Named};

/// A burst of connections waits here, where no time limit runs, and not at the agent.
const OPENING_AT_ONCE: usize = 16;
const NO_REPLICA: &str = "the service has no such replica that is ready and has a port";

/// Make a port of a running job reachable on this machine, until Ctrl-C
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct PortForward {
    /// Id of a job, or of a pipeline in which one stage runs
    #[arg(value_name = "JOB")]
    job: JobId,
    #[arg(long, value_name = "N", help = TASK_HELP)]
    task: Option<u32>,
    /// The port here and that of the job, or one number for both; 0 here takes a free port. With a service, one
    /// number is the port here, and leads to a replica that is ready
    #[arg(value_name = "LOCAL:REMOTE", value_parser = ports)]
    ports: (u16, Option<u16>),
    /// Address to listen on; any caller that reaches it reaches the job without a token
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    address: IpAddr,
}

fn ports(text: &str) -> Result<(u16, Option<u16>), String> {
    let ports = match text.split_once(':') {
        None => text.parse().ok().map(|port| (port, None)),
        Some((local, remote)) => {
            let local = if local.is_empty() { Some(0) } else { local.parse().ok() };
            local.zip(remote.parse().ok().filter(|remote| *remote > 0).map(Some))
        }
    };
    ports.ok_or_else(|| "write two ports as in `8080:8888`, each up to 65535".to_owned())
}

/// Where the next connection goes.
enum Target {
    Port(ForwardRequest),
    /// The port of a service's replica, which changes with each update.
    Replica,
}

impl Target {
    async fn of(verb: &PortForward, context: &Context) -> Result<Self, Failure> {
        let (local, remote) = verb.ports;
        if remote.is_none() && context.client.endpoints(verb.job.as_str()).await.is_ok() {
            return Ok(Self::Replica);
        }
        match remote.unwrap_or(local) {
            0 => Err(Failure::usage("write two ports as in `8080:8888`, each up to 65535")),
            port => Ok(Self::Port(ForwardRequest { task: verb.task, port })),
        }
    }

    /// `None` while no replica is ready.
    async fn request(
        &self,
        verb: &PortForward,
        context: &Context,
    ) -> Result<Option<ForwardRequest>, ClientError> {
        if let Self::Port(request) = self {
            return Ok(Some(request.clone()));
        }

        let replicas = context.client.replicas(verb.job.as_str()).await?;
        let mut places = (0..).zip(replicas.items.iter().filter(|replica| replica.allocation_id.is_some()));
        let chosen = places.find(|(place, replica)| match verb.task {
            Some(task) => *place == task,
            None => matches!(replica.health.as_str(), "serving" | "outdated"),
        });
        Ok(chosen.and_then(|(place, replica)| {
            let port = replica.endpoint.as_ref()?.rsplit_once(':')?.1.parse().ok()?;
            Some(ForwardRequest { task: Some(place), port })
        }))
    }
}

pub(crate) async fn run(verb: &PortForward, context: &Context) -> Result<(), Failure> {
    let local = verb.ports.0;
    let wanted = SocketAddr::new(verb.address, local);
    let unusable =
        |error: io::Error| Failure::new(Exit::Refused, format!("cannot listen on {wanted}: {error}"));
    let listener = TcpListener::bind(wanted).await.map_err(unusable)?;
    let address = listener.local_addr().map_err(unusable)?;

    let target = Target::of(verb, context).await?;
    let no_replica =
        || Failure::new(Exit::Refused, format!("{NO_REPLICA}; see `slotkeeper jobs get {}`", verb.job));
    let request = target.request(verb, context).await?.ok_or_else(no_replica)?;
    let remote = request.port;
    let verb = &PortForward { job: checked_job(&verb.job, &request, context).await?, ..verb.clone() };

    let mut signals = StopSignals::listen().map_err(unusable)?;
    let sentence = format!("forwarding {address} to port {remote} of job `{}`", verb.job);
    context.printer.line(&json!({"address": address, "job_id": verb.job, "port": remote}), |_| sentence);
    let last_warning = RefCell::new(String::new());
    let warn = |problem: String| {
        if last_warning.replace(problem.clone()) != problem {
            context.printer.talk(&format!("warning: a connection has failed: {}", printable(&problem)));
        }
    };
    let opening = Semaphore::new(OPENING_AT_ONCE);
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            _ = signals.next() => return Ok(()),
            accepted = listener.accept() => {
                let (connection, _) = accepted.map_err(unusable)?;
                connections.push(serve(connection, verb, &target, &opening, context));
            }
            Some(served) = connections.next() => match served? {
                Some(problem) => warn(problem),
                None => last_warning.borrow_mut().clear(),
            },
        }
    }
}

/// A stream that is never started checks the job and the rights, and does not reach the program.
async fn checked_job(id: &JobId, request: &ForwardRequest, context: &Context) -> Result<JobId, Failure> {
    let prepared = context.client.prepare_forward(id.as_str(), request).await;
    let Named::Run(run) = runs::resolve(id.as_str(), prepared, context).await? else { return Ok(id.clone()) };

    let job = runs::running_job(&run, context)?;
    context.client.prepare_forward(job.as_str(), request).await?;
    Ok(job)
}

/// Returns why this connection has failed. It is an error if no later one can succeed.
async fn serve(
    mut connection: TcpStream,
    verb: &PortForward,
    target: &Target,
    opening: &Semaphore,
    context: &Context,
) -> Result<Option<String>, Failure> {
    // Unless all data has arrived, the local program sees a reset, and not an early end.
    let _it_has_closed = connection.set_nodelay(true).and_then(|()| connection.set_zero_linger());
    let job = verb.job.as_str();
    let turn = opening.acquire().await;
    let opened = match target.request(verb, context).await {
        Ok(Some(request)) => context.client.forward_port(job, &request).await,
        Ok(None) => return Ok(Some(NO_REPLICA.to_owned())),
        Err(error) => Err(error),
    };
    drop(turn);
    match opened {
        Ok(mut stream) => Ok(carry(&mut stream, &mut connection).await.unwrap_or(None)),
        // The task may run again.
        Err(error) if error.code() == Some(ProblemCode::StreamRefused) && may_start(verb, context).await => {
            Ok(Some(error.to_string()))
        }
        Err(error @ ClientError::Unavailable { .. }) => Ok(Some(error.to_string())),
        Err(error) if error.code() == Some(ProblemCode::AgentUnreachable) => Ok(Some(error.to_string())),
        Err(error) => Err(error.into()),
    }
}

async fn may_start(verb: &PortForward, context: &Context) -> bool {
    context
        .client
        .processes(verb.job.as_str(), verb.task, u64::MAX)
        .await
        .is_ok_and(|processes| processes.may_start)
}

/// An error means that the local program has left, which needs no warning.
async fn carry(stream: &mut Stream, connection: &mut TcpStream) -> io::Result<Option<String>> {
    let (source, mut sink) = connection.split();
    let send = async {
        stream.sender.send_all(source).await?;
        std::future::pending().await
    };
    let receive = async {
        if let Some(early) = stream.receiver.write_all(&mut sink).await? {
            return Ok(early.problem);
        }
        rustix::net::sockopt::set_socket_linger(sink.as_ref(), None)?;
        Ok(stream.receiver.next().await.err().and_then(|end| end.problem))
    };
    tokio::select! {
        failed = send => failed,
        ended = receive => ended,
    }
}
