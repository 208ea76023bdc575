"""The alert rules with their runbook, the dashboard's grid, the systemd units and the AppArmor profile, without a cluster."""

import itertools
import json
import re
from pathlib import Path

import pytest
from commands import output, run
from harness import tools

RULES = Path("deploy/prometheus/alerts.yml")
RULE_TESTS = Path("tests/release/deploy/alerts.yml")


def find_all(pattern, file):
    return re.findall(pattern, Path(file).read_text(), re.MULTILINE)


def test_the_alert_rules_pass_their_tests(prometheus_programs):
    output("promtool check rules --lint-fatal", RULES)
    output("promtool test rules", RULE_TESTS)


def test_each_alert_has_a_runbook_entry_and_a_test():
    alerts = find_all("^ *- alert: (.*)", RULES)

    assert find_all("^### (.*)", "docs/operating/monitoring.md") == alerts
    assert find_all("^ *runbook_url: docs/operating/monitoring.md#(.*)", RULES) == [alert.lower() for alert in alerts]
    assert set(alerts) <= set(find_all('alertname="(.*?)"', RULE_TESTS))


def test_the_panels_have_their_own_ids_and_cells():
    panels = json.loads(Path("deploy/grafana/slotkeeper.json").read_text())["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)

    cells = []
    for place in (panel["gridPos"] for panel in panels):
        assert place["x"] + place["w"] <= 24
        cells += itertools.product(range(place["x"], place["x"] + place["w"]), range(place["y"], place["y"] + place["h"]))
    assert len(set(cells)) == len(cells), "panels overlap"


# The exposure is the highest that `systemd-analyze security` may find, in tenths.
@pytest.mark.parametrize(("name", "exposure"), [("server", 20), ("agent", 30), ("supervisor", 31)])
def test_a_unit_is_valid_and_confined(program, tmp_path, name, exposure):
    tools.debian("systemd-analyze:systemd")
    unit = tmp_path / f"slotkeeper-{name}.service"
    unit.write_text(Path("deploy/systemd", unit.name).read_text().replace("/usr/local/bin/slotkeeper", program))

    # An unknown key is only a warning.
    done = run("systemd-analyze verify --recursive-errors=no", unit)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")
    output(f"systemd-analyze security --offline=yes --threshold={exposure}", unit)


@pytest.mark.parametrize("name", ["server", "agent"])
def test_a_unit_stays_down_after_an_error_that_a_restart_cannot_mend(name):
    statuses = find_all("^RestartPreventExitStatus=(.*)", f"deploy/systemd/slotkeeper-{name}.service")
    assert {"75", "76", "77"} <= set(" ".join(statuses).split())


def test_the_apparmor_profile_compiles(tmp_path):
    root, parser = Path("/"), [Path("/sbin/apparmor_parser")]
    # Debian 12 has AppArmor 3, which does not know the rule `userns`.
    if not Path("/etc/apparmor.d/abi/4.0").exists():
        root = tmp_path
        for package in tools.debian_archives("trixie", "apparmor", "libc6").glob("*.deb"):
            output("dpkg --extract", package, root)
        (loader,) = root.glob("usr/lib/*-linux-gnu/ld-linux*.so.*")
        parser = [loader, "--library-path", loader.parent, root / "usr/sbin/apparmor_parser"]

    base = root / "etc/apparmor.d"
    files = ["--config-file", "/dev/null", "--base", base, "--kernel-features", base / "abi/4.0"]
    only_check = ["--skip-kernel-load", "--skip-cache", "--warn", "rule-not-enforced", "--Werror"]
    output(*parser, *files, *only_check, "deploy/apparmor/slotkeeper")
