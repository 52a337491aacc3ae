import { check } from "../common/settings.js";
import { TallyError } from "../errors.js";
import type { Topic } from "../types.js";
import type { Broker } from "./broker.js";

const ORDERS = { key: "TOPIC_ORDER_KEY", none: "TOPIC_ORDER_NONE" } as const;

/** Creates a topic if it is missing. Looking first needs no right to create topics. */
export async function declareTopic(broker: Broker, { name, order = "none", queues, retentionMs }: Topic) {
  const found = await broker.call("GetTopic", { name }).catch(ignoring("UNKNOWN_TOPIC"));
  if (!found) {
    const request = { name, queueCount: queues, settings: { order: ORDERS[order], retentionMs } };
    await broker.call("CreateTopic", request).catch(ignoring("TOPIC_EXISTS"));
  }
  await requireOrder(broker, name, order);
}

/** Fails unless the topic exists with this order. */
export async function requireOrder(broker: Broker, name: string, order: keyof typeof ORDERS): Promise<void> {
  const { topic } = await broker.call("GetTopic", { name });
  const actual = topic?.settings?.order ?? ORDERS.none;
  check(actual === ORDERS[order], `The topic ${name} exists with another order than "${order}".`);
}

function ignoring(code: string): (error: unknown) => undefined {
  return (error) => {
    if (!(error instanceof TallyError && error.code === code)) throw error;
  };
}
