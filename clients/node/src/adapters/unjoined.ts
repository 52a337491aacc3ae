// Asks the libraries that offer `@Transactional()` whether they know of a handler's transaction.
import type { Problems } from "../common/problems.js";
import type { Adapter } from "./adapter.js";
import { runnerOf } from "./typeorm-guard.js";

const UNJOINED = "A @Transactional() service does not join a handler that calls it, and so commits in each attempt.";

/** Warns at the first handler's transaction, if the application has set up such a library but has not joined it. */
export function warnIfUnjoined<Tx>(adapter: Adapter<Tx>, problems: Problems): Adapter<Tx> {
  let hasAsked = false;
  return {
    discardsBy: adapter.discardsBy,
    poolSize: adapter.poolSize,
    startWarning: adapter.startWarning,
    connectionOf: (tx) => adapter.connectionOf?.(tx),
    query: (tx, statement) => adapter.query(tx, statement),
    transaction(work, isolation, warn) {
      if (isolation) return adapter.transaction(work, isolation);
      const run: typeof work = (tx) => {
        const advice = hasAsked ? undefined : adviseJoin();
        hasAsked = true;
        if (advice) problems.log("warn", `${UNJOINED} ${advice}`);
        return work(tx);
      };
      return adapter.transaction(run, undefined, warn);
    },
  };
}

function adviseJoin(): string | undefined {
  const nestjsCls = askNestjsCls();
  const typeormTransactional = askTypeormTransactional();
  if (nestjsCls === "joined" || typeormTransactional === "joined") return undefined;
  if (typeormTransactional === "unjoined") return "Give `typeormAdapter` the option `runInTransaction`.";
  if (nestjsCls === "unjoined") return "Give `TallyModule` the setting `transactionHost`, or pass `tx` to the service.";
  return undefined;
}

/** `unused` means that the library is not installed, or has no default connection. Asking it then throws. */
type Answer = "joined" | "unjoined" | "unused";

function askNestjsCls(): Answer {
  try {
    const host = require("@nestjs-cls/transactional").TransactionHost.getInstance();
    return host.isTransactionActive() ? "joined" : "unjoined";
  } catch {
    return "unused";
  }
}

function askTypeormTransactional(): Answer {
  try {
    const { manager } = require("typeorm-transactional").getDataSourceByName("default");
    return runnerOf(manager) ? "joined" : "unjoined";
  } catch {
    return "unused";
  }
}
