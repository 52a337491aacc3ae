package tallymq.internal.tables;

import java.util.HexFormat;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * Deletes a listener's old rows of tallymq_turn. Each recorded token pays for the scan of one row, or of four while old
 * rows turn up. One would only match the rate of new rows, because a page also has rows that must stay.
 */
public final class KeyLockCleaner {
    private static final int PAGE_COST = Sql.IDS_MAX;
    private static final int PAGE_COST_AFTER_OLD_ROWS = PAGE_COST / 4;
    /** Enough for 5,000 tokens a second, with a round every 10 s. */
    private static final int CREDIT_MAX = 100 * PAGE_COST;

    private final Database database;
    private final String group;
    private final String topic;
    /** It begins with a page, so that processes with short lives clean too. */
    private final AtomicInteger credit = new AtomicInteger(PAGE_COST);

    private int cost = PAGE_COST_AFTER_OLD_ROWS;
    private String scannedUntil =
            HexFormat.of().toHexDigits(ThreadLocalRandom.current().nextLong());

    public KeyLockCleaner(Database database, String group, String topic) {
        this.database = database;
        this.group = group;
        this.topic = topic;
    }

    public void noteToken() {
        credit.updateAndGet(before -> Math.min(before + 1, CREDIT_MAX));
    }

    /** Cleans the pages that are paid for. Only one thread may call this. */
    public void clean() {
        while (credit.get() >= cost) {
            KeyLocks.Page page = database.query(sql -> {
                var keyLocks = new KeyLocks(sql, group, topic);
                KeyLocks.Page scanned = keyLocks.scan(scannedUntil);
                scannedUntil = scanned.next(); // Even if the deletion fails, so that a locked row stops nothing else.
                keyLocks.delete(scanned);
                return scanned;
            });
            credit.addAndGet(-cost);
            cost = page.old().isEmpty() ? PAGE_COST : PAGE_COST_AFTER_OLD_ROWS;
        }
    }
}
