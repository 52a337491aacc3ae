// clients/node/test/stacks.ts loads this module.
import postgres from "@prisma/orm-postgres/runtime";
import { contract } from "./contract.ts";

export function connect(url: string, max: number, timeout?: number) {
  return postgres({ contract, url, poolOptions: { max }, transactionOptions: { timeout } });
}
