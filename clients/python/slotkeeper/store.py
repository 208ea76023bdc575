"""Uploads folders, tables and secrets to the cluster's store."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from urllib.parse import urlencode

from .env_files import EnvFile, Secret
from .keys import transfer_number
from .tables import Table
from .transport import Transport
from .values import given, warn

# Seconds for which a server may wait for its store, and for which the buffered end of a chunk may be under way.
STORE_WAIT, CHUNK_WAIT = 12, 120
# A smaller chunk needs no turn.
SMALL_CHUNK_BYTES = 64 << 10


class Store(Transport):
    """Content is named by its hash, so these writes need no idempotency key."""

    def _has_store(self) -> bool:
        return bool(self.request("GET", "/v1/store")["configured"])

    def _require_store(self, what: str) -> None:
        if not self._has_store():
            raise ValueError(f"{what} needs a store; give all servers the option `store`")

    def _upload_table(self, table: Table, queue: str | None, job_id: str | None) -> dict[str, str]:
        """It belongs to the job's owner and not to the queue."""
        self._require_store("a task for each line or row")
        return {"dir_id": self._upload(table.chunks(), queue, access="owner", job_id=job_id), "format": table.format}

    def _upload_secrets(self, variables: Mapping[str, Secret], queue: str | None, job_id: str | None) -> dict[str, EnvFile]:
        """It must send no idempotency key, because the cluster's log keeps a hash of a request with one."""
        self._require_store("`env_files`")
        path = f"/v1/store/secrets?{urlencode(given(queue=queue))}"

        uploaded: dict[str, EnvFile] = {}
        for name, secret in variables.items():
            stored = self._retry("POST", path, given(value=secret.value, job_id=job_id), None, STORE_WAIT)
            if stored["owner"] is None and self._authorization():
                warn(f"your token has no user, so the whole queue can use the secret `{name}`")
            uploaded[name] = {"secret_id": stored["secret_id"], "path": str(secret.path)}
        return uploaded

    def _upload(self, chunks: Iterable[bytes], queue: str | None, **members: object) -> str:
        """Returns the `dir_id`. Sends only the chunks that the caller cannot name yet."""
        import hashlib

        query = "" if queue is None else f"?{urlencode({'queue': queue})}"
        chunk_ids = []
        for chunk in chunks:
            chunk_ids.append(hashlib.sha256(chunk).hexdigest())
            path = f"/v1/store/chunks/{chunk_ids[-1]}{query}"
            if not self.request("GET", path, wait=STORE_WAIT)["stored"]:
                self._put_chunk(path, chunk)

        body = given(chunk_ids=chunk_ids, **members)
        return str(self._retry("POST", f"/v1/store/dirs{query}", body, None, STORE_WAIT)["dir_id"])

    def _put_chunk(self, path: str, chunk: bytes) -> None:
        """Waits until the leader admits the upload, so that a busy link carries only a few chunks at a time."""
        number = transfer_number()
        while len(chunk) > SMALL_CHUNK_BYTES:
            if self.request("GET", f"/v1/transfers/{number}/turn", wait=STORE_WAIT)["admitted"]:
                break
        self._retry("PUT", path, chunk, None, CHUNK_WAIT, transfer=number)
