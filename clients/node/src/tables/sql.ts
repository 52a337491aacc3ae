import { randomUUID } from "node:crypto";
import type { Statement } from "../adapters/adapter.js";
import { isDuplicateKey, NoTransaction } from "./failures.js";
import type { StatementQueue } from "./statement-queue.js";

/** The most rows that one statement names. */
export const IDS_MAX = 500;

/** SQL text with parameters between its strings. */
export class Fragment {
  constructor(
    readonly strings: readonly string[],
    readonly values: readonly string[] = [],
  ) {}
}

/** A string becomes a parameter, and a list of fragments is joined by commas. */
type Part = string | Fragment | readonly Fragment[];

/** Builds a fragment. */
export function sql(texts: TemplateStringsArray, ...parts: Part[]): Fragment {
  const pieces = texts.flatMap((text, index) => [new Fragment([text]), fragmentOf(parts[index] ?? [])]);
  return join(pieces, "");
}

export function join(fragments: readonly Fragment[], separator: string): Fragment {
  const strings = [""];
  const values: string[] = [];
  for (const [place, fragment] of fragments.entries()) {
    const [first, ...rest] = fragment.strings;
    strings.push(`${strings.pop()}${place === 0 ? "" : separator}${first}`, ...rest);
    values.push(...fragment.values);
  }
  return new Fragment(strings, values);
}

/** Writes the parameters into the text, because PostgreSQL takes none for several statements. */
export function withLiterals({ strings, values }: Fragment): Fragment {
  // Escapes hide quotes from the server, and placeholders such as `?` and `$1` from an ORM.
  const escaped = (character: string) => `\\U${character.codePointAt(0)?.toString(16).padStart(8, "0")}`;
  const literals = values.map((value) => `E'${value.replace(/[^\w .-]/gu, escaped)}'`);
  return new Fragment([strings.map((text, place) => text + (literals[place] ?? "")).join("")]);
}

function fragmentOf(part: Part): Fragment {
  if (typeof part === "string") return new Fragment(["", ""], [part]);
  return part instanceof Fragment ? part : join(part, ", ");
}

/**
 * Runs the client's statements in one transaction, on PostgreSQL or else on MySQL or MariaDB.
 *
 * Drivers and ORMs disagree on numbers, so every parameter and every column of a result is text. No statement relies on a
 * count of changed rows, and only `mark` joins two of them.
 */
export class Session {
  readonly #query: (statement: Statement) => Promise<unknown>;

  /** @param findQueue - is asked for each statement, because a proxy may stand for several connections */
  constructor(
    query: (statement: Statement) => Promise<unknown>,
    readonly isPostgres: boolean,
    private readonly findQueue: () => StatementQueue | undefined = () => undefined,
  ) {
    this.#query = query;
  }

  /** @param columns - see `Statement.columns` */
  async run(query: Fragment, columns?: readonly string[]): Promise<unknown> {
    const queue = this.findQueue();
    return await (queue ? queue.run(() => this.#sessionOn(queue).#send(query, columns)) : this.#send(query, columns));
  }

  /** Runs a later statement of a publish. It must use the given session, and on PostgreSQL evaluate `stamp`, a text. */
  async stamped<T>(send: (db: Session, stamp: Fragment) => Promise<T>): Promise<T> {
    const queue = this.findQueue();
    if (!queue) return await send(this, sql`''::text`);
    return await queue.run((stamp) => send(this.#sessionOn(queue), storeStamp(stamp)));
  }

  /** Selects the columns as the first statement of a publish. Returns undefined if a rollback has overtaken it. */
  async locate(columns: Fragment, names: readonly string[]): Promise<string[] | undefined> {
    const queue = this.findQueue();
    if (!queue) return this.row(sql`SELECT ${columns}`, names);
    return queue.locate(async (stamp) => {
      const [found, , ...result] = await this.#sessionOn(queue).row(
        sql`SELECT current_setting('tallymq.stamp', true) AS found, ${storeStamp(stamp)} AS stored, ${columns}`,
        ["found", "stored", ...names],
      );
      return { result, found: Number(found) };
    });
  }

  /** Returns the session for a statement whose turn in the queue has come. */
  #sessionOn(queue: StatementQueue): Session {
    // A proxy whose transaction has ended meanwhile would wait for the pool, and keep this connection's turn.
    if (this.findQueue() !== queue) throw new NoTransaction();
    return new Session(this.#query, this.isPostgres);
  }

  #send({ strings, values }: Fragment, columns: Statement["columns"]): Promise<unknown> {
    return this.#query({
      text: strings.reduce((text, next, place) => `${text}${this.isPostgres ? `$${place}` : "?"}${next}`),
      strings: Object.assign([...strings], { raw: strings }),
      values: [...values],
      columns,
    });
  }

  /** Returns the same transaction, with this text before each statement. The text must have no parameters. */
  withPrefix(prefix: Fragment): Session {
    const head = prefix.strings.join("");
    return new Session(({ text, strings: [first, ...rest], ...others }) => {
      const strings = [head + first, ...rest];
      return this.#query({ ...others, text: head + text, strings: Object.assign([...strings], { raw: strings }) });
    }, this.isPostgres);
  }

  /**
   * Returns each row's columns in order, with NULL as an empty string.
   *
   * @param columns - the names of all columns. Rows are read by position, because a plugin of the ORM may rename them.
   */
  async rows(query: Fragment, columns: readonly string[]): Promise<string[][]> {
    const rows = (await this.run(query, columns)) as object[];
    return rows.map((row) => Object.values(row).map(textOf));
  }

  /** Returns the first row, or an empty list. */
  async row(query: Fragment, columns: readonly string[]): Promise<string[]> {
    return (await this.rows(query, columns))[0] ?? [];
  }

  async column(query: Fragment, name: string): Promise<string[]> {
    return (await this.rows(query, [name])).map(([value = ""]) => value);
  }

  async exists(query: Fragment): Promise<boolean> {
    return (await this.rows(query, [])).length > 0;
  }

  /** The database's time in Unix milliseconds. */
  get clock(): Fragment {
    return this.isPostgres
      ? sql`CAST(EXTRACT(EPOCH FROM clock_timestamp()) * 1000 AS bigint)`
      : sql`(UNIX_TIMESTAMP() * 1000 + MICROSECOND(NOW(3)) DIV 1000)`;
  }

  /** A 64-bit parameter. Without the cast, MySQL would compare it as a double. */
  number(value: string | number): Fragment {
    return this.isPostgres ? sql`${String(value)}::text::bigint` : sql`CAST(${String(value)} AS SIGNED)`;
  }

  /** A parameter for a CHAR(32) column. PostgreSQL's index needs the column's own type. */
  id(value: string): Fragment {
    return this.isPostgres ? sql`${value}::text::bpchar` : sql`${value}`;
  }

  ids(values: readonly string[]): Fragment[] {
    return values.map((value) => this.id(value));
  }

  /** A result column that arrives as text. */
  text(column: Fragment): Fragment {
    return this.isPostgres ? sql`CAST(${column} AS text)` : sql`CAST(${column} AS CHAR)`;
  }
}

/** As a subquery it runs once, so a condition that contains it is still evaluated once for the whole statement. */
function storeStamp(stamp: number): Fragment {
  return sql`(SELECT set_config('tallymq.stamp', ${String(stamp)}::text, true))`;
}

/** Runs an INSERT of one row on MySQL. Returns false if its key is taken. */
export async function insertUnlessPresent(db: Session, insert: Fragment): Promise<boolean> {
  try {
    await db.run(insert);
    return true;
  } catch (error) {
    // MySQL undoes only the statement.
    if (isDuplicateKey(error)) return false;
    throw error;
  }
}

/** Splits a list into parts that fit into one statement. */
export function chunksOf<T>(items: readonly T[]): T[][] {
  const count = Math.ceil(items.length / IDS_MAX);
  return Array.from({ length: count }, (_, index) => items.slice(index * IDS_MAX, (index + 1) * IDS_MAX));
}

/** Returns an id that no row has. */
export function randomId(): string {
  return randomUUID().replaceAll("-", "");
}

/** Prisma returns MySQL's columns with a binary collation as bytes. */
function textOf(value: unknown): string {
  return ArrayBuffer.isView(value) ? Buffer.from(value as Uint8Array).toString() : String(value ?? "");
}
