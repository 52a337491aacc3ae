import { type DynamicModule, type FactoryProvider, Logger } from "@nestjs/common";
import { joinHost, type TransactionHost } from "./adapters/nestjs-cls.js";
import { warnIfUnjoined } from "./adapters/unjoined.js";
import { hasDatabase } from "./common/no-database.js";
import { Problems } from "./common/problems.js";
import { check, settingsOf } from "./common/settings.js";
import { Tally } from "./tally.js";
import type { TallyOptions } from "./types.js";

const OPTIONS = Symbol("TallyMQ options");
const LIFECYCLE = Symbol("TallyMQ lifecycle");

/** The settings of the client, whose default `logger` is Nest's, and those of the module. */
export type TallyModuleOptions<Tx = unknown> = TallyOptions<Tx> & {
  /** Whether the start creates missing tables. The default is false. */
  migrate?: boolean;
  /** The host of `@nestjs-cls/transactional`. It opens a handler's transaction, so that `@Transactional()` joins it. */
  transactionHost?: TransactionHost;
};

/** How Nest obtains the settings. */
export interface TallyModuleAsyncOptions<Tx = unknown> {
  imports?: DynamicModule["imports"];
  inject?: FactoryProvider["inject"];
  useFactory: FactoryProvider<TallyModuleOptions<Tx>>["useFactory"];
}

/**
 * Provides `Tally` to all modules. It starts the client after each `onModuleInit`, and closes it after the last request.
 *
 * @example
 * TallyModule.forRootAsync({
 *   inject: [DataSource],
 *   useFactory: (source: DataSource) => ({ service: "bank", database: typeormAdapter(source) }),
 * });
 */
// biome-ignore lint/complexity/noStaticOnlyClass: Nest identifies a module by its class.
export class TallyModule {
  /** Import the result after your database's module, so that Nest closes the client before the pool. */
  static forRootAsync<Tx>({ imports = [], inject = [], useFactory }: TallyModuleAsyncOptions<Tx>): DynamicModule {
    return {
      module: TallyModule,
      global: true,
      imports,
      providers: [
        { provide: OPTIONS, inject, useFactory },
        { provide: Tally, inject: [OPTIONS], useFactory: createClient },
        { provide: LIFECYCLE, inject: [Tally, OPTIONS], useFactory: createLifecycle },
      ],
      exports: [Tally],
    };
  }
}

function createClient(options: TallyModuleOptions): Tally {
  const { migrate = false, transactionHost, logger = new Logger(TallyModule.name), ...settings } = options;
  check(typeof migrate === "boolean", "`migrate` must be a boolean.");
  if ("transactionHost" in options) {
    // A host that is missing from `inject` arrives as undefined, and the services would commit by themselves.
    check(
      typeof transactionHost?.withTransaction === "function",
      "`transactionHost` must be the TransactionHost of nestjs-cls. Add that class to `inject`.",
    );
    check(typeof settings.database?.query === "function", "`transactionHost` needs an adapter in `database`.");
    settings.database = joinHost(settings.database, transactionHost);
  } else if (hasDatabase(settingsOf(settings))) {
    // `settingsOf` refuses a wrong `database` before the wrapper can hide it.
    settings.database = warnIfUnjoined(settings.database, new Problems(logger));
  }
  return new Tally({ logger, ...settings });
}

function createLifecycle(tally: Tally, { migrate }: TallyModuleOptions) {
  return {
    async onApplicationBootstrap() {
      if (migrate) await tally.migrate();
      await tally.start();
    },
    // Only this hook runs after the last request, which may still publish.
    onApplicationShutdown: () => tally.close(),
  };
}
