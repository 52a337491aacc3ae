import { promisify } from "node:util";
import { zstdDecompress } from "node:zlib";
import type { Received } from "../broker/protocol.js";
import { Reject } from "../errors.js";

/** No sender compresses a larger body. The limit guards against a decompression bomb. */
const ORIGINAL_BYTES_MAX = 16 << 20;
const decompress = promisify(zstdDecompress);

/**
 * Returns the original of a body that the broker has left compressed. It does that if the original exceeds the size of
 * a message, or if the body is damaged.
 *
 * @throws Reject, because no later attempt could read the body
 */
export async function originalOf({ body, compression }: Received): Promise<Buffer> {
  if (compression !== "zstd") {
    throw new Reject(
      "The body is damaged, or too large for the broker to decompress. Above the size of a message, Node.js reads " +
        "only zstd, so let the sender compress with that.",
    );
  }
  try {
    return await decompress(body, { maxOutputLength: ORIGINAL_BYTES_MAX });
  } catch (cause) {
    throw new Reject("The compressed body is damaged, or its original exceeds 16 MiB.", { cause });
  }
}
