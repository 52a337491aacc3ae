import { setMaxListeners } from "node:events";
import { Metadata, type MethodDefinition, type ServiceError, status } from "@grpc/grpc-js";
import { describe } from "../common/problems.js";
import { check, type Settings } from "../common/settings.js";
import { backoffMs, now, sleep, within } from "../common/time.js";
import { TallyError } from "../errors.js";
import { type Node, Nodes } from "./nodes.js";
import { type Check, errorInfoOf, type Method, methods, type Reply, type Request } from "./protocol.js";

/** Longer than the 5 s after which a node without a leader answers by itself. */
const ATTEMPT_MS = 6_000;
const BACKOFF_MS_MAX = 500;
const HEARTBEAT_MS = 3_000;
const CONNECTION_FAILURES = [
  status.UNAVAILABLE,
  status.DEADLINE_EXCEEDED,
  status.CANCELLED,
  status.INTERNAL,
  status.UNKNOWN,
];

type BrokerSettings = Pick<Settings, "nodes" | "tls" | "token" | "timeoutMs">;

/** Makes calls, and repeats them across nodes. All of its errors are TallyErrors. */
export class Broker {
  readonly #settings: BrokerSettings;
  readonly #nodes: Nodes;
  readonly #closing = new AbortController();
  readonly #running = new Set<{ cancel(): void }>();

  constructor(settings: BrokerSettings) {
    this.#settings = settings;
    this.#nodes = new Nodes(settings);
    setMaxListeners(0, this.#closing.signal); // Each call that pauses listens to it.
  }

  /**
   * Makes a call that is safe to repeat.
   *
   * @param waitMs - how long the broker may hold the call
   * @param signal - cancels the call
   */
  async call<M extends Method>(method: M, request: Request<M>, waitMs = 0, signal?: AbortSignal): Promise<Reply<M>> {
    const deadline = now() + this.#settings.timeoutMs;
    for (let retries = 0; ; retries++) {
      const metadata = await this.#metadata();
      if (this.#closing.signal.aborted || signal?.aborted) throw closed();
      const node = this.#nodes.current;
      const limitMs = waitMs + Math.min(ATTEMPT_MS, Math.max(deadline - now(), BACKOFF_MS_MAX));
      try {
        return (await this.#attempt(node, method, request, metadata, limitMs, signal)) as Reply<M>;
      } catch (cause) {
        if (this.#closing.signal.aborted || signal?.aborted) throw closed();
        const { error, retryAfterMs } = this.#failed(node, cause as ServiceError);
        const pauseMs = retryAfterMs + backoffMs(retries, BACKOFF_MS_MAX);
        if (!error.retryable || now() + pauseMs > deadline) throw error;
        await sleep(pauseMs, this.#closing.signal);
      }
    }
  }

  /** Passes on the group's checks and heartbeats, until the stream ends, fails or falls silent. */
  async streamChecks(producerGroup: string, receive: (check: Check) => void): Promise<void> {
    const metadata = await this.#metadata();
    if (this.#closing.signal.aborted) throw closed();
    const node = this.#nodes.current;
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

  #attempt(node: Node, method: Method, request: object, metadata: Metadata, limitMs: number, signal?: AbortSignal) {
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
        metadata,
        options,
        end,
      );
      this.#running.add(call);
      signal?.addEventListener("abort", cancel);
    });
  }

  /** Translates a call's error, and leaves the node if the node may be the cause. */
  #failed(node: Node, cause: ServiceError): { error: TallyError; retryAfterMs: number } {
    const [trailer] = cause.metadata?.get("grpc-status-details-bin") ?? [];
    const info = Buffer.isBuffer(trailer) ? errorInfoOf(trailer) : undefined;
    const mayBeTheNode = CONNECTION_FAILURES.includes(cause.code);
    if (mayBeTheNode) this.#nodes.leave(node, !info && cause.code === status.DEADLINE_EXCEEDED);
    if (!info) {
      const text = `The broker at ${node.address} did not answer. If this lasts, check \`nodes\` and \`tls\`.`;
      return {
        error: new TallyError(`${text} ${describe(cause)}`, { cause, retryable: mayBeTheNode }),
        retryAfterMs: 0,
      };
    }
    // Only the simple API puts the name into the text.
    const text = cause.details.includes(info.reason) ? cause.details : `${info.reason}: ${cause.details}`;
    const error = new TallyError(text, { code: info.reason, retryable: info.metadata.retryable === "true" });
    return { error, retryAfterMs: Number(info.metadata.retry_after_ms ?? 0) };
  }

  async #metadata(): Promise<Metadata> {
    const metadata = new Metadata();
    metadata.set("tallymq-forward", "leader");
    if (this.#settings.token !== undefined) metadata.set("authorization", `Bearer ${await this.#token()}`);
    return metadata;
  }

  async #token(): Promise<string> {
    const { token: source, timeoutMs } = this.#settings;
    let token: unknown;
    try {
      token = typeof source === "function" ? await within(timeoutMs, Promise.resolve(source())) : source;
    } catch (cause) {
      throw new TallyError(`The function for \`token\` has failed: ${describe(cause)}`, { cause, retryable: true });
    }
    if (token === undefined) throw new TallyError("The function for `token` gave none in time.", { retryable: true });
    // gRPC's own error would quote the token.
    check(typeof token === "string" && /^[ -~]+$/.test(token.trim()), "`token` must be one line of printable ASCII.");
    return token.trim();
  }
}

function closed(): TallyError {
  return new TallyError("The client is closed.", { retryable: true });
}
