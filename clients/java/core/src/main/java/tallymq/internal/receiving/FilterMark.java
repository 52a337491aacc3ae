package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import org.jspecify.annotations.Nullable;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Threads;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.FilterMarkRows;
import tallymq.internal.tables.Sql;

/** Keeps a record of the group's filter in the inbox, so that the broker can tell if a restore has lost the filter. */
final class FilterMark {
    private static final String UNREAD = "unread";

    private final Listener.Options options;
    private final Database database;

    /** The highest mark in the inbox, or null until that has been read. */
    private volatile @Nullable String stored;
    /** The highest mark in a reply. */
    private volatile String told = "";

    private @Nullable Thread exchanging;

    FilterMark(Listener.Options options, Database database) {
        this.options = options;
        this.database = database;
    }

    /** Returns what the listener states. */
    String value() {
        String read = stored;
        return read == null ? UNREAD : higher(read, told);
    }

    /** Takes the mark of a reply. Only the claim's thread calls this. */
    void learn(String mark) {
        told = higher(told, mark);
    }

    /** Reads or stores the mark if that is due. After a short wait, this goes on in the background. */
    void exchange() throws InterruptedException {
        if (value().equals(stored)) {
            return;
        }
        Thread running = exchanging;
        if (running == null || !running.isAlive()) {
            running = Threads.named("filter-mark", true).newThread(this::readAndStore);
            running.start();
            exchanging = running;
        }
        running.join(InboxIdentity.LOOK_WAIT);
    }

    private void readAndStore() {
        String mark = told;
        try {
            String known = stored;
            if (known == null) {
                known = database.read(sql -> rows(sql).read());
                stored = known;
            }
            if (mark.compareTo(known) > 0) {
                database.update(sql -> rows(sql).store(mark));
                stored = mark;
            }
        } catch (RuntimeException error) {
            // The next claim tries again.
            String text = "The inbox cannot record the filter of " + options.name() + ": " + error.getMessage();
            Problems.LOG.log(mark.isEmpty() ? Level.DEBUG : Level.WARNING, text);
        }
    }

    private FilterMarkRows rows(Sql sql) {
        return new FilterMarkRows(sql, options.group(), options.topic());
    }

    private static String higher(String first, String second) {
        return first.compareTo(second) < 0 ? second : first;
    }
}
