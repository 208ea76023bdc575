//! The table of problem codes.
//!
//! - Codes are only added; their meaning and status never change.
//! - A server serves each code's doc comment at `/errors/CODE`, so that text must stand alone, without links.

use serde::{Deserialize, Serialize};

/// Declares the codes: name, text, HTTP status, whether trying again can help, title. The doc comment
/// gives the cause and the remedy.
macro_rules! problem_codes {
    ($($(#[doc = $doc:literal])+ $variant:ident = $text:literal, $status:literal, $retryable:literal, $title:literal;)*) => {
        /// Every code that the API answers with.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum ProblemCode {
            $($(#[doc = $doc])+ #[serde(rename = $text)] $variant,)*
            /// A code of a newer server; never sent by this one.
            #[serde(other)]
            Unknown,
        }

        impl ProblemCode {
            /// Every code that this server sends, in the order of the documentation.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The code in answers.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                    Self::Unknown => "unknown",
                }
            }

            /// The lines of the code's doc comment.
            pub(super) fn explanation(self) -> &'static [&'static str] {
                match self {
                    $(Self::$variant => &[$($doc),+],)*
                    Self::Unknown => &[],
                }
            }

            /// The HTTP status.
            pub fn status(self) -> u16 {
                match self {
                    $(Self::$variant => $status,)*
                    Self::Unknown => 500,
                }
            }

            /// Whether the same request can succeed later. A write must keep its idempotency key.
            pub fn retryable(self) -> bool {
                match self {
                    $(Self::$variant => $retryable,)*
                    Self::Unknown => false,
                }
            }

            /// One line for people.
            pub fn title(self) -> &'static str {
                match self {
                    $(Self::$variant => $title,)*
                    Self::Unknown => "The server answered with a code that this program does not know",
                }
            }
        }
    };
}

problem_codes! {
    /// The body is not JSON or is compressed, or a field is unknown, missing, repeated, of the wrong type or
    /// out of range. `field` names the JSON field, query parameter, header or path segment. Nothing was done.
    ///
    /// Correct that field and send the request again. The server has not stored the idempotency key, so you
    /// can reuse it.
    InvalidRequest = "invalid_request", 400, false, "The request is not valid";
    /// The request has no `Authorization: Bearer` header, or its token is unknown, revoked or expired.
    ///
    /// Give the client a token with `--token-file` or `SLOTKEEPER_TOKEN`. An admin creates one with
    /// `slotkeeper tokens create`.
    Unauthenticated = "unauthenticated", 401, false, "The request has no valid token";
    /// The token's role does not include the route, the queue or the name belongs to another tenant, or a
    /// worker named another worker. A development cluster that runs commands also refuses every Unix user but
    /// its own.
    ///
    /// `slotkeeper tokens whoami` shows what the token may do. A tenant names its queue with `--queue`.
    /// Otherwise use a token with another role.
    Forbidden = "forbidden", 403, false, "The token does not allow this";
    /// A write carried `Sec-Fetch-Site: cross-site` or another host's `Origin`, or a server on loopback
    /// without tokens got a foreign `Host`. This guards against request forgery and DNS rebinding.
    ///
    /// Send writes from a program, or from a page of this host. A reverse proxy must pass `Host` on
    /// unchanged. Reach an open server as `localhost` or `127.0.0.1`. To serve it under another name, turn
    /// tokens on, or give that name in `--advertise-api-addr`.
    CrossSiteRequest = "cross_site_request", 403, false, "The request comes from another web site";
    /// No route matches the path, or the path names a schedule, a batch or a single sign-on that does not
    /// exist. `detail` says which.
    ///
    /// Look up this release's paths in `/openapi.json`, or list the objects, for example with `slotkeeper
    /// schedules list`.
    NotFound = "not_found", 404, false, "There is nothing at this path";
    /// The worker never registered, was deregistered, or was declared lost, which ended its allocations.
    ///
    /// If a heartbeat gets this response, the worker registers again, and stops all work that the answer does
    /// not list. Other clients can check `GET /v1/task-managers`.
    UnknownTaskManager = "unknown_task_manager", 404, false, "The TaskManager is not registered";
    /// The job was never created or was deleted, its lease expired, or its batch ended more than
    /// `job_retention` ago. A finished job takes no writes, but stays readable for `tombstone_retention`.
    /// Below `/v1/flink` and `/flink`, no Flink cluster has this name.
    ///
    /// Create the job with `PUT /v1/jobs/{job_id}`. `slotkeeper flink list` shows the names of Flink
    /// clusters.
    UnknownJob = "unknown_job", 404, false, "The job is not running";
    /// The id is misspelled, or belongs to another job or cluster. For `GET`, the allocation may also have
    /// ended too long ago. Releasing an ended allocation is not an error.
    ///
    /// List the job's allocations with `GET /v1/jobs/{job_id}/allocations`.
    UnknownAllocation = "unknown_allocation", 404, false, "The allocation never existed";
    /// The queue was never created, or was deleted. Only `default` always exists.
    ///
    /// Create it with `PUT /v1/queues/{name}`, or use another queue.
    UnknownQueue = "unknown_queue", 404, false, "The queue does not exist";
    /// The pool was never created, or was deleted.
    ///
    /// Create it with `PUT /v1/pools/{name}`. `GET /v1/pools` lists the pools.
    UnknownPool = "unknown_pool", 404, false, "The pool does not exist";
    /// The record was never written, or it was deleted by itself or with its election.
    ///
    /// List the keys with `GET /v1/elections/{name}/records`. To wait for the record, ask again with `wait`,
    /// and with `after` set to the `slotkeeper-revision` header of this answer.
    UnknownRecord = "unknown_record", 404, false, "The record does not exist";
    /// The token was revoked, it ended with its pool's worker, or the id is mistyped.
    ///
    /// `slotkeeper tokens list` shows the ids.
    UnknownToken = "unknown_token", 404, false, "The token does not exist";
    /// The server was removed or never joined, or the id is mistyped. Node ids are never reused.
    ///
    /// List the members with `GET /v1/cluster`.
    UnknownMember = "unknown_member", 404, false, "The node is not a member of the cluster";
    /// The request used a method that the route lacks, such as `POST` in place of `PUT`.
    ///
    /// Look up the path's methods in `/openapi.json`.
    MethodNotAllowed = "method_not_allowed", 405, false, "The path does not allow this method";
    /// The request's body did not arrive within 5 s. Nothing was done.
    ///
    /// Retry. If the error recurs, check the network between the client and the server.
    RequestTimeout = "request_timeout", 408, true, "The request did not arrive in time";
    /// The worker has registered again, with a new `session_id` or after it was lost. The allocations of the
    /// request's `epoch` were released.
    ///
    /// Stop the work in all slots. A process that should keep running registers again, and uses the new
    /// `epoch`.
    StaleEpoch = "stale_epoch", 409, false, "The registration has been replaced";
    /// The declaration's `version` is lower than the current one. Versions only increase, so that a delayed
    /// declaration cannot undo a newer one. They continue when a finished job is put again within
    /// `tombstone_retention`.
    ///
    /// Read `GET /v1/jobs/{job_id}/requirements`, or `requirements_version` in the response to `PUT
    /// /v1/jobs/{job_id}`. If the job needs something else, declare it with a higher version.
    StaleVersion = "stale_version", 409, false, "A newer declaration exists";
    /// The current declaration has this `version` but different requirements. Two writers are competing, or a
    /// writer has lost its last version.
    ///
    /// Declare the requirements again with a higher version.
    VersionReused = "version_reused", 409, false, "The version was used for other requirements";
    /// A job has either one batch or declared requirements, and its status and results keep its id in use
    /// until the job is deleted. Nothing was changed.
    ///
    /// Choose another job id. Or fetch the results, run `slotkeeper jobs delete JOB`, and submit again.
    BatchConflict = "batch_conflict", 409, false, "The job has another batch or requirements";
    /// Another job master has taken over the job, so the request's `job_master_id` is not the current one.
    ///
    /// Stop acting for the job. A new job master must first put the job with its own `job_master_id`.
    StaleJobMaster = "stale_job_master", 409, false, "The job has another job master";
    /// The lease of the request's `term` ran out, its holder resigned, its allocation ended, or the election
    /// was deleted. The record was not changed.
    ///
    /// Stop acting as the holder. Campaign again, and read the records again after winning, because another
    /// holder may have changed them.
    StaleTerm = "stale_term", 409, false, "The term does not hold the election";
    /// The record was written or deleted after the caller read it, so it does not have `if_version`. Version
    /// 0 stands for an absent record.
    ///
    /// Read the record and decide again. Retry a write whose outcome is unknown with the same
    /// `Idempotency-Key`, or the retry can conflict with its own first try.
    VersionMismatch = "version_mismatch", 409, false, "The record has another version";
    /// A campaign named an `allocation_id` that has ended. A lease that is bound to an allocation ends with
    /// it.
    ///
    /// Stop acting as the holder. Resign the last term, so that another candidate need not wait for the lease
    /// to run out. `GET /v1/allocations/{id}` says why the allocation ended.
    AllocationEnded = "allocation_ended", 409, false, "The allocation has ended";
    /// A session registered again after a newer one had replaced it, so two agents run with one id, for
    /// example on a cloned machine. The newer session keeps the id, and the refused agent runs no work. Give
    /// each agent its own `--id`.
    ///
    /// If `detail` names `keep_for`, an earlier session may still run kept work, and the new agent lacks its
    /// work directory. Start the agent with the earlier `work_dir`, or let it retry until 5/4 of `keep_for`
    /// have passed. If the work has surely stopped, `slotkeeper workers remove ID` ends the wait.
    TaskManagerIdInUse = "task_manager_id_in_use", 409, false, "Another running agent has this id";
    /// A job that holds slots cannot move to another queue, because its slots would bypass that queue's
    /// checks.
    ///
    /// Release the job's slots, move the job, and request slots again.
    JobHoldsSlots = "job_holds_slots", 409, false, "The job holds slots";
    /// The request could not be satisfied before its `wait` ended, and nothing was granted. `detail` gives
    /// the amounts that are short. `reasons` counts the examined workers by cause:
    ///
    /// - `no_free_slot`: all slots are taken.
    /// - `not_enough_free`: too little of a resource is free.
    /// - `too_small`: the slot would not fit even on the empty worker.
    /// - `queue_maximum`: the grant would exceed a limit of the queue or of one of its ancestors.
    /// - `not_enough_in_all`: the worker has capacity, but the cluster has too little for the whole request.
    /// - `recent_start_failures`: work of this job, or of several others, recently failed to start there. The
    ///   back-off grows from 1 s to 5 min.
    /// - `unhealthy`: the worker has missed heartbeats, or is held back after repeated losses or restarts.
    /// - `kept_for_queues`: the worker, its pool or the launcher is dedicated to other queues.
    /// - `no_launcher`: the worker does not have the launcher that `launch` names.
    /// - `exclusive`: another job has the worker to itself, or the request is `exclusive` and the worker is
    ///   in use.
    /// - `reserved`: the capacity is kept for demand that is ahead in the order.
    /// - Other reasons name a constraint, a spread limit, a stopped queue, or a worker that is lost or
    ///   accepts no new slots.
    ///
    /// Request less, relax the constraints, add workers or raise the queue's maximum. `POST /v1/plan` shows
    /// what would be decided. Use a new idempotency key, because the old one replays this refusal.
    ///
    /// Set `wait` instead of polling, because a waiting request is served in order. After ten refusals in 100
    /// ms, the leader delays a queue's further refusals to the end of that interval.
    InsufficientResources = "insufficient_resources", 409, false, "There are not enough slots";
    /// The queue has running jobs or child queues, and was not deleted.
    ///
    /// Delete them, or move them to another queue. To stop new grants meanwhile, set the queue's `state` to
    /// `stopped`.
    QueueInUse = "queue_in_use", 409, false, "The queue still has jobs";
    /// The queue already uses more than the new `maximum`, and the server does not choose which jobs must
    /// give up slots.
    ///
    /// Release slots first, or choose a higher maximum. With `?force=true` the maximum is lowered anyway:
    /// existing slots stay, and new grants wait until the usage is below it.
    QueueAboveMaximum = "queue_above_maximum", 409, false, "The queue holds more than this maximum";
    /// The queue `default` cannot be deleted, because jobs that name no queue use it.
    ///
    /// To restrict it, set a `maximum`, or set its `state` to `stopped`.
    QueueProtected = "queue_protected", 409, false, "The queue cannot be deleted";
    /// The bootstrap works only on a cluster that has never had a token, and whose leader has no
    /// `--admin-token-file`.
    ///
    /// Use the admin token. If it is lost, start the servers with a new one in `--admin-token-file`.
    AlreadyBootstrapped = "already_bootstrapped", 409, false, "The first admin token exists already";
    /// A limit of the cluster, a tenant's share of such a limit, or a queue's `pending_max` is reached.
    /// `detail` names it. Lost workers count until `tombstone_retention` has passed.
    ///
    /// Follow the remedy in `detail`. For `pending_max`, ask for fewer slots, try again later, or raise it.
    LimitReached = "limit_reached", 409, false, "A limit of the cluster is reached";
    /// Another change is in progress, the server lags, is unreachable or is the last voter, or the remaining
    /// reachable voters would not form a quorum.
    ///
    /// Resolve the cause in `detail`, check `GET /v1/cluster`, and retry.
    MembershipConflict = "membership_conflict", 409, true, "The membership change is not possible now";
    /// The named member still answers, or it is not a voter and no voter is missing. A live member is never
    /// replaced, so a wrong id does no harm.
    ///
    /// Find the lost member's id in `GET /v1/cluster`. To replace a live member, stop it first.
    PlaceTaken = "place_taken", 409, false, "The member cannot be replaced";
    /// The request needs a higher feature level. An upgraded cluster keeps writing the formats of the earlier
    /// release, so that you can roll it back.
    ///
    /// Upgrade every server, and then run `slotkeeper finalize-upgrade`. After that there is no rollback.
    UpgradeNotFinalized = "upgrade_not_finalized", 409, false, "The upgrade of the cluster is not finalized";
    /// Every member, learners too, must confirm that it supports the new feature level, because an older one
    /// could no longer read the log.
    ///
    /// Upgrade or start the members that `detail` names, or remove those that are gone with `slotkeeper
    /// members remove`. Then try again.
    UpgradeBlocked = "upgrade_blocked", 409, false, "A member is not upgraded or does not answer";
    /// A server keeps a bounded number of recent events. After a restart, or after it received a snapshot,
    /// its history begins at that snapshot.
    ///
    /// Ask another server, whose history may be longer. Otherwise read the current state again, and start a
    /// new stream after the `slotkeeper-revision` of that read.
    RevisionCompacted = "revision_compacted", 410, false, "This replica no longer has the requested events";
    /// The path does not exist, leads out of the working directory, or is closed to the work's user. Or the
    /// file changed during the copy, or no process has started.
    ///
    /// Check the path, which starts at the working directory. Copy a file that changes after its process has
    /// ended.
    FileUnavailable = "file_unavailable", 404, false, "The file cannot be read";
    /// What the store does not have is only on the machine that ran the work. Its agent is down or cut off,
    /// or a pool has stopped the worker.
    ///
    /// Start the agent with the same `id` and `work_dir`, and try again. For results that must outlive a
    /// machine, use `--result` and a store.
    AgentUnreachable = "agent_unreachable", 409, true, "The agent that has the files does not answer";
    /// The job has no running process, or it has several and the request names none. Or its launcher has
    /// neither `exec = true` nor `any_command`. For `flink ui`, no JobManager leads, or its agent cannot
    /// connect to its REST port. Nothing has run.
    ///
    /// Wait until `slotkeeper jobs tasks JOB` shows the task as running, and name it with `--task`. If the
    /// task may still start, the problem is `retryable`, and `exec` repeats the request for up to
    /// `--timeout`. The machine's owner can add `exec = true`.
    StreamRefused = "stream_refused", 409, false, "The slot cannot be entered";
    /// The job was deleted, `store_retention` has passed, or the agent reached `ended_kept_size`,
    /// `ended_kept` or `min_free_disk`.
    ///
    /// Copy results before you delete their job. Name them with `--result`, so that the store keeps them.
    /// Without a store, raise the agent's limits.
    OutputRemoved = "output_removed", 410, false, "The output is no longer kept";
    /// The request needs a store, and the option `store` has switched it off, or the cluster has never had
    /// one. Or `backup --with-store` found a store that is not replicated.
    ///
    /// Restart the servers one at a time with `--store replicated`. Back up a shared folder or a bucket with
    /// its own tools.
    NoStore = "no_store", 409, false, "The cluster has no store";
    /// A call to the store failed, or took longer than 10 s. No majority of the servers can use its copies,
    /// the store is moving, or the leader's option `store` names another store. A shared folder may be
    /// unmounted or full, and an S3 server may be down or refuse the credentials. If a file of the history is
    /// missing or damaged, `retryable` is false.
    ///
    /// Fix the cause in `detail`, and try again. Tasks go on meanwhile, and their results wait on their
    /// machines.
    StoreUnavailable = "store_unavailable", 409, true, "The store cannot be used now";
    /// The OpenID Connect provider is down, the servers cannot reach it or do not trust its certificate, or
    /// the issuer in `slotkeeper sso get` is wrong.
    ///
    /// Try again later, or ask the operator to fix the cause in `detail`. Existing logins and invitations do
    /// not need the provider, and keep working.
    IdentityProviderUnavailable = "identity_provider_unavailable", 409, true, "The identity provider cannot be used now";
    /// The request's body exceeds its limit, which is 1 MiB for most routes, and 4 MiB for an upload to the
    /// store. Nothing was done.
    ///
    /// Split the release or confirmation into several requests.
    BodyTooLarge = "body_too_large", 413, false, "The request is too large";
    /// The key was already used with a different method, path or body. Nothing was done.
    ///
    /// Use a new key for each write. Retry a write with the same key and the same bytes.
    IdempotencyKeyReused = "idempotency_key_reused", 422, false, "The idempotency key was used for another request";
    /// The key has the form `slotkeeper-seq:NAME:NUMBER`, and the cluster has answered a higher number of
    /// that name. It refuses lower numbers, so that a delayed duplicate never takes effect twice. This try
    /// did nothing, but an earlier one may have taken effect.
    ///
    /// Read the state to learn the outcome. Use the next number only when you no longer need the last
    /// response. Give each concurrent write its own sequence, with a random name.
    IdempotencyKeySuperseded = "idempotency_key_superseded", 422, false, "A later key of the sequence has been used";
    /// Requests arrive faster than the leader can answer them, or a tenant has reached its share of a limit.
    /// The request had no effect. The leader sheds releases, deletions, registrations and heartbeats only
    /// when their queue is full.
    ///
    /// Wait for `Retry-After`, and retry with the same idempotency key. If the error persists, request
    /// several slots at once, and check `slotkeeper_http_turned_away_total`, `slotkeeper_round_queue_length`
    /// and the disk sync time in `/metrics`.
    Overloaded = "overloaded", 429, true, "The server is overloaded";
    /// The token has used up its `rate_limit` on this server. Nothing was done.
    ///
    /// Wait for `retry_after_ms` and send the request again, or use a token with a higher limit.
    RateLimited = "rate_limited", 429, true, "The token has sent too many requests";
    /// The table has `idempotency_keys_max` keys, or a tenant has reached its share of them. A key is kept
    /// for 5/4 of `idempotency_retention`, and a long response counts as several keys. Releases, deletions,
    /// writes without a key and retries of a known key still work.
    ///
    /// Wait for `Retry-After`, or raise the limit with `slotkeeper settings set
    /// idempotency_keys_max=4000000`. A client can omit the key from requests that are safe to repeat. A busy
    /// client should number its keys as `slotkeeper-seq:NAME:NUMBER`, which takes one entry for each name.
    IdempotencyTableFull = "idempotency_table_full", 429, true, "The table of idempotency keys is full";
    /// The request's handler panicked or produced an impossible result, which is a bug. The server keeps
    /// running.
    ///
    /// Report the bug with the log of the server that the header `slotkeeper-node` names. A write may have
    /// taken effect, so retry with the same idempotency key.
    InternalError = "internal_error", 500, false, "The server failed";
    /// An election is in progress, a majority of the voters is down, or this server is cut off from the
    /// others. Nothing was done.
    ///
    /// Wait for `Retry-After`, and retry on any server. If the error persists, check `GET /readyz` and `GET
    /// /v1/cluster?consistency=stale` on every server. At `/flink/NAME/`, `detail` may say that no JobManager
    /// leads, and `slotkeeper flink get NAME` then shows the cause.
    NoLeader = "no_leader", 503, true, "The cluster has no leader";
    /// The leader changed while the request waited for capacity, or before it was written to the log. Waiting
    /// requests exist only in the leader's memory.
    ///
    /// Retry on any server with the same idempotency key.
    LeadershipLost = "leadership_lost", 503, true, "The leader changed before the request was decided";
    /// The leader has less free disk space than `--free-space-floor`, and refuses new writes. Releases,
    /// deletions and reads still work. The leader hands over to a voter with space, so this error lasts only
    /// if no voter has any.
    ///
    /// Wait for `Retry-After`, and retry with the same idempotency key. If the error persists, free space on
    /// at least one voter.
    DiskFull = "disk_full", 503, true, "The disk of the leader is full";
    /// The server has received a request to stop, such as SIGTERM. Nothing was done.
    ///
    /// Retry on another server.
    ShuttingDown = "shutting_down", 503, true, "This node is shutting down";
    /// The request was written to the log or forwarded, and then the leader changed or did not answer. The
    /// request may have taken effect, may do so later, or may never.
    ///
    /// Retry the identical request with the same idempotency key. If it took effect, the first response
    /// returns with `slotkeeper-replayed: true`. Without a key, read the state first. Requests under
    /// `/v1/cluster` take no key, so check `GET /v1/cluster`, and set `to` when you transfer leadership.
    OutcomeUnknown = "outcome_unknown", 504, true, "The outcome of the request is unknown";
    /// The server did not reach `min_revision` within 10 s. It lags or is cut off from the leader, or the
    /// revision does not exist yet.
    ///
    /// Retry, use another server, or read with `consistency=linearizable`.
    RevisionTimeout = "revision_timeout", 504, true, "This replica has not reached the revision";
}
