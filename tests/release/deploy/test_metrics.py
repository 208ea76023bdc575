import re

from commands import output
from harness import Slotkeeper, make_opener, start_dev

# These names are Flink's. promtool would report their camel case.
FLINK_NAMES = (
    r"flink_jobmanager_(numRegisteredTaskManagers|taskSlotsAvailable|taskSlotsTotal|numRunningJobs|numPendingTaskManagers)\b"
)


def test_promtool_has_no_finding_on_any_server(program, prometheus_programs, sandbox):
    servers = start_dev(sandbox).servers
    assert servers

    for server in servers:
        # A family with labels appears only after its first request.
        Slotkeeper([server]).output("jobs", "put", "demo")
        with make_opener().open(f"http://{server}/metrics", timeout=60) as page:
            metrics = page.read().decode()

        output("promtool check metrics", input=re.sub(FLINK_NAMES, lambda name: name[0].lower(), metrics))
