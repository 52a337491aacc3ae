export type { Adapter, Isolation, Statement } from "./adapters/adapter.js";
export { drizzleAdapter } from "./adapters/drizzle.js";
export { knexAdapter } from "./adapters/knex.js";
export { kyselyAdapter } from "./adapters/kysely.js";
export { mysql2Adapter } from "./adapters/mysql2.js";
export { pgAdapter } from "./adapters/pg.js";
export { prismaAdapter } from "./adapters/prisma.js";
export { prisma8Adapter } from "./adapters/prisma8.js";
export { sequelizeAdapter } from "./adapters/sequelize.js";
export { typeormAdapter } from "./adapters/typeorm.js";
export { noDatabase } from "./common/no-database.js";
export { Decline, Postpone, Reject, RetryLater, TallyError } from "./errors.js";
export { Tally } from "./tally.js";
export type {
  DeliverOptions,
  HandleOptions,
  Handler,
  Health,
  HealthReport,
  Logger,
  Message,
  Publication,
  PublishedMessage,
  PublishOptions,
  RunningHandler,
  SagaCommand,
  SendOptions,
  TallyOptions,
  Testing,
  Topic,
} from "./types.js";
