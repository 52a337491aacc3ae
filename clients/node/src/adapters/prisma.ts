import type { Adapter } from "./adapter.js";

const LEVELS = { "read committed": "ReadCommitted", "read uncommitted": "ReadUncommitted" } as const;
/** Prisma's defaults, 2 s for a connection and 5 s for a transaction, would fail a handler on a busy day. */
const LIMITS = { maxWait: 30_000, timeout: 3_600_000 };

interface Client<Tx> {
  $transaction(
    work: (tx: Tx) => Promise<void>,
    options: { maxWait: number; timeout: number; isolationLevel?: (typeof LEVELS)[keyof typeof LEVELS] },
  ): Promise<unknown>;
}

/** Adapts a `PrismaClient`. A transaction is the argument of `$transaction`'s callback. */
export function prismaAdapter<Tx extends { $queryRawUnsafe(text: string, ...values: string[]): PromiseLike<unknown> }>(
  prisma: Client<Tx>,
): Adapter<Tx> {
  return {
    query: async (tx, { text, values }) => tx.$queryRawUnsafe(text, ...values),
    transaction: (work, isolation) =>
      prisma.$transaction(work, isolation ? { ...LIMITS, isolationLevel: LEVELS[isolation] } : LIMITS),
  };
}
