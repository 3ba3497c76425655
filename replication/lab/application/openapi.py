"""Gives the OpenAPI documents of the examples to two generators of clients, and to a fuzzer."""

import importlib
import shutil
import subprocess
import sys
import unittest

from servers import REPLICATION, Servers

TYPESCRIPT = """
import createClient from "openapi-fetch";
import { Client } from "./raft-service-client.mjs";
import type { components, paths } from "./schema.js";

type Types = components["schemas"];
declare const process: { argv: string[] };
const url = process.argv[2];

const generated = createClient<paths>({ baseUrl: url });
const body = { Enqueue: { team: "red", task: "resize", delay_seconds: 0 } };
const { data: receipt } = await generated.POST("/v1/command", { body });
if (!receipt || !("Ok" in receipt)) throw new Error("the command has failed");

const ours = new Client<Types["Command"], Types["Result_of_Receipt_or_Refusal"], Types["Query"], Types["Answer"]>([url]);
const answer = await ours.query({ Jobs: { team: "red" } });
if (typeof answer === "object" && "Jobs" in answer) console.log(answer.Jobs[0].status.is);

export function mistakes() {
  // @ts-expect-error A field is missing.
  ours.propose({ Claim: { team: "red" } });
  // @ts-expect-error This command is internal.
  ours.propose({ Notified: { through: "" } });
}
"""


def run(servers, *command):
    return subprocess.run(command, cwd=servers.folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def document(servers):
    return servers.urls[0] + "/v1/openapi.json"


def fuzz(servers):
    """Runs the recipe of `replication/docs/calling/openapi.md`."""
    recipe = (REPLICATION / "docs/calling/openapi.md").read_text().split("```sh\n")[-1].split("```")[0]
    return run(servers, "sh", "-ec", recipe.replace("http://localhost:8081", servers.urls[0]))


class OpenApi(unittest.TestCase):
    def succeed(self, servers, *command):
        result = run(servers, *command)
        self.assertEqual(result.returncode, 0, result.stdout)
        return result.stdout

    def generate_python(self, servers, package):
        options = ["--meta", "none", "--output-path", package, "--fail-on-warning"]
        self.succeed(servers, "openapi-python-client", "generate", "--url", document(servers), *options)
        sys.path.append(str(servers.folder))
        client = importlib.import_module(package).Client(servers.urls[0])
        self.addCleanup(client.get_httpx_client().close)

        def call(operation, **arguments):
            return importlib.import_module(f"{package}.api.default.{operation}").sync(client=client, **arguments)

        return call, importlib.import_module(f"{package}.models")

    def test_a_generated_python_client_calls_jobs(self):
        with Servers("jobs") as servers:
            call, models = self.generate_python(servers, "jobs_client")
            enqueue = models.CommandEnqueue(models.CommandEnqueueEnqueue(team="red", task="resize", delay_seconds=0))
            claim = models.CommandClaim(models.CommandClaimClaim(team="red", worker="ada", lease_seconds=60))

            job = call("propose", body=enqueue, idempotency_key=call("new_id")).ok.enqueued.job
            self.assertEqual(call("propose", body=claim).ok.claimed.job, job)
            self.assertEqual(call("propose", body=claim).err, "NoWork")
            answer = call("query", body=models.QueryJobs(models.QueryJobsJobs(team="red")))
            self.assertIsInstance(answer.jobs[0].status, models.StatusClaimed)
            enqueue.enqueue.task = "x" * 1000
            self.assertEqual(call("propose", body=enqueue).code, "refused")

    def test_a_generated_python_client_calls_documents(self):
        with Servers("documents") as servers:
            call, models = self.generate_python(servers, "documents_client")
            self.assertFalse(call("propose", body=models.CommandPut(models.CommandPutPut(key="a", value="b"))).existed)
            self.assertEqual(call("query", body=models.QueryGet(models.QueryGetGet(key="a"))), "b")
            self.assertEqual(call("query", body=models.QueryName.COUNT), 1)

    def test_generated_types_check_both_typescript_clients(self):
        with Servers("jobs") as servers:
            shutil.copy(REPLICATION / "clients/raft-service-client.mjs", servers.folder)
            (servers.folder / "main.mts").write_text(TYPESCRIPT)
            self.succeed(servers, "npm", "install", "--prefix=.", "openapi-fetch", "openapi-typescript", "typescript@5")
            self.succeed(servers, "npx", "openapi-typescript", document(servers), "-o", "schema.d.ts")
            options = ["--strict", "--allowJs", "--skipLibCheck", "--module", "nodenext", "--outDir", "out"]
            self.succeed(servers, "npx", "tsc", "main.mts", *options)
            self.assertEqual(self.succeed(servers, "node", "out/main.mjs", servers.urls[0]), "ready\n")

    def test_the_fuzzer_finds_nothing_in_the_examples(self):
        for example in ["documents", "jobs"]:
            with self.subTest(example), Servers(example) as servers:
                result = fuzz(servers)
                self.assertEqual(result.returncode, 0, result.stdout)

    def test_the_fuzzer_finds_a_division_by_zero(self):
        with Servers("mailer", options=["--relay", "127.0.0.1:1"]) as servers:
            result = fuzz(servers)
            self.assertNotEqual(result.returncode, 0, result.stdout)
            self.assertIn("attempt to divide by zero", servers.log(1))


if __name__ == "__main__":
    unittest.main()
