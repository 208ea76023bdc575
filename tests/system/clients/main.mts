// Calls a server through the generated TypeScript client, and prints what the client has decoded as JSON.
//
//   SERVER=URL NODE_EXTRA_CA_CERTS=FILE TOKEN=TEXT node main.mjs VERB [ARGUMENT]...

import { readFileSync } from "node:fs";
import createClient from "openapi-fetch";
import type { paths } from "./slotkeeper.js";

const client = createClient<paths>({
  baseUrl: process.env.SERVER,
  headers: { Authorization: `Bearer ${process.env.TOKEN}` },
});

function call(verb: string, words: string[]) {
  const job = { path: { job_id: words[0] } };
  const queue = { path: { name: words[0] } };

  switch (verb) {
    case "settings":
      return client.GET("/v1/settings");
    case "allocate":
      return client.POST("/v1/jobs/{job_id}/allocations", {
        params: { ...job, header: { "Idempotency-Key": words[1] } },
        body: { slots: 2, profile: { cpu_cores: "500m", task_heap_memory: 2 ** 31 } },
      });
    case "allocations":
      return client.GET("/v1/jobs/{job_id}/allocations", { params: job });
    case "set-weight":
      return client.PATCH("/v1/queues/{name}", { params: queue, body: { weight: 3 } });
    case "reset-maximum":
      return client.PATCH("/v1/queues/{name}", { params: queue, body: { maximum: null } });
    case "set-priority":
      return client.PATCH("/v1/jobs/{job_id}", { params: job, body: { priority: 5 } });
    case "put-chunk":
      // The generated type of a binary body is a string, so the serializer supplies the bytes.
      return client.PUT("/v1/store/chunks/{chunk_id}", {
        params: { path: { chunk_id: words[0] } },
        headers: { "Content-Type": "application/octet-stream" },
        body: words[1],
        bodySerializer: (file) => readFileSync(file),
      });
    default:
      throw new Error(`unknown verb: ${verb}`);
  }
}

const { data, error } = await call(process.argv[2], process.argv.slice(3));
console.log(JSON.stringify(data ?? error));
