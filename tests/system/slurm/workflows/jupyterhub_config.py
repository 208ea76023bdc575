"""A hub that starts notebooks with batchspawner's own job script, as the user who runs it."""

import batchspawner
from jupyterhub.proxy import Proxy

ROUTES = {}


class NoProxy(Proxy):
    """The test calls the hub and the notebook directly."""

    should_start = False

    async def add_route(self, routespec, target, data):
        ROUTES[routespec] = {"routespec": routespec, "target": target, "data": data}

    async def delete_route(self, routespec):
        ROUTES.pop(routespec, None)

    async def get_all_routes(self):
        return dict(ROUTES)


c = get_config()  # noqa: F821
c.JupyterHub.hub_ip = "login"
c.JupyterHub.proxy_class = NoProxy
c.JupyterHub.authenticator_class = "null"
c.JupyterHub.spawner_class = batchspawner.SlurmSpawner
c.JupyterHub.services = [{"name": "test", "api_token": "token-of-the-test"}]
c.JupyterHub.load_roles = [{"name": "test", "services": ["test"], "scopes": ["admin:users", "admin:servers", "proxy"]}]
c.Spawner.env_keep = ["PATH"]
c.Spawner.poll_interval = 1
c.Spawner.start_timeout = c.Spawner.http_timeout = 120
c.SlurmSpawner.exec_prefix = ""
c.SlurmSpawner.req_partition = "main"
c.SlurmSpawner.req_runtime = "20:00"
c.SlurmSpawner.req_memory = "1G"
c.SlurmSpawner.req_nprocs = "1"
