import type { PoolClient } from "pg";
import { Reject } from "./tallymq/index.js";

export interface Transfer {
  to: string;
  amount: number;
}

export function parseTransfer(body: Buffer): Transfer {
  const { to, amount } = JSON.parse(body.toString());
  if (typeof to !== "string" || !Number.isSafeInteger(amount)) throw new Reject("the body is no transfer");
  return { to, amount };
}

export async function addToBalance(db: PoolClient, account: string, amount: number): Promise<void> {
  const updated = await db.query("UPDATE account SET balance = balance + $1 WHERE id = $2", [amount, account]);
  if (updated.rowCount === 0) throw new Error(`there is no account ${account}`);
}
