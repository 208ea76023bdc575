"""Each test is one step of CI, or a part of one."""

import os
import subprocess
import sys

from counterparts import downloads
from harness import TOP, tools

RUFF = "ruff==0.17.9"
MYPY = "mypy==2.5.0"
# The plug-in does not support TypeScript 7.
ESLINT = ["eslint@10.17.0", "typescript-eslint@8.80.0", "typescript@6.0"]

PYTHON_FOLDERS = ["tests", "benches", "chaos", "clients/python", "examples"]
TYPED_BENCHMARKS = [
    "commands",
    "executor",
    "ageing",
    "backup",
    "batch",
    "busy-fleet",
    "instructions",
    "real_agents.py",
    "replication",
    "schedules",
    "services",
    "setup",
    "tenants",
]


def check(*command, folder=TOP, **variables):
    status = subprocess.run(command, cwd=folder, env=os.environ | variables).returncode
    assert status == 0, f"{command[0]} has findings"


def files(pattern):
    found = sorted(path.relative_to(TOP) for path in TOP.glob(pattern))
    assert found, pattern
    return found


def checkstyle(*paths):
    tools.debian("checkstyle")
    check("checkstyle", "-c", "flink/checkstyle.xml", *paths)


def shellcheck(*paths):
    tools.debian("shellcheck")
    check("shellcheck", *paths)


def mypy(*arguments, **options):
    tools.pypi(MYPY)
    check(sys.executable, "-m", "mypy", "--strict", "--cache-dir", "/dev/null", *arguments, **options)


def test_python_style():
    tools.pypi(RUFF)
    # In a folder, ruff finds only the files that end in .py.
    search = ["grep", "-rlE", "--exclude-dir=target", "^#!/usr/bin/env (-S )?python3", *PYTHON_FOLDERS]
    scripts = [name for name in subprocess.check_output(search, cwd=TOP, text=True).split() if "." not in name]

    check("ruff", "check", "--no-cache", *PYTHON_FOLDERS, *scripts)
    check("ruff", "format", "--no-cache", "--check", "--exclude", "*.md", *PYTHON_FOLDERS, *scripts)


def test_python_types():
    client = TOP / "clients/python"
    mypy("slotkeeper", *client.glob("example*.py"), folder=client)

    scripts = [*(f"benches/{name}" for name in TYPED_BENCHMARKS), *files("examples/notify_*.py"), "examples/scoring/score.py"]
    mypy("--scripts-are-modules", "tests/system/harness", *scripts, MYPYPATH="benches:clients/python")


def test_webhook():
    mypy("examples/webhook.py")


def test_flink():
    """`flink/build` adds javac's warnings, as errors."""
    checkstyle("flink/src", "examples/flink", "examples/fraud", "tests/system/flink/java", "tests/system/streaming/java")
    shellcheck("flink/build", "flink/fetch", "flink/launch", "examples/fraud/run")


def test_yarn(tmp_path):
    # Hadoop's jars name optional jars and annotations, which `path` and `classfile` would report.
    options = ["-J-XX:TieredStopAtLevel=1", "--release", "8", "-proc:none", "-Xlint:all,-path,-classfile,-options", "-Werror"]
    jars = downloads.fetch("hadoop")
    check("javac", *options, "-classpath", f"{jars}/*", "-d", tmp_path, *files("crates/cli/yarn/src/io/slotkeeper/yarn/*.java"))

    checkstyle("crates/cli/yarn/src")
    shellcheck("crates/cli/yarn/run", *files("crates/cli/yarn/*.sh"))


def test_dashboard():
    tools.debian("eslint", "tsc:node-typescript")
    # Only Debian's own Node finds Debian's modules by itself.
    check("eslint", "--format", "unix", "crates/http/ui", NODE_PATH="/usr/share/nodejs")
    check("tsc", "--project", "crates/http/ui")


def test_clients():
    """`go vet`, `javac -Xlint` and `tsc` need a generated client, so the suite `clients` runs those."""
    go = TOP / "tests/system/clients/main.go"
    assert subprocess.check_output(["gofmt", go], text=True) == go.read_text()
    checkstyle("tests/system/clients/Main.java")

    def install(folder):
        tools.run_installer("npm", "install", "--silent", "--prefix", folder, *ESLINT)
        (folder / "config.cjs").write_text('module.exports = require("typescript-eslint").configs.strict;\n')

    eslint = tools.install_once("eslint", install, ESLINT)
    options = ["--max-warnings", "0", "--config", eslint / "config.cjs"]
    check(eslint / "node_modules/.bin/eslint", *options, "tests/system/clients/main.mts")


def test_workflows():
    tools.conda("actionlint", "actionlint=1.7")
    check("actionlint", *files(".github/workflows/*.yml"))
