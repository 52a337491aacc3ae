import { check } from "../common/settings.js";
import { TallyError } from "../errors.js";
import type { Adapter } from "./adapter.js";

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

/** Adapts a `PrismaClient`, up to Prisma 7. A transaction is the argument of `$transaction`'s callback. */
export function prismaAdapter<Tx extends { $queryRawUnsafe(text: string, ...values: string[]): PromiseLike<unknown> }>(
  prisma: Client<Tx>,
): Adapter<Tx> {
  const { $transaction, raw } = Object(prisma);
  check(Boolean($transaction || !raw?.sql), "This is a client of Prisma 8. Use `prisma8Adapter(db)`.");
  return {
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
