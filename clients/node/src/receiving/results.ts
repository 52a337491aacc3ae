// What a handler returns. The client only awaits it, but a lazy result does its work only when somebody uses it.
import { Readable, Stream } from "node:stream";
import { types } from "node:util";
import { check } from "../common/settings.js";

/**
 * Awaits the promises in a list.
 *
 * @throws the result itself if it is an error, such as a Reject, and a TallyError if it is work that has not run
 */
export async function finishResult(result: unknown): Promise<void> {
  // Otherwise `return` in place of `throw` would commit the work in silence.
  if (result instanceof Error || Error.isError(result)) throw result;
  let parts: unknown[] = Array.isArray(result) ? result : [result];
  if (parts.some((part) => has(part, "then"))) parts = await Promise.all(parts);
  for (const part of parts) {
    const advice = adviceFor(part);
    check(!advice, `The handler has returned ${advice}. If its work is done, return nothing.`);
  }
}

function adviceFor(result: unknown): string | undefined {
  if (typeof result === "function") return "a function, which has not run. Call it";
  if (types.isGeneratorObject(result)) return "a generator, which has not run. Use an async function";
  if (result instanceof Stream && isUnfinished(result)) return "an unfinished stream. Await `pipeline` or `finished`";
  if (has(result, "subscribe") && has(result, "pipe")) return "an Observable. Await `lastValueFrom(observable)`";
  // The builders of Kysely and TypeORM. Those of Knex, Drizzle and Prisma run when they are awaited.
  const isBuilder = has(result, "execute") && (has(result, "compile") || has(result, "getQuery"));
  return isBuilder ? "a query builder, which has not run. Await its `execute()`" : undefined;
}

/** A stream that only takes writes is no work. For example, each method of winston returns the logger, a Transform. */
function isUnfinished(stream: Stream): boolean {
  // `pipe` keeps this listener on its destination until the end.
  if (stream.listenerCount("unpipe") > 0) return true;
  if (!(stream instanceof Readable) || !stream.readable) return false;
  return stream.readableFlowing === null || !has(stream, "write");
}

function has(value: unknown, method: string): boolean {
  // A proxy may throw for a name that it lacks, so `in` comes first.
  return method in Object(value) && typeof Reflect.get(Object(value), method) === "function";
}
