# shellcheck shell=bash
#
# What each step depends on. Sourced by .ci/driver.sh, which keeps a recorded pass until one of the step's inputs changes.
# When a test begins to read another folder or a page of the manual, add it here.

# All that the program is compiled from. The crates link to the last two.
PRODUCT='Cargo.toml Cargo.lock .cargo src crates flink'
# The sources of the two programs of `build-tests`. A step that runs a test program has Cargo bring that up to date.
PROGRAMS="$PRODUCT tests/kit chaos/*.rs"
# What the scripted suites share. They also import each other's modules.
SUITES="$PROGRAMS clients examples tests/run tests/pyproject.toml tests/conftest.py tests/system/tool tests/system/harness"
SUITES+=" tests/system/python tests/services/providers tests/system/providers tests/system/counterparts tests/system/flink tests/system/containers tests/system/cluster"
# What the suites of tests/release share.
RELEASE_SUITES="$SUITES tests/release/commands.py tests/release/conftest.py"

# Prints the inputs of step $1 as git's pathspecs. A step that is not listed depends on the whole tree.
inputs_of() {
  printf '.ci chaos/lib '
  case $1 in
    tools) ;;
    build-tests | failover) echo "$PROGRAMS" ;;
    lint | lint-fuzz | lint-more | documentation) echo "$PRODUCT *.rs *.toml *.lock" ;;
    simulation | build-planted | planted) echo "$PRODUCT tests/*.rs tests/kit tests/run chaos/planted chaos/planted-bugs" ;;
    build-fuzz | fuzz) echo "$PRODUCT chaos/fuzz" ;;
    privileged) echo "$PROGRAMS tests docs" ;;
    partition | unfit | storms) echo "$PROGRAMS chaos" ;;
    build-upgrade | upgrade | flink-upgrade | compatibility) echo "$RELEASE_SUITES tests/release/upgrade" ;;
    containers | compose-* | providers | kubernetes | helm*) echo "$RELEASE_SUITES chaos deploy docker Dockerfile .dockerignore docker-compose.yml tests/release/deploy" ;;
    clients | schemathesis) echo "$SUITES tests/system/clients docs/reference/http.md" ;;
    dashboard) echo "$SUITES tests/system/lint tests/system/ui docs/openapi.json" ;;
    flink) echo "$SUITES docs/start/first-flink-application.md" ;;
    survival | training) echo "$SUITES chaos" ;;
    streaming | everything) echo "$SUITES chaos/everything tests/system/streaming docs/flink/production.md" ;;
    yarn) echo "$SUITES tests/system/yarn docs/operating/yarn.md" ;;
    slurm) echo "$SUITES tests/system/slurm docs/guides/slurm.md" ;;
    sso) echo "$SUITES tests/system/sso docs/operating/sso.md" ;;
    teams) echo "$SUITES tests/system/teams docs/guides/notifications.md docs/guides/training.md" ;;
    privacy | images) echo "$SUITES tests docs" ;;
    shares | ageing | instructions | overload) echo "$SUITES benches deploy/release" ;;
    host) echo "$RELEASE_SUITES deploy tests/release/host CHANGELOG.md LICENSE docs/operating/deploying.md docs/start/first-cluster.md docs/start/first-job.md" ;;
    *) echo . ;;
  esac
}

# Prints the build steps whose programs step $1 runs.
builds_of() {
  case $1 in
    tools | build-tests | build-release | format | scripts | workflows | manual | lint* | dependencies | package | verify-packages) ;;
    documentation | simulation | large-counts) ;;
    install | instructions | overload | host | shares | ageing | survival | everything) echo build-release ;;
    unfit) echo build-tests build-release ;;
    *) echo build-tests ;;
  esac
}

# Prints the programs that the build step $1 makes, one on each line.
programs_of() {
  case $1 in
    build-tests) printf '%s\n' "$SLOTKEEPER_BIN" "$CHAOS_BIN" ;;
    build-release) echo "$RELEASE_BIN" ;;
  esac
}
