import type { Outgoing } from "../common/encoding.js";
import { Reject } from "../errors.js";
import type { Entry, Interceptor } from "../receiving/inbox-applier.js";
import type { Barrier, Barriers } from "../tables/barriers.js";
import type { Transactions } from "../tables/database.js";
import type { RowWait } from "../tables/row-wait.js";
import type { Session } from "../tables/sql.js";
import type { SagaCommand } from "../types.js";
import { type Command, commandForHandler, encodeReply, needsBarrier } from "./protocol.js";

/** The state that each phase's handler leaves. */
const TARGETS = { action: "done", compensation: "compensated", confirmation: "confirmed" } as const;

/**
 * Moves a step's barrier for one command. A handler runs only on the way into or out of `done`. So a compensation that
 * overtakes its action has nothing to undo, and the late action and any repeat only report the state that they find.
 */
export class Step implements Interceptor {
  #earlierWatermark = "";
  /** The action's result in the current transaction, as JSON. */
  #result = "";

  /** @param declineReason - as JSON. With it, an action is recorded as declined, and does not run. */
  constructor(
    private readonly barriers: Barriers,
    private readonly command: Command,
    private readonly declineReason = "",
  ) {}

  /**
   * On MySQL, a plain read would take the handler's snapshot, and a locking read would lock the gap for all new steps.
   * So the watermark is read before the transaction, and the exact check follows the handler.
   */
  async readAhead(database: Transactions): Promise<void> {
    if (!database.isPostgres) this.#earlierWatermark = await database.transaction((db) => this.barriers.watermark(db));
  }

  async enter(db: Session, usualWait: RowWait): Promise<Entry> {
    this.#result = "";
    const { barriers, command, declineReason } = this;
    const { step, saga } = command;
    // A later phase may overtake an action whose machine is lost, without any other sign of that.
    const wait = saga.phase === "action" ? usualWait : usualWait.wary;
    const target = { state: declineReason ? "declined" : TARGETS[saga.phase], detail: declineReason };
    if (!needsBarrier(command) && (await barriers.insert(db, step, target, wait))) {
      this.#refuseIfPruned(db.isPostgres ? await barriers.watermark(db) : this.#earlierWatermark);
      return { runsHandler: target.state === "done", leave: () => this.#leaveNew(db, target) };
    }
    const found = await barriers.lock(db, step, wait);
    if (!found) {
      this.#refuseIfPruned(await barriers.watermark(db));
      throw new Reject(
        `barrier missing: the action was done, but tallymq_barrier has no row with step_id ${step}. ` +
          `If the step has moved, copy the rows of consumer_group ${barriers.group} from its old database. ` +
          "After a restore, repair the action's topic. Then retry the saga, or redrive this command",
      );
    }
    const runsHandler = saga.phase !== "action" && found.state === "done";
    if (runsHandler) await barriers.setState(db, step, target.state);
    const { state, detail } = runsHandler ? target : found;
    return { runsHandler, leave: async () => encodeReply(command, state, detail) };
  }

  /** Returns what the handler finds in `message.saga`. */
  forHandler(): SagaCommand {
    return commandForHandler(this.command.saga, (json) => {
      this.#result = json;
    });
  }

  async #leaveNew(db: Session, { state, detail }: Barrier): Promise<Outgoing> {
    if (!db.isPostgres) this.#refuseIfPruned(await this.barriers.watermark(db));
    const json = this.#result;
    // The reply to a repeat needs it.
    if (json) await this.barriers.setDetail(db, this.command.step, json);
    return encodeReply(this.command, state, json || detail);
  }

  #refuseIfPruned(watermark: string): void {
    const { step } = this.command;
    if (step < watermark) throw new Reject(`barrier pruned: it is unknown whether the step ${step} has run`);
  }
}
