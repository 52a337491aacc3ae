import type { Adapter } from "../adapters/adapter.js";
import { TallyError } from "../errors.js";

export const NEEDS_DATABASE = "A client with `noDatabase` has no transactions. Use `send` in place of `publish`.";

/**
 * The `database` of a service that has none. It can `send`, and its handlers run at least once, without a `tx`.
 *
 * @example
 * const tally = new Tally({ service: "mailer", database: noDatabase });
 */
export const noDatabase: Adapter<undefined> = {
  query: () => Promise.reject(new TallyError(NEEDS_DATABASE)),
  transaction: () => Promise.reject(new TallyError(NEEDS_DATABASE)),
};

export function hasDatabase(settings: { database: unknown }): boolean {
  return settings.database !== noDatabase;
}
