"""What an import of the client loads."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest
import slotkeeper


def loaded_by(statement, after="pass"):
    script = f"import sys; {after}; before = set(sys.modules); {statement}; print(*set(sys.modules) - before)"
    return set(subprocess.check_output([sys.executable, "-Bc", script], text=True).split())


def test_the_package_loads_no_other_module():
    assert loaded_by("import slotkeeper") == {"slotkeeper"}


def test_the_client_loads_little_beyond_http_and_json():
    needed = "import datetime, http.client, ipaddress, json, pathlib, random, selectors, ssl, threading, typing, urllib.parse"
    needed += ", base64, contextlib, csv, numbers, warnings"
    # The first typed dict loads `annotationlib`.
    loaded = loaded_by("from slotkeeper import Client", after=f"{needed}; typing.TypedDict('Any', {{'name': 'str'}})")

    assert {name.partition(".")[0] for name in loaded} <= {"slotkeeper", "__future__"}
    assert not loaded & {f"slotkeeper.{name}" for name in ("executor", "folder", "master", "worker")}


def test_a_program_finds_the_names_that_a_type_checker_finds():
    nodes = ast.walk(ast.parse(Path(slotkeeper.__file__).read_text()))
    typed = {name.name for node in nodes if isinstance(node, ast.ImportFrom) for name in node.names}

    assert typed == set(slotkeeper.__all__) <= set(dir(slotkeeper))
    assert {getattr(slotkeeper, name).__name__ for name in typed} == typed
    with pytest.raises(AttributeError, match="Clint"):
        _ = slotkeeper.Clint
