// Makes the calls that `drivers.rs` writes to stdin, and prints their results.

import { createInterface } from "node:readline";

import { Client, Failed, Unknown } from "./raft-service-client.mjs";

// The local clock is an hour ahead.
const correctNow = Date.now;
Date.now = () => correctNow() + 3_600_000;

const watchController = new AbortController();
let client, answers;

async function create({ urls, token, seconds, watch }) {
  client = new Client(urls, { token, timeout: (seconds ?? Infinity) * 1000 });
  answers = client.watch(watch, { signal: watchController.signal });
  return null;
}

const calls = {
  create,
  propose: (command, id) => client.propose(command, id),
  propose_answer: async (query) => client.propose(await client.query(query)),
  propose_expression: (source) => client.propose(eval(`(${source})`)),
  query: (query) => client.query(query),
  new_id: () => client.newId(),
  next: () => answers.next().then(({ done, value }) => (done ? "ended" : value)),
};

function describe(error) {
  if (error instanceof Failed) return { Failed: error.code ?? null };
  if (error instanceof Unknown) return { Unknown: error.code ?? null, id: error.id };
  if (error instanceof TypeError) return "invalid argument";
  throw error;
}

function print(result) {
  console.log("result:", JSON.stringify(result));
}

for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...parameters] = JSON.parse(line);
  if (name === "close_watch") watchController.abort();
  else calls[name](...parameters).catch(describe).then(print);
}
