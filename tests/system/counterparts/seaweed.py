"""A real S3 server, SeaweedFS, with one bucket. It needs a network namespace."""

import os
import re
import secrets
import subprocess
from urllib.parse import quote

from harness import Sandbox


class Seaweed:
    process_names = ("seaweed",)
    key_id = "team"

    def __init__(self, sandbox: Sandbox):
        self.key = secrets.token_hex(12)
        folder = sandbox.folder / "seaweed"
        folder.mkdir()

        # Its sockets in /tmp are named after its ports, so those must differ also between network namespaces.
        first = 12_000 + 4 * secrets.randbelow(2000)
        ports = [f"-{part}.port={first + index}" for index, part in enumerate(["s3", "master", "volume", "filer"])]
        self.endpoint = f"http://127.0.0.1:{first}"

        keys = {"AWS_ACCESS_KEY_ID": self.key_id, "AWS_SECRET_ACCESS_KEY": self.key}
        # Rarer garbage collections leave the processor to the processes under test.
        keys["GOGC"] = "800"
        options = [*ports, "-master.volumeSizeLimitMB", 1024, "-volume.max", 64]
        sandbox.start("seaweed", ["weed", "server", "-dir", folder, "-ip", "127.0.0.1", "-s3", *options], env=os.environ | keys)
        sandbox.wait_until_ready("seaweed", self._takes_a_file)

    def _takes_a_file(self) -> bool:
        # A server that is starting may create the bucket, report a failure, and refuse the repetition.
        self._call("", "-X", "PUT")
        return self._call("/ready", "-X", "PUT", "--data", "ready").returncode == 0

    def _call(self, path: str, *options: str) -> subprocess.CompletedProcess:
        signature = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{self.key_id}:{self.key}"]
        command = ["curl", "--silent", "--fail", "--max-time", "60", "-H", "x-amz-content-sha256:UNSIGNED-PAYLOAD", *signature]
        command += [*options, f"{self.endpoint}/bucket{path}"]
        return subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)

    def text_of(self, uri: str) -> str:
        """Empty if the file is missing."""
        return self._call(uri.partition("//bucket")[2]).stdout

    def files(self, uri: str) -> list[str]:
        """The keys of the files in a top folder of the bucket."""
        return self.keys(uri.rpartition("/")[2])

    def keys(self, prefix: str) -> list[str]:
        keys, after = [], ""
        for _ in range(1000):
            listing = self._call(f"?{after}list-type=2&prefix={quote(prefix, safe='')}")
            keys += re.findall(r"<Key>([^<]*[^/<])</Key>", listing.stdout)
            if not (token := re.search(r"<NextContinuationToken>([^<]+)", listing.stdout)):
                break
            after = f"continuation-token={quote(token[1], safe='')}&"
        assert "<IsTruncated>false" in listing.stdout, listing
        return keys
