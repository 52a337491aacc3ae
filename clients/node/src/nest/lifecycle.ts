// Nest starts modules from the farthest to the root, and since version 11 stops them in reverse. Global modules count as
// the farthest, so TallyModule's own hooks suit only the client: it is the first to start, and the last to close.
import type { LazyModuleLoader } from "@nestjs/core";
import type { Problems } from "../common/problems.js";
import { now } from "../common/time.js";
import type { Tally } from "../tally.js";

/** What the handlers and the open transactions get together. */
const SHUTDOWN_MS = 20_000;
/** An application that has not started serves no probe, so only the log can show why. */
const SLOW_START_MS = 60_000;
/** `app.get` searches all modules, so a name could hide a provider of the application. */
const HOOKS = Symbol("TallyMQ handler hooks");

/** Starts and closes the client. A test may have replaced it by a stub, which may lack any method. */
export class ClientLifecycle {
  #remainingMs = SHUTDOWN_MS;
  #slowStart: NodeJS.Timeout | undefined;

  constructor(
    private readonly tally: Partial<Tally>,
    private readonly migrates: boolean,
    private readonly problems: Problems,
  ) {}

  /**
   * Adds a module for the handlers' hooks. Nothing imports it, so Nest takes it to be nearer than the root: it is the
   * last to start, and the first to stop. Nest calls its hooks because it is loaded before the application's `init`.
   */
  async addHandlerHooks(loader: LazyModuleLoader): Promise<void> {
    const hooks = {
      onApplicationBootstrap: () => this.#releaseHandlers(),
      onModuleDestroy: () => this.onModuleDestroy(),
      // The last request has ended, and the pool's module may stop before TallyModule.
      onApplicationShutdown: () => this.tally.drain?.(),
    };
    await loader.load(() => ({ module: class TallyHandlers {}, providers: [{ provide: HOOKS, useValue: hooks }] }));
  }

  async onApplicationBootstrap(): Promise<void> {
    if (this.migrates) await this.tally.migrate?.();
    await this.tally.start?.();
    const warn = () => {
      const problem = this.tally.startProblem?.();
      if (problem) this.problems.log("warn", problem);
    };
    this.#slowStart = setTimeout(warn, SLOW_START_MS).unref();
  }

  /** Up to version 10, Nest stops modules in the order of their start, so this hook precedes the added module's. */
  async onModuleDestroy(): Promise<void> {
    const began = now();
    await this.tally.stopHandlers?.(this.#remainingMs);
    this.#remainingMs = Math.max(0, Math.round(this.#remainingMs - (now() - began)));
  }

  /** Only this hook runs after the last request, which may still publish. */
  async onApplicationShutdown(): Promise<void> {
    await this.tally.close?.(this.#remainingMs);
  }

  async #releaseHandlers(): Promise<void> {
    clearTimeout(this.#slowStart);
    try {
      await this.tally.releaseHandlers?.();
    } catch (error) {
      // Nest calls no further hook after a failed start, and an open client would keep the process alive.
      await this.tally.close?.(0);
      throw error;
    }
  }
}
