"""Installs other people's programs on demand. All but Debian's installed packages go into Cargo's target folder.

Every function can be called again, and by several processes at once. It needs the network only the first time.
"""

import fcntl
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .program import TARGET, TOP

TOOLS = TARGET / "tools"
# The installers need the user's proxies and settings, which the tests do not get.
USER_VARIABLES = dict(os.environ)
AS_ROOT = [] if os.geteuid() == 0 else ["sudo", "-n"]


def run_installer(*command: object, **options: Any) -> None:
    """The output goes to stderr, because a script may print a folder for its caller."""
    subprocess.run([str(word) for word in command], **{"check": True, "env": USER_VARIABLES, "stdout": 2, **options})


def install_once(name: str, install: Callable[[Path], object], version: object = "") -> Path:
    """Returns the folder `name`. `install` fills it first, unless it has already done so for this `version`."""
    folder = TOOLS / name
    stamp = folder / ".installed"
    folder.parent.mkdir(parents=True, exist_ok=True)

    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != str(version):
            print(f"installing {name}", file=sys.stderr, flush=True)
            shutil.rmtree(folder, ignore_errors=True)
            install(folder)
            stamp.write_text(str(version))
    return folder


def put_on_path(folder: Path, variable: str = "PATH") -> None:
    others = [entry for entry in os.environ.get(variable, "").split(":") if entry not in ("", str(folder))]
    os.environ[variable] = ":".join([str(folder), *others])


def update_apt() -> None:
    # After a failure, the lists that apt already has may still be enough.
    run_installer(*AS_ROOT, "apt-get", "update", "-qq", check=False)


def debian(*programs: str) -> None:
    """Installs the package of each missing program. Give `PROGRAM:PACKAGE`, or one name for both. A program may be a path."""
    if "/usr/sbin" not in os.environ["PATH"].split(":"):
        os.environ["PATH"] += ":/usr/sbin"

    missing = [program.split(":")[-1] for program in programs if not shutil.which(program.split(":")[0], os.F_OK)]
    if missing:
        print("installing", *missing, file=sys.stderr, flush=True)
        update_apt()
        apt = [*AS_ROOT, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-o", "DPkg::Lock::Timeout=600"]
        run_installer(*apt, "install", "-y", "-qq", "--no-install-recommends", *missing)


def debian_unpacked(package: str) -> Path:
    """The files of a package that is not installed, so that no service starts."""

    def install(folder: Path) -> None:
        folder.mkdir()
        download = ["apt-get", "-qq", "-o", "APT::Sandbox::User=root", "download", package]
        try:
            run_installer(*download, cwd=folder)
        except subprocess.CalledProcessError:
            update_apt()
            run_installer(*download, cwd=folder)

        (archive,) = folder.glob("*.deb")
        run_installer("dpkg", "--extract", archive, folder)
        archive.unlink()

    return install_once(package, install)


def debian_archives(release: str, *packages: str) -> Path:
    """A folder with the .deb files of these packages, from any release of Debian. The machine's apt stays as it is."""

    def install(folder: Path) -> None:
        (folder / "lists/partial").mkdir(parents=True)
        sources = subprocess.check_output(["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)"], text=True)
        mirror = next(source for source in sources.split() if source.endswith("/debian/"))
        keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
        (folder / "sources.list").write_text(f"deb [signed-by={keyring}] {mirror} {release} main\n")

        places = [
            f"Etc::SourceList={folder}/sources.list",
            "Etc::SourceParts=-",
            f"State::Lists={folder}/lists",
            f"Cache={folder}",
        ]
        apt = ["apt-get", "-qq", *(f"-oDir::{place}" for place in places)]
        run_installer(*apt, "update")
        run_installer(*apt, "download", *packages, cwd=folder)

    return install_once(f"debian-{release}-{packages[0]}", install, packages)


def pypi_folder(requirement: str, python: str = sys.executable) -> Path:
    """A folder with `NAME==VERSION` and its dependencies, for this Python or another."""
    pip = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--root-user-action=ignore"]
    version = subprocess.check_output([python, "--version"], text=True)
    return install_once(
        requirement.replace("==", "-"), lambda folder: run_installer(*pip, "--target", folder, requirement), version
    )


def pypi(*requirements: str) -> None:
    """Makes the modules and programs of each `NAME==VERSION` available to this process and to its children."""
    for requirement in requirements:
        folder = pypi_folder(requirement)
        sys.path.append(str(folder))
        put_on_path(folder, "PYTHONPATH")
        put_on_path(folder / "bin")


def conda_folder(name: str, *arguments: str, pip: tuple[str, ...] = ()) -> Path:
    """An environment from conda-forge. `arguments` are packages and options of micromamba. `pip` adds packages from PyPI."""

    def install(folder: Path) -> None:
        assert shutil.which("micromamba"), f"{name} is installed with micromamba, which is missing"
        run_installer("micromamba", "create", "--yes", "--quiet", "--prefix", folder, "--channel", "conda-forge", *arguments)
        if pip:
            # Without -I, pip leaves out the dependencies that are on PYTHONPATH.
            run_installer(folder / "bin/python", "-I", "-m", "pip", "install", "--quiet", "--root-user-action=ignore", *pip)

    return install_once(name, install, (arguments, pip))


def conda(name: str, *arguments: str) -> Path:
    """As `conda_folder`, and puts the environment's programs on the path."""
    folder = conda_folder(name, *arguments)
    put_on_path(folder / "bin")
    return folder


def maven(name: str, *artifacts: str) -> Path:
    """A folder with each `GROUP:ARTIFACT:VERSION` and its dependencies. A further `:TYPE` names an archive that includes them."""

    def dependency(coordinates: str) -> str:
        group, artifact, version, *archive = coordinates.split(":")
        text = f"<groupId>{group}</groupId><artifactId>{artifact}</artifactId><version>{version}</version>"
        if archive:
            text += f"<type>{archive[0]}</type>"
            text += "<exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>"
        return f"<dependency>{text}</dependency>"

    def install(folder: Path) -> None:
        debian("mvn:maven")
        folder.mkdir()
        own = "<modelVersion>4.0.0</modelVersion><groupId>tests</groupId><artifactId>tests</artifactId><version>1</version>"
        dependencies = "".join(map(dependency, artifacts))
        (folder / "pom.xml").write_text(f"<project>{own}<dependencies>{dependencies}</dependencies></project>")

        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
        command = ["mvn", "--batch-mode", "--quiet", goal, "-DincludeScope=runtime", "-DoutputDirectory=lib"]
        cheap = USER_VARIABLES.get("MAVEN_OPTS", "") + " -XX:TieredStopAtLevel=1"
        run_installer(*command, cwd=folder, env=USER_VARIABLES | {"MAVEN_OPTS": cheap})

    return install_once(f"maven-{name}", install, artifacts) / "lib"


def busybox() -> Path:
    """A folder with a root file system in root/, and the same in root.tar."""

    def install(folder: Path) -> None:
        programs = folder / "root/bin"
        programs.mkdir(parents=True)
        shutil.copy(next(debian_unpacked("busybox-static").rglob("bin/busybox")), programs)
        for applet in ("sh", "sleep", "tail"):
            (programs / applet).symlink_to("busybox")
        run_installer("tar", "-C", folder / "root", "-cf", folder / "root.tar", ".")

    return install_once("busybox", install)


def rust_tests(target: str, variable: str) -> str:
    """The program of a Rust test target. Cargo builds it, unless the variable names one."""
    if not os.environ.get(variable):
        command = [str(TOP / "tests/run"), "--locked", "--test", target, "--no-run", "--message-format=json-render-diagnostics"]
        messages = map(json.loads, subprocess.check_output(command, env=USER_VARIABLES).splitlines())
        built = {message["target"]["name"]: message["executable"] for message in messages if message.get("executable")}
        # Tests in namespaces inherit the variable, and so do not start Cargo without a network.
        os.environ[variable] = USER_VARIABLES[variable] = built[target]
    return os.environ[variable]
