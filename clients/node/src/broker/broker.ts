import { setMaxListeners } from "node:events";
import { Metadata, type MethodDefinition, type ServiceError, status } from "@grpc/grpc-js";
import { describe, type Problems } from "../common/problems.js";
import type { Settings } from "../common/settings.js";
import { backoffMs, now, sleep } from "../common/time.js";
import { untraced } from "../common/tracing.js";
import { TallyError } from "../errors.js";
import { Certificates } from "./certificates.js";
import { CircuitBreaker, type FailureKind, type Permit } from "./circuit-breaker.js";
import { LAYOUT_REJECTED, Layouts } from "./layouts.js";
import { type Node, Nodes } from "./nodes.js";
import {
  type Check,
  CONNECTION_FAILURES,
  errorInfoOf,
  type Method,
  methods,
  type Reply,
  type Request,
} from "./protocol.js";
import { type Attempt, type Outcome, SharedCalls } from "./shared-calls.js";
import { type TokenSettings, Tokens } from "./tokens.js";

/** Longer than the 5 s after which a node without a leader answers by itself. */
const ATTEMPT_MS = 6_000;
const BACKOFF_MS_MAX = 500;
const HEARTBEAT_MS = 3_000;
/** A function may return a new token each time, so one call tries only so many more. */
const NEW_TOKENS_MAX = 3;
/** How a server before 0.7.0 answers the retry of a request that a batch has stored. This client reuses no id. */
const STORED_IN_BATCH = "REQUEST_ID_REUSED";

type BrokerSettings = TokenSettings & Pick<Settings, "nodes" | "tls" | "circuitBreaker">;

interface Failure {
  readonly error: TallyError;
  readonly kind: FailureKind;
  readonly retryAfterMs: number;
}

/** Makes calls, and repeats them across nodes. All of its errors are TallyErrors. */
export class Broker {
  readonly #settings: BrokerSettings;
  readonly #nodes: Nodes;
  readonly #tokens: Tokens;
  readonly #breaker: CircuitBreaker;
  readonly #layouts: Layouts;
  readonly #shared: SharedCalls;
  readonly #closing = new AbortController();
  readonly #running = new Set<{ cancel(): void }>();

  constructor(settings: BrokerSettings, problems: Problems) {
    this.#settings = settings;
    this.#tokens = new Tokens(settings, problems);
    this.#nodes = new Nodes(settings.nodes, new Certificates(settings.tls, problems));
    // Longer than a probe can take, so that the circuit stays open from one probe to the next.
    this.#breaker = new CircuitBreaker(new Set(settings.nodes).size, 2 * settings.timeoutMs);
    this.#layouts = new Layouts((topic) => this.call("GetLayout", { topic }), settings.timeoutMs);
    this.#shared = new SharedCalls(this.#nodes, (attempt) => this.#attempt(attempt));
    setMaxListeners(0, this.#closing.signal); // Each call that pauses listens to it.
  }

  /**
   * Makes a call that is safe to repeat.
   *
   * @param waitMs - how long the broker may hold the call
   * @param signal - cancels the call
   */
  call<M extends Method>(method: M, request: Request<M>, waitMs = 0, signal?: AbortSignal): Promise<Reply<M>> {
    return this.#repeat(method, request, waitMs, signal);
  }

  /**
   * Makes a call for which the application waits. If the circuit is open, it throws synchronously and sends nothing.
   * It puts layouts into `request`, so repeat that object with `call`.
   */
  publish<M extends "Send" | "Prepare">(method: M, request: Request<M>, signal?: AbortSignal): Promise<Reply<M>> {
    const permit = this.#settings.circuitBreaker ? this.#breaker.begin() : undefined;
    const call = this.#layouts.place(request, () => this.#repeat(method, request, 0, signal, permit));
    return permit ? call.finally(() => this.#breaker.end(permit)) : call;
  }

  /** Fails for an outage, and for a wrong address, certificate or token. It needs no grant. */
  async ping(): Promise<void> {
    await this.call("ListTopics", { limit: 1 });
  }

  /** Passes on the group's checks and heartbeats, until the stream ends, fails or falls silent. */
  async streamChecks(producerGroup: string, receive: (check: Check) => void): Promise<void> {
    const metadata = metadataOf(await this.#tokens.current());
    if (this.#closing.signal.aborted) throw closed();
    const node = this.#nodes.pick();
    const { path, requestSerialize, responseDeserialize } = methods.Checks;
    const request = { producerGroup, heartbeatMs: HEARTBEAT_MS };
    const stream = node.client.makeServerStreamRequest(path, requestSerialize, responseDeserialize, request, metadata);
    const watchdog = setTimeout(() => {
      this.#nodes.leave(node, true);
      stream.cancel();
    }, 3 * HEARTBEAT_MS);
    this.#running.add(stream);
    try {
      for await (const check of stream) {
        watchdog.refresh();
        receive(check);
      }
    } catch (cause) {
      throw this.#closing.signal.aborted ? closed() : this.#failed(node, cause as ServiceError).error;
    } finally {
      clearTimeout(watchdog);
      this.#running.delete(stream);
    }
  }

  close(): void {
    this.#closing.abort();
    for (const call of this.#running) call.cancel();
    this.#nodes.close();
  }

  async #repeat<M extends Method>(
    method: M,
    request: Request<M>,
    waitMs: number,
    signal?: AbortSignal,
    permit?: Permit,
  ): Promise<Reply<M>> {
    const deadline = now() + this.#settings.timeoutMs;
    let token = await this.#tokens.current();
    let newTokens = 0;
    for (let retries = 0; ; retries++) {
      const attempt = { method, request, token, deadline, waitMs, signal };
      // A connection outlives the request that opens it, and a batch serves others too. Neither must join its trace.
      const outcome = await untraced(() => (retries === 0 ? this.#shared.attempt(attempt) : this.#attempt(attempt)));
      const { node, reply, cause, isRetry = retries > 0 } = outcome;
      if (!cause) {
        if (permit) this.#breaker.noteSuccess();
        return reply as Reply<M>;
      }
      if (this.#closing.signal.aborted || signal?.aborted) throw closed();
      const { error, kind, retryAfterMs } = this.#failed(node, cause, isRetry);
      if (permit) this.#breaker.noteFailure(node.address, kind);
      if (isTokenRejected(error) && newTokens++ < NEW_TOKENS_MAX) {
        const rejected = token;
        token = await this.#tokens.current();
        if (token !== rejected) continue;
      }
      if (!error.retryable) throw error;
      const pauseMs = retryAfterMs + backoffMs(retries, BACKOFF_MS_MAX);
      if (now() + pauseMs > deadline) {
        if (permit) this.#breaker.noteTimeout(permit);
        throw error;
      }
      if (permit && !this.#breaker.mayGoOn(permit)) throw error;
      await sleep(pauseMs, this.#closing.signal);
      token = await this.#tokens.current();
    }
  }

  /** Calls the current node once. It throws only if the client is closed or the signal has aborted. */
  async #attempt(attempt: Attempt): Promise<Outcome> {
    if (this.#closing.signal.aborted || attempt.signal?.aborted) throw closed();
    const node = this.#nodes.pick();
    try {
      return { node, reply: await this.#callNode(node, attempt) };
    } catch (cause) {
      return { node, cause: cause as ServiceError };
    }
  }

  #callNode(node: Node, { method, request, token, deadline, waitMs, signal }: Attempt) {
    const limitMs = waitMs + Math.min(ATTEMPT_MS, Math.max(deadline - now(), BACKOFF_MS_MAX));
    const { path, requestSerialize, responseDeserialize } = methods[method] as MethodDefinition<object, unknown>;
    const options = { deadline: Date.now() + limitMs };
    return new Promise((resolve, reject) => {
      const cancel = () => call.cancel();
      const end = (error: ServiceError | null, reply: unknown) => {
        this.#running.delete(call);
        signal?.removeEventListener("abort", cancel);
        if (error) reject(error);
        else resolve(reply);
      };
      const { client } = node;
      const call = client.makeUnaryRequest(
        path,
        requestSerialize,
        responseDeserialize,
        request,
        metadataOf(token),
        options,
        end,
      );
      this.#running.add(call);
      signal?.addEventListener("abort", cancel);
    });
  }

  /** Translates a call's error, and drops the node or the token that may be its cause. */
  #failed(node: Node, cause: ServiceError, isRetry = false): Failure {
    const [trailer] = cause.metadata?.get("grpc-status-details-bin") ?? [];
    const info = Buffer.isBuffer(trailer) ? errorInfoOf(trailer) : undefined;
    const mayBeTheNode = CONNECTION_FAILURES.includes(cause.code);
    if (mayBeTheNode) this.#nodes.leave(node, !info && cause.code === status.DEADLINE_EXCEEDED);
    if (!info) {
      const text = `The broker at ${node.address} did not answer. If this lasts, check \`nodes\` and \`tls\`.`;
      return {
        error: new TallyError(`${text} ${describe(cause)}`, { cause, retryable: mayBeTheNode }),
        kind: mayBeTheNode ? "unreachable" : "refused",
        retryAfterMs: 0,
      };
    }
    if (info.reason === STORED_IN_BATCH || (isRetry && info.reason === LAYOUT_REJECTED)) {
      // Only a newer server can find an earlier attempt. One may be behind the same load balancer.
      this.#nodes.leave(node, true);
      const text = `OUTCOME_UNKNOWN: The broker at ${node.address} is too old for this retry. Finish the upgrade.`;
      const error = new TallyError(text, { cause, code: "OUTCOME_UNKNOWN", retryable: true });
      return { error, kind: "refused", retryAfterMs: 0 };
    }
    // Only the simple API puts the name into the text.
    const text = cause.details.includes(info.reason) ? cause.details : `${info.reason}: ${cause.details}`;
    const error = new TallyError(text, { code: info.reason, retryable: info.metadata.retryable === "true" });
    if (isTokenRejected(error)) this.#tokens.expire();
    const kind = mayBeTheNode ? "unavailable" : "refused";
    return { error, kind, retryAfterMs: Number(info.metadata.retry_after_ms ?? 0) };
  }
}

function metadataOf(token: string | undefined): Metadata {
  const metadata = new Metadata();
  metadata.set("tallymq-forward", "leader");
  if (token !== undefined) metadata.set("authorization", `Bearer ${token}`);
  return metadata;
}

function isTokenRejected({ code }: TallyError): boolean {
  return code === "UNAUTHENTICATED";
}

function closed(): TallyError {
  return new TallyError("The client is closed.", { retryable: true });
}
