"""Uploads folders to the cluster's store."""

from __future__ import annotations

import hashlib
from urllib.parse import urlencode

from .folder import Folder
from .transport import Refused, Transport

# Seconds for which a server may wait for its store, and which a chunk may take on a slow line.
STORE_WAIT, CHUNK_WAIT = 12, 120


class Store(Transport):
    """Content is named by its hash, so these writes need no idempotency key."""

    def _has_store(self) -> bool:
        try:
            return bool(self.request("GET", "/v1/store")["configured"])
        except Refused as refusal:
            # A server before release 0.4.
            if refusal.code == "not_found":
                return False
            raise

    def _upload(self, folder: Folder, queue: str | None) -> str:
        """Returns the `dir_id`. Sends only the chunks that the queue lacks."""
        query = "" if queue is None else f"?{urlencode({'queue': queue})}"
        chunk_ids = []
        for chunk in folder.chunks():
            chunk_ids.append(hashlib.sha256(chunk).hexdigest())
            path = f"/v1/store/chunks/{chunk_ids[-1]}{query}"
            if not self.request("GET", path, wait=STORE_WAIT)["stored"]:
                self._retry("PUT", path, chunk, None, CHUNK_WAIT)
        return str(self._retry("POST", f"/v1/store/dirs{query}", {"chunk_ids": chunk_ids}, None, STORE_WAIT)["dir_id"])
