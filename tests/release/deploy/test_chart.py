"""What Helm renders from the chart, without Kubernetes."""

import re
from pathlib import Path

import pytest
from commands import output, refusal, slotkeeper

CHART = "deploy/helm/slotkeeper"

pytestmark = pytest.mark.usefixtures("helm")


def render(options="", *arguments, release="test"):
    return output(f"helm template {release} {CHART} --set image.repository=image {options}", *arguments)


def test_the_chart_passes_the_linter():
    output(f"helm lint --quiet --strict {CHART} --set image.repository=image")


def test_the_chart_has_the_version_of_the_program(program):
    (version,) = re.findall("^appVersion: (.*)", Path(CHART, "Chart.yaml").read_text(), re.MULTILINE)
    assert slotkeeper("--version") == f"slotkeeper {version}\n"


def test_the_image_must_be_named():
    assert "set image.repository" in refusal(output, f"helm template test {CHART}")


def test_a_long_release_name_is_refused():
    assert "shorter release name" in refusal(render, release="a" * 45)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--set replicas=4", "replicas"),
        ("--set tls.enabled=false", "enabled"),
        ("--set auth.mode=false", "/auth/mode"),
        ("--set replace.ordinal=1", "nodeId"),
        ("--set replace.ordinal=3 --set-string replace.nodeId=2", "less than replicas"),
        ("--set listenAddress=127.0.0.1", "/listenAddress"),
        ("--set userId=0", "userId"),
        ("--set store.place=replica", "/store/place"),
        ("--set store.size=much", "/store/size"),
    ],
)
def test_a_wrong_value_is_refused(options, message):
    assert message in refusal(render, options)


@pytest.mark.parametrize(
    ("options", "text", "lines"),
    [
        # The values of release 0.5 have no such key.
        ("--set listenAddress=null", '"0.0.0.0:740', 2),
        ("--set listenAddress=::", '"[::]:740', 2),
        ("", ": 10001\n", 3),
        ("--set-json userId=1000680000", ": 1000680000\n", 3),
        # Kubernetes refuses an upgrade that changes the volumes of a StatefulSet.
        ("", 'storage: "10Gi"', 1),
    ],
)
def test_a_value_reaches_the_manifests(options, text, lines):
    assert sum(text in line for line in render(options).splitlines(keepends=True)) == lines


def test_an_automatic_user_is_not_named():
    assert not re.findall("(runAsUser|runAsGroup|fsGroup):", render("--set userId=auto"))


def test_an_open_cluster_needs_neither_secrets_nor_tls():
    assert not re.findall("secret|https|_TLS_", render("--set tls.mode=off,auth.mode=off"), re.IGNORECASE)


@pytest.mark.parametrize(
    ("values", "variables"),
    [
        (None, ["6144MiB"]),
        ("store=null", ["6144MiB"]),
        ("store.place=replicated,storage.size=1.5Ti", ["replicated", "1178112MiB"]),
        ("storage.size=100G", ["69989MiB"]),
        ("store.size=50GiB", ["50GiB"]),
        ("store.place=s3://bucket/a", ["s3://bucket/a"]),
        ("storage.size=1Gi", []),
        ('config=store = "s3://bucket/a"', []),
        ("extraEnv[0].name=SLOTKEEPER_STORE_SIZE,extraEnv[0].value=1GiB", []),
    ],
)
def test_the_servers_get_the_variables_of_the_store(values, variables):
    manifests = render("--set", values) if values else render()
    assert re.findall('{name: SLOTKEEPER_STORE.*value: "(.*)"}', manifests) == variables
