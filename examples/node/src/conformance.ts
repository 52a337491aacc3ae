// Lets the conformance suite drive the client. See docs/conformance.md. An application does not need this file.
import { createInterface } from "node:readline";
import { PassThrough } from "node:stream";
import type { Pool } from "pg";
import type { Sql } from "./tallymq/database.js";
import { describe, report } from "./tallymq/errors.js";
import {
  BrokerConnection,
  createPool,
  type Database,
  OutcomeUnknown,
  type Publish,
  postgres,
  Reject,
  Tally,
} from "./tallymq/index.js";

interface Start {
  command: "start";
  node: string;
  database: { host: string; port: number; user: string; name: string };
  service: string;
  topic: string;
  workers: number;
  pool_size: number;
  lease_ms: number;
  check_after_ms: number;
  heartbeat_ms: number;
}
type Step =
  | { command: "sql"; id: string; sql: string }
  | { command: "publish"; id: string; topic: string; key: string; label: string }
  | { command: "return" | "throw" | "fatal" | "reject"; id: string };
type Command = Start | Step | { command: "begin"; id: string } | { command: "stop" };

// An argument such as "prisma" selects one of the recipes.
const [orm] = process.argv.slice(2);
const open: (pool: Pool) => Database<unknown> = orm ? (await import(`../orms/${orm}.js`)).database : postgres;
const transactions = new Map<string, PassThrough>();
let handlerCount = 0;

const emit = (event: string, fields?: object) => console.log(JSON.stringify({ event, ...fields }));

async function runSteps(id: string, sql: Sql, publish: Publish): Promise<void> {
  const steps = new PassThrough({ objectMode: true });
  transactions.set(id, steps);
  steps.on("close", () => transactions.delete(id));
  let lastError: unknown = new Error("thrown on request");
  for await (const step of steps as AsyncIterable<Step>) {
    if (step.command === "return") return;
    if (step.command === "throw") throw lastError;
    if (step.command === "fatal") throw null;
    if (step.command === "reject") throw new Reject("rejected on request");
    try {
      if (step.command === "sql") await sql(step.sql);
      if (step.command === "publish") publish(step.topic, { label: step.label }, { key: step.key });
      emit("ready", { id });
    } catch (error) {
      lastError = error;
      emit("ready", { id, error: describe(error) });
    }
  }
}

function start(settings: Start) {
  const { name, host, port, user } = settings.database;
  const pool = createPool({ host, port, user, database: name, max: settings.pool_size });
  const database = open(pool);
  const tally = new Tally<Sql>({
    broker: new BrokerConnection(settings.node),
    group: settings.service,
    database: (work) => database((_db, sql) => work(sql, sql)),
    leaseMs: settings.lease_ms,
    checkAfterMs: settings.check_after_ms,
    heartbeatMs: settings.heartbeat_ms,
  });
  if (settings.topic) tally.consume(settings.topic, handle, settings.workers);
  emit("started");
  return { tally, pool };
}

function handle({ body, attempt }: { body: Buffer; attempt: number }, sql: Sql, publish: Publish) {
  const id = `h${++handlerCount}`;
  emit("handling", { id, attempt, label: JSON.parse(body.toString()).label });
  return runSteps(id, sql, publish);
}

async function send(tally: Tally<Sql>, id: string) {
  try {
    await tally.transaction(async (sql, publish) => {
      await sql("SELECT 1"); // A scenario may only publish, which this client takes for a mistake.
      emit("ready", { id });
      return runSteps(id, sql, publish);
    });
    emit("ended", { id, outcome: "committed" });
  } catch (error) {
    emit("ended", { id, outcome: error instanceof OutcomeUnknown ? "unknown" : "failed", error: describe(error) });
  }
}

async function stop(tally: Tally<Sql>, pool: Pool) {
  await tally.close();
  await pool.end();
  emit("stopped");
}

emit("hello", { lacks: ["cancel", "pool"] });
let service: ReturnType<typeof start> | undefined;
for await (const line of createInterface({ input: process.stdin })) {
  const command: Command = JSON.parse(line);
  if (command.command === "start") service = start(command);
  else if (!service) throw new Error("no service has been started");
  else if (command.command === "stop") stop(service.tally, service.pool).catch(report);
  else if (command.command === "begin") send(service.tally, command.id).catch(report);
  else transactions.get(command.id)?.write(command);
}
process.exit();
