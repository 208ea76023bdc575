//! The token of a launched process. The agent makes it, and the cluster stores its hash.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::access::tokens::{CreateAllocationToken, Secret};
use slotkeeper_api::ids::Name;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::relay::Finding;
use slotkeeper_base::sync::locked;
use slotkeeper_client::ClientError;
use uuid::Uuid;

use crate::launch::Launches;
use crate::launch::inputs::start_file::StartFile;
use crate::launch::process::protocol::Plan;
use crate::work::Work;

const TOKEN_FILE: &str = "SLOTKEEPER_TOKEN_FILE";
const FILE_NAME: &str = ".slotkeeper-token";
const TOKEN_BYTES_MAX: usize = 256;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// An outage of the servers or the store is no failed start. The agent drops this future when it stops the
/// work.
pub async fn until_answered<T, Call: Future<Output = Result<T, ClientError>>>(
    call: impl Fn() -> Call,
) -> Result<T, ClientError> {
    loop {
        match call().await {
            Err(ClientError::Unavailable { .. } | ClientError::OutcomeUnknown { .. }) => {}
            Err(error) if error.code() == Some(ProblemCode::StoreUnavailable) => {}
            answer => return answer,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

impl Launches {
    /// Adds a token to `plan`, if the launcher gives one.
    pub(crate) async fn with_token(
        &self,
        work: &Work,
        launcher: &Name,
        mut plan: Plan,
    ) -> Result<Plan, String> {
        let shared = match locked(&self.launchers).0.get(launcher) {
            Some((launcher, _)) if launcher.token => launcher.env.get(TOKEN_FILE).cloned(),
            // Such a job could also pass its submitter's token, which lasts longer.
            Some((launcher, _)) if launcher.any_command && LaunchTerms(&plan.env).wants_token() => {
                plan.env.insert("SLOTKEEPER_SERVERS".to_owned(), self.client.server_list());
                let authorities = self.client.credentials().authorities();
                plan.env.extend(
                    authorities.map(|own| ("SLOTKEEPER_TLS_CA_PEM".to_owned(), own.pem().to_owned())),
                );
                None
            }
            _ => return Ok(plan),
        };
        if let Some(file) = shared
            && !self.is_of_other_tenant(Path::new(&file), work).await
        {
            return Ok(plan);
        }

        let is_deferred = LaunchTerms(&plan.env).defers_token();
        let request = CreateAllocationToken {
            session_id: self.session_id.clone(),
            allocation_id: work.allocation_id,
            token: if is_deferred { Secret::generate_deferred(plan.id) } else { Secret::generate() },
        };
        if !is_deferred {
            until_answered(|| self.client.create_allocation_token(&self.task_manager_id, &request))
                .await
                .map_err(|error| format!("the cluster gives the process no token: {error}"))?;
        }

        // The scratch directory is removed when the process ends, so no kept result has the token.
        let dir = self.work_dir.allocation_dir(plan.id);
        let file = dir.scratch().join(FILE_NAME);
        let path =
            file.strip_prefix(&dir.0).expect("the scratch directory is in the allocation's").to_owned();
        plan.files.push(StartFile { path, bytes: request.token.expose().into(), mode: 0o600 });
        plan.env.insert(TOKEN_FILE.to_owned(), file.display().to_string());
        Ok(plan)
    }

    /// Reads the token from the work's file, so that it also serves an adopted process.
    pub(crate) async fn store_deferred_token(self: Arc<Self>, id: Uuid) -> Finding {
        let dir = self.work_dir.allocation_dir(id);
        let client = self.client.clone();
        let agent = self.task_manager_id.clone();
        let session_id = self.session_id.clone();
        // The agent's end must not wait for the calls below.
        drop(self);

        let text = tokio::task::spawn_blocking(move || dir.read_scratch(FILE_NAME, TOKEN_BYTES_MAX)).await;
        let Some(token) = text.ok().flatten().and_then(|text| text.parse().ok()) else {
            return Finding::Missing;
        };
        let request = CreateAllocationToken { session_id, allocation_id: id, token };
        match client.create_allocation_token(&agent, &request).await {
            Ok(_) => Finding::Count(1),
            Err(ClientError::Refused(_)) => Finding::Missing,
            Err(error) => Finding::Failed(error.to_string()),
        }
    }

    /// A token that the operator has named, as with `--flink-token-file`, serves only the jobs that it sees.
    async fn is_of_other_tenant(&self, file: &Path, work: &Work) -> bool {
        let Ok(client) = self.client.with_token_file(file) else { return false };
        let job = until_answered(|| client.job(&work.job_id)).await;
        job.is_err_and(|error| error.code() == Some(ProblemCode::UnknownJob))
    }
}
