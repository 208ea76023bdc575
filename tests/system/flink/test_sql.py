"""The tests of `run` on SQL files. Flink's own SQL client judges the result of each script that `apply` accepts."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

from counterparts.downloads import fetch
from harness import PATIENCE_SECONDS, TOP, Sandbox, wait_for

from .clusters import CHEAP_JVM, LEASE, SMALL_PROCESSES, Flink, Launched, dashed, patient_fleet, step
from .test_applications import Applied
from .test_batches import UNTIL_FINISHED

BATCH = "SET 'execution.runtime-mode' = 'batch';"
SYNC = "SET 'table.dml-sync' = 'true';"
ROWS = {"today": "100\n20\n", "orders": "1\n", "report": "", "other": "", "made": ""}
TABLES = "".join(f"CREATE TABLE {name} (n INT) {{{name}}};\n" for name in ("today", "orders", "report", "other"))
LOAD = "INSERT INTO orders SELECT n FROM today;"
SUM = "INSERT INTO report SELECT SUM(n) FROM orders;"
COPY = "INSERT INTO report SELECT n FROM today;"
DOUBLE = "INSERT INTO other SELECT 2 * n FROM today;"
CREATE = "CREATE TABLE made {made} AS SELECT n + 1 AS n FROM today;"
USE = "CREATE DATABASE d; USE d; CREATE TABLE today (n INT) {orders}; CREATE TABLE report (n INT) {other};"
REDEFINE = "DROP TABLE today; CREATE TABLE today (n INT) {orders};"
ZONE = "SET 'table.local-time-zone' = 'GMT+0{}:00';"
HOUR = "INSERT INTO {} SELECT CAST(HOUR(CAST(TO_TIMESTAMP_LTZ(n, 0) AS TIMESTAMP)) AS INT) FROM today;"
ZONES = ZONE.format(3) + HOUR.format("report") + ZONE.format(5) + HOUR.format("other")
RACE = "would run at the same time"
ONE_STREAM = "only one streaming job"


@dataclass(frozen=True)
class Script:
    """`{table}` in the text stands for the options of that table's folder."""

    name: str
    text: str
    refusal: str = ""
    has_several_jobs: bool = False

    def written_in(self, top: Path) -> str:
        """Creates the script's folders, and returns its text."""
        for table, rows in ROWS.items():
            (top / self.name / table).mkdir(parents=True)
            (top / self.name / table / "rows.csv").write_text(rows)
        options = "WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = 'file://{}')"
        return self.text.format(**{table: options.format(top / self.name / table) for table in ROWS})

    def rows_in(self, top: Path) -> dict[str, list[str]]:
        files = {table: (top / self.name / table).glob("[!._]*") for table in ROWS}
        return {table: sorted(row for file in files[table] for row in file.read_text().split()) for table in ROWS}

    def refusal_on(self, flink: Flink) -> str:
        allows_one_job = flink.version.startswith(("1.", "2.0", "2.1", "2.2"))
        return "allows only one" if self.has_several_jobs and allows_one_job else self.refusal


def several(name: str, text: str) -> Script:
    return Script(name, text, has_several_jobs=True)


SCRIPTS = [
    several("dependent", BATCH + SYNC + TABLES + LOAD + SUM),
    several("mode-after-tables", TABLES + BATCH + SYNC + LOAD + SUM + LOAD),
    several("set-then-insert", BATCH + SYNC + TABLES + f"EXECUTE STATEMENT SET BEGIN {LOAD} {DOUBLE} END;" + SUM),
    several("old-set-then-insert", BATCH + SYNC + TABLES + f"BEGIN STATEMENT SET; {LOAD} {DOUBLE} END;" + SUM),
    several("create-as-then-read", BATCH + SYNC + TABLES + CREATE + "INSERT INTO report SELECT SUM(n) FROM made;"),
    several("overwrite", BATCH + SYNC + TABLES + LOAD + "INSERT OVERWRITE orders VALUES (7);" + SUM),
    several("option-between", BATCH + TABLES + ZONES),
    several(
        "reset-between",
        BATCH + ZONE.format(3) + TABLES + HOUR.format("report") + "RESET 'table.local-time-zone';" + HOUR.format("other"),
    ),
    several("drop-between", BATCH + TABLES + COPY + REDEFINE + DOUBLE),
    several("shadow-between", BATCH + TABLES + COPY + "CREATE TEMPORARY TABLE today (n INT) {orders};" + DOUBLE),
    Script("independent", BATCH + TABLES + COPY + "SET 'pipeline.name' = 'second';" + DOUBLE + CREATE),
    Script("use-between", BATCH + TABLES + COPY + USE + COPY),
    Script("one-synchronous", BATCH + SYNC + TABLES + SUM + "DROP TABLE orders; QUIT;" + COPY),
    Script("option-after", BATCH + TABLES + ZONE.format(3) + HOUR.format("report") + ZONE.format(5)),
    Script("stream-independent", TABLES + COPY + "DROP TABLE other; CREATE TABLE other (n INT) {made};" + DOUBLE),
    Script("stream-use-between", TABLES + COPY + USE + COPY),
    Script("stream-set", SYNC + TABLES + f"BEGIN STATEMENT SET; {COPY} {DOUBLE} END; DROP TABLE today;"),
    Script("stream-create-as", TABLES + COPY + CREATE),
    Script(
        "stream-view-between",
        TABLES + "CREATE VIEW v AS SELECT n FROM today; INSERT INTO report SELECT n FROM v; DROP VIEW v;"
        "CREATE VIEW v AS SELECT n FROM orders; INSERT INTO other SELECT n FROM v;",
    ),
    Script("stream-option-after", TABLES + ZONE.format(3) + HOUR.format("report") + ZONE.format(5)),
    Script("race", BATCH + TABLES + LOAD + SUM, RACE),
    Script(
        "race-in-view",
        BATCH + TABLES + "CREATE VIEW v AS SELECT o.n FROM today t, orders o;" + LOAD + "INSERT INTO report SELECT n FROM v;",
        RACE,
    ),
    Script("race-by-path", BATCH + TABLES + LOAD + USE + COPY, RACE),
    Script("race-of-overwrite", BATCH + TABLES + COPY + "INSERT OVERWRITE report VALUES (7);", RACE),
    Script("stream-dependent", SYNC + TABLES + LOAD + "INSERT INTO report SELECT n FROM orders;", ONE_STREAM),
    Script("stream-option-between", TABLES + ZONES, ONE_STREAM),
    Script("stream-drop-between", TABLES + COPY + REDEFINE + DOUBLE, ONE_STREAM),
    Script("stream-create-as-then-read", TABLES + CREATE + "INSERT INTO report SELECT n FROM made;", ONE_STREAM),
    Script("two-modes", BATCH + SYNC + TABLES + LOAD + BATCH.replace("batch", "streaming") + COPY, "the same `execution"),
    Script("late-query", BATCH + SYNC + TABLES + LOAD + "SELECT * FROM orders;", "use INSERT INTO"),
    Script("open-set", TABLES + "BEGIN STATEMENT SET;" + COPY, "has no END"),
]


def run_in_sql_client(sandbox: Sandbox, flink: Flink, session: Launched, text: str) -> None:
    # The download from PyPI lacks the gateway, which the client needs.
    release = flink.version.rpartition(".")[0]
    gateway = fetch(f"sql-gateway-{release}")
    client = session.up("--slots", 4, "--storage-dir", sandbox.folder / "session")["client_configuration"]
    file = sandbox.folder / "all.sql"
    file.write_text(text.replace(";", ";\n"))

    java = ["java", *CHEAP_JVM.split(), "-cp", f"{flink.home}/lib/*:{flink.home}/opt/*:{gateway}/*"]
    command = [*java, "org.apache.flink.table.client.SqlClient", *dashed(client | {"execution.target": "remote"}), "-f", file]
    environment = os.environ | {"FLINK_CONF_DIR": f"{flink.home}/conf", "HOME": str(sandbox.folder)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=4 * PATIENCE_SECONDS, check=False)
    assert done.returncode == 0 and "[ERROR]" not in done.stdout, done.stdout[-3000:] + done.stderr[-3000:]
    wait_for("the client's jobs", lambda: all(job["status"] == "FINISHED" for job in session.rest("/jobs")["jobs"]))


def test_an_sql_script_gives_the_result_of_flinks_client(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=1, servers=1)
    scripts = [script for script in SCRIPTS if not script.refusal_on(flink)]
    ours, theirs = sandbox.folder / "ours", sandbox.folder / "theirs"

    step("Flink's client runs each script in a catalog of its own; the one that quits is last")
    text = ""
    for index, script in enumerate(sorted(scripts, key=lambda script: "QUIT" in script.text)):
        text += f"RESET; CREATE CATALOG c{index} WITH ('type' = 'generic_in_memory'); USE CATALOG c{index};"
        text += script.written_in(theirs)
    run_in_sql_client(sandbox, flink, Launched(fleet, "session"), text)
    fleet.cli("flink", "down", "session")

    for script in scripts:
        step(script.name)
        file = sandbox.folder / f"{script.name}.sql"
        file.write_text(script.written_in(ours))
        before = script.rows_in(ours)
        app = Applied(fleet, sandbox.folder, script.name, sql=file)
        app.keys["config"] = SMALL_PROCESSES | LEASE | {"client.retry-period": "200ms"}
        app.apply(*UNTIL_FINISHED)
        assert before != script.rows_in(ours) == script.rows_in(theirs), (script.rows_in(ours), script.rows_in(theirs))


def test_an_sql_script_that_would_differ_is_refused_before_anything_runs_or_stops(sandbox: Sandbox, flink: Flink) -> None:
    app = Applied(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox.folder, upgrade="stateless")
    scripts = [script for script in SCRIPTS if script.refusal_on(flink)]

    def refuse(script: Script, top: Path) -> None:
        file = sandbox.folder / f"{script.name}.sql"
        file.write_text(script.written_in(top))
        app.fail(script.refusal_on(flink), sql=file)
        assert script.rows_in(top) == {table: sorted(rows.split()) for table, rows in ROWS.items()}

    step("a first version")
    refuse(scripts[0], sandbox.folder / "first")

    app.apply(sql=TOP / "examples/flink/orders.sql")
    before = app.processes()
    for script in scripts:
        step(script.name)
        refuse(script, sandbox.folder / "later")
    assert app.processes() == before
