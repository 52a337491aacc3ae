package tallymq.internal.receiving;

import java.util.LinkedHashMap;
import java.util.SequencedMap;

/**
 * Counts the connections that have broken after a message's handler was called. An outage breaks one, and should cost
 * no attempt. A message that breaks each connection must use its attempts, or its handler would repeat for ever.
 */
final class LostConnections {
    static final int FREE_MAX = 4;
    static final int MESSAGES_MAX = 10_000;

    private final SequencedMap<String, Integer> countsById = new LinkedHashMap<>();

    /** Counts a loss, and returns whether the message keeps its attempt. */
    synchronized boolean countLoss(String messageId) {
        int count = countsById.merge(messageId, 1, Integer::sum);
        if (countsById.size() > MESSAGES_MAX) {
            countsById.pollFirstEntry();
        }
        return count <= FREE_MAX;
    }

    synchronized void forget(String messageId) {
        countsById.remove(messageId);
    }
}
