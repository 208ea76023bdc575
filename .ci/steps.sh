# shellcheck shell=bash
#
# The steps of all CI tiers: step NAME is the function step_NAME. Sourced by .ci/driver.sh; the counts come from the tier.

# The simulations of .ci/long, each with its number of seeds.
declare -A SIMULATIONS=(
  [jobs_and_task_managers_get_what_they_were_told_whoever_leads]=500
  [brief_faults_are_invisible_to_clients]=4500
  [nothing_acknowledged_is_lost_and_all_is_well_after_the_last_fault]=500
  [an_unfit_leader_hands_over_and_a_fit_one_stays]=120
  [the_replicated_store_keeps_every_acknowledged_object]=200
  [no_scheduled_run_is_repeated_and_none_comes_in_a_burst]=200
)

# The program of the release's binary archive. No step compiles another release build.
RELEASE_BIN="$BUILT/ci/release/slotkeeper"

# For the suites whose tests take minutes, so that a step that times out shows where it was.
STEP_BY_STEP=(--capture=no --verbose --durations=0)

# Runs a test command with the seed and the counts of this tier.
seeded() { env SLOTKEEPER_FIRST_SEED="$CI_SEED" ${COUNTS[@]+"${COUNTS[@]}"} "$@"; }

# Runs a test command with Slotkeeper optimised. It has a target folder of its own, or it would replace the programs of the other steps.
optimised() { TEST_OPT_LEVEL=1 CARGO_TARGET_DIR="$BUILT/optimised" "$@"; }

# Runs some of the linters, by the names of their tests.
lint() { tests/run system/lint "$1"; }

on_release() { SLOTKEEPER_BIN=$RELEASE_BIN "$@"; }

step_tools() {
  install_missing git:git shellcheck:shellcheck curl:curl jq:jq ping:iputils-ping ip:iproute2 nft:nftables strace:strace \
    mkfs.ext4:e2fsprogs mount:mount nsenter:util-linux unshare:util-linux faketime:faketime g++:g++ readelf:binutils \
    javac:default-jdk-headless checkstyle:checkstyle pip3:python3-pip
  if ! cargo fmt --version || ! cargo clippy --version; then rustup component add rustfmt clippy; fi
}

step_build-tests() {
  cargo build --locked --config .cargo/checked.toml
  tests/run --locked --no-run --message-format json-render-diagnostics |
    jq --slurp --exit-status 'any(.target.kind == ["lib"] and .target.name == "slotkeeper" and (.profile.test | not) and .fresh)' >/dev/null ||
    { say "the tests do not build, or cargo test has compiled the library of cargo build again"; return 1; }
}

# The test command of the README.
step_cargo-test() { seeded cargo test --locked --config .cargo/checked.toml --no-fail-fast; }

# All integration tests of `cargo test`, without the simulations.
step_large-counts() {
  local name arguments=()
  # Some tests run these examples, and `cargo test --test NAME` does not build them.
  optimised cargo build --locked --config .cargo/checked.toml --config profile.dev.opt-level=1 --example client --example keep_together

  for name in $(cargo metadata --locked --no-deps --format-version 1 | jq -r '.packages[].targets[] | select(.kind == ["test"] and .test).name'); do
    arguments+=(--test "$name")
  done
  arguments+=(--no-fail-fast --)
  for name in "${!SIMULATIONS[@]}"; do arguments+=("--skip=$name"); done
  optimised seeded tests/run --locked "${arguments[@]}"
}

step_drills() { seeded tests/run --locked --test drills -- ${DRILLS[@]+"${DRILLS[@]}"}; }

step_privileged() { seeded tests/run privileged --locked; }

# One after the other, because each uses all processors.
step_simulation() {
  local name
  for name in "${!SIMULATIONS[@]}"; do
    grep -q "^fn $name()" tests/simulation/main.rs || { say "there is no simulation $name"; return 1; }
    optimised seeded SLOTKEEPER_SEEDS="${SIMULATIONS[$name]}" tests/run --locked --test simulation -- --exact "$name"
  done
}

step_format() {
  cargo fmt --check --all
  cargo fmt --check --manifest-path chaos/fuzz/Cargo.toml
  cargo fmt --check --manifest-path benches/lab/Cargo.toml
}

step_lint() {
  cargo clippy --locked --workspace --all-targets -- -D warnings
  # `--all-targets` leaves out a test with `test = false`.
  cargo clippy --locked --test drills --test privileged --test real-providers -- -D warnings
}

# The fuzz targets are a workspace of their own, and call code that only they compile. So this checks every crate again.
step_lint-fuzz() {
  CARGO_TARGET_DIR="$BUILT" RUSTC_WRAPPER="$PWD/chaos/lib/rustc-with-coverage" \
    cargo check --locked --manifest-path chaos/fuzz/Cargo.toml --examples
}

# The program without debug assertions, as users build it, and the laboratory, which is a workspace of its own.
step_lint-more() {
  cargo clippy --locked --bins --config profile.dev.debug-assertions=false \
    --config 'profile.dev.package."*".debug-assertions=true' -- -D warnings
  export CARGO_TARGET_DIR="$BUILT/lab"
  cargo clippy --locked --all-targets --manifest-path benches/lab/Cargo.toml -- -D warnings
  cargo test --quiet --locked --manifest-path benches/lab/Cargo.toml
}

step_documentation() { RUSTDOCFLAGS="-D warnings" cargo doc --locked --no-deps; }

# conda-forge has a binary. Otherwise it is compiled unoptimised, because it runs for only a second.
install_cargo_deny() {
  local tools="$BUILT/tools/cargo-deny"
  command -v cargo-deny >/dev/null && return
  if command -v micromamba >/dev/null && micromamba create --yes --quiet --prefix "$tools" --channel conda-forge cargo-deny; then
    PATH="$tools/bin:$PATH"
  else
    CARGO_PROFILE_DEV_DEBUG=0 cargo install --locked --debug cargo-deny
  fi
}

# The advisories need a copy of the RustSec database, which cargo-deny keeps below Cargo's home. The full tier fetches a missing one.
step_dependencies() {
  local databases="${CARGO_HOME:-$HOME/.cargo}/advisory-dbs"
  install_cargo_deny
  cargo deny --version
  cargo deny --locked check --hide-inclusion-graph bans licenses sources
  if compgen -G "$databases/advisory-db-*/crates" >/dev/null || { [ "$TIER" = full ] && cargo deny fetch db; }; then
    cargo deny --offline --locked check --hide-inclusion-graph advisories
  else
    not_done ADVISORIES "no copy of the RustSec database on this machine"
  fi
}

# Lints every bash script, and tests the driver. The files that the tiers source are checked with them.
step_scripts() {
  local scripts
  mapfile -t scripts < <(grep -rlE --exclude-dir=target '^(#!/usr/bin/env bash|# shellcheck shell=bash)' benches chaos deploy docker tests)
  shellcheck --external-sources "${scripts[@]}"
  shellcheck deploy/debian/{postinst,prerm,postrm} chaos/everything/task.sh examples/training/*.sh
  shellcheck --external-sources --check-sourced .ci/run .ci/full .ci/long .ci/test-driver
  .ci/test-driver
}

step_workflows() {
  if ! command -v micromamba >/dev/null; then
    not_done WORKFLOWS "actionlint is installed with micromamba, which is missing; the workflows were not checked"
    return
  fi
  lint workflows
}

step_manual() {
  if ! command -v micromamba >/dev/null; then
    not_done MANUAL "mdBook is installed with micromamba, which is missing; the book was not built"
    return
  fi
  tests/run release/manual
}

step_lint-flink() { lint flink; }

step_lint-yarn() { lint yarn; }

step_lint-webhook() { lint webhook; }

step_lint-clients() { lint clients; }

# `cargo install --git` reads every manifest in the repository and refuses if more than one package has a binary.
step_package() {
  local binaries
  binaries=$(find . -name target -prune -o -name Cargo.toml -print0 |
    xargs -0 -n 1 cargo metadata --no-deps --format-version 1 --manifest-path |
    jq -r '.packages[].targets[] | select(.kind == ["bin"]).src_path' | sort -u)
  [ "$binaries" -ef src/main.rs ] || { say "the only binary must be slotkeeper; make the others examples: $binaries"; return 1; }
  cargo package --locked --workspace --allow-dirty --no-verify
}

# Each package must build alone, from its own files and with only the features that it asks for.
step_verify-packages() { cargo package --locked --workspace --allow-dirty --config profile.dev.debug=false; }

step_build-release() {
  install_missing dpkg-shlibdeps:dpkg-dev
  deploy/release
  mkdir -p "${RELEASE_BIN%/*}"
  tar -xf "$BUILT"/dist/slotkeeper-*-linux.tar.gz --strip-components 1 -C "${RELEASE_BIN%/*}"
}

# Installs files of the release, and runs a batch job with each.
step_install() { tests/run release/install "$INSTALL_TESTS"; }

step_metrics() { tests/run release/deploy test_metrics; }

# The alert rules, the Grafana dashboard, the systemd units, the AppArmor profile and the Helm chart, without Kubernetes.
step_deploy() {
  tests/run release/deploy 'test_files or test_monitoring'
  if ! command -v micromamba >/dev/null; then
    not_done CONTAINERS "Helm is installed with micromamba, which is missing; the chart was not linted"
    return
  fi
  tests/run release/deploy test_chart
}

# The shares that no test fills. It asserts no time.
step_shares() { on_release benches/tenants --seconds 1 records elections; }

step_ageing() { on_release benches/ageing --jobs 20000 --history-memory 4MiB; }

step_host() { on_release tests/run release/host "$HOST_TESTS" "${STEP_BY_STEP[@]}"; }

step_dashboard() {
  lint dashboard
  tests/run system/ui "${DASHBOARD_TESTS[@]}"
}

step_python() {
  lint python
  tests/run system/python
}

step_clients() { tests/run system/clients 'not schemathesis'; }

step_schemathesis() { seeded tests/run system/clients schemathesis; }

# Every reading route and a task, as people who must not find what an owner has planted. Then the quick tests
# of results, short tasks and the guide to services.
step_privacy() {
  if [ "$(id -u)" != 0 ] || ! chaos/doctor --need netns; then
    not_done PRIVACY "the test of privacy needs root and network namespaces"
    return
  fi
  tests/run system/cluster 'privacy or whole_results or (short_tasks and not release_0_7) or (service_guide and not default_pace)'
}

# One fault on real processes in network namespaces.
step_partition() {
  if [ "$(id -u)" != 0 ] || ! chaos/doctor --need netns,nft; then
    not_done PARTITION "this machine can not cut networks (see the table above)"
    return
  fi
  chaos/scenario partition-leader --target local --seed "$CI_SEED" "${SCENARIO[@]}"
}

# A leader that is alive but cannot serve, and servers that are all slow.
step_unfit() {
  local name
  for name in blocked-ports blocked-api blocked-peer lost-store wrong-clock shared-fault paused-servers slow-disks slow-links; do
    on_release chaos/scenario "$name" --seed "$CI_SEED" "${SCENARIO[@]}"
  done
}

# Whether there is the source of the program that a cluster is upgraded from.
has_baseline() { tests/system/tool released_commit >/dev/null 2>&1; }

step_build-upgrade() { ! has_baseline || tests/system/tool released_program; }

# Runs tests with the last release's program, by their names.
upgrade_tests() {
  if ! has_baseline; then
    not_done HISTORY "this source has no history back to the last release (git fetch --unshallow)"
    return
  fi
  seeded tests/run release/upgrade "$1" "${STEP_BY_STEP[@]}"
}

# The servers are upgraded under load, and one of them goes back. The second run starts from a cluster that was never finalized.
step_upgrade() { upgrade_tests load; }

# The released CLI and agent against this version.
step_compatibility() { upgrade_tests test_compatibility; }

# Real Flink, downloaded with pip. Each entry of FLINK_RUNS is a version and parts of the names of its tests.
step_flink() {
  local run version names status=0
  for run in "${FLINK_RUNS[@]}"; do
    read -r version names <<<"$run"
    tests/run system/flink --flink="$version" -k "${names// / or }" "${STEP_BY_STEP[@]}" || status=$?
  done
  return "$status"
}

# Flink and plain processes through an outage of all servers, and restarts of all agents.
step_survival() { on_release chaos/survival; }

# From the last release to this tree, under a running Flink job. The test `flink-unfinalized` also builds 0.6.0.
step_flink-upgrade() {
  if [ "$(id -u)" != 0 ]; then
    not_done UPGRADE "the upgrade under Flink has a work user, and so needs root"
    return
  fi
  upgrade_tests "$FLINK_UPGRADE"
}

# All features together under random faults.
step_everything() { on_release chaos/everything/run --seed "$CI_SEED"; }

# Real PyTorch, Lightning and Accelerate as gangs, through preemptions and the death of a rank and of the leader.
step_training() {
  if [ "$(id -u)" != 0 ] || ! command -v micromamba >/dev/null || ! chaos/doctor --need netns; then
    not_done TRAINING "the training needs root, network namespaces and micromamba"
    return
  fi
  chaos/training "${TRAINING_CASES[@]}"
}

# Slurm's commands beside real Slurm, and with real clients.
step_slurm() {
  if [ "$(id -u)" != 0 ] || ! command -v micromamba >/dev/null || ! chaos/doctor --need netns; then
    not_done SLURM "the tests of Slurm's commands need root, network namespaces and micromamba"
    return
  fi
  tests/run system/slurm "${SLURM_TESTS[@]}"
}

# Schedules, notifications and the limits of queues, with a real SMTP server and beside systemd's calendar. The whole suite also has the
# recipes for Dask, Ray, Spark, Optuna and Airflow.
step_teams() {
  if [ "$(id -u)" != 0 ] || ! chaos/doctor --need netns; then
    not_done TEAMS "the tests of schedules and notifications need root and network namespaces"
    return
  fi
  tests/run system/teams ${TEAM_TESTS[@]+"${TEAM_TESTS[@]}"}
}

# Single sign-on with a real Keycloak.
step_sso() {
  if [ "$(id -u)" != 0 ] || ! chaos/doctor --need netns,nft; then
    not_done SSO "the tests of single sign-on need root, network namespaces and nftables"
    return
  fi
  tests/run system/sso
}

# Images and streams on real runtimes, a real registry and real Jupyter; then all tests of the store, also on S3, and of people.
step_images() {
  if [ "$(id -u)" != 0 ] || ! command -v micromamba >/dev/null || ! chaos/doctor --need netns; then
    not_done IMAGES "the tests of images need root, network namespaces and micromamba"
    return
  fi
  tests/run system/containers "${IMAGE_TESTS[@]}" "${STEP_BY_STEP[@]}"
  tests/run system/cluster
}

# Flink with real Kafka, S3, HDFS, Kerberos, Prometheus and images.
step_streaming() {
  if [ "$(id -u)" != 0 ] || ! command -v micromamba >/dev/null || ! chaos/doctor --need netns; then
    not_done STREAMING "the tests of Flink with Kafka need root, network namespaces and micromamba"
    return
  fi
  seeded tests/run system/streaming "${STREAMING_TESTS[@]}" "${STEP_BY_STEP[@]}"
}

# Pools on a real YARN, also with Kerberos.
step_yarn() {
  if [ "$(id -u)" != 0 ] || ! chaos/doctor --need netns; then
    not_done YARN "the tests of YARN need root and network namespaces"
    return
  fi
  tests/run system/yarn "${YARN_TESTS[@]}" "${STEP_BY_STEP[@]}"
}

# with_docker WHAT COMMAND...: uses the machine's engine, or else a private one, beside which the command can download nothing.
with_docker() {
  if timeout 10 docker info >/dev/null 2>&1; then
    "${@:2}"
  elif [ "$(id -u)" = 0 ] && docker/with-engine --install && docker/with-engine chaos/doctor --need docker; then
    docker/with-engine "${@:2}"
  else
    not_done CONTAINERS "no Docker engine answers or starts here, so $1 was not run"
  fi
}

# The providers' contract and real agents, with local processes, the example receiver and a real Docker engine.
step_providers() {
  tests/run system/providers 'process or webhook'

  # The image's content is downloaded while there is a network.
  tests/system/tool busybox
  with_docker "the provider docker" tests/run system/providers docker
}

# Runs a command that starts a real Kubernetes node.
with_kubernetes() {
  if [ "$(id -u)" != 0 ] || [ ! -d /sys/fs/cgroup/memory ] || ! command -v micromamba >/dev/null; then
    not_done KUBERNETES "a Kubernetes node needs root, cgroup v1 and micromamba"
    return
  fi
  "$@"
}

step_kubernetes() { with_kubernetes tests/run system/providers kubernetes; }

step_helm() { with_kubernetes tests/run release/deploy 'test_kubernetes and not ipv6'; }

step_helm-ipv6() { with_kubernetes tests/run release/deploy 'test_kubernetes and ipv6'; }

# Runs tests of Compose, by their names. Each starts a private Docker engine.
compose_tests() {
  if [ "$(id -u)" != 0 ] || ! command -v micromamba >/dev/null || ! chaos/doctor --need netns; then
    not_done CONTAINERS "the tests of Compose need root, network namespaces and micromamba"
    return
  fi
  tests/run release/deploy "$1"
}

# A user's first `docker compose up`, with three versions of Compose.
step_compose-first() { compose_tests test_compose_first; }

step_compose-tls() { compose_tests cluster_with_tls; }

# Random faults with a linearizability check. Three storms have every kind of fault; the seed selects the first.
step_storms() {
  if [ "$(id -u)" != 0 ] || ! chaos/doctor --need netns,nft,tap,tbf,attach,faketime; then
    not_done STORMS "this machine can not make the faults (see the table above)"
    return
  fi
  chaos/linearizability --ci --runs "$STORM_RUNS" --seed "$CI_SEED"
}

# The time to the next acknowledged write after the leader is killed, and after all three servers are. No call may fail in a handover.
step_failover() {
  "$CHAOS_BIN" failover-time --runs "$KILLED_LEADERS" --signal kill --median-within 2s --all-within 4s
  "$CHAOS_BIN" failover-time --runs "$KILLED_CLUSTERS" --signal kill-all --all-within 5s
  "$CHAOS_BIN" hand-over --runs "$HANDOVERS" --clients 8
}

# Callgrind's counts of a release build against benches/instructions.json. Other load would change how work is batched.
step_instructions() {
  install_missing valgrind:valgrind
  on_release benches/instructions
}

step_build-planted() { TEST_OPT_LEVEL=$PLANTED_OPT_LEVEL chaos/planted-bugs --build; }

# The simulations must find known bugs. The seeds are fixed, because not every range of seeds finds every bug.
step_planted() { TEST_OPT_LEVEL=$PLANTED_OPT_LEVEL chaos/planted-bugs "${PLANTED[@]}"; }

step_build-fuzz() { TEST_OPT_LEVEL=1 chaos/fuzz/run --build; }

step_fuzz() { TEST_OPT_LEVEL=1 chaos/fuzz/run --seconds "$FUZZ_SECONDS" --seed "$CI_SEED"; }

# Twice and ten times the capacity, twelve thousand idle and slow connections, a greedy tenant: nothing is lost, broken or unbounded, and a good
# part of the capacity is served all the time.
step_overload() { on_release benches/overload --clients 2000 --seconds 4 --factors 2,10 --turns 1; }

# The image, the cluster and one fault in containers, and a result that outlives the leader.
step_containers() {
  export SLOTKEEPER_BINARY="$SLOTKEEPER_BIN"
  with_docker "the cluster in containers" bash -ec 'trap docker/compose-down EXIT; docker/compose-up; "$@"' bash \
    chaos/scenario kill --target compose --seed "$CI_SEED" "${SCENARIO[@]}"
  compose_tests result_outlives
}
