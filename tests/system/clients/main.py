"""Calls a server through the generated Python client, and prints what the client has decoded as JSON.

SERVER=URL CA=FILE TOKEN=TEXT python main.py VERB [ARGUMENT]...
"""

import importlib
import io
import json
import os
import ssl
import sys
from pathlib import Path

from slotkeeper_client import AuthenticatedClient, api
from slotkeeper_client.api.allocations import allocate, list_job_allocations
from slotkeeper_client.api.jobs import patch_job
from slotkeeper_client.api.queues import patch_queue
from slotkeeper_client.api.settings import get_settings
from slotkeeper_client.api.store import put_chunk
from slotkeeper_client.models import AllocationRequest, EndedAllocation, ListedState, PatchJob, PatchQueue, Problem, Profile
from slotkeeper_client.types import UNSET, File


def get(client, operation, path):
    """Calls the GET operation with this id, with these path parameters and no others."""
    (file,) = Path(api.__file__).parent.glob(f"*/{operation}.py")
    return importlib.import_module(f"{api.__name__}.{file.parent.name}.{operation}").sync(*path, client=client)


def kinds(client, job, state=None):
    page = list_job_allocations.sync(job, client=client, state=ListedState(state) if state else UNSET)
    if isinstance(page, Problem):
        return page
    return {str(item.allocation_id): "ended" if isinstance(item, EndedAllocation) else "live" for item in page.items}


def call(client, verb, words):
    if verb == "settings":
        return get_settings.sync(client=client)
    if verb == "allocate":
        request = AllocationRequest(slots=2, profile=Profile(cpu_cores="500m", task_heap_memory=2**31))
        return allocate.sync(words[0], client=client, body=request, idempotency_key=words[1])
    if verb == "allocations":
        return list_job_allocations.sync(words[0], client=client)
    if verb == "kinds":
        return kinds(client, *words)
    if verb == "set-weight":
        return patch_queue.sync(words[0], client=client, body=PatchQueue(weight=3))
    if verb == "reset-maximum":
        return patch_queue.sync(words[0], client=client, body=PatchQueue(maximum=None))
    if verb == "set-priority":
        return patch_job.sync(words[0], client=client, body=PatchJob(priority=5))
    if verb == "put-chunk":
        return put_chunk.sync(words[0], client=client, body=File(io.BytesIO(Path(words[1]).read_bytes())))
    return get(client, verb, words)


authorities = ssl.create_default_context(cafile=os.environ["CA"])
with AuthenticatedClient(os.environ["SERVER"], token=os.environ["TOKEN"], verify_ssl=authorities, timeout=60) as client:
    decoded = call(client, sys.argv[1], sys.argv[2:])
print(json.dumps(decoded, default=lambda model: model.to_dict()))
