// A dead letter has no inbox row. If it returned by itself, as a copy or from a restored cluster, it would be applied
// after later messages of its key. So it leaves two dead-letter rows. The shared row stops its returns, and its own row
// lets a reset deliver it again. See clients/writing-a-client.md.
import { hash } from "node:crypto";
import type { Received } from "../broker/protocol.js";
import { Reject } from "../errors.js";
import { NO_OFFSET } from "../tables/inbox.js";

/** The broker recognizes the first two words. */
const REASON = "rejected before: it has been a dead letter, and later messages of its key may have been applied since";
/** Ends the reason of a dead letter that has no such rows. The broker recognizes it. */
export const UNRECORDED = " (not recorded in the inbox)";
/** The deliveries whose rows could not be stored. */
export const unrecorded = new WeakSet<Received>();

/** Inserts a further inbox row of a message, and returns whether it is new. */
type Insert = (id: string, offset: string) => Promise<boolean>;

/** Records that a message of a key-ordered topic is about to become a dead letter. */
export async function insertDeadLetterRows(message: Received, insert: Insert): Promise<void> {
  if (!(await insertRow(sharedName(message), insert))) return;
  await insertRow(ownName(message), insert);
  // A later copy comes without the replay epoch.
  if (message.originalOutboxId) await insertRow(message.originalOutboxId, insert);
}

/**
 * Tests a message that had no inbox row. An insert is the test, because a SELECT would take MySQL's snapshot.
 *
 * @throws Reject for a dead letter that has returned
 */
export async function refuseIfReturned(message: Received, insert: Insert): Promise<void> {
  if (!message.mayHaveReturned) return;
  if (await insertRow(sharedName(message), insert)) return;
  if (await insertRow(ownName(message), insert)) throw new Reject(REASON);
}

function sharedName({ outboxId, inboxId }: Received): string {
  return outboxId || inboxId;
}

/** It differs in each epoch of the cluster, and at each site. */
function ownName({ inboxId, visibleTimeMs, inheritedTimeMs, origin }: Received): string {
  return `${inboxId}:${Math.max(Number(visibleTimeMs), Number(inheritedTimeMs))}:${origin}`;
}

function insertRow(name: string, insert: Insert): Promise<boolean> {
  return insert(hash("sha256", `${name}:dead`).slice(0, 32), NO_OFFSET);
}
