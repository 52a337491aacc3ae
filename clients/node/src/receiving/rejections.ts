// A dead letter has no inbox row, so its second copy would be applied after later messages of its key. A dead letter
// therefore leaves rejection rows. The row of its outbox id stops the copies, and the row of its own id lets the
// message itself be delivered again. See clients/writing-a-client.md.
import { hash } from "node:crypto";
import type { Received } from "../broker/protocol.js";
import { Reject } from "../errors.js";

/** The broker recognizes the first two words. */
const REASON =
  "rejected before: its first copy became a dead letter, and later messages of its key may have been applied";
/** Pruning judges a row with a negative offset by its time alone. */
const NO_OFFSET = "-1";

/** Inserts a further inbox row of a message, and returns whether it is new. */
type Insert = (id: string, offset: string) => Promise<boolean>;

/** Returns whether a copy of the message would be recognized, and could break its key's order. */
export function mayHaveCopies({ keyHash, outboxId }: Received): boolean {
  return keyHash !== "" && outboxId !== "";
}

/** Records that a message is about to become a dead letter. */
export async function noteRejection({ inboxId, outboxId, originalOutboxId }: Received, insert: Insert): Promise<void> {
  if (!(await insertRejection(outboxId, insert))) return;
  await insertRejection(inboxId, insert);
  // A later copy comes without the replay epoch.
  if (originalOutboxId) await insertRejection(originalOutboxId, insert);
}

/**
 * Tests a message that had no inbox row. An insert is the test, because a SELECT would take MySQL's snapshot.
 *
 * @throws Reject for the copy of a dead letter
 */
export async function refuseIfRejected(message: Received, insert: Insert): Promise<void> {
  if (!Number(message.firstCopyTimeMs) || !mayHaveCopies(message)) return;
  if (await insertRejection(message.outboxId, insert)) return;
  if (await insertRejection(message.inboxId, insert)) throw new Reject(REASON);
}

function insertRejection(id: string, insert: Insert): Promise<boolean> {
  return insert(hash("sha256", `${id}:rejected`).slice(0, 32), NO_OFFSET);
}
