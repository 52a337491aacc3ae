/** A statement of the client, in two forms. Its parameters are always strings. */
export interface Statement {
  /** The SQL, with the database's own placeholders: `$1` or `?`. */
  readonly text: string;
  /** The SQL between the parameters, for an ORM's `sql` tag. */
  readonly strings: TemplateStringsArray;
  readonly values: string[];
}

/** The levels of the client's own transactions. */
export type Isolation = "read committed" | "read uncommitted";

/** Connects the client to a driver or an ORM, whose transactions have the type `Tx`. */
export interface Adapter<Tx> {
  /** Runs a statement in the transaction. For a statement with a result, it returns an object for each row. */
  query(tx: Tx, statement: Statement): Promise<unknown>;
  /**
   * Opens a new transaction, runs the work, and commits. If the work throws, it rolls back and throws.
   *
   * @param isolation - left out for a handler's transaction, which gets the application's default
   */
  transaction(work: (tx: Tx) => Promise<void>, isolation?: Isolation): Promise<unknown>;
  /** The most connections of the pool, if the driver tells. */
  readonly poolSize?: number | undefined;
}
