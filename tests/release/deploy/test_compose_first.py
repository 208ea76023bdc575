"""A user's first `docker compose up` in the checkout, without settings, with each version of Compose."""

import os
import re
import shutil
from pathlib import Path

import pytest
from commands import output, run, slotkeeper
from harness import PROGRAM, tools
from harness.suites import tool

from .engine import beside_engine, wait_until_all_are_healthy


@tool
def compose_plugins():
    """Installs version 1, and returns the folder of each later version."""
    tools.debian("docker-compose", "strip:binutils")
    # conda-forge's buildx does not know its own version, so a later Compose refuses it. Version 5 uses the legacy builder.
    return {
        2: tools.conda_folder("compose-2", "docker-compose=2.40.1", "docker-buildx"),
        5: tools.conda_folder("compose-5", "docker-compose=5"),
    }


def default_image(argument):
    return re.search(f"^ARG {argument}=(.*)", Path("Dockerfile").read_text(), re.MULTILINE)[1]


def build_image(*arguments, dockerfile=""):
    output("bash -c", '. docker/engine.sh && build_image "$@"', "bash", *arguments, input=dockerfile)


def make_base_images(folder):
    """Local images get the names of the Dockerfile's two base images. The `cargo` of the second one copies the program."""
    base = output(f"docker/make-base-image --kind host --tag {default_image('BASE_IMAGE')} --binary", PROGRAM).strip()

    (folder / "etc/ssl/certs").mkdir(parents=True)
    (folder / "etc/ssl/certs/ca-certificates.crt").touch()
    output("strip -o", folder / "program", PROGRAM)
    (folder / "bin").mkdir()
    (folder / "bin/cargo").write_text("#!/bin/sh\ninstall -D /program target/release/slotkeeper\n")
    (folder / "bin/cargo").chmod(0o755)

    (folder / "Dockerfile").write_text(f"FROM {base}\nCOPY . /\n")
    build_image("--tag", default_image("RUST_IMAGE"), folder)


def builds_during(command):
    done = run(command)
    log = done.stdout + done.stderr
    assert done.returncode == 0, log
    assert not re.search(r"\b(pull|pulling)\b", log, re.IGNORECASE), log

    wait_until_all_are_healthy()
    # The legacy builder writes the first of these lines for each image, and BuildKit the second.
    return len(re.findall("Successfully tagged|naming to .* done", log))


@pytest.mark.parametrize("version", [pytest.param(number, marks=beside_engine(number)) for number in (1, 2, 5)])
def test_the_first_start_builds_one_image_and_pulls_none(program, root, compose_plugins, version, tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith(("SLOTKEEPER_", "COMPOSE_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))

    if version == 1:
        compose = "docker-compose"
        assert output("docker-compose version --short").startswith("1."), "this machine's docker-compose is not version 1"
    else:
        compose = "docker compose"
        (tmp_path / "cli-plugins").mkdir()
        for plugin in compose_plugins[version].glob("bin/docker-*"):
            (tmp_path / "cli-plugins" / plugin.name).symlink_to(plugin)

    make_base_images(tmp_path / "compiler")
    assert builds_during(f"{compose} up --detach") == 1
    slotkeeper("--servers 127.0.0.1:7411,127.0.0.1:7412,127.0.0.1:7413 alloc demo --create-job --slots 24 --wait 60s")

    output(f"{compose} down")
    assert builds_during(f"{compose} up --detach") == 0

    # A new image reaches all containers.
    old, base = output("docker images --quiet slotkeeper:local").strip(), default_image("BASE_IMAGE")
    build_image("--tag", base, "-", dockerfile=f"FROM {base}\nENV CHANGED=yes\n")
    assert builds_during(f"{compose} up --detach --build") == 1
    assert output(f"docker ps --quiet --filter ancestor={old}") == ""


@beside_engine("base image")
def test_a_base_image_has_the_libraries_that_the_loader_finds_through_other_paths(program, root, tmp_path):
    for library in re.findall(r"=> (/\S+)", output("ldd", PROGRAM)):
        shutil.copy(library, tmp_path)
    assert f"{tmp_path}/libgcc_s" in output(f"env LD_LIBRARY_PATH={tmp_path} ldd", PROGRAM)

    base = output(f"env LD_LIBRARY_PATH={tmp_path} docker/make-base-image --kind host --binary", PROGRAM).strip()
    in_container = output(f"docker run --rm --network none --volume {PROGRAM}:/slotkeeper:ro {base} /slotkeeper --version")
    assert in_container == output("env", PROGRAM, "--version")
