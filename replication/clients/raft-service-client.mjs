// SPDX-License-Identifier: MIT OR Apache-2.0

/**
 * Calls a service that is built with raft-service, exactly once through any failover.
 *
 * Install this file with npm, or copy it. It has no dependencies, and runs in browsers and in Node 26 or later.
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
const MAX_RESPONSE_TIMEOUT = 16_000;
// The longest pause within a response. On a congested link, TCP may need seconds to replace a lost packet.
const STALL_TIMEOUT = 10_000;
const MIN_BYTES_PER_MILLISECOND = 16;
// For how long a server holds a watch.
const WAIT = 10_000;
// For how long after a failure the client ignores that a server leads. It may be reachable only for its peers.
const DISTRUST = 10_000;
// For how long the client counts on from one reading of the cluster's time.
const MAX_CLOCK_AGE = 10_000;
const TRANSIENT_STATUSES = [408, 429, 502, 503, 504];
// Node reports these for a certificate that it refuses. A browser does not reveal why a connection failed.
const CERTIFICATE_ERRORS = [
  "CERT_HAS_EXPIRED",
  "CERT_NOT_YET_VALID",
  "DEPTH_ZERO_SELF_SIGNED_CERT",
  "ERR_TLS_CERT_ALTNAME_INVALID",
  "SELF_SIGNED_CERT_IN_CHAIN",
  "UNABLE_TO_GET_ISSUER_CERT_LOCALLY",
  "UNABLE_TO_VERIFY_LEAF_SIGNATURE",
];
const VISIBLE_ASCII = /^[!-~]+$/;
const UUID7 = /^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}$/i;

/**
 * The call has no result. A command was not applied, unless a proxy or the browser repeated the request by itself.
 *
 * `status` and `code` are those of the last error, such as 400 and "refused". The code is undefined unless the
 * service itself responded.
 */
export class Failed extends Error {
  name = "Failed";

  /**
   * @param {string} message
   * @param {number} [status]
   * @param {string} [code]
   */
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

  /**
   * @param {string} id
   * @param {Failed} cause
   */
  constructor(id, cause) {
    super(`the command ${id} may have been applied: ${cause.message}`);
    this.id = id;
    this.status = cause.status;
    this.code = cause.code;
  }
}

/**
 * Results contain a `BigInt` for each integer that is too large for a number. Commands and queries may contain them too.
 *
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
    if (token != null && !VISIBLE_ASCII.test(token)) {
      throw new TypeError("a token must consist of visible ASCII characters, without spaces or line breaks");
    }
    if (typeof timeout !== "number" || !(timeout > 0)) throw new TypeError("the timeout must be a positive number");
    this.#servers = urls.map((url) => ({ url: normalize(url), lastFailure: -Infinity }));
    this.#headers = new Headers({ "Content-Type": "application/json" });
    if (token != null) this.#headers.set("Authorization", `Bearer ${token}`);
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
    const isContinued = id != null;
    id ??= await this.#newId(deadline);
    if (!UUID7.test(id)) throw new TypeError(`"${id}" is not an id from newId() or Unknown`);
    const reply = await this.#retry({ path: "/v1/command", body, id }, deadline);
    if (!reply.error) return reply.value;
    throw reply.hadNoEffect && !isContinued ? reply.error : new Unknown(id, reply.error);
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
      while (reply.digest) {
        yield reply.value;
        reply = await this.#awaitChange(request, reply.digest);
      }
      throw new Failed("the answer has no valid ETag; a proxy may have removed it");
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
    const { value: id } = await this.#read({ path: "/v1/ids", body: new Uint8Array() }, deadline);
    if (typeof id !== "string" || !UUID7.test(id)) throw new Failed("the server sent something other than an id");
    this.#clock = new ClockReading(parseInt(id.replace("-", "").slice(0, 12), 16));
    return id;
  }

  async #awaitChange(query, digest) {
    const longPoll = { ...query, path: `/v1/query?unless=${digest}&wait=${WAIT / 1000}`, isLongPoll: true };
    const timeout = WAIT + RESPONSE_TIMEOUT;
    let backoff = pauses(5_000);
    for (;;) {
      const deadline = this.#deadline() + timeout + uploadTime(query);
      let reply = await this.#attempt(this.#rankedServers()[0], longPoll, timeout, deadline);
      if (reply.error) {
        // A plain query finds a working server, or reports why there is none.
        await sleep(backoff.next().value, query.signal);
        reply = await this.#read(query, this.#deadline());
      } else {
        backoff = pauses(5_000);
      }
      if (!reply.isUnchanged && reply.digest !== digest) return reply;
    }
  }

  async #read(request, deadline) {
    const reply = await this.#retry(request, deadline);
    if (reply.error) throw reply.error;
    return reply;
  }

  /**
   * Tries all servers in rounds, until a reply is final or the deadline passes.
   *
   * In the result, `hadNoEffect` covers all attempts, because a refusal says nothing about an earlier one.
   */
  async #retry(request, deadline) {
    let timeout = RESPONSE_TIMEOUT;
    let hadNoEffect = true;
    let error;
    // A timer may fire a millisecond early. An attempt in that time could only make the outcome unknown.
    const hasTime = () => deadline - performance.now() > 2;
    for (const pause of pauses(250)) {
      let trustsNoServer = true;
      for (const server of this.#rankedServers()) {
        if (!hasTime()) return { error: error ?? new Failed("the time ended before the first attempt"), hadNoEffect };
        const reply = await this.#attempt(server, request, timeout, deadline);
        hadNoEffect &&= reply.hadNoEffect;
        if (!reply.isTransient) return { ...reply, hadNoEffect };
        trustsNoServer &&= reply.isUntrusted;
        // If the deadline cut this attempt short, the error of an earlier one is more informative.
        if (!error || hasTime()) error = reply.error;
        // Repeating a slow request as often as before would add to the load that made it slow.
        if (reply.hasTimedOut) timeout = Math.min(2 * timeout, MAX_RESPONSE_TIMEOUT);
      }
      if (trustsNoServer) return { error, hadNoEffect };
      await sleep(Math.min(pause, deadline - performance.now()), request.signal);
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
    const reply = await post(server.url, request, headers, timeout + uploadTime(request), deadline);
    if (!reply.error) {
      this.#clock = reply.clock ?? this.#clock;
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

/** Makes one attempt. The response must begin within the timeout, keep arriving, and end before the deadline. */
async function post(url, request, headers, timeout, deadline) {
  const { path, body, signal } = request;
  signal?.throwIfAborted();
  const controller = new AbortController();
  const abort = () => controller.abort();
  // A longer delay would overflow, and fire at once.
  const abortAfter = (delay) => setTimeout(abort, Math.min(delay, 2 ** 31 - 1));
  const deadlineTimer = abortAfter(deadline - performance.now());
  let progressTimer = abortAfter(timeout);
  const noteProgress = () => {
    clearTimeout(progressTimer);
    progressTimer = abortAfter(Math.max(timeout, STALL_TIMEOUT));
  };
  signal?.addEventListener("abort", abort);
  try {
    const options = { method: "POST", headers, body, redirect: "manual", signal: controller.signal };
    const response = await fetch(url + path, options);
    const clock = readClock(response.headers.get("Raft-Time") ?? "");
    const content = await download(response, noteProgress);
    return { ...parse(url, request, response, content), clock };
  } catch (error) {
    signal?.throwIfAborted();
    const hasTimedOut = controller.signal.aborted;
    const reason = hasTimedOut ? "timed out" : error.cause?.message || error.cause?.code || error.message;
    const hadNoEffect = precedesSending(error.cause);
    const isUntrusted = CERTIFICATE_ERRORS.includes(error.cause?.code);
    return { error: new Failed(`${url}: ${reason}`), isTransient: true, isUntrusted, hadNoEffect, hasTimedOut };
  } finally {
    clearTimeout(progressTimer);
    clearTimeout(deadlineTimer);
    signal?.removeEventListener("abort", abort);
  }
}

async function download(response, noteProgress) {
  const chunks = [];
  const reader = response.body?.getReader();
  while (reader) {
    noteProgress();
    const { done, value } = await reader.read();
    if (done) break;
    chunks.push(value);
  }
  const content = new Uint8Array(chunks.reduce((length, chunk) => length + chunk.length, 0));
  let offset = 0;
  for (const chunk of chunks) {
    content.set(chunk, offset);
    offset += chunk.length;
  }
  return content;
}

/** Returns whether the cause of a failed `fetch` proves that nothing was sent. Browsers give no cause. */
function precedesSending(cause) {
  // Node tries each address of a name.
  if (cause instanceof AggregateError) return cause.errors.every(precedesSending);
  const isInHandshake = cause?.code === "UND_ERR_CONNECT_TIMEOUT" || CERTIFICATE_ERRORS.includes(cause?.code);
  return isInHandshake || ["getaddrinfo", "connect"].includes(cause?.syscall);
}

/** Interprets a response. It counts as lost unless it looks like a response from the service. */
function parse(url, request, { status, headers }, body) {
  const mediaType = headers.get("Content-Type")?.split(";")[0].trim().toLowerCase();
  const leader = headers.get("Raft-Leader") ?? "";
  if (status === 204 && request.isLongPoll) return { isUnchanged: true, leader };
  if (status === 200 && mediaType === "application/json" && body.length > 0) {
    // A proxy that compresses the answer adds `W/` or `-gzip` to the digits.
    const digest = headers.get("ETag")?.match(/^(?:W\/)?"?([0-9a-f]{1,256})(?:-|"?$)/i)?.[1];
    try {
      return { value: decode(body), digest, leader };
    } catch (error) {
      return { error: new Failed(`${url}: cannot decode the result: ${error.message}`) };
    }
  }
  const problem = mediaType === "application/problem+json" ? readProblem(body) : undefined;
  if (!problem) {
    const error = new Failed(`${url}: a response with the status ${status} is not from the service`, status);
    return { error, isTransient: true };
  }
  return {
    error: new Failed(`${url}: ${status} ${problem.detail}`, status, problem.code),
    // An id that is ahead of the cluster becomes valid once the cluster catches up.
    isTransient: TRANSIENT_STATUSES.includes(status) || problem.code === "wrong_clock",
    hadNoEffect: problem.this_attempt_applied === "no",
  };
}

/** Returns an error of the service, or undefined. A proxy may use RFC 9457 too, with other fields. */
function readProblem(body) {
  try {
    const problem = decode(body);
    return typeof problem.code === "string" && typeof problem.detail === "string" ? problem : undefined;
  } catch {
    return undefined;
  }
}

/** Reads `Raft-Time`, unless no id can hold it. Without a reading, the client asks `/v1/ids` for the time. */
function readClock(header) {
  return /^\d+$/.test(header) && Number(header) < 2 ** 48 ? new ClockReading(Number(header)) : undefined;
}

function uploadTime(request) {
  return request.body.length / MIN_BYTES_PER_MILLISECOND;
}

function normalize(url) {
  const isValid = VISIBLE_ASCII.test(url) && /^https?:\/\/[^@?#/][^@?#]*$/.test(url);
  if (!isValid) throw new TypeError(`${url} is not a url such as https://example.com:8080`);
  // This throws a TypeError for an invalid host or port.
  new URL(url);
  return url.replace(/\/+$/, "");
}

/** Encodes a command or a query. An omitted one is `null`, which is the JSON for Rust's `()`. */
function encode(value = null) {
  return new TextEncoder().encode(stringify(value));
}

/** Works like `JSON.stringify`, but throws a TypeError where that would change a value, such as NaN or a `Map`. */
function stringify(original, ancestors = []) {
  if (typeof original === "bigint") return String(original);
  if (original instanceof Date && Number.isNaN(original.getTime())) throw new TypeError("the date is invalid");
  const value = typeof original?.toJSON === "function" ? original.toJSON() : original;
  if (value === null || typeof value === "boolean") return String(value);
  if (typeof value === "number") return stringifyNumber(value);
  if (typeof value === "string") {
    if (/\p{Surrogate}/u.test(value)) throw new TypeError("a string contains a lone surrogate");
    return JSON.stringify(value);
  }
  if (ancestors.includes(value)) throw new TypeError("JSON cannot express a value that contains itself");
  const path = [...ancestors, value];
  // Unlike `map`, `Array.from` also visits the holes of an array.
  if (Array.isArray(value)) return `[${Array.from(value, (element) => stringify(element, path)).join(",")}]`;
  const type = Object.prototype.toString.call(value);
  if (type !== "[object Object]") throw new TypeError(`JSON cannot express ${type}`);
  if (Object.getOwnPropertySymbols({ ...value }).length > 0) throw new TypeError("JSON cannot express a symbol as a key");
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return `{${fields.map(([key, field]) => `${stringify(key)}:${stringify(field, path)}`).join(",")}}`;
}

function stringifyNumber(number) {
  if (!Number.isFinite(number)) throw new TypeError(`JSON cannot express ${number}`);
  if (Object.is(number, -0)) return "-0.0";
  // Such a number may be a rounded integer. With an exponent, the service accepts it only where it expects a float.
  if (Math.abs(number) > Number.MAX_SAFE_INTEGER) return number.toExponential();
  return String(number);
}

/** Works like `JSON.parse`, but returns a `BigInt` where that would round an integer. */
function decode(bytes) {
  const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  const value = JSON.parse(text);
  if (!/\d{16}/.test(text)) return value;
  // In older browsers, a reviver cannot see the digits of a number. A second parse reads them as strings.
  return restoreIntegers(value, JSON.parse(quoteLargeIntegers(text)));
}

function quoteLargeIntegers(json) {
  let isInString = false;
  return json.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') isInString = !isInString;
    const isLarge = !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
    return isLarge ? `"${token}"` : token;
  });
}

function restoreIntegers(value, quoted) {
  if (typeof value === "number" && typeof quoted === "string") return BigInt(quoted);
  if (typeof value === "object" && value !== null) {
    for (const key of Object.keys(value)) value[key] = restoreIntegers(value[key], quoted[key]);
  }
  return value;
}

/** Returns a UUID of version 7 (RFC 9562, section 5.7). */
function uuid7(milliseconds) {
  const random = crypto.getRandomValues(new Uint8Array(10));
  random[0] = 0x70 | (random[0] & 0x0f);
  random[2] = 0x80 | (random[2] & 0x3f);
  const hex = (number, digits) => number.toString(16).padStart(digits, "0");
  const digits = hex(milliseconds % 2 ** 48, 12) + Array.from(random, (byte) => hex(byte, 2)).join("");
  return digits.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

/** Yields growing pauses. They are partly random, so that clients that fail together do not return together. */
function* pauses(longest) {
  for (let pause = 10; ; pause = Math.min(2 * pause, longest)) {
    yield (pause * (1 + Math.random())) / 2;
  }
}

/** Waits for this time, or until the signal aborts. */
function sleep(milliseconds, signal) {
  signal?.throwIfAborted();
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, Math.max(milliseconds, 0));
    signal?.addEventListener("abort", wake);
  });
}
