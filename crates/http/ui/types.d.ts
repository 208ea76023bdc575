// The types that the scripts' JSDoc comments name. Only `tsc` reads this file.

type Props = Record<string, any>;
interface Tree { tag: string; props: Props; children: Child[] }
type Child = Tree | string | number | false | null | undefined | Child[];
/** A title, the cell of a row, and classes. */
type Column<Row> = [string, (row: Row) => Child, string?];

interface Route { section: string; id: string; query: URLSearchParams }

interface View<Data> {
  /** `onPartial` shows what has arrived so far. It returns false once the user has left the view. */
  load(route: Route, onPartial: (data: Data) => boolean): Promise<Data>;
  render(data: Data, route: Route): Child;
  /** Ends what `render` has started. */
  leave?(): void;
  /** The parameters of the address that `load` reads. */
  reloadsOn?: string[];
  /** The least time between two loads. */
  restMs?: number;
  /** The age at which the data is loaded again without an event. */
  pollMs?: number;
  /** Whether each sample redraws it. */
  showsStatus?: boolean;
}

interface Section { name: string; title: string; icon: string; list: View<any>; item?: View<any> }

/** The open view and its data. */
interface Page {
  key: string;
  parameter?: string | null;
  view: View<any>;
  data?: unknown;
  error?: unknown;
  isLoading: boolean;
  isStale: boolean;
  /** Whether the next load skips the rest. */
  isUrgent: boolean;
  loadedAt: number;
  loadMs: number;
  restUntil: number;
}

type Sample = Record<"time" | "changes" | "requests" | "read" | "commit" | "sync", number>;

type Resource = "cores" | "memory" | "gpus";
/** `free` omits the machines that take no work. */
interface Supply { total: number; held: number; free: number; unavailable: number }
type Capacity = Record<Resource, Supply>;

interface Action {
  verb: string;
  /** The text of its buttons, if that is not the verb. */
  label?: string;
  subject: string;
  /** One paragraph, or several. */
  effect: string | (string | null | undefined)[];
  /** The same action for one stage of a run. */
  ofStage?: Action;
  fields?: Tree;
  isDangerous?: boolean;
  run(form: FormData): Promise<void>;
}

/** The members of the API's answers that the dashboard reads. */
declare namespace Api {
  interface Problem { code: string; detail: string; field?: string; retryable?: boolean; retry_after_ms?: number }
  interface Identity { name: string; role: string; user?: string }
  interface Amounts { slots?: number; cpu_cores?: number; task_heap_memory?: number; extended_resources?: Record<string, number> }
  interface Overview {
    task_managers: Record<string, number>;
    slots_total: number;
    slots_allocated: number;
    slots_free: number;
    slots_unavailable: number;
    jobs_active: number;
    jobs_waiting: number;
    jobs_ended: number;
    batches_ended: number;
    batches_failed: number;
    pending_slots: number;
    queues: number;
    revision: number;
    alarms: { code: string; detail: string }[];
  }
  interface Member {
    node_id: number;
    api_addr: string;
    role: string;
    state: string;
    applied_index: number | null;
    lag: number | null;
    release: string | null;
  }
  interface Failover { at: string; previous_leader_id: number; leader_id: number; duration_ms: number }
  interface Cluster { cluster_id: string | null; leader_id: number | null; term: number; feature_level: number; members: Member[]; last_failover?: Failover }
  interface Readiness { ready: boolean; node_id: number; leader_id: number | null }
  interface Event { id: string; kind: string; time: string; job_id?: string; task_manager_id?: string; allocation_id?: string; cause?: string }
  interface Allocation {
    devices?: { kind: string; id: string; share: number }[];
    allocation_id: string;
    job_id: string;
    task_manager_id: string;
    slot_index: number;
    profile: Amounts;
    fencing_token: number;
    state: string;
    requirement?: string;
    launch?: { launcher: string; args?: string[]; env?: Record<string, string> };
    task?: TaskOfProcess;
    revoke_at?: string;
    unreachable?: boolean;
    stopping?: boolean;
  }
  interface Exit { code: number | null; out_of_memory: boolean; stderr_tail?: string }
  interface EndedAllocation {
    allocation_id: string;
    job_id: string;
    task_manager_id: string;
    ended_at: string;
    reason: string;
    cause?: string;
    reason_detail?: string;
    exit?: Exit;
  }
  interface TaskManager {
    devices?: { kind: string; id: string; free: number }[];
    task_manager_id: string;
    epoch: number;
    address: string;
    state: string;
    health: string;
    problem?: string;
    slots_total: number;
    slots_free: number;
    total_profile: Amounts;
    free_profile: Amounts;
    labels: Record<string, string>;
    allocations: Allocation[];
    registered_at: string;
    last_heartbeat_ago_ms?: number;
    drain_deadline?: string;
    lost_since?: string;
    stuck_slots?: { slot_index: number; detail: string }[];
    launchers?: string[];
    enforces_limits?: boolean;
    exclusive_to?: string;
    pool?: string | null;
  }
  interface Machine extends Record<"cpus" | "cpus_free" | "memory_bytes" | "memory_free_bytes" | "gpus" | "gpus_free", number> { state: string }
  interface Job {
    job_id: string;
    name?: string;
    owner?: string;
    owner_only?: boolean;
    job_master_id?: string | null;
    lease_ms?: number | null;
    queue: string;
    priority: number;
    state: string;
    status?: string;
    end_reason?: string;
    slots_allocated: number;
    slots_pending: number;
    used: Amounts;
    created_at: string;
    batch?: Progress;
    is_service?: boolean;
  }
  interface Replicas extends Record<"desired" | "serving" | "outdated", number> {
    job_id: string;
    status: string;
    failure?: string;
    stderr_tail?: string;
    version?: number;
    items: Replica[];
  }
  interface Replica {
    requirement: string;
    allocation_id: string | null;
    task_manager_id: string | null;
    endpoint: string | null;
    version: number | null;
    health: string;
    problem: string | null;
    restarts: number;
    last_end: string | null;
    restarts_at: string | null;
  }
  interface Progress extends Record<"tasks" | "waiting" | "running" | "succeeded" | "failed" | "cancelled", number> {
    status: string;
    waits_for?: string;
    skipped?: boolean;
  }
  interface Dependency { job_id: string; condition: string; state: string; status: string | null }
  interface Batch extends Progress {
    parallel: number;
    retries: number;
    gang: boolean;
    launch: Allocation["launch"];
    submitted_at: string;
    ended_at: string | null;
    expires_at: string | null;
    failures: FailedAttempt[];
    avoided?: { task_manager_id: string; until: string }[];
    unreachable?: { task_manager_id: string; tasks: number; until: string }[];
    attempts_with_left_processes: number;
    attempts_dropped: number;
    array?: string;
    dependencies?: Dependency[];
    blocked_by?: Dependency;
    max_failures?: number;
    results?: string[];
    required_results?: string[];
    requested: Size;
    devices?: Record<string, number>;
    table_format?: string;
    input_from?: string[];
    never_fits?: { job_id: string; detail: string };
    begin?: string;
    notify?: string[];
    env_files?: Record<string, unknown>;
    run?: RunOfBatch | null;
  }
  interface RunOfBatch { id: string; stage: string | null; schedule: string | null }
  interface Size { cpu_millis: number; memory_bytes: number; max_duration?: string }
  interface Row { line: number; text?: string }
  interface Spread { median: number; max: number; tasks: number }
  interface BatchUsage extends Partial<Record<"cpu_ms" | "cpu_millis" | "memory_peak_bytes" | "duration_ms", Spread>> {
    tasks: number;
    granted?: Size;
    out_of_memory: number;
    timed_out: number;
  }
  interface Attempt {
    task: number;
    attempt: number;
    allocation_id: string;
    task_manager_id: string;
    outcome: string;
    started_at: string;
    ended_at: string | null;
    cause: string | null;
    exit_code: number | null;
    signal: number | null;
    out_of_memory: boolean;
    memory_peak_bytes: number | null;
    left_processes: boolean;
    pulling?: boolean;
    setting_up?: boolean;
    granted?: Size;
  }
  interface FailedAttempt {
    task: number;
    attempt: number;
    allocation_id: string;
    task_manager_id: string;
    cause: string;
    detail: string | null;
    exit: Exit | null;
    row?: Row;
    interrupted: boolean;
    ended_at: string;
  }
  interface Task { index: number; status: string; attempt: number | null; cause: string | null; last_attempt?: Attempt; ended?: boolean; row?: Row }
  interface TaskOfProcess { index: number; attempt: number; batch: boolean }
  interface Process {
    allocation_id: string;
    task_manager_id: string;
    task?: TaskOfProcess;
    running?: boolean;
    removed?: boolean;
    work_removed?: boolean;
    output_lost?: boolean;
    store_pending?: boolean;
    result_problem?: string;
  }
  interface Processes { items: Process[]; next_after?: number; unreachable: string[]; may_start: boolean; store_unreachable?: boolean }
  interface FileEntry { name: string; kind: string; size: number }
  interface FileListing { file: FileEntry; items: FileEntry[]; next_cursor?: string; only_results?: boolean }
  type LogStream = "stdout" | "stderr" | "setup";
  interface LogPiece {
    data: string;
    offset: number;
    next_offset: number;
    size: number;
    ended: boolean;
    removed_bytes?: number;
    lost?: { bytes: number; first_offset: number };
    file_missing?: boolean;
    other_stream_has_output?: boolean;
    unsynced?: boolean;
    of_service?: boolean;
  }
  interface SlotSize { cpu_cores: number; memory_bytes: number }
  interface UsageGroup { requirement: string | null; slots: number; granted: SlotSize; mean: SlotSize; highest: SlotSize; hint: SlotSize | null }
  interface Usage { since: string; until: string; by: string; is_complete: boolean; rows: UsageRow[] }
  interface UsageRow extends Record<"slot_hours" | "core_hours" | "gpu_hours" | "waits", number> {
    key: string;
    wait_mean_s: number | null;
    wait_max_s: number | null;
    cpu_used_share: number | null;
  }
  interface Constraint { label?: string; op?: string; values?: string[]; spread_by?: string; max_per?: number; task_manager?: string }
  interface Requirement {
    name: string;
    launch?: Allocation["launch"];
    profile: Amounts | null;
    devices?: Record<string, number>;
    constraints?: Constraint[];
    min: number;
    desired: number;
    granted: number;
    pending: number;
  }
  interface MissingSlots {
    requirement: string | null;
    slots: number;
    cause: string;
    detail: string;
    position: number;
    reasons: { reason: string; task_managers: number }[];
  }
  interface Explanation { missing: number; causes: MissingSlots[] }
  interface ExpectedStart { start_at: string | null; basis: string | null; in_the_way: string[] }
  interface Queue {
    name: string;
    parent: string | null;
    state: string;
    weight: number;
    used: Amounts;
    guaranteed: Amounts;
    maximum: Amounts;
    pending: number;
    jobs_active: number;
    borrowing_limit?: Amounts | null;
    lending_limit?: Amounts | null;
    running_jobs_max?: number | null;
    pending_max?: number | null;
    priority_max?: number | null;
    effective_limits?: QueueLimits;
  }
  interface QueueLimits { time_default?: string; time_max?: string; memory_per_core_default?: string; owner_maximum?: Amounts; tasks_only?: boolean }
  interface Schedule {
    name: string;
    every: string;
    zone: string | null;
    queue: string;
    owner: string | null;
    owner_only?: boolean;
    paused: string | null;
    next_run_at: string | null;
    cannot_start?: string;
    launch: Allocation["launch"] | null;
    requested: Size | null;
    tasks: number;
    notify: string[];
    env_files?: Record<string, unknown>;
    stages?: ScheduledJob[];
    created_at: string;
    run_count: number;
    runs: ScheduledRun[];
    skip_count: number;
    skipped: SkippedRun[];
  }
  interface ScheduledJob extends Pick<Schedule, "queue" | "launch" | "requested" | "tasks" | "notify" | "env_files"> { stage: string; waits_for?: Awaited[] }
  interface ScheduledRun { at: string; job_id: string; status: string | null; stages?: PipelineStage[] }
  interface Pipeline { pipeline_id: string; status: string | null; schedule?: string | null; stages: PipelineStage[] }
  interface PipelineStage extends Partial<Record<"tasks" | "succeeded" | "failed", number | null>> {
    stage: string;
    job_id: string;
    status: string | null;
    waits_for?: Awaited[];
  }
  interface Awaited { stage: string; condition: string }
  interface SkippedRun { at: string; reason: string }
  interface Pool {
    name: string;
    provider: string;
    template: { slots: number; total_profile: Amounts | null; labels: Record<string, string> };
    min: number;
    max: number;
    spare: number;
    idle_timeout: string;
    cost_per_hour: number;
    thresholds: object | null;
    workers: Record<string, number>;
    last_failure: { at: string; cause: string } | null;
    retry_at: string | null;
    deleting: boolean;
    paused?: boolean;
  }
  interface FlinkStatus {
    name: string;
    state: string;
    result: string | null;
    mode: string | null;
    flink_version: string | null;
    web_ui: string | null;
    web_ui_needs_key: boolean;
    jobs: FlinkJob[];
    error: string | null;
    restore: { path: string } | null;
    application: FlinkApplication | null;
  }
  interface FlinkJob {
    id: string;
    name: string;
    state: string;
    error: string | null;
    first_error: string | null;
    restarts: number;
    parallelism: number | null;
    last_error: string | null;
    last_error_at: number | null;
    checkpoint_at: number | null;
  }
  interface FlinkApplication {
    problem?: string | null;
    lost_commit?: { at: number; sink: string } | null;
    phase: string;
    version: number;
    stable_version: number;
    error: string | null;
    warning: string | null;
    restart_at: number | null;
    history: FlinkVersion[];
    savepoints: FlinkSavepoint[];
    scaling: { status: string; decisions: FlinkDecision[] } | null;
  }
  interface FlinkVersion { number: number; at: number; change: string; outcome: string; from: string | null; rollback_from: string | null; error: string | null }
  interface FlinkSavepoint { kind: string; version: number; at: number; path: string | null; error: string | null }
  interface FlinkDecision { at: number; applied: boolean; reason: string; vertices: { name: string; from: number; to: number; reason: string }[] }
  interface Worker { worker_id: string; pool: string; state: string; task_manager_id: string | null; cause: string | null; requested_at: string }
}
