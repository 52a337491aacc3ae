import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import pg from "pg";

export const TOPIC = "transfers";
export const PRODUCER_GROUP = "bank-a";
export const CONSUMER_GROUP = "bank-b";

// Fencing tokens exceed 2^53, so 64-bit numbers are kept as strings.
const proto = fileURLToPath(new URL("../../proto/broker.proto", import.meta.url));
const { Broker } = grpc.loadPackageDefinition(loadSync(proto, { longs: String, defaults: true })).tallymq.v1;

/** Returns a client for one host name, or for a list of IPv4 addresses such as "10.0.0.1:7070,10.0.0.2:7070". */
function connect(nodes = process.env.TALLYMQ_SERVER ?? "127.0.0.1:7070") {
  return new Broker(nodes.includes(",") ? `ipv4:${nodes}` : nodes, grpc.credentials.createInsecure(), {
    "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ round_robin: {} }] }),
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 5_000,
    "grpc.keepalive_permit_without_calls": 1,
    "grpc.use_local_subchannel_pool": 1, // Otherwise a new client takes over the connections of the old one.
  });
}

export let broker = connect();

/** Replaces the connections to the broker. */
export function reconnect() {
  broker.close();
  broker = connect();
}

/** Calls a unary method of the broker. */
export const call = (method, request) =>
  promisify(broker[method]).call(broker, request, { deadline: Date.now() + 30_000 });

export const pool = new pg.Pool({
  connectionString: process.env.DATABASE_URL,
  connectionTimeoutMillis: 10_000,
  query_timeout: 30_000,
});
// Without listeners, a lost connection would end the process. Its queries fail by themselves.
pool.on("error", () => {}).on("connect", (db) => db.on("error", () => {}));

/** The connection broke during a transaction, which may have committed. */
export class ConnectionLost extends Error {}

/** Runs work(db) in a database transaction, and commits unless it throws. */
export async function transaction(work) {
  const db = await pool.connect();
  try {
    await db.query("BEGIN ISOLATION LEVEL READ COMMITTED");
    const result = await work(db);
    await db.query("COMMIT");
    db.release();
    return result;
  } catch (error) {
    const isLost = await db.query("ROLLBACK").then(() => false, () => true);
    db.release(isLost);
    throw isLost ? new ConnectionLost(error.message, { cause: error }) : error;
  }
}

export async function addToBalance(db, account, amount) {
  const updated = await db.query(`UPDATE account SET balance = balance + $1 WHERE id = $2`, [amount, account]);
  if (updated.rowCount === 0) throw new Error(`there is no account ${account}`);
}
