import { type ServiceError, status } from "@grpc/grpc-js";
import { sizeOf } from "../common/sizes.js";
import { now } from "../common/time.js";
import { Gatherer } from "./gatherer.js";
import type { Node } from "./node.js";
import type { Nodes } from "./nodes.js";
import { isConnectionFailure, type Method, type PrepareRequest, type Reply } from "./protocol.js";

/** The broker gives a larger message a frame of its own. */
const SHARED_BYTES_MAX = 16 << 10;
/** A generous size for a request's names and ids. */
const REQUEST_BYTES = 1 << 10;
/** Decisions come in bursts, and no caller waits for them. */
const DECISION_BURST_MS = 1;
/** After a proxy has refused a batch as a whole, calls go alone for so long. */
const ALONE_MS = 60_000;
/** A server that needs this long to fail all transactions may be cut off from their leaders. */
const CUT_OFF_MS = 2_000;

/** One attempt of a call. */
export interface Attempt {
  readonly method: Method;
  readonly request: object;
  readonly token: string | undefined;
  readonly deadline: number;
  /** How long the broker may hold the call. */
  readonly waitMs: number;
  readonly signal?: AbortSignal;
}

/** How an attempt has ended: with a reply, or with the cause of its failure. */
export interface Outcome {
  readonly node: Node;
  readonly reply?: unknown;
  readonly cause?: ServiceError;
}

interface Member {
  readonly attempt: Attempt;
  readonly resolve: (outcome: Promise<Outcome>) => void;
}

/**
 * Joins the first attempts of concurrent prepares, commits and rollbacks into batches.
 *
 * A batch is never repeated. A request that it leaves undone goes on alone, with its own errors, retries and deadline.
 */
export class SharedCalls {
  readonly #gatherers: Partial<Record<Method, Gatherer<Member>>> = {
    Prepare: new Gatherer((members) => this.#send("PrepareBatch", members), 0),
    Commit: new Gatherer((members) => this.#send("CommitBatch", members), DECISION_BURST_MS),
    Rollback: new Gatherer((members) => this.#send("RollbackBatch", members), DECISION_BURST_MS),
  };
  #aloneUntil = 0;

  constructor(
    private readonly nodes: Nodes,
    private readonly call: (attempt: Attempt) => Promise<Outcome>,
  ) {}

  /** Makes the attempt, in a batch if it can share one. */
  attempt(attempt: Attempt): Promise<Outcome> {
    const gatherer = this.#gatherers[attempt.method];
    if (!gatherer || now() < this.#aloneUntil) return this.call(attempt);
    const { messages = [] } = attempt.request as PrepareRequest;
    const bytes = messages[0] ? sizeOf(messages[0]) : 0;
    if (messages.length > 1 || bytes > SHARED_BYTES_MAX) return this.call(attempt);
    return new Promise((resolve) => gatherer.add({ attempt, resolve }, bytes + REQUEST_BYTES));
  }

  async #send(method: Method, members: Member[]): Promise<void> {
    // It has the newest token and the latest deadline.
    const last = members.at(-1) as Member;
    let call: Promise<Outcome>;
    if (members.length === 1) {
      call = this.call(last.attempt);
      last.resolve(call);
    } else {
      const request = { transactions: members.map(({ attempt }) => attempt.request) };
      call = this.#callBatch({ ...last.attempt, method, request });
      for (const [place, { attempt, resolve }] of members.entries()) {
        resolve(call.then((batch) => this.#outcomeOf(attempt, batch, place)));
      }
    }
    await call.catch(() => {}); // The members report it.
  }

  async #callBatch(attempt: Attempt): Promise<Outcome> {
    const began = now();
    const batch = await this.call(attempt);
    if (batch.cause) {
      if (isUnsupported(batch)) this.#aloneUntil = now() + ALONE_MS;
    } else if (now() - began >= CUT_OFF_MS && resultsOf(batch).every(({ error }) => error?.retryable)) {
      this.nodes.leave(batch.node, false);
    }
    return batch;
  }

  async #outcomeOf(attempt: Attempt, batch: Outcome, place: number): Promise<Outcome> {
    if (batch.cause && isConnectionFailure(batch.cause)) return batch;
    const result = resultsOf(batch)[place];
    if (result?.reply) return { node: batch.node, reply: result.reply };
    return this.call(attempt);
  }
}

/** A proxy that allows only the methods that it knows denies the call. The broker denies single transactions. */
function isUnsupported({ cause }: Outcome): boolean {
  return cause?.code === status.UNIMPLEMENTED || cause?.code === status.PERMISSION_DENIED;
}

function resultsOf({ reply }: Outcome): Reply<"CommitBatch">["results"] {
  return (reply as Reply<"CommitBatch"> | undefined)?.results ?? [];
}
