// SPDX-License-Identifier: MIT OR Apache-2.0

/**
 * Calls a service that is built with raft-service, exactly once through any failover.
 *
 * Copy this file into your project. It has no dependencies, and runs in browsers and in Node 20 or later.
 *
 *     const client = new Client(["http://localhost:8081", "http://localhost:8082", "http://localhost:8083"]);
 *     const receipt = await client.propose({ Book: { item: "seat", customer: "Ada" } });
 *     const stock = await client.query({ Stock: { item: "seat" } });
 *     for await (const stock of client.watch({ Stock: { item: "seat" } })) console.log(stock);
 *
 * @module
 */

// All times are in milliseconds.
// A working server responds within 5 s, if only with 503, unless it is working through a backlog.
const RESPONSE_TIMEOUT = 6_000;
const MIN_BYTES_PER_MILLISECOND = 16;
// For how long a server holds a watch.
const WAIT = 10_000;
// For how long after a failure the client ignores that a server leads. It may be reachable only for its peers.
const DISTRUST = 10_000;
// For how long the client counts on from one reading of the cluster's time.
const MAX_CLOCK_AGE = 10_000;
const TRANSIENT_STATUSES = [408, 429, 502, 503, 504];
// The errors with which Node reports that it sent nothing. Browsers do not tell.
const CONNECT_ERRORS = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];
const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;

/**
 * The call has no result. A command was not applied, unless a proxy or the browser repeated the request by itself.
 *
 * `status` and `code` are those of the last error, such as 400 and "refused". They are undefined if it had no response.
 */
export class Failed extends Error {
  name = "Failed";

  constructor(message, status, code) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/**
 * The command may have been applied, or may be applied later. Continue with `propose(command, error.id)`.
 *
 * `status` and `code` are as in `Failed`. After "expired", "response_lost", "invalid_response" or "reused", only a query
 * can show what happened.
 */
export class Unknown extends Error {
  name = "Unknown";

  constructor(id, cause) {
    super(`the command ${id} may have been applied: ${cause.message}`);
    this.id = id;
    this.status = cause.status;
    this.code = cause.code;
  }
}

/**
 * @template [Command=any]
 * @template [Response=any]
 * @template [Query=any]
 * @template [Answer=any]
 */
export class Client {
  #servers;
  #headers;
  #timeout;
  #preferred;
  #clock;

  /**
   * @param {string[]} urls The servers of the cluster.
   * @param {{token?: string, timeout?: number}} [options] `token` is a bearer token. A call gives up after `timeout`
   *   milliseconds, which may be `Infinity`.
   */
  constructor(urls, { token, timeout = 30_000 } = {}) {
    if (urls.length === 0) throw new TypeError("a client needs at least one url");
    this.#servers = urls.map((url) => ({ url: normalize(url), lastFailure: -Infinity }));
    this.#headers = new Headers({ "Content-Type": "application/json" });
    if (token) this.#headers.set("Authorization", `Bearer ${token}`);
    this.#timeout = timeout;
  }

  /**
   * Applies a command exactly once, and returns its response. Throws `Failed` or `Unknown`.
   *
   * @param {Command} command
   * @param {string} [id] The id from `Unknown` or from `newId`. It continues an earlier call, also in another process.
   * @returns {Promise<Response>}
   */
  async propose(command, id) {
    const body = encode(command);
    const deadline = this.#deadline();
    // A refusal says nothing about an earlier attempt, so nothing resets this.
    let mayBeApplied = id != null;
    id ??= await this.#newId(deadline);
    if (!UUID.test(id)) throw new TypeError(`"${id}" is not an id from newId() or Unknown`);
    let error = new Failed("the time has ended before the first attempt");
    for await (const reply of this.#attempts({ path: "/v1/command", body, id }, deadline)) {
      if (!reply.error) return reply.value;
      error = reply.error;
      mayBeApplied ||= !reply.hadNoEffect;
    }
    throw mayBeApplied ? new Unknown(id, error) : error;
  }

  /**
   * Returns an answer that reflects every command that was answered before. Throws `Failed`.
   *
   * @param {Query} query
   * @returns {Promise<Answer>}
   */
  async query(query) {
    const reply = await this.#read({ path: "/v1/query", body: encode(query) }, this.#deadline());
    return reply.value;
  }

  /**
   * Yields the current answer, and then each different one. It may skip some, but never goes backwards.
   *
   * Throws `Failed` if the query is refused, or if no server answers within the client's `timeout`.
   *
   * @param {Query} query
   * @param {{signal?: AbortSignal}} [options] The `signal` ends the watch without an error.
   * @returns {AsyncGenerator<Answer, void>}
   */
  async *watch(query, { signal } = {}) {
    const request = { path: "/v1/query", body: encode(query), signal };
    try {
      let reply = await this.#read(request, this.#deadline());
      for (;;) {
        yield reply.value;
        reply = await this.#awaitChange(request, reply.digest);
      }
    } catch (error) {
      if (!signal?.aborted) throw error;
    }
  }

  /**
   * Returns an id for `propose`. Store it first if a restart of your program must not repeat the command.
   *
   * @returns {Promise<string>}
   */
  newId() {
    return this.#newId(this.#deadline());
  }

  #deadline() {
    return performance.now() + this.#timeout;
  }

  async #newId(deadline) {
    const now = this.#clock?.estimate();
    if (now !== undefined) return uuid7(now);
    const reply = await this.#read({ path: "/v1/ids", body: "" }, deadline);
    return reply.value;
  }

  async #awaitChange(query, digest) {
    if (!digest) throw new Failed("the answer has no ETag; a proxy may have removed it");
    const longPoll = { ...query, path: `/v1/query?unless=${digest}&wait=${WAIT / 1000}` };
    let backoff = pauses(5_000);
    for (;;) {
      const timeout = WAIT + RESPONSE_TIMEOUT;
      let reply = await this.#attempt(this.#rankedServers()[0], longPoll, timeout, this.#deadline() + timeout);
      if (reply.error) {
        // A plain query finds a working server, or reports why there is none.
        await sleep(backoff.next().value);
        reply = await this.#read(query, this.#deadline());
      } else {
        backoff = pauses(5_000);
      }
      if (reply.status !== 204 && reply.digest !== digest) return reply;
    }
  }

  async #read(request, deadline) {
    let error = new Failed("the time has ended before the first attempt");
    for await (const reply of this.#attempts(request, deadline)) {
      if (!reply.error) return reply;
      error = reply.error;
    }
    throw error;
  }

  /** Tries all servers in rounds, and yields their replies. Ends at the deadline, or after a final reply. */
  async *#attempts(request, deadline) {
    let timeout = RESPONSE_TIMEOUT + request.body.length / MIN_BYTES_PER_MILLISECOND;
    for (const pause of pauses(250)) {
      for (const server of this.#rankedServers()) {
        if (performance.now() >= deadline) return;
        const reply = await this.#attempt(server, request, timeout, deadline);
        yield reply;
        if (!reply.isTransient) return;
        // Repeating a slow request as often as before would add to the load that made it slow.
        if (reply.hasTimedOut) timeout *= 2;
      }
      await sleep(pause);
    }
  }

  #rankedServers() {
    const others = this.#servers.filter((server) => server !== this.#preferred);
    others.sort((one, other) => one.lastFailure - other.lastFailure || 0);
    return this.#preferred ? [this.#preferred, ...others] : others;
  }

  /** Sends a request to one server, and learns the time and the leader from its reply. */
  async #attempt(server, request, timeout, deadline) {
    const headers = new Headers(this.#headers);
    if (request.id) headers.set("Idempotency-Key", request.id);
    const reply = await post(server.url, request, headers, timeout, deadline);
    if (!reply.error) {
      this.#clock = reply.clock;
      this.#preferred = this.#trustedServer(reply.leader) ?? server;
    } else if (["expired", "wrong_clock"].includes(reply.error.code)) {
      this.#clock = undefined;
    } else if (reply.isTransient) {
      server.lastFailure = performance.now();
      if (this.#preferred === server) this.#preferred = undefined;
    }
    return reply;
  }

  /** Finds a url among those of the client. It never uses another one, since each request contains the token. */
  #trustedServer(url) {
    const leader = this.#servers.find((server) => server.url === url.replace(/\/+$/, ""));
    return leader && performance.now() - leader.lastFailure >= DISTRUST ? leader : undefined;
  }
}

/** The cluster's time in milliseconds since 1970, and when it arrived. Ids do not depend on the local time of day. */
class ClockReading {
  #clusterTime;
  #monotonic = performance.now();
  #wall = Date.now();

  constructor(clusterTime) {
    this.#clusterTime = clusterTime;
  }

  estimate() {
    const age = performance.now() - this.#monotonic;
    // Only the wall clock shows that the machine was suspended.
    const clocksAgree = Math.abs(Date.now() - this.#wall - age) < 500;
    return age < MAX_CLOCK_AGE && clocksAgree ? this.#clusterTime + Math.floor(age) : undefined;
  }
}

/** Makes one attempt. The response must begin within the timeout, and end before the deadline. */
async function post(url, { path, body, signal }, headers, timeout, deadline) {
  signal?.throwIfAborted();
  const controller = new AbortController();
  const abort = () => controller.abort();
  // A longer delay would overflow, and fire at once.
  const abortAfter = (delay) => setTimeout(abort, Math.min(delay, 2 ** 31 - 1));
  const responseTimer = abortAfter(timeout);
  const deadlineTimer = abortAfter(deadline - performance.now());
  signal?.addEventListener("abort", abort);
  try {
    const options = { method: "POST", headers, body, redirect: "manual", signal: controller.signal };
    const response = await fetch(url + path, options);
    clearTimeout(responseTimer);
    return await parse(url, response);
  } catch (error) {
    signal?.throwIfAborted();
    const hasTimedOut = controller.signal.aborted;
    const reason = hasTimedOut ? "timed out" : error.cause?.message || error.cause?.code || error.message;
    const hadNoEffect = CONNECT_ERRORS.includes(error.cause?.code);
    return { error: new Failed(`${url}: ${reason}`), isTransient: true, hadNoEffect, hasTimedOut };
  } finally {
    clearTimeout(responseTimer);
    clearTimeout(deadlineTimer);
    signal?.removeEventListener("abort", abort);
  }
}

async function parse(url, response) {
  const { status, headers } = response;
  const clock = headers.has("Raft-Time") ? new ClockReading(Number(headers.get("Raft-Time"))) : undefined;
  const body = await response.text();
  if (status !== 200 && status !== 204) return parseError(url, status, body);
  return {
    status,
    value: status === 200 ? JSON.parse(body) : undefined,
    // A proxy that compresses the answer adds `W/` or `-gzip` to the digits.
    digest: headers.get("ETag")?.match(/[0-9a-f]+/)?.[0],
    leader: headers.get("Raft-Leader") ?? "",
    clock,
  };
}

function parseError(url, status, body) {
  let problem;
  try {
    problem = JSON.parse(body);
  } catch {
    // This is the error page of a proxy.
  }
  return {
    status,
    error: new Failed(`${url}: ${status} ${problem?.detail ?? ""}`.trimEnd(), status, problem?.code),
    // An id that is ahead of the cluster becomes valid once the cluster catches up.
    isTransient: TRANSIENT_STATUSES.includes(status) || problem?.code === "wrong_clock",
    hadNoEffect: problem?.this_attempt_applied === "no",
  };
}

function normalize(url) {
  if (!/^https?:\/\/./.test(url)) throw new TypeError(`${url} is not a url such as https://example.com:8080`);
  return url.replace(/\/+$/, "");
}

/** Encodes a command or a query. `JSON.stringify` alone would turn NaN into null, which is a valid `Option`. */
function encode(value) {
  return JSON.stringify(value ?? null, (key, field) => {
    if (typeof field === "number" && !Number.isFinite(field)) throw new TypeError(`JSON cannot express ${field}`);
    return field;
  });
}

/** Returns a UUID of version 7 (RFC 9562, section 5.7). */
function uuid7(milliseconds) {
  const random = crypto.getRandomValues(new Uint8Array(10));
  random[0] = 0x70 | (random[0] & 0x0f);
  random[2] = 0x80 | (random[2] & 0x3f);
  const hex = (number, digits) => number.toString(16).padStart(digits, "0");
  const digits = hex(milliseconds, 12) + Array.from(random, (byte) => hex(byte, 2)).join("");
  return digits.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

/** Yields growing pauses. They are partly random, so that clients that fail together do not return together. */
function* pauses(longest) {
  for (let pause = 10; ; pause = Math.min(2 * pause, longest)) {
    yield (pause * (1 + Math.random())) / 2;
  }
}

function sleep(milliseconds) {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}
