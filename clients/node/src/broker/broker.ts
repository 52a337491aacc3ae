import { setMaxListeners } from "node:events";
import { Metadata, type MethodDefinition, type ServiceError, status } from "@grpc/grpc-js";
import { describe, type Problems } from "../common/problems.js";
import type { Settings } from "../common/settings.js";
import { backoffMs, now, sleep, within } from "../common/time.js";
import { untraced } from "../common/tracing.js";
import { TallyError } from "../errors.js";
import { Certificates } from "./certificates.js";
import { CircuitBreaker, type FailureKind, type Permit } from "./circuit-breaker.js";
import { Layouts } from "./layouts.js";
import type { Node } from "./node.js";
import { Nodes } from "./nodes.js";
import {
  type Check,
  errorInfoOf,
  isConnectionFailure,
  type Method,
  methods,
  type Reply,
  type Request,
} from "./protocol.js";
import { type Attempt, type Outcome, SharedCalls } from "./shared-calls.js";
import { type TokenSettings, Tokens } from "./tokens.js";
import { UploadWindow } from "./upload-window.js";

/** Longer than the 5 s after which a node without a leader answers by itself. */
const ATTEMPT_MS = 6_000;
/** The bytes per second of the slowest link on which an upload is not mistaken for silence. */
const SLOW_LINK_RATE = 64 * 1024;
const UPLOADS: readonly Method[] = ["Send", "Prepare", "PrepareBatch"];
const BACKOFF_MS_MAX = 500;
export const HEARTBEAT_MS = 3_000;
/** So an idle stream of checks has a probe at every second heartbeat. */
const PROBE_AFTER_MS = 4_000;
/** A node lists topics only once it has caught up with the leader of the metadata. */
const PING = { limit: 1 };
/** A function may return a new token each time, so one call tries only so many more. */
const NEW_TOKENS_MAX = 3;

type BrokerSettings = TokenSettings & Pick<Settings, "nodes" | "tls" | "circuitBreaker">;

interface Failure {
  readonly error: TallyError;
  readonly kind: FailureKind;
  readonly retryAfterMs: number;
}

/** Makes calls, and repeats them across nodes. All of its errors are TallyErrors. */
export class Broker {
  readonly #settings: BrokerSettings;
  readonly #certificates: Certificates;
  readonly #nodes: Nodes;
  readonly #tokens: Tokens;
  readonly #breaker: CircuitBreaker;
  readonly #layouts: Layouts;
  readonly #shared: SharedCalls;
  readonly #window = new UploadWindow();
  readonly #closing = new AbortController();
  readonly #running = new Set<{ cancel(): void }>();

  constructor(settings: BrokerSettings, problems: Problems) {
    this.#settings = settings;
    this.#tokens = new Tokens(settings, problems);
    this.#certificates = new Certificates(settings.tls, problems);
    // Even for a loopback address, a proxy would get the token in plain text.
    const isTokenPlain = !settings.tls && (settings.token ?? settings.tokenFile) !== undefined;
    this.#nodes = new Nodes(settings.nodes, this.#certificates, !isTokenPlain);
    // Longer than a probe can take, so that the circuit stays open from one probe to the next.
    this.#breaker = new CircuitBreaker(() => this.#nodes.targets, 2 * settings.timeoutMs);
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
    await this.call("ListTopics", PING);
  }

  /** Passes on the group's checks and heartbeats, until the stream ends, fails or falls silent. */
  async streamChecks(producerGroup: string, receive: (check: Check) => void): Promise<void> {
    if (!this.#nodes.pick().isConnected) await this.#nodes.search();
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
        // A node that other calls have left may have lost its peers. Its heartbeats would go on without any check.
        if (node.isClosed) break;
        if (check.heartbeat) void this.#probe(node).then(() => node.isClosed && stream.cancel());
      }
    } catch (cause) {
      throw this.#closing.signal.aborted ? closed() : this.#failed(node, cause as ServiceError).error;
    } finally {
      clearTimeout(watchdog);
      stream.cancel();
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
      const { node, reply, cause } = outcome;
      if (!cause) {
        if (permit) this.#breaker.noteSuccess();
        return reply as Reply<M>;
      }
      if (this.#closing.signal.aborted || signal?.aborted) throw closed();
      const { error, kind, retryAfterMs } = this.#failed(node, cause);
      if (permit) this.#breaker.noteFailure(node.address.target, kind);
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
    if (!UPLOADS.includes(attempt.method)) return this.#attemptNow(attempt);
    let bytes: Buffer;
    try {
      bytes = serialize(attempt);
    } catch (cause) {
      return { node: this.#nodes.pick(), cause: cause as ServiceError };
    }
    if (!(await this.#window.enter(bytes.length, attempt.deadline))) {
      return { node: this.#nodes.pick(), cause: timedOut("Earlier publishes have not been answered in time.") };
    }
    let outcome: Outcome | undefined;
    try {
      outcome = await this.#attemptNow(attempt, bytes);
      return outcome;
    } finally {
      this.#window.leave(bytes.length, outcome?.reply !== undefined);
    }
  }

  async #attemptNow(attempt: Attempt, bytes?: Buffer): Promise<Outcome> {
    const isCancelled = () => this.#closing.signal.aborted || attempt.signal?.aborted;
    if (isCancelled()) throw closed();
    let node = this.#nodes.pick();
    if (!node.isConnected) {
      await within(Math.max(attempt.deadline - now(), BACKOFF_MS_MAX), this.#nodes.search());
      if (isCancelled()) throw closed();
      node = this.#nodes.pick();
      // On a channel that has failed, the call ends at once with the cause.
      if (!node.isConnected && !node.hasFailed) {
        return { node, cause: timedOut("No node has accepted a connection in time.") };
      }
    }
    try {
      const reply = await this.#callNode(node, attempt, bytes);
      // A poll may also end without messages at a node that has lost its peers.
      if (attempt.waitMs === 0) node.probeAt = now() + PROBE_AFTER_MS;
      return { node, reply };
    } catch (cause) {
      return { node, cause: cause as ServiceError };
    }
  }

  /** Leaves a node that cannot reach its cluster, which an idle client would not notice. It never throws. */
  async #probe(node: Node): Promise<void> {
    if (now() < node.probeAt) return;
    node.probeAt = now() + PROBE_AFTER_MS;
    const token = await this.#tokens.current().catch(() => undefined);
    if (node.isClosed) return;
    const ping = { method: "ListTopics", request: PING, token, deadline: Infinity, waitMs: 0 } as const;
    await this.#callNode(node, ping).catch((cause) => this.#failed(node, cause));
  }

  #callNode(node: Node, attempt: Attempt, bytes = serialize(attempt)) {
    const { method, request, token, deadline, waitMs, signal } = attempt;
    const { path, responseDeserialize } = methods[method] as MethodDefinition<object, unknown>;
    return new Promise((resolve, reject) => {
      const uploadMs = (1_000 * bytes.length) / SLOW_LINK_RATE;
      const limitMs = waitMs + Math.min(ATTEMPT_MS + uploadMs, Math.max(deadline - now(), BACKOFF_MS_MAX));
      const options = { deadline: Date.now() + limitMs };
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
        () => bytes,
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
  #failed(node: Node, cause: ServiceError): Failure {
    const [trailer] = cause.metadata?.get("grpc-status-details-bin") ?? [];
    const info = Buffer.isBuffer(trailer) ? errorInfoOf(trailer) : undefined;
    const mayBeTheNode = isConnectionFailure(cause);
    const expiry = !info && node.hasFailed ? this.#certificateExpiry(node, cause) : undefined;
    if (mayBeTheNode) this.#nodes.leave(node, !info && cause.code === status.DEADLINE_EXCEEDED);
    if (expiry) return { error: expiry, kind: "refused", retryAfterMs: 0 };
    if (!info) {
      const text = `The broker at ${node.address.label} did not answer. If this lasts, check \`nodes\` and \`tls\`.`;
      return {
        error: new TallyError(`${text} ${describe(cause)}`, { cause, retryable: mayBeTheNode }),
        kind: mayBeTheNode ? "unreachable" : "refused",
        retryAfterMs: 0,
      };
    }
    // Only the simple API puts the name into the text.
    const text = cause.details.includes(info.reason) ? cause.details : `${info.reason}: ${cause.details}`;
    const error = new TallyError(text, { code: info.reason, retryable: info.metadata.retryable === "true" });
    if (isTokenRejected(error)) this.#tokens.expire();
    const kind = mayBeTheNode ? "unavailable" : "refused";
    return { error, kind, retryAfterMs: Number(info.metadata.retry_after_ms ?? 0) };
  }

  /** A node only closes the connection of an expired certificate, so the client must name that cause itself. */
  #certificateExpiry(node: Node, cause: ServiceError): TallyError | undefined {
    if (!this.#certificates.expiredAt) return undefined;
    this.#certificates.refresh(0);
    const { expiredAt, credentials } = this.#certificates;
    // After a renewal, the next attempt has the new certificate.
    if (!expiredAt || node.credentials !== credentials) return undefined;
    const text = `UNAUTHENTICATED: The client's certificate has expired at ${expiredAt.toISOString()}. Renew it.`;
    return new TallyError(text, { cause, code: "UNAUTHENTICATED" });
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

function serialize({ method, request }: Attempt): Buffer {
  return (methods[method] as MethodDefinition<object, unknown>).requestSerialize(request);
}

function timedOut(details: string): ServiceError {
  return Object.assign(new Error(details), { code: status.DEADLINE_EXCEEDED, details, metadata: new Metadata() });
}

function closed(): TallyError {
  return new TallyError("The client is closed.", { retryable: true });
}
