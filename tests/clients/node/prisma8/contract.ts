import { defineContract, postgres15, postgresDriver } from "@prisma/orm-postgres/contract-builder";

/** The table of examples/accounts.sql. */
export const contract = defineContract(
  { requiredCapabilities: [...postgres15, ...postgresDriver] },
  ({ field, model, type }) => {
    const fields = { id: field.column(type.String()).id(), balance: field.column(type.BigInt()) };
    return { models: { Account: model("Account", { fields }).sql({ table: "account" }) } };
  },
);
