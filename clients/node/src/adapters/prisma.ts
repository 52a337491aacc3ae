import { forbiddingCallOf, type HandlerCall } from "../common/handler-call.js";
import { tracked } from "../common/open-transactions.js";
import { check } from "../common/settings.js";
import { TallyError } from "../errors.js";
import { isReadOnly } from "../tables/failures.js";
import type { Adapter } from "./adapter.js";
import { wrapMethod } from "./wrapping.js";

export const LEVELS = { "read committed": "ReadCommitted", "read uncommitted": "ReadUncommitted" } as const;
/** Prisma's defaults, 2 s for a connection and 5 s for a transaction, would fail a handler on a busy day. */
const LIMITS = { maxWait: 30_000, timeout: 3_600_000 };
const SKIPS_MAX = 8;

interface Client<Tx> {
  $transaction(
    work: (tx: Tx) => Promise<void>,
    options: { maxWait: number; timeout: number; isolationLevel?: (typeof LEVELS)[keyof typeof LEVELS] },
  ): Promise<unknown>;
}

/** What a read-only transaction needs of a client, or of its transaction. */
interface Extensible {
  $executeRawUnsafe(text: string): PromiseLike<unknown>;
  $extends(extension: { query: { $allOperations(operation: Operation): Promise<unknown> } }): object;
}

interface Operation {
  readonly args: unknown;
  query(args: unknown): PromiseLike<unknown>;
}

interface SecondTransaction {
  readonly call: HandlerCall;
  readonly client: Extensible;
  /** The statements that make the transaction read-only. */
  readonly preamble: readonly string[];
  /** Calls Prisma's own `$transaction` on a client, with the application's options. */
  openOn(this: void, client: object, work: unknown): Promise<unknown>;
}

/** Adapts a `PrismaClient`, up to Prisma 7. A transaction is the argument of `$transaction`'s callback. */
export function prismaAdapter<Tx extends { $queryRawUnsafe(text: string, ...values: string[]): PromiseLike<unknown> }>(
  prisma: Client<Tx>,
): Adapter<Tx> {
  const { $transaction, raw } = Object(prisma);
  check(Boolean($transaction || !raw?.sql), "This is a client of Prisma 8. Use `prisma8Adapter(db)`.");
  wrapMethod(prisma, "$transaction", (open, [work, options], client) => {
    // A transaction inherits this method from its client, and begins a savepoint with it. Only a client can connect.
    if (!("$connect" in client)) return open(work, options);
    const call = forbiddingCallOf(prisma);
    if (!call) return open(tracked(prisma, work), options);
    const preamble = readOnlyStatements(call.client.isPostgres, Object(options).isolationLevel);
    const openOn = (on: object, given: unknown) => $transaction.call(on, given, options);
    return runReadOnly({ call, client: client as object as Extensible, preamble, openOn }, work);
  });
  return {
    orm: prisma,
    discardsBy: "termination",
    async query(tx, { text, values }) {
      // Prisma batches the raw statements of one tick. If one fails, it skips the rest, and resolves them as undefined.
      for (let skips = 0; skips < SKIPS_MAX; skips++) {
        const rows = await tx.$queryRawUnsafe(text, ...values);
        if (rows !== undefined) return rows;
      }
      throw new TallyError("Prisma has skipped a statement, because concurrent ones of its transaction have failed.");
    },
    transaction: (work, isolation) =>
      prisma.$transaction(work, isolation ? { ...LIMITS, isolationLevel: LEVELS[isolation] } : LIMITS),
  };
}

/** Returns the statements that make a transaction read-only which has just begun. */
function readOnlyStatements(isPostgres: boolean, isolationLevel: string | undefined): string[] {
  if (isPostgres) return ["SET TRANSACTION READ ONLY"];
  // MySQL cannot change an open transaction, so the empty one is replaced. Prisma has validated the level by then.
  const level = isolationLevel?.replace(/\B[A-Z]/, " $&");
  const isolation = level ? ["COMMIT", `SET TRANSACTION ISOLATION LEVEL ${level}`] : [];
  return [...isolation, "START TRANSACTION READ ONLY"];
}

/**
 * Runs a handler's second transaction. Prisma has no option for a read-only transaction, so the adapter makes each one
 * read-only, and the database refuses its first write.
 *
 * @param work - a callback, or a list of statements
 */
async function runReadOnly({ call, client, preamble, openOn }: SecondTransaction, work: unknown): Promise<unknown> {
  const refuseWrite = (cause: unknown) =>
    Promise.reject(isReadOnly(cause) ? call.refuseSecondTransaction({ cause }) : cause);
  if (typeof work !== "function") {
    const statements = [...preamble.map((text) => client.$executeRawUnsafe(text)), ...(work as unknown[])];
    const results = await openOn(client, statements).catch(refuseWrite);
    return (results as unknown[]).slice(preamble.length);
  }
  // The callback may catch the error of a write, so an extension looks at each statement's own result.
  const $allOperations = ({ args, query }: Operation) => Promise.resolve(query(args)).catch(refuseWrite);
  return openOn(client.$extends({ query: { $allOperations } }), async (tx: Extensible) => {
    for (const text of preamble) await tx.$executeRawUnsafe(text);
    return work(tx);
  });
}
