// Runs a schema command through Prisma's control client, and prints whether it has succeeded.
// The `prisma` program calls the same operations, but brings the tools for Prisma's cloud with it.
import { createPostgresControlClient } from "@prisma/orm-postgres/control";
import { contract } from "./contract.ts";

const [connection, command] = process.argv.slice(2);
const client = createPostgresControlClient({ connection });
const questions: string[] = [];
const options = {
  contract,
  mode: "apply",
  migrationsDir: "migrations",
  invocation: { cwd: process.cwd(), configPath: undefined, dbGiven: true },
  async answerQuestions(asked: readonly { subject: string }[]) {
    questions.push(...asked.map(({ subject }) => subject));
    return asked.map(() => undefined);
  },
} as const;
const commands = {
  init: () => client.dbInit(options),
  update: () => client.dbUpdate(options),
  "update with consent": () => client.dbUpdate({ ...options, acceptDataLoss: true }),
  verify: () => client.schemaVerify({ contract }),
  "verify strictly": () => client.schemaVerify({ contract, strict: true }),
};
try {
  const { ok } = await commands[command as keyof typeof commands]();
  console.log(JSON.stringify({ ok, questions }));
} catch (error) {
  // An update throws if a question has no answer.
  if (questions.length === 0) throw error;
  console.log(JSON.stringify({ ok: false, questions }));
} finally {
  await client.close();
}
