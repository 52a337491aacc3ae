import { types } from "node:util";
import { Reject, TallyError } from "../errors.js";
import type { Message, PublishOptions, Topic } from "../types.js";
import { describe } from "./problems.js";
import { check, nameOf, refuseUnknown } from "./settings.js";

const BODY_BYTES_MAX = 4 << 20;

/** A message as the broker takes it. */
export interface Outgoing {
  topic: string;
  key: string;
  tag: string;
  headers: Record<string, string>;
  body: Buffer;
  /** 0 for at once. */
  deliveryTimeMs: number;
}

/** Encodes a payload as JSON, unless it is bytes. Throws a TallyError. */
export function encode(topic: string | Topic, payload: unknown, options: PublishOptions): Outgoing {
  refuseUnknown(options, ["key", "tag", "headers", "deliverAt", "signal"]);
  const { key = "", tag = "", headers = {}, deliverAt } = options;
  check(typeof key === "string" && typeof tag === "string", "A key or tag must be a string. Use String(id).");
  check(
    Object.values(headers).every((value) => typeof value === "string"),
    "The value of a header must be a string.",
  );
  check(
    deliverAt === undefined || (types.isDate(deliverAt) && deliverAt.getTime() >= 0),
    "`deliverAt` must be a Date.",
  );
  const isBytes = types.isUint8Array(payload);
  const body = isBytes ? Buffer.from(payload) : Buffer.from(toJson(payload));
  check(body.length < BODY_BYTES_MAX, `The body has ${body.length} bytes, but a message must be under 4 MiB.`);
  return {
    topic: nameOf(topic),
    key,
    tag,
    headers: isBytes ? { ...headers } : { "content-type": "application/json", ...headers },
    body,
    deliveryTimeMs: deliverAt?.getTime() ?? 0,
  };
}

/** Returns what a handler sees. Throws Reject if `parse` refuses the payload. */
export function decode(received: Omit<Message, "payload" | "signal">, parse: Topic["parse"], signal: AbortSignal) {
  const { id, topic, key, tag, headers, body, attempt } = received;
  // Without `parse`, JSON is read on demand, so that a handler can take other bodies too.
  let payload = parse && validate(parse, fromJson(body));
  const message: Message = {
    id,
    topic,
    key,
    tag,
    headers,
    body,
    attempt,
    signal,
    get payload() {
      if (payload === undefined && !parse) payload = fromJson(body);
      return payload;
    },
  };
  return message;
}

function toJson(payload: unknown): string {
  // JSON would turn a promise into {}.
  check(!types.isPromise(payload), "The payload is a promise. Await it first.");
  let json: string | undefined;
  try {
    json = JSON.stringify(payload);
  } catch (cause) {
    throw new TallyError(`The payload cannot be written as JSON: ${describe(cause)}`, { cause });
  }
  check(json !== undefined, `The payload cannot be written as JSON: it is of the type ${typeof payload}.`);
  return json;
}

function fromJson(body: Buffer): unknown {
  try {
    return JSON.parse(body.toString());
  } catch {
    // The parser's own error quotes the body, which must stay out of logs.
    throw new Reject("The body is not JSON.");
  }
}

function validate(parse: (json: unknown) => unknown, json: unknown): unknown {
  try {
    return parse(json);
  } catch (cause) {
    throw new Reject(`The payload is invalid: ${describe(cause)}`, { cause });
  }
}
