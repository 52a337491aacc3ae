import { describe, type Problems } from "../common/problems.js";
import type { Settings } from "../common/settings.js";
import { isForbidden } from "./failures.js";
import { Fragment } from "./sql.js";

/** With these, PostgreSQL ends a session 30 s after its machine has fallen silent. A slow handler's machine answers. */
const KEEPALIVES = { tcp_keepalives_idle: 15, tcp_keepalives_interval: 5, tcp_keepalives_count: 3 };
const REFUSED = "The database refuses TCP keepalive settings, so it may keep the locks of a lost worker for hours";
const NO_SET_CONFIG =
  "The database's account may not call set_config, so a lost worker's locks can stop the handlers for hours. " +
  "Grant it EXECUTE on that function, and restart.";

/** The settings with which PostgreSQL notices that the machine of a handler's transaction is gone. */
export class Keepalives {
  /** Expressions that apply them to the current transaction. Empty once the server has refused them. */
  expressions: readonly Fragment[];
  /** Some take that right away, so that a query cannot change the tenant of row-level security. */
  maySetConfig = true;
  readonly #timeout: Fragment | undefined;

  constructor(
    { databaseKeepalive, databaseTcpTimeoutMs }: Pick<Settings, "databaseKeepalive" | "databaseTcpTimeoutMs">,
    private readonly problems: Problems,
  ) {
    const limits = Object.entries(databaseKeepalive ? KEEPALIVES : {});
    const keepalives = limits.map(([name, limit]) => atMost(name, limit));
    this.#timeout = databaseTcpTimeoutMs > 0 ? atMost("tcp_user_timeout", databaseTcpTimeoutMs) : undefined;
    this.expressions = this.#timeout ? [...keepalives, this.#timeout] : keepalives;
  }

  /** Takes the error of a statement with the expressions, and drops them if they are its cause. */
  noteFailure(error: unknown): void {
    // Knex puts the statement, which names the settings too, before the server's message.
    const message = describe(error).split(" - ").at(-1) as string;
    if (message.includes("tcp_user_timeout")) {
      if (!this.#timeout || !this.expressions.includes(this.#timeout)) return;
      // The timeout is the last expression, so the server has accepted the others.
      this.expressions = this.expressions.slice(0, -1);
    } else if (this.expressions.length > 0 && message.includes("tcp_")) {
      this.expressions = [];
      this.problems.log("warn", `${REFUSED}: ${message}`);
    } else if (this.maySetConfig && isForbidden(error) && message.includes("set_config")) {
      this.expressions = [];
      this.maySetConfig = false;
      this.problems.log("warn", NO_SET_CONFIG);
    }
  }
}

/** A stricter value of the server stays. 0 stands for the kernel's default. */
function atMost(name: string, limit: number): Fragment {
  const current = `current_setting('${name}')`;
  const value = `CASE WHEN CAST(${current} AS integer) BETWEEN 1 AND ${limit} THEN ${current} ELSE '${limit}' END`;
  return new Fragment([`set_config('${name}', ${value}, true)`]);
}
