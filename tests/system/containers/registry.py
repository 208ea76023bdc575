"""Debian's `docker-registry` on loopback, and images that the tests build for it.

As a program, it fills the storage directory that its argument names with the image `base:1`.
"""

import base64
import gzip
import hashlib
import io
import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import tarfile
import urllib.request
from pathlib import Path

from harness import Sandbox, create_certificates, free_ports, make_opener, tools, wait_for

BUSYBOX = tools.TOOLS / "busybox/root/bin/busybox"
USER, PASSWORD = "team", "pass:word"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]


def entry(name, content=b"", kind=tarfile.REGTYPE, mode=0o644, link=""):
    info = tarfile.TarInfo(name)
    info.type, info.size, info.linkname, info.mtime = kind, len(content), link, 1_700_000_000
    info.mode = mode | (0o111 if kind == tarfile.DIRTYPE else 0)
    return info, content


def layer(*entries):
    """An uncompressed archive."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for info, content in entries:
            archive.addfile(info, io.BytesIO(content))
    return buffer.getvalue()


def base_layer():
    applets = set(subprocess.check_output([BUSYBOX, "--list"], text=True).split()) - {"busybox"}
    return layer(
        *(entry(name, kind=tarfile.DIRTYPE) for name in ("bin", "etc", "root", "tmp")),
        entry("bin/busybox", BUSYBOX.read_bytes(), mode=0o755),
        *(entry(f"bin/{applet}", kind=tarfile.SYMTYPE, link="busybox") for applet in sorted(applets)),
        entry("etc/passwd", b"root:x:0:0::/root:/bin/sh\n"),
    )


def debian_layer():
    """This machine's shells, basic programs and C library."""
    packages = ["bash", "coreutils", "dash", "findutils", "grep", "gzip", "libc6", "procps", "sed", "util-linux"]
    listed = subprocess.check_output(["dpkg", "-L", *packages], text=True).splitlines()
    own = [path for path in listed if ("bin/" in path or ".so." in path) and os.path.isfile(path)]
    linked = subprocess.run(["ldd", *own], capture_output=True, text=True, check=False).stdout.split()
    paths = {*own, *(word for word in linked if word.startswith("/") and not word.endswith(":"))}
    files = {"usr" + path.removeprefix("/usr"): path for path in sorted(paths)}
    links = [entry(name, kind=tarfile.SYMTYPE, link=f"usr/{name}") for name in ("bin", "sbin", "lib", "lib64")]
    programs = (entry(name, Path(path).read_bytes(), mode=0o755) for name, path in files.items())
    return layer(*links, *programs, entry("etc/passwd", b"root:x:0:0::/root:/bin/sh\n"), entry("root", kind=tarfile.DIRTYPE))


def opened(source):
    return source.open("rb") if isinstance(source, Path) else io.BytesIO(source)


def digest_of(source):
    with opened(source) as file:
        return "sha256:" + hashlib.file_digest(file, "sha256").hexdigest()


def pack(folder, archive):
    """Makes a layer of a large folder, at its own path."""
    subprocess.run(["tar", "-cf", archive, "-C", "/", folder.relative_to("/")], check=True)
    digest = digest_of(archive)
    subprocess.run(["pigz", "-1", archive], check=True)
    return archive.with_name(archive.name + ".gz"), digest


class Registry:
    """With `is_private`, it has TLS and a password."""

    def __init__(self, sandbox, is_private=False, name="registry", address="127.0.0.1"):
        self.sandbox, self.name, self.folder = sandbox, name, sandbox.folder / name
        self.address = address
        self.host = f"{address}:{free_ports(1)[0]}"
        self.storage, self.ca, self.auth_file = (self.folder / part for part in ("storage", "ca.pem", "auth.json"))
        self.url, self.opener = f"http://{self.host}", make_opener()
        self.folder.mkdir()
        config = {"version": "0.1", "storage": {"filesystem": {"rootdirectory": str(self.storage)}}, "http": {"addr": self.host}}
        if is_private:
            self.secure(config)
        (self.folder / "config.yml").write_text(json.dumps(config))
        self.start()

    def secure(self, config):
        create_certificates(self.folder, self.address)
        subprocess.run(["htpasswd", "-Bbc", self.folder / "users", USER, PASSWORD], check=True, capture_output=True)
        config["http"]["tls"] = {"certificate": f"{self.folder}/server.pem", "key": f"{self.folder}/server-key.pem"}
        config["auth"] = {"htpasswd": {"realm": "test", "path": f"{self.folder}/users"}}
        login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        self.auth_file.write_text(json.dumps({"auths": {self.host: {"auth": login}}}))
        self.url = f"https://{self.host}"
        self.opener = make_opener(urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca)))
        self.opener.addheaders = [("Authorization", f"Basic {login}")]

    def start(self):
        self.sandbox.start(self.name, ["docker-registry", "serve", self.folder / "config.yml"])
        address = (self.address, int(self.host.split(":")[1]))
        wait_for("the registry", lambda: socket.create_connection(address).close() is None)

    def stop(self):
        self.sandbox.kill(self.name)

    def send(self, method, url, data=b"", headers=None):
        return self.opener.open(urllib.request.Request(url, data, headers or {}, method=method), timeout=600)

    def push_blob(self, repository, source, media_type):
        """`source` is bytes or a file."""
        digest, size = digest_of(source), source.stat().st_size if isinstance(source, Path) else len(source)
        location = self.send("POST", f"{self.url}/v2/{repository}/blobs/uploads/").headers["Location"]
        with opened(source) as file:
            self.send(
                "PUT", f"{location}&digest={digest}", file, {"Content-Type": "application/octet-stream", "Content-Length": size}
            )
        return {"mediaType": media_type, "digest": digest, "size": size}

    def push(self, name, layers, architecture=ARCHITECTURE, **config):
        """A layer is an archive, or what `pack` returns. Returns the image's full name."""
        repository, tag = name.split(":")
        pairs = [(gzip.compress(one, 1, mtime=0), digest_of(one)) if isinstance(one, bytes) else one for one in layers]
        root = {"type": "layers", "diff_ids": [digest for _, digest in pairs]}
        document = json.dumps({"architecture": architecture, "os": "linux", "config": config, "rootfs": root}).encode()
        self.manifest = {
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": self.push_blob(repository, document, "application/vnd.oci.image.config.v1+json"),
            "layers": [self.push_blob(repository, blob, "application/vnd.oci.image.layer.v1.tar+gzip") for blob, _ in pairs],
        }
        self.push_manifest(repository, tag, self.manifest)
        return f"{self.host}/{name}"

    def push_manifest(self, repository, tag, manifest):
        data = json.dumps(manifest).encode()
        self.send("PUT", f"{self.url}/v2/{repository}/manifests/{tag}", data, {"Content-Type": manifest["mediaType"]})
        self.pushed = {"mediaType": manifest["mediaType"], "digest": digest_of(data), "size": len(data)}

    def downloads(self, blob):
        lines = (self.sandbox.folder / f"{self.name}.log").read_text().splitlines()
        return sum('"GET ' in line and f"/blobs/{blob['digest']} HTTP" in line for line in lines)

    def file_of(self, blob):
        digits = blob["digest"].removeprefix("sha256:")
        return self.storage / "docker/registry/v2/blobs/sha256" / digits[:2] / digits / "data"


if __name__ == "__main__":
    tools.busybox()
    with Sandbox() as own:
        registry = Registry(own)
        registry.push("base:1", [base_layer()])
        shutil.copytree(registry.storage, sys.argv[1])
