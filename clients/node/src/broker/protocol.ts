import { type ServiceError, status } from "@grpc/grpc-js";
import { fromJSON, type MessageTypeDefinition } from "@grpc/proto-loader";
import { descriptor } from "../generated/descriptor.js";
import type { AdminDefinition } from "../generated/tallymq/v1/Admin.js";
import type { BrokerDefinition } from "../generated/tallymq/v1/Broker.js";
import type { ErrorInfo__Output } from "../generated/tallymq/v1/ErrorInfo.js";
import type { Status__Output } from "../generated/tallymq/v1/Status.js";

export type { InboxDatabase } from "../generated/tallymq/v1/InboxDatabase.js";
export type { PrepareTransactionRequest as PrepareRequest } from "../generated/tallymq/v1/PrepareTransactionRequest.js";
export type { ReceivedMessage__Output as Received } from "../generated/tallymq/v1/ReceivedMessage.js";
export type { TransactionCheck__Output as Check } from "../generated/tallymq/v1/TransactionCheck.js";

type Methods = Pick<BrokerDefinition, "GetLayout" | "Send" | "Prepare" | "Commit" | "Rollback" | "Checks"> &
  Pick<BrokerDefinition, "Receive" | "Read" | "Ack" | "Nack" | "Release" | "Extend"> &
  Pick<BrokerDefinition, "PrepareBatch" | "CommitBatch" | "RollbackBatch" | "ClaimGroup"> &
  Pick<AdminDefinition, "ListTopics" | "GetTopic" | "CreateTopic" | "GetGroup">;
export type Method = keyof Methods;
export type Request<M extends Method> = Parameters<Methods[M]["requestSerialize"]>[0];
export type Reply<M extends Method> = ReturnType<Methods[M]["responseDeserialize"]>;

const CONNECTION_FAILURES = [
  status.UNAVAILABLE,
  status.DEADLINE_EXCEEDED,
  status.CANCELLED,
  status.INTERNAL,
  status.UNKNOWN,
];

// Fencing tokens exceed 2^53, so 64-bit numbers are kept as strings.
const definitions = fromJSON(descriptor as Parameters<typeof fromJSON>[0], {
  longs: String,
  enums: String,
  defaults: true,
});

export const methods = { ...definitions["tallymq.v1.Broker"], ...definitions["tallymq.v1.Admin"] } as Methods;

/** Returns whether the node, or the way to it, may be at fault. */
export function isConnectionFailure({ code, details }: ServiceError): boolean {
  // A node ends the connection of a frozen process with ENHANCE_YOUR_CALM. Only this text tells grpc-js's report of
  // that from a quota or an oversized message.
  if (code === status.RESOURCE_EXHAUSTED) return details.startsWith("Bandwidth exhausted");
  return CONNECTION_FAILURES.includes(code);
}

/** Returns the broker's details in the trailer `grpc-status-details-bin`, or undefined if it has none. */
export function errorInfoOf(trailer: Buffer): ErrorInfo__Output | undefined {
  try {
    const { details } = deserialize<Status__Output>("Status", trailer);
    const detail = details.find(({ typeUrl }) => typeUrl.endsWith("/google.rpc.ErrorInfo"));
    return detail && deserialize<ErrorInfo__Output>("ErrorInfo", detail.value);
  } catch {
    return undefined; // A proxy has written the trailer.
  }
}

function deserialize<T>(name: string, bytes: Buffer): T {
  return (definitions[`tallymq.v1.${name}`] as MessageTypeDefinition<object, T>).deserialize(bytes);
}
