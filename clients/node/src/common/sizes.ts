import type { Message } from "../generated/tallymq/v1/Message.js";

const MESSAGES_MAX = 1_000;
/** Well below the broker's 4 MiB, because it adds headers to each message. A larger message goes alone. */
const BYTES_MAX = 3 << 20;

/** Estimates the bytes of a message in a call. JSON's punctuation stands in for protobuf's framing. */
export function sizeOf({ topic, key, tag, headers, keys, body }: Message): number {
  return Buffer.byteLength(JSON.stringify([topic, key, tag, headers, keys])) + (body?.length ?? 0);
}

/** Returns the messages in their order, in parts that each fit into one call or statement. */
export function partsOf<M extends Message>(messages: readonly M[]): M[][] {
  const parts: M[][] = [];
  let bytes = 0;
  for (const message of messages) {
    const size = sizeOf(message);
    const part = parts.at(-1);
    if (part && part.length < MESSAGES_MAX && bytes + size <= BYTES_MAX) {
      part.push(message);
      bytes += size;
    } else {
      parts.push([message]);
      bytes = size;
    }
  }
  return parts;
}
