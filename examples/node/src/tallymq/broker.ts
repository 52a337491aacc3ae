// The connection to the broker.
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import type { ProtoGrpcType } from "../generated/broker.js";
import type { BrokerClient, BrokerDefinition } from "../generated/tallymq/v1/Broker.js";
import { Unavailable } from "./errors.js";

export type { Message } from "../generated/tallymq/v1/Message.js";
export type { ReceivedMessage__Output as Received } from "../generated/tallymq/v1/ReceivedMessage.js";
export type { TransactionCheck__Output as Check } from "../generated/tallymq/v1/TransactionCheck.js";

type Method = "Send" | "Prepare" | "Commit" | "Rollback" | "Receive" | "Ack" | "Nack" | "Release" | "Extend";
type Request<M extends Method> = Parameters<BrokerDefinition[M]["requestSerialize"]>[0];
type Reply<M extends Method> = ReturnType<BrokerDefinition[M]["responseDeserialize"]>;

const CALL_MS_MAX = 10_000;
const RETRY_PAUSE_MS = 200;

// Fencing tokens exceed 2^53, so 64-bit numbers are kept as strings.
const proto = fileURLToPath(new URL("../../../../../proto/broker.proto", import.meta.url));
const definition = loadSync(proto, { longs: String, defaults: true });
const { Broker } = (grpc.loadPackageDefinition(definition) as unknown as ProtoGrpcType).tallymq.v1;

function connect(nodes: string): BrokerClient {
  return new Broker(nodes.includes(",") ? `ipv4:${nodes}` : nodes, grpc.credentials.createInsecure(), {
    "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ round_robin: {} }] }),
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 5_000,
    "grpc.keepalive_permit_without_calls": 1,
    "grpc.use_local_subchannel_pool": 1, // Otherwise a new client takes over the connections of the old one.
  });
}

export class BrokerConnection {
  client: BrokerClient;

  /** Takes one host name, or a list of IPv4 addresses such as "10.0.0.1:7070,10.0.0.2:7070". */
  constructor(private readonly nodes = process.env.TALLYMQ_SERVER ?? "127.0.0.1:7070") {
    this.client = connect(nodes);
  }

  /** Repeats the call while the broker is unavailable, so give each Send and Prepare a request id. */
  async call<M extends Method>(method: M, request: Request<M>): Promise<Reply<M>> {
    const deadline = Date.now() + CALL_MS_MAX;
    for (;;) {
      try {
        return await Reflect.apply(promisify(this.client[method]), this.client, [request, { deadline }]);
      } catch (error) {
        const { code } = error as grpc.ServiceError;
        if (code !== grpc.status.UNAVAILABLE && code !== grpc.status.DEADLINE_EXCEEDED) throw error;
        await setTimeout(RETRY_PAUSE_MS);
        if (Date.now() >= deadline) throw new Unavailable("the broker is unavailable", { cause: error });
      }
    }
  }

  reconnect(): void {
    this.client.close();
    this.client = connect(this.nodes);
  }
}
