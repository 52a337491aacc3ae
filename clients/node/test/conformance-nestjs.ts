// The conformance suite's service as a NestJS application.
import { setTimeout } from "node:timers/promises";
import { NestFactory } from "@nestjs/core";
import { Tally, type TallyOptions } from "tallymq";
import { TallyModule } from "tallymq/nestjs";
import { emit } from "./conformance-service.js";

/** The resource belongs to the root module, which of the application's modules is the last to start and first to stop. */
export async function createApplication(
  options: TallyOptions<unknown>,
  resourceMs: number,
  register: (tally: Tally) => void,
) {
  const client = Promise.withResolvers<Tally>();
  const useFactory = (tally: Tally) => {
    client.resolve(tally);
    return {
      onModuleInit: () => register(tally),
      onApplicationBootstrap: () => setTimeout(resourceMs).then(() => emit("resource", { open: true })),
      onModuleDestroy: () => emit("resource", { open: false }),
    };
  };
  const imports = [TallyModule.forRootAsync({ useFactory: () => options })];
  const providers = [{ provide: "resource", inject: [Tally], useFactory }];
  const app = NestFactory.createApplicationContext({ module: class App {}, imports, providers }, { logger: false });
  return { tally: await client.promise, start: () => app, close: async () => (await app).close() };
}
