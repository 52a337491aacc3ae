import { check } from "../common/settings.js";
import { TallyError } from "../errors.js";
import type { Topic } from "../types.js";
import type { Broker } from "./broker.js";

/** Creates a topic if it is missing. Looking first needs no right to create topics. */
export async function declareTopic(broker: Broker, { name, order, queues, retentionMs }: Topic): Promise<void> {
  const wanted = order === "key" ? "TOPIC_ORDER_KEY" : "TOPIC_ORDER_NONE";
  let found = await broker.call("GetTopic", { name }).catch(ignoring("UNKNOWN_TOPIC"));
  if (!found) {
    const request = { name, queueCount: queues, settings: { order: wanted, retentionMs } } as const;
    await broker.call("CreateTopic", request).catch(ignoring("TOPIC_EXISTS"));
    found = await broker.call("GetTopic", { name });
  }
  const actual = found.topic?.settings?.order ?? "TOPIC_ORDER_NONE";
  check(actual === wanted, `The topic ${name} exists with another order than the declared one.`);
}

function ignoring(code: string): (error: unknown) => undefined {
  return (error) => {
    if (!(error instanceof TallyError && error.code === code)) throw error;
  };
}
