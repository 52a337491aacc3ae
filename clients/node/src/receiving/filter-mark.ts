import type { Problems } from "../common/problems.js";
import type { Transactions } from "../tables/database.js";
import { FilterMarkRows } from "../tables/filter-marks.js";

const UNREAD = "unread";

/** Keeps a record of the group's filter in the inbox, so that the broker can tell if a restore has lost the filter. */
export class FilterMark {
  readonly #rows: FilterMarkRows;
  /** The highest mark in the inbox. It is missing until that has been read. */
  #stored: string | undefined;
  /** The highest mark in a reply. */
  #told = "";
  #exchanging: Promise<void> | undefined;

  constructor(
    private readonly place: { readonly topic: string; readonly group: string },
    private readonly database: Transactions,
    private readonly problems: Problems,
  ) {
    this.#rows = new FilterMarkRows(place.group, place.topic);
  }

  /** What the consumer states. */
  get value(): string {
    if (this.#stored === undefined) return UNREAD;
    if (this.#told > this.#stored) return this.#told;
    return this.#stored;
  }

  /** Takes the mark of a reply. */
  learn(mark: string): void {
    if (mark > this.#told) this.#told = mark;
  }

  /** Reads or stores the mark if that is due. After an error, the next claim tries again. */
  async exchange(): Promise<void> {
    if (this.value === this.#stored) return;
    this.#exchanging ??= this.#readAndStore(this.#told).finally(() => {
      this.#exchanging = undefined;
    });
    await this.#exchanging;
  }

  async #readAndStore(told: string): Promise<void> {
    try {
      this.#stored ??= await this.database.transaction((db) => this.#rows.read(db));
      if (told <= this.#stored) return;
      await this.database.write((db) => this.#rows.store(db, told));
      this.#stored = told;
    } catch (error) {
      if (told) this.problems.log("warn", `The inbox cannot record the filter of group ${this.place.group}: ${error}`);
    }
  }
}
