// A bare gRPC client with the channel settings of docs/guides/grpc.md. It prints the id of each check.
import { setTimeout } from "node:timers/promises";
import * as grpc from "@grpc/grpc-js";
import { loadSync, type ServiceDefinition } from "@grpc/proto-loader";

const definitions = loadSync(`${__dirname}/../../../proto/broker.proto`);
const Broker = grpc.makeClientConstructor(definitions["tallymq.v1.Broker"] as ServiceDefinition, "Broker");

function connect(nodes: string) {
  return new Broker(nodes.includes(",") ? `ipv4:${nodes}` : nodes, grpc.credentials.createInsecure(), {
    "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ round_robin: {} }] }),
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 5_000,
    "grpc.keepalive_permit_without_calls": 1,
    "grpc.use_local_subchannel_pool": 1, // Otherwise a new client takes over the connections of the old one.
  });
}

async function main(): Promise<void> {
  const broker = connect(process.env.TALLYMQ_SERVER as string);
  for (; ; await setTimeout(1_000)) {
    try {
      for await (const check of broker.checks?.({ producerGroup: "node" }) ?? []) console.log(check.id);
    } catch (error) {
      console.log("broken", String(error));
    }
  }
}

void main();
