/**
 * The call has no result. A command was not applied, unless a proxy or the browser repeated the request by itself.
 *
 * `status` and `code` are those of the last error, such as 400 and "refused". The code is undefined unless the
 * service itself responded.
 */
export declare class Failed extends Error {
    status: number | undefined;
    code: string | undefined;
    name: string;
    /**
     * @param {string} message
     * @param {number} [status]
     * @param {string} [code]
     */
    constructor(message: string, status?: number, code?: string);
}
/**
 * The command may have been applied, or may be applied later. Continue with `propose(command, error.id)`.
 *
 * `status` and `code` are as in `Failed`. After "expired", "response_lost", "invalid_response" or "reused", only a query
 * can show what happened.
 */
export declare class Unknown extends Error {
    id: string;
    status: number | undefined;
    code: string | undefined;
    name: string;
    /**
     * @param {string} id
     * @param {Failed} cause
     */
    constructor(id: string, cause: Failed);
}
/**
 * Results contain a `BigInt` for each integer that is too large for a number. Commands and queries may contain them too.
 *
 * @template [Command=any]
 * @template [Response=any]
 * @template [Query=any]
 * @template [Answer=any]
 */
export declare class Client<Command = any, Response = any, Query = any, Answer = any> {
    #private;
    /**
     * @param {string[]} urls The servers of the cluster.
     * @param {{token?: string, timeout?: number}} [options] `token` is a bearer token. A call gives up after `timeout`
     *   milliseconds, which may be `Infinity`.
     */
    constructor(urls: string[], { token, timeout }?: {
        token?: string;
        timeout?: number;
    });
    /**
     * Applies a command exactly once, and returns its response. Throws `Failed` or `Unknown`.
     *
     * @param {Command} command
     * @param {string} [id] The id from `Unknown` or from `newId`. It continues an earlier call, also in another process.
     * @returns {Promise<Response>}
     */
    propose(command: Command, id?: string): Promise<Response>;
    /**
     * Returns an answer that reflects every command that was answered before. Throws `Failed`.
     *
     * @param {Query} query
     * @returns {Promise<Answer>}
     */
    query(query: Query): Promise<Answer>;
    /**
     * Yields the current answer, and then each different one. It may skip some, but never goes backwards.
     *
     * Throws `Failed` if the query is refused, or if no server answers within the client's `timeout`.
     *
     * @param {Query} query
     * @param {{signal?: AbortSignal}} [options] The `signal` ends the watch without an error.
     * @returns {AsyncGenerator<Answer, void>}
     */
    watch(query: Query, { signal }?: {
        signal?: AbortSignal;
    }): AsyncGenerator<Answer, void>;
    /**
     * Returns an id for `propose`. Store it first if a restart of your program must not repeat the command.
     *
     * @returns {Promise<string>}
     */
    newId(): Promise<string>;
}
