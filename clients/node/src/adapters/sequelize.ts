import { currentCall, refuseSecondTransaction } from "../common/handler-call.js";
import { tracked } from "../common/open-transactions.js";
import { type Adapter, lateStatement, poolSizeOf } from "./adapter.js";
import { wrapMethod } from "./wrapping.js";

interface Sequelize<Transaction> {
  transaction(options: object, work: (transaction: Transaction) => Promise<void>): Promise<unknown>;
  /** TypeScript infers `Transaction` only if all of Sequelize's overloads are here. */
  transaction(work: never): Promise<unknown>;
  transaction(): Promise<Transaction>;
  query(text: string, options: object): Promise<unknown>;
  addHook(event: "beforeQuery", hook: (options: { transaction?: unknown; readOnly?: boolean }) => void): unknown;
  readonly config: { readonly pool?: { readonly max?: number } };
}

/** The transaction of a savepoint has a parent. Only the typings of Sequelize 7 declare this public field. */
interface Nested {
  readonly parent?: Nested;
}

const DEFAULT_POOL_SIZE = 5;

/** Adapts Sequelize 6. A transaction is the argument of `sequelize.transaction`'s callback, or its result. */
export function sequelizeAdapter<Transaction extends object>(sequelize: Sequelize<Transaction>): Adapter<Transaction> {
  /** The transactions that have sent a statement. */
  const begun = new WeakSet<object>();
  /** Those of the client whose work has returned or thrown. */
  const ended = new WeakSet<object>();
  const rolledBack = new WeakSet<object>();
  sequelize.addHook("beforeQuery", (options) => {
    const transaction = options.transaction as Nested | null | undefined;
    if (!transaction) return;
    // A savepoint sends its own rollback through its parent, and that would abort the connection's next transaction.
    if (rolledBack.has(transaction)) throw lateStatement();
    // Sequelize accepts statements until its COMMIT has been answered. That COMMIT comes from outside the handler.
    if (ended.has(transaction) && currentCall()?.tx === transaction) throw lateStatement();
    // Sequelize refuses the statements of a transaction that has ended, but not those of its open savepoints.
    for (let outer = transaction.parent; outer; outer = outer.parent) {
      if (ended.has(outer)) throw lateStatement();
    }
    if (transaction.parent || begun.has(transaction)) return;
    // The ROLLBACK after a refusal must pass, or Sequelize would close the connection.
    begun.add(transaction);
    // The first statement has the transaction's own options.
    if (!options.readOnly) refuseSecondTransaction(sequelize);
  });
  wrapMethod(sequelize, "transaction", (open, parameters) =>
    Object(parameters[0]).readOnly ? open(...parameters) : open(...parameters.map((each) => tracked(sequelize, each))),
  );
  return {
    orm: sequelize,
    discardsBy: "termination",
    mayJoinStatements: true,
    poolSize: poolSizeOf(sequelize.config.pool?.max) ?? DEFAULT_POOL_SIZE,
    // The typings lack this field. It is only compared, and without it the statements reach pg as they come.
    connectionOf: (tx) => (tx as { connection?: object }).connection,
    async query(tx, { text, values }) {
      // For anything but a transaction, the statement runs on the pool, and `publish` names the mistake.
      const transaction = Reflect.get(tx, "afterCommit") ? tx : null;
      // MySQL would keep a prepared statement for each text with `bind`.
      const parameters = values.length > 0 && { [text.includes("$1") ? "bind" : "replacements"]: values };
      const [rows] = (await sequelize.query(text, { transaction, raw: true, ...parameters })) as unknown[];
      return rows;
    },
    async transaction(work, isolation) {
      let failing: Transaction | undefined;
      const run = async (transaction: Transaction) => {
        try {
          await work(transaction);
        } catch (error) {
          failing = transaction;
          throw error;
        } finally {
          ended.add(transaction);
        }
      };
      try {
        await sequelize.transaction(isolation ? { isolationLevel: isolation.toUpperCase() } : {}, run);
      } finally {
        if (failing) rolledBack.add(failing);
      }
    },
  };
}
